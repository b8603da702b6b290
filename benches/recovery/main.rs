//! Time until a node serves again when its log holds 1 GiB that no snapshot covers. Recovery reads
//! and verifies the log and applies all of it to the ledger.
//!
//! Options: `--mebibytes 1024`.
//!
//! Snapshots normally limit a log to 64 MiB or 200,000 entries; here they are disabled. A
//! single-node group writes the log, and a separate process recovers it, so that the memory figure
//! covers recovery alone. The files may still be in the page cache, as they would be after a
//! process crash.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a failed step fails the benchmark")]

#[path = "../raft/cluster.rs"]
mod cluster;
#[path = "../raft/mesh.rs"]
mod mesh;
#[path = "../raft/workload.rs"]
mod workload;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use quorate_benches::args::{has, number, runs_once, value};
use quorate_benches::usage::{Usage, mebibytes};
use quorate_benches::{Table, note};
use quorate_node::FileDisk;
use quorate_raft::{Compaction, LogSize};
use tokio::runtime::Builder;

use cluster::{Cluster, LogLimits, proposals};
use workload::Workload;

/// Internal flag: recover the given directory in this process.
const RECOVER: &str = "--recover";
/// Size of the entry header and the command header together.
const HEADER_BYTES: u64 = 42;
const CLIENTS: u32 = 1_024;
/// A client ID that the log does not contain.
const NEW_CLIENT: u32 = u32::MAX;
/// A snapshot threshold that is never reached.
const NEVER: u64 = 1 << 40;

fn no_snapshots() -> LogLimits {
    let compaction = Compaction { entries_per_snapshot: NEVER, entries_kept: NEVER };
    (compaction, LogSize { bytes_per_snapshot: NEVER, bytes_kept: NEVER, ..LogSize::default() })
}

async fn start(folder: &Path) -> Cluster<FileDisk> {
    Cluster::start(vec![FileDisk::open(folder).unwrap()], Workload::Put, no_snapshots()).await
}

/// Total size of the log's files.
fn log_bytes(folder: &Path) -> u64 {
    let files = std::fs::read_dir(folder.join("log")).unwrap();
    files.map(|file| file.unwrap().metadata().unwrap().len()).sum()
}

async fn recover(folder: PathBuf) {
    let bytes = log_bytes(&folder);
    let started = Instant::now();
    let cluster = start(&folder).await;
    let read = started.elapsed();
    cluster.serve(NEW_CLIENT).await;
    let (served, usage) = (started.elapsed(), Usage::of(std::process::id()));
    let headers = ["log MiB", "open s", "serving s", "MiB/s", "CPU s", "peak MiB"];
    Table::start("recovery", &headers).row([
        mebibytes(bytes).into(),
        read.as_secs_f64().into(),
        served.as_secs_f64().into(),
        (mebibytes(bytes) / served.as_secs_f64()).into(),
        usage.cpu.as_secs_f64().into(),
        mebibytes(usage.peak_rss).into(),
    ]);
    cluster.stop().await;
}

fn main() {
    let runtime = Builder::new_multi_thread().enable_all().build().unwrap();
    if let Some(folder) = value(RECOVER) {
        return runtime.block_on(recover(folder.into()));
    }
    let mebibytes = number("--mebibytes", if runs_once() { 1 } else { 1_024 });
    let folder = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let entry_bytes = u64::try_from(Workload::Put.command(0, 1).len()).unwrap() + HEADER_BYTES;
    let puts = usize::try_from((mebibytes << 20) / entry_bytes).unwrap();
    let wrote = runtime.block_on(async {
        let cluster = start(folder.path()).await;
        let plan = proposals(puts, Duration::from_secs(600));
        let (measured, _leaderless) = cluster.measure(CLIENTS, plan).await;
        cluster.stop().await;
        measured
    });
    note(&format!(
        "The log holds {} puts of 256 B, written at {:.0} per second.",
        wrote.succeeded,
        wrote.rate()
    ));
    drop(runtime);
    let mut child = Command::new(std::env::current_exe().unwrap());
    child.arg(RECOVER).arg(folder.path()).args(has("--json").then_some("--json"));
    assert!(child.status().unwrap().success(), "recovery failed");
}
