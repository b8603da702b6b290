//! Arguments of `quorate sim policy --trace`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use quorate_balancer_sim::trace::TraceSetup;

use crate::args::value::{self, HOUR, MILLISECOND, millis};

#[derive(Debug, Args)]
pub(crate) struct TraceArgs {
    /// Compare balancers on this trace of LLM requests (`-` for stdin). Each line is a JSON object
    /// with `timestamp` (ms), `input_length`, `output_length` and `hash_ids`.
    #[arg(long = "trace", id = "trace", value_name = "FILE")]
    #[arg(conflicts_with_all = ["slot", "scenario", "endpoints", "load", "chart"])]
    pub(crate) file: Option<PathBuf>,
    /// Policy to compare on the trace, with an optional configuration. Repeatable. Defaults to
    /// prefix-cache, peak-ewma, least-used and round-robin.
    #[arg(long, requires = "trace", value_name = "POLICY[=JSON]", value_parser = NamedPolicy::parse)]
    pub(crate) against: Vec<NamedPolicy>,
    /// Number of backends that serve the trace.
    #[arg(long, requires = "trace", default_value_t = 8, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    backends: u32,
    /// Requests that a backend serves at once. Further ones queue there.
    #[arg(long, requires = "trace", default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    concurrency: u32,
    /// Number of blocks in each backend's LRU cache.
    #[arg(long, requires = "trace", default_value_t = 2_000)]
    cache_blocks: u32,
    /// Number of tokens that each of the trace's `hash_ids` stands for.
    #[arg(long, requires = "trace", default_value_t = 512, value_parser = clap::value_parser!(u32).range(1..=65_536))]
    block_tokens: u32,
    /// Time to compute a block that is not cached. A bare number counts milliseconds.
    #[arg(long = "miss-time", requires = "trace", default_value = "50ms", value_name = "DURATION")]
    #[arg(value_parser = value::duration(MILLISECOND, ..=HOUR))]
    miss_time_ms: Duration,
    /// Time to generate an output token. A bare number counts milliseconds.
    #[arg(
        long = "token-time",
        requires = "trace",
        default_value = "30ms",
        value_name = "DURATION"
    )]
    #[arg(value_parser = value::duration(MILLISECOND, ..=HOUR))]
    token_time_ms: Duration,
    /// Number of nodes that route the trace, each with its own instance of the policy.
    #[arg(long, requires = "trace", default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=64))]
    entry_nodes: u32,
    /// Delay until the entry nodes learn of a backend's load. A bare number counts milliseconds.
    #[arg(
        long = "load-delay",
        requires = "trace",
        default_value = "200ms",
        value_name = "DURATION"
    )]
    #[arg(value_parser = value::duration(MILLISECOND, ..=HOUR))]
    load_delay_ms: Duration,
}

impl TraceArgs {
    pub(crate) fn setup(&self) -> TraceSetup {
        TraceSetup {
            backends: self.backends,
            concurrency: self.concurrency,
            cache_blocks: self.cache_blocks,
            block_tokens: self.block_tokens,
            miss_us: 1_000 * millis(self.miss_time_ms),
            token_us: 1_000 * millis(self.token_time_ms),
            entry_nodes: self.entry_nodes,
            load_delay_us: 1_000 * millis(self.load_delay_ms),
        }
    }
}

/// A built-in policy or a component, with its configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct NamedPolicy {
    pub(crate) policy: String,
    /// JSON, or empty for none.
    pub(crate) config: String,
}

impl NamedPolicy {
    fn parse(text: &str) -> Result<Self, String> {
        // A path may contain `=`, and a configuration is an object.
        let (policy, config) = match text.find("={") {
            Some(at) => (&text[..at], &text[at + 1..]),
            None => (text, ""),
        };
        let policy = value::path_or_name(policy)?.to_string();
        Ok(Self { policy, config: config.to_owned() })
    }
}
