//! Latency of a policy swap, from the request for an uploaded component through compilation on
//! every node to its activation, and of the rollback.
//!
//! `cargo bench -p quorate-cli --bench swaps`
//!
//! Options: `--rounds 100`, `--nodes 5`.
//!
//! Every round uses a component that no node has seen, so that every node must compile it.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a failed step fails the benchmark")]

#[path = "../cluster/mod.rs"]
mod cluster;

use std::time::{Duration, Instant};

use cluster::BenchCluster;
use cluster::args::{list, number, runs_once};
use cluster::percentile::percentile;
use cluster::table::Table;
use quorate_client::PolicySource;
use quorate_types::rollout::Plan;
use quorate_types::service::RolloutAction;

fn main() {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
    let rounds = number("--rounds", if runs_once() { 2 } else { 100 });
    let headers = ["nodes", "operation", "KB", "p50 ms", "p99 ms"];
    let table = Table::start("swaps", &headers);
    for nodes in list("--nodes").unwrap_or_else(|| vec![5]) {
        runtime.block_on(measure(nodes, rounds, &table));
    }
}

/// Appends a custom section, which changes the component's digest but not its behaviour.
fn with_new_digest(component: &[u8], round: u64) -> Vec<u8> {
    let mut section = b"\x05round".to_vec();
    section.extend(round.to_le_bytes());
    let length = u8::try_from(section.len()).unwrap();
    [component, &[0, length], &section].concat()
}

async fn measure(nodes: u8, rounds: u64, table: &Table) {
    let cluster = BenchCluster::start(nodes, 1, "default").await;
    let client = cluster.client(cluster.local.urls());
    let balancers = quorate_node::builtin_balancers();
    let (_name, component) = balancers.max_by_key(|(_name, bytes)| bytes.len()).unwrap();
    let (mut applied, mut rolled_back) = (Vec::new(), Vec::new());
    for round in 0..rounds {
        let content = with_new_digest(component, round).into();
        let digest = client.put_blob(content).await.unwrap().sha256;
        let source = PolicySource::Blob(digest, format!("round-{round}"));
        let plan = Plan { soak_ms: 0, ..Plan::default() };
        let started = Instant::now();
        let view = client.apply_policy("balancer", source, plan).await.unwrap();
        applied.push(started.elapsed());
        let started = Instant::now();
        client.control_rollout("balancer", view.epoch, RolloutAction::RollBack).await.unwrap();
        rolled_back.push(started.elapsed());
    }
    for (operation, mut latencies) in [("apply", applied), ("roll back", rolled_back)] {
        latencies.sort_unstable();
        let at = |percent| percentile::<Duration>(&latencies, percent).unwrap().as_secs_f64();
        table.row([
            nodes.into(),
            operation.into(),
            (component.len() / 1_000).into(),
            (1e3 * at(50)).into(),
            (1e3 * at(99)).into(),
        ]);
    }
    cluster.stop();
}
