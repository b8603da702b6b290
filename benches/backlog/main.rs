//! Memory and throughput of a default three-node cluster: idle, with a million queued tasks, with
//! three million finished ones, with fairness keys, and under five times the load that it sustains.
//! It fails if an acknowledged task is lost.
//!
//! `cargo bench -p quorate-cli --bench backlog`
//!
//! Options: `--only idle,backlog,retention,fairness,overload`, `--tasks 1000000`,
//! `--finished 3000000`, `--before OLD_BINARY` to compare with it in the fairness part,
//! `--rounds 5` and `--seconds 2` of the
//! throughput comparison, `--keys` to give the tasks idempotency keys, and for the overload
//! `--loads external,hosted,calls,bursts`, `--factor 5`, `--connections 6000`,
//! `--overload-seconds 20` and `--slots 64` of each hosted agent. `--settle-seconds 5` scales the
//! waits before memory is read.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a failed step fails the benchmark")]

#[path = "../cluster/mod.rs"]
mod cluster;
mod fairness;
mod growth;
mod overload;
#[path = "../raw/quorate.rs"]
mod quorate;
mod retention;
#[path = "../raw/socket.rs"]
mod socket;

use std::time::Duration;

use cluster::args::{list, size};
use cluster::program;
use cluster::table::Table;
use cluster::usage::{Usage, mebibytes};
use quorate::{BODY_BYTES, NODES, Quorate};
use quorate_cli::load::Plan;
use serde_json::Value;
use tokio::time::sleep;

const PARTS: [&str; 5] = ["idle", "backlog", "retention", "fairness", "overload"];
const CLIENTS: usize = 64;

/// The table of results.
struct Results(Table);

impl Results {
    fn row(&self, name: &str, value: impl Into<Value>) {
        self.0.row([name.into(), value.into()]);
    }
}

fn main() -> anyhow::Result<()> {
    let results = Results(Table::start("backlog", &["measurement", "value"]));
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    for part in list("--only").unwrap_or_else(|| PARTS.map(str::to_owned).to_vec()) {
        match part.as_str() {
            "idle" => runtime.block_on(idle(&results)),
            "backlog" => runtime.block_on(growth::run(&results))?,
            "retention" => runtime.block_on(retention::run(&results))?,
            "fairness" => runtime.block_on(fairness::run(&results))?,
            "overload" => runtime.block_on(overload::run(&results))?,
            other => anyhow::bail!("--only {other}: one of {PARTS:?}"),
        }
    }
    Ok(())
}

async fn idle(results: &Results) {
    let dev = ["code-indexer", "code-searcher", "dev-echo"];
    for (name, plugins) in [("no agents", &[][..]), ("the three agents of `quorate dev`", &dev[..])]
    {
        let quorate = Quorate::start(&program(), plugins, 4).await;
        let cpu = || usages(&quorate).map(|usage| usage.cpu).sum::<Duration>();
        sleep(settle_time()).await;
        let before = cpu();
        let rss = settled_rss(&quorate).await;
        let share = (cpu() - before).as_secs_f64() / settle_time().as_secs_f64() / NODES as f64;
        results.row(&format!("idle node with {name}: RSS, MiB"), mebibytes(rss));
        results.row(&format!("idle node with {name}: CPU, %"), 100.0 * share);
    }
}

/// Time for background work to finish after the last request.
fn settle_time() -> Duration {
    Duration::from_secs(size("--settle-seconds", 1, 5) as u64)
}

fn usages(quorate: &Quorate) -> impl Iterator<Item = Usage> {
    quorate.pids().into_iter().map(Usage::of)
}

/// The largest RSS of a node, once background work has finished.
async fn settled_rss(quorate: &Quorate) -> u64 {
    sleep(settle_time()).await;
    usages(quorate).map(|usage| usage.rss).max().unwrap()
}

/// The largest RSS that a node has had, in MiB.
fn peak_mib(quorate: &Quorate) -> f64 {
    mebibytes(usages(quorate).map(|usage| usage.peak_rss).max().unwrap())
}

/// A run that is limited by its duration.
fn timed(seconds: usize, batch: usize) -> Plan {
    let duration = Duration::from_secs(seconds as u64);
    Plan { duration, operations_max: usize::MAX, batch, body_bytes: BODY_BYTES }
}
