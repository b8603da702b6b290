//! Simulated cluster-hours per minute of one core: Quorate's simulator compared with bare openraft
//! on its own simulated runtime. Both have three nodes, a 50 ms heartbeat and 10 requests per
//! second.
//!
//! Quorate simulates whole nodes: a checksummed log on a faulty disk, frames between nodes, the
//! kernel and the ledger, with invariant checks on every change. openraft has a map for a log, no
//! state and no faults.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a failed step fails the benchmark")]

mod bare;
mod store;

use std::time::{Duration, Instant};

use openraft::Config;
use openraft_rt::AsyncRuntime as _;
use quorate_benches::load::Target as _;
use quorate_benches::{Table, runs_once};
use quorate_sim::{Plan, Profile, run_seed};
use serde_json::Value;

use bare::Bare;

/// The allocator of the `quorate` binary.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The runtime that openraft uses here.
type Runtime = openraft_rt_sim::SimRuntime;

const NODES: u8 = 3;
const REQUESTS_PER_S: u64 = 10;
/// The size of a 256 B put.
const COMMAND_BYTES: usize = 320;
/// One-way network delay, about the same as in Quorate's simulator.
const NETWORK_DELAY: Duration = Duration::from_millis(1);

/// Cluster-hours per minute.
fn rate(simulated: Duration, started: Instant) -> f64 {
    simulated.as_secs_f64() / 60.0 / started.elapsed().as_secs_f64()
}

fn theirs(duration: Duration) -> f64 {
    let config = Config {
        heartbeat_interval: 50,
        election_timeout_min: 150,
        election_timeout_max: 300,
        enable_pre_vote: Some(true),
        ..Config::default()
    };
    let started = Instant::now();
    Runtime::with_seed(1).block_on(async {
        let bare = Bare::start(NODES, COMMAND_BYTES, config, NETWORK_DELAY).await;
        for nth in 1..=REQUESTS_PER_S * duration.as_secs() {
            Runtime::sleep(Duration::from_secs(1) / u32::try_from(REQUESTS_PER_S).unwrap()).await;
            bare.request(0, nth).await;
        }
        bare.stop().await;
    });
    rate(duration, started)
}

fn ours(profile: Profile, store_only: bool, seeds: u64) -> (f64, f64) {
    let plan = Plan {
        nodes: Some(NODES.into()),
        shards: Some(1),
        rate: Some(REQUESTS_PER_S),
        profile: Some(profile),
        store_only,
        ..Plan::default()
    };
    let (started, mut simulated, mut faults) = (Instant::now(), Duration::ZERO, 0);
    for seed in 1..=seeds {
        let outcome = run_seed(seed, &plan);
        assert_eq!(outcome.violations, [], "seed {seed}");
        simulated += outcome.lasted;
        faults += outcome.faults;
    }
    (rate(simulated, started), faults as f64 / (simulated.as_secs_f64() / 3_600.0))
}

fn main() {
    let (duration, seeds) =
        if runs_once() { (Duration::from_secs(5), 1) } else { (Duration::from_secs(3_600), 40) };
    let bare = theirs(duration);
    let table = Table::start("simulated", &["system", "cluster-hours/min", "faults/hour", "ratio"]);
    table.row(["openraft".into(), bare.into(), 0.into(), Value::Null]);
    let cases = [
        ("Quorate, keys only", Profile::Default, true),
        ("Quorate, keys only, wan", Profile::Wan, true),
        ("Quorate, all workloads", Profile::Default, false),
    ];
    for (name, profile, store_only) in cases {
        let (rate, faults) = ours(profile, store_only, seeds);
        table.row([name.into(), rate.into(), faults.into(), (rate / bare).into()]);
    }
}
