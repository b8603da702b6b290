//! Finishes millions of tasks with idempotency keys, and checks that the first is still known.

use std::time::{Duration, Instant};

use anyhow::ensure;
use quorate_cli::load::Plan;
use quorate_client::Client;
use quorate_types::http::Registration;
use quorate_types::queue::ScopedName;
use quorate_types::service::Consistency::Linearizable;
use quorate_types::{Payload, TaskId, TaskSpec, TaskState};

use crate::cluster::args::size;
use crate::cluster::percentile::median;
use crate::cluster::program;
use crate::cluster::table::digits;
use crate::cluster::usage::mebibytes;
use crate::growth::{counted, drain};
use crate::quorate::{CAPABILITY, NODES, Quorate};
use crate::{Results, peak_mib, settled_rss};

/// Submitters and workers, and the size of their batches.
const CLIENTS: usize = 8;
const BATCH: usize = 256;
const READS: u64 = 200;
const RESTART_TIMEOUT: Duration = Duration::from_secs(300);

pub(crate) async fn run(results: &Results) -> anyhow::Result<()> {
    let tasks = size("--finished", 3_000, 3_000_000);
    let mut quorate = Quorate::start(&program(), &[], 0).await;
    quorate.has_keys = true;
    let client = quorate.client(0);
    let first = client.submit(first_task()).await?.id;
    let agent = client.register_worker(&Registration::new("first", ["first"], 1)).await?;
    let grants = client.take(agent.id, agent.incarnation, &[], 1, RESTART_TIMEOUT / 10).await?;
    client.complete(first, grants[0].lease.token, result()).await?;

    let started = Instant::now();
    let mut done = 0;
    while done < tasks {
        let plan = Plan { batch: BATCH, ..counted(tasks - done) };
        let report = quorate.run_tasks(CLIENTS, plan).await?;
        ensure!(report.succeeded > 0, "no task finishes: {:?}", report.error);
        done += report.succeeded;
        while let left @ 1.. = quorate.unfinished() {
            drain(&quorate, left).await?;
        }
    }
    let finished = format!("{} finished", digits(tasks as f64));
    results.row(&format!("{finished}: tasks/s"), tasks as f64 / started.elapsed().as_secs_f64());
    results.row(&format!("{finished}: RSS, MiB"), mebibytes(settled_rss(&quorate).await));
    results.row(&format!("{finished}: peak RSS, MiB"), peak_mib(&quorate));
    let blobs = quorate.cluster.local.dir().join("node-1/data/blobs");
    results.row(&format!("{finished}: packs, B per task"), bytes_in(&blobs)? as f64 / tasks as f64);
    check(&quorate, first, tasks).await?;
    results.row(&format!("{finished}: read of a task, ms"), read_ms(&client, first, tasks).await?);

    for node in 0..NODES {
        quorate.cluster.local.kill_node(node)?;
    }
    let started = Instant::now();
    quorate.cluster.local.start()?;
    quorate.cluster.local.wait_all_ready(RESTART_TIMEOUT).await?;
    check(&quorate, first, tasks).await?;
    results.row(&format!("{finished}: restart of all nodes, s"), started.elapsed().as_secs_f64());
    results.row(&format!("{finished}: RSS after it, MiB"), mebibytes(settled_rss(&quorate).await));
    Ok(())
}

fn first_task() -> TaskSpec {
    let (capabilities, idempotency_key) = (vec!["first".to_owned()], Some(CAPABILITY.to_owned()));
    TaskSpec { capabilities, idempotency_key, ..TaskSpec::default() }
}

fn result() -> Payload {
    Payload::Inline("the first result".into())
}

/// Checks at every node that no task is gone, and that the first is readable and deduplicates.
async fn check(quorate: &Quorate, first: TaskId, tasks: usize) -> anyhow::Result<()> {
    for client in (0..NODES).map(|node| quorate.client(node)) {
        let counts =
            client.queue(&ScopedName::new("default", "default"), Linearizable).await?.counts;
        ensure!(counts.get(&TaskState::Completed) > Some(&(tasks as u64)), "only {counts:?}");
        let task = client.task(first, Linearizable).await?.task;
        ensure!(task.result == Some(result()), "the first task reads as {task:?}");
        let again = client.submit(first_task()).await?;
        ensure!(again.id == first && again.existed, "its key gives {again:?}");
    }
    Ok(())
}

/// The median time to read tasks of all ages.
async fn read_ms(client: &Client, first: TaskId, tasks: usize) -> anyhow::Result<f64> {
    let mut times = Vec::new();
    for step in 0..READS {
        let started = Instant::now();
        client.task(TaskId(first.0 + step * tasks as u64 / READS), Linearizable).await?;
        times.push(started.elapsed().as_secs_f64() * 1e3);
    }
    Ok(median(times))
}

fn bytes_in(dir: &std::path::Path) -> std::io::Result<u64> {
    let size = |entry: std::io::Result<std::fs::DirEntry>| {
        let (path, metadata) = entry.and_then(|it| Ok((it.path(), it.metadata()?)))?;
        if metadata.is_dir() { bytes_in(&path) } else { Ok(metadata.len()) }
    };
    std::fs::read_dir(dir)?.map(size).sum()
}
