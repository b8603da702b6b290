//! Cost of plugin instances: starting an agent, loading one from the compile cache, swapping a
//! policy under load, and the memory of a thousand idle agents.
//!
//! `cargo bench -p quorate-benches --bench instances`

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a failed step fails the benchmark")]

mod component;

use std::collections::VecDeque;
use std::hint::black_box;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use component::{Component, candidates};
use futures::FutureExt as _;
use quorate_benches::usage::{Usage, mebibytes};
use quorate_benches::{Table, percentile, runs_once};
use quorate_dispatch::{GuardedPolicy, PolicyRef, Pool, Versions};
use quorate_policy::{Outcome, Snapshot};
use quorate_types::service::ReplyFuture;
use quorate_types::{Digest, Payload, TraceId};
use quorate_wasm::{
    AgentComponent, AgentEnv, AgentHost, AgentLimits, CompileCache, Grants, PolicyHost,
    PolicyLimits, Work, WorkKind, builtin,
};

const SEED: u64 = 7;
const AGENTS: u64 = 100;
/// Calls between two swaps, and how many of them are in flight at once.
const CALLS: u64 = 1_000;
const IN_FLIGHT: usize = 64;
const IDLE_AGENTS: usize = 1_000;

/// A host environment that provides nothing.
struct EmptyEnv;

impl AgentEnv for EmptyEnv {
    fn now_ms(&self) -> u64 {
        0
    }

    /// No deadline expires in this benchmark.
    fn sleep(&self, _ms: u64) -> ReplyFuture<()> {
        Box::pin(std::future::pending())
    }
}

/// A call that the searcher rejects at once, so that only instantiation is timed.
fn work() -> Work {
    Work {
        kind: WorkKind::Call,
        id: "1".to_owned(),
        attempt: 1,
        lease: None,
        capability: "search".to_owned(),
        content_type: "text/plain".to_owned(),
        input: Payload::Inline(Bytes::new()),
        trace: TraceId(1),
        deadline_ms: 10_000,
        http: None,
    }
}

fn start_agent(agent: &Arc<AgentComponent>) -> quorate_wasm::AgentInstance {
    let mut instance = agent.start(Arc::new(EmptyEnv), SEED);
    let ended = instance.handle(work()).now_or_never().expect("the call does not block");
    assert!(ended.is_err() && instance.instantiations() == 1, "{ended:?}");
    instance
}

/// Times the pause in routing when a busy pool swaps to a new policy version, which restores the
/// previous version's state.
fn pauses(rounds: u64) -> Vec<Duration> {
    let host = PolicyHost::new(PolicyLimits::hot(), None).unwrap();
    let component = host.admit(builtin::find("q-learning").unwrap().bytes).unwrap();
    let open = |_policy: &PolicyRef, state: Option<&Snapshot>| -> Box<dyn GuardedPolicy> {
        Box::new(Component::open(&component, SEED, state))
    };
    let version = |round: u64| {
        let digest = Digest::of(&round.to_le_bytes());
        Versions::from(PolicyRef { digest, ..PolicyRef::default() })
    };
    let mut pool = Pool::new(&version(0), 1, open);
    pool.set(candidates(AGENTS));
    let mut calls = VecDeque::new();
    let pause = |round| {
        for key in 0..CALLS {
            calls.push_back(pool.choose(Some(key), 0).unwrap().decided);
            if calls.len() > IN_FLIGHT {
                pool.close(calls.pop_front().unwrap(), 700 + key, Outcome::Ok);
            }
        }
        let started = Instant::now();
        pool.set_versions(&version(round), open);
        let choice = black_box(pool.choose(Some(round), 0).unwrap());
        let pause = started.elapsed();
        assert!(!choice.fallback, "the pool fell back to the native policy");
        pool.close(choice.decided, 700, Outcome::Ok);
        pause
    };
    (1..=rounds).map(pause).collect()
}

fn row(table: &Table, operation: &str, mut latencies: Vec<Duration>) {
    latencies.sort_unstable();
    let us = |percent| percentile(&latencies, percent).unwrap().as_secs_f64() * 1e6;
    table.row([operation.into(), us(50).into(), us(99).into()]);
}

fn main() {
    // No ticker thread runs here, so time slices are measured in fuel.
    let rounds = if runs_once() { 3 } else { 1_000 };
    let folder = tempfile::tempdir().unwrap();
    let cache = Arc::new(CompileCache::open(&folder.path().join("compiled")).unwrap());
    let table = Table::start("instances", &["operation", "p50 µs", "p99 µs"]);

    let searcher = builtin::find("code-searcher").unwrap().bytes;
    let host = || AgentHost::new(AgentLimits::simulated(), Some(Arc::clone(&cache))).unwrap();
    let agents = host();
    let agent = agents.admit(searcher, Grants::ALL).unwrap();
    let timed = |operation: &mut dyn FnMut()| {
        let started = Instant::now();
        operation();
        started.elapsed()
    };
    let starts = (0..rounds).map(|_| timed(&mut || drop(start_agent(&agent)))).collect();
    row(&table, "start an agent and handle one call", starts);
    let loads = (0..rounds.min(50)).map(|_| {
        let host = host();
        timed(&mut || drop(host.admit(searcher, Grants::ALL).unwrap()))
    });
    row(&table, "load an agent from the compile cache", loads.collect());

    row(&table, "routing pause in a swap, 100 agents", pauses(rounds));

    let before = Usage::of(std::process::id()).rss;
    let idle: Vec<_> = (0..IDLE_AGENTS).map(|_| start_agent(&agent)).collect();
    let growth = mebibytes(Usage::of(std::process::id()).rss - before);
    quorate_benches::note(&format!("\n{} idle agents use {growth:.0} MiB.", idle.len()));
}
