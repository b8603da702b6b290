//! Runs a balancer on a trace of LLM requests, to measure how well it uses the backends' caches.
//!
//! A request names the blocks of its prompt. A backend keeps recently used blocks, and takes a
//! fixed time for each block that it lacks and for each output token. Each request enters at a
//! random node. Entry nodes have their own policy instances, and share only each backend's number
//! of requests in flight, which reaches them with a delay.

mod body;
mod cache;
mod engine;
#[cfg(test)]
mod tests;

use serde::Serialize;

pub use self::body::TOKEN_BYTES;
use self::cache::BlockCache;
use self::engine::Record;
use crate::comparison::ComparedPolicy;
use crate::engine::RunError;
use crate::stats::{Spread, percentile, ppm};

/// One request of a trace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TraceRequest {
    /// The time since the start of the trace.
    pub at_us: u64,
    /// The length of the prompt.
    pub input_tokens: u32,
    /// The length of the reply.
    pub output_tokens: u32,
    /// One id for each block of the prompt. Equal ids mean equal prefixes.
    pub blocks: Vec<u64>,
}

/// The simulated servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct TraceSetup {
    /// Number of backends.
    pub backends: u32,
    /// Requests that a backend serves at once. Further ones queue there.
    pub concurrency: u32,
    /// The capacity of each backend's cache.
    pub cache_blocks: u32,
    /// Tokens in each block of the trace.
    pub block_tokens: u32,
    /// The time to compute a block that is not cached.
    pub miss_us: u64,
    /// The time to generate an output token.
    pub token_us: u64,
    /// Number of nodes that route requests.
    pub entry_nodes: u32,
    /// The delay until entry nodes learn of a backend's requests in flight.
    pub load_delay_us: u64,
}

/// One policy's statistics over all seeds. Latencies leave out the requests that were never routed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct TraceResult {
    /// The policy's name.
    pub policy: String,
    /// Blocks found in a cache, in parts per million of all blocks.
    pub hits_ppm: Spread,
    /// Those hits relative to the hits of one pooled cache, unless that cache has none.
    pub of_pooled_ppm: Option<Spread>,
    /// The requests of the busiest backend relative to the mean.
    pub busiest_ppm: Spread,
    /// Median time to the first token.
    pub first_token_p50_us: Spread,
    /// 99th percentile of the time to the first token.
    pub first_token_p99_us: Spread,
    /// Median time to the end of the reply.
    pub p50_us: Spread,
    /// 99th percentile of the time to the end of the reply.
    pub p99_us: Spread,
    /// Requests that the policy declined until their deadline.
    pub unrouted: Spread,
}

/// A trace on a setup, which all compared policies share.
#[derive(Debug, Serialize)]
pub struct TraceModel {
    #[serde(skip)]
    trace: Vec<TraceRequest>,
    /// The simulated servers.
    #[serde(flatten)]
    pub setup: TraceSetup,
    /// Number of requests.
    pub requests: u64,
    /// Number of blocks in all prompts.
    pub blocks: u64,
    /// The hits of one cache that is as large as all caches together.
    pub pooled_hits: u64,
    /// Those hits in parts per million of all blocks.
    pub pooled_hits_ppm: u64,
}

impl TraceModel {
    /// Orders the requests by time, and computes the reference.
    ///
    /// # Panics
    /// The setup has no backend, no concurrency or no entry node.
    pub fn new(mut trace: Vec<TraceRequest>, setup: TraceSetup) -> Self {
        assert!(setup.backends > 0 && setup.concurrency > 0 && setup.entry_nodes > 0, "{setup:?}");
        trace.sort_by_key(|request| request.at_us);

        let mut pooled = BlockCache::new(u64::from(setup.backends) * u64::from(setup.cache_blocks));
        let pooled_hits = trace.iter().map(|request| pooled.admit(&request.blocks)).sum();
        let blocks = trace.iter().map(|request| request.blocks.len() as u64).sum();

        let requests = trace.len() as u64;
        let pooled_hits_ppm = ppm(pooled_hits, blocks);
        Self { trace, setup, requests, blocks, pooled_hits, pooled_hits_ppm }
    }

    /// Runs a policy once for each seed from 1 to `seeds`.
    ///
    /// # Errors
    /// The policy failed to open or to answer. The first failure ends all runs.
    pub fn run(&self, policy: &ComparedPolicy, seeds: u64) -> Result<TraceResult, RunError> {
        let runs = (1..=seeds).map(|seed| engine::run(&self.trace, &self.setup, policy, seed));
        let runs: Vec<Record> = runs.collect::<Result<_, _>>()?;

        let spread = |figure: &dyn Fn(&Record) -> u64| Spread::of(runs.iter().map(figure));
        let busiest = |run: &Record| {
            let most = run.routed.iter().copied().max().unwrap_or(0);
            ppm(most * u64::from(self.setup.backends), run.routed.iter().sum())
        };
        Ok(TraceResult {
            policy: policy.name().to_owned(),
            hits_ppm: spread(&|run| ppm(run.hits, self.blocks)),
            of_pooled_ppm: (self.pooled_hits > 0)
                .then(|| spread(&|run| ppm(run.hits, self.pooled_hits))),
            busiest_ppm: spread(&busiest),
            first_token_p50_us: spread(&|run| percentile(&run.first_tokens_us, 50)),
            first_token_p99_us: spread(&|run| percentile(&run.first_tokens_us, 99)),
            p50_us: spread(&|run| percentile(&run.latencies_us, 50)),
            p99_us: spread(&|run| percentile(&run.latencies_us, 99)),
            unrouted: spread(&|run| run.unrouted),
        })
    }
}
