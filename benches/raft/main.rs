//! Raft latency and throughput from submission to apply, with three nodes in one process, on
//! in-memory disks and on fsynced files.
//!
//! The disk limits the fsynced case, so the same run measures its fsync rate with one writer and
//! with three, because the three nodes share one disk. A submission waits for one fsync on a
//! quorum; group commit allows more submissions than fsyncs per second.
//!
//! This benchmark does not use criterion, whose samples would average away the tail latency of
//! concurrent clients.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a failed step fails the benchmark")]

mod cluster;
mod mesh;
mod workload;

use std::path::Path;
use std::time::{Duration, Instant};

use bytes::Bytes;
use quorate_benches::{Table, note, runs_once};
use quorate_cli::load::{self, Report};
use quorate_node::FileDisk;
use quorate_storage::MemoryDisk;
use quorate_types::{Disk, DiskFile as _, OpenMode};
use serde_json::Value;
use tempfile::TempDir;
use tokio::runtime::Builder;
use tokio::task::JoinSet;

use cluster::{Cluster, LogLimits, proposals};
use workload::Workload;

const NODES: usize = 3;
/// Size of a write in the fsync measurement: one page, about the size of a few submissions.
const PAGE: usize = 4 << 10;
/// Pages in the file, which is preallocated like a log segment. Writes wrap around.
const PAGES: u64 = 1 << 10;

/// The cases to run.
struct Plan {
    clients: &'static [u32],
    budget: load::Plan,
    fsync_duration: Duration,
}

impl Plan {
    fn new(once: bool) -> Self {
        if once {
            let budget = proposals(64, Duration::from_secs(20));
            return Self { clients: &[1, 8], budget, fsync_duration: Duration::from_millis(50) };
        }
        // Stay below the ledger's limit on unfinished tasks.
        let budget = proposals(80_000, Duration::from_secs(5));
        Self { clients: &[1, 64, 256], budget, fsync_duration: Duration::from_secs(2) }
    }
}

/// A directory on the build disk. The system's temporary directory may be in memory.
fn folder() -> TempDir {
    tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap()
}

/// Fsyncs per second and writer, with `writers` concurrent writers.
async fn fsync_rate(writers: usize, duration: Duration) -> f64 {
    let folder = folder();
    let mut running = JoinSet::new();
    for writer in 0..writers {
        let disk = FileDisk::open(&folder.path().join(writer.to_string())).unwrap();
        running.spawn(async move { write_pages(&disk, duration).await });
    }
    let rates = running.join_all().await;
    rates.iter().sum::<f64>() / writers as f64
}

async fn write_pages(disk: &FileDisk, duration: Duration) -> f64 {
    let file = disk.open("pages", OpenMode::New).await.unwrap();
    file.set_len(PAGES * PAGE as u64).await.unwrap();
    file.sync().await.unwrap();
    let page = Bytes::from(vec![7; PAGE]);
    let started = Instant::now();
    let mut done = 0_u64;
    while started.elapsed() < duration {
        let offset = (done % PAGES) * PAGE as u64;
        file.write_and_sync(offset, page.clone()).await.unwrap();
        done += 1;
    }
    done as f64 / started.elapsed().as_secs_f64()
}

fn files(folder: &Path) -> Vec<FileDisk> {
    let open = |node: usize| FileDisk::open(&folder.join(node.to_string())).unwrap();
    (0..NODES).map(open).collect()
}

async fn measure<D: Disk>(disks: Vec<D>, clients: u32, budget: load::Plan) -> (Report, u64) {
    let cluster = Cluster::start(disks, Workload::Submit, LogLimits::default()).await;
    let measured = cluster.measure(clients, budget).await;
    cluster.stop().await;
    measured
}

async fn run(plan: Plan) {
    let single = fsync_rate(1, plan.fsync_duration).await;
    let concurrent = fsync_rate(NODES, plan.fsync_duration).await;
    note(&format!(
        "Disk limit: {single:.0} fsyncs/s with one writer, {concurrent:.0} each with {NODES} writers."
    ));
    let headers = ["disk", "clients", "p50 µs", "p99 µs", "ops/s", "leaderless"];
    let limits = ["× fsyncs, 1 writer", "× fsyncs, 3 writers", "× memory"];
    let table = Table::start("raft", &[&headers[..], &limits].concat());
    let print_row =
        |disk: &str, clients: u32, (measured, leaderless): &(Report, u64), limits: [Value; 3]| {
            let [p50, p99] = [50, 99].map(|percent| measured.ms(percent).map(|ms| ms * 1e3));
            let rate = measured.rate();
            let cells: [Value; 5] =
                [disk.into(), clients.into(), p50.into(), p99.into(), rate.into()];
            table.row(cells.into_iter().chain([(*leaderless).into()]).chain(limits));
        };
    for clients in plan.clients {
        let memory = (0..NODES).map(|_| MemoryDisk::new()).collect();
        let in_memory = measure(memory, *clients, plan.budget).await;
        print_row("memory", *clients, &in_memory, [Value::Null, Value::Null, Value::Null]);
        let folder = folder();
        let on_files = measure(files(folder.path()), *clients, plan.budget).await;
        let ops = on_files.0.rate();
        let limits = [ops / single, ops / concurrent, ops / in_memory.0.rate()].map(Value::from);
        print_row("fsync", *clients, &on_files, limits);
    }
}

fn main() {
    let runtime = Builder::new_multi_thread().enable_all().build().unwrap();
    runtime.block_on(run(Plan::new(runs_once())));
}
