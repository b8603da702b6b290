//! Quorate's Raft layer compared with bare openraft, from proposal to apply, in one process and
//! without a disk. The openraft side follows the shape of that project's `benchmarks/minimal`: log
//! and state in memory, and direct calls instead of a network. Both sides have three nodes, the
//! same runtime, and commands the size of a 256 B put.
//!
//! Quorate adds a checksummed log, frames between nodes, bounded queues, observers and the ledger.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a failed step fails the benchmark")]

mod bare;
#[path = "../../raft/cluster.rs"]
mod cluster;
#[path = "../../raft/mesh.rs"]
mod mesh;
mod store;
#[path = "../../raft/workload.rs"]
mod workload;

use std::sync::Arc;
use std::time::Duration;

use openraft::Config;
use quorate_benches::load::{Budget, Measurements, load};
use quorate_benches::{Table, runs_once};
use quorate_storage::MemoryDisk;
use serde_json::Value;
use tokio::runtime::Builder;

use bare::Bare;
use cluster::{Cluster, LogLimits};
use workload::Workload;

/// The runtime that openraft uses here.
type Runtime = openraft_rt_tokio::TokioRuntime;

/// The allocator of the `quorate` binary.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const NODES: u8 = 3;

async fn ours(workload: Workload, clients: u32, budget: Budget) -> Measurements {
    let disks = (0..NODES).map(|_| MemoryDisk::new()).collect();
    let cluster = Cluster::start(disks, workload, LogLimits::default()).await;
    let (measured, _leaderless) = cluster.measure(clients, budget).await;
    cluster.stop().await;
    measured
}

async fn theirs(clients: u32, budget: Budget) -> Measurements {
    let bytes = Workload::Put.command(0, 1).len();
    // The settings of openraft's own benchmark.
    let config = Config {
        election_timeout_min: 200,
        election_timeout_max: 2_000,
        purge_batch_size: 1_024,
        max_payload_entries: 1_024,
        ..Config::default()
    };
    let bare = Arc::new(Bare::start(NODES, bytes, config, Duration::ZERO).await);
    let measured = load(&bare, clients, budget).await;
    bare.stop().await;
    measured
}

async fn run(clients: &[u32], budget: Budget) {
    let headers = ["clients", "openraft/s", "p99 µs", "no-op/s", "no-op p99 µs", "no-op ratio"];
    let puts = ["puts/s", "puts p99 µs", "puts ratio"];
    let table = Table::start("openraft", &[&headers[..], &puts].concat());

    for clients in clients {
        let bare = theirs(*clients, budget).await;
        let mut cells: Vec<Value> = vec![(*clients).into(), bare.rate().into(), bare.us(99).into()];
        for workload in [Workload::NoOp, Workload::Put] {
            let ours = ours(workload, *clients, budget).await;
            let ratio = ours.rate() / bare.rate();
            cells.extend([ours.rate().into(), ours.us(99).into(), ratio.into()]);
        }
        table.row(cells);
    }
}

fn main() {
    let runtime = Builder::new_multi_thread().enable_all().build().unwrap();
    if runs_once() {
        let budget = Budget { requests_max: 64, duration: Duration::from_secs(20) };
        return runtime.block_on(run(&[1, 8], budget));
    }
    let budget = Budget { requests_max: u64::MAX, duration: Duration::from_secs(3) };
    runtime.block_on(run(&[1, 64, 256, 1024], budget));
}
