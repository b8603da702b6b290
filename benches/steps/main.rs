//! Workflows of three steps on three nodes, with one Rust worker: their rate, commits and CPU time.
//!
//! `cargo bench -p quorate-cli --bench steps`
//!
//! Options: `--clients 1,32`, `--seconds 5`, and `--worker PROGRAM` for another worker of `steps`,
//! which gets `QUORATE_URL` and `QUORATE_TOKEN`.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a failed step fails the benchmark")]

#[path = "../cluster/mod.rs"]
mod cluster;

use std::time::Duration;

use anyhow::ensure;
use cluster::BenchCluster;
use cluster::args::{has, list, size, value};
use cluster::table::Table;
use cluster::usage::Usage;
use quorate_cli::load::{Outcome, Plan, Report, Run, Sender};
use quorate_client::{Client, ClientOptions, Job, JobError, Worker};
use quorate_types::{Payload, TaskSpec};
use serde_json::Value;
use tokio::process::{Child, Command};

const CAPABILITY: &str = "steps";
const STEPS: usize = 3;
const NODES: u8 = 3;
const BODY_BYTES: usize = 256;
const WARM_UP: Duration = Duration::from_secs(1);
/// Makes this program the worker, whose CPU time then is that of a process.
const AS_WORKER: &str = "--as-worker";

async fn steps(job: Job) -> Result<String, JobError> {
    let mut value = job.text()?.to_owned();
    for index in 0..STEPS {
        value = job.step(format!("step/{index}"), || async { Ok(value.clone()) }).await?;
    }
    Ok(value)
}

async fn work() -> anyhow::Result<()> {
    let urls = std::env::var("QUORATE_URL")?;
    let options = ClientOptions::new(
        urls.split(',').map(str::to_owned),
        Some(std::env::var("QUORATE_TOKEN")?),
    );
    let worker = Worker::new(Client::new(options)?).concurrency(64);
    Ok(worker.task(CAPABILITY, steps).run().await?)
}

fn start_worker(cluster: &BenchCluster) -> anyhow::Result<Child> {
    let program = value("--worker").map_or_else(std::env::current_exe, |path| Ok(path.into()))?;
    let mut command = Command::new(program);
    command.arg(AS_WORKER).kill_on_drop(true);
    command.env("QUORATE_URL", cluster.local.urls().join(","));
    Ok(command.env("QUORATE_TOKEN", cluster.local.token()).spawn()?)
}

/// Runs one workflow at a time.
struct Caller(Client);

impl Sender for Caller {
    async fn send(&mut self, body: &str, _count: usize) -> anyhow::Result<Outcome> {
        let input = Payload::Inline(body.to_owned().into());
        let capabilities = vec![CAPABILITY.to_owned()];
        let spec = TaskSpec { capabilities, input: input.clone(), ..TaskSpec::default() };

        let task = self.0.submit_and_wait(spec).await?;
        ensure!(task.result == Some(input), "{task:?}");
        Ok(Outcome::all(1))
    }
}

async fn load(client: &Client, clients: usize, duration: Duration) -> anyhow::Result<Report> {
    let plan = Plan { duration, operations_max: usize::MAX, batch: 1, body_bytes: BODY_BYTES };
    let callers = (0..clients).map(|_number| Caller(client.clone())).collect();

    let report = Run::start(plan).requests(callers).await?;
    ensure!(report.failed == 0, "{:?}", report.error);
    Ok(report)
}

/// The commits of all groups so far, and the microseconds of CPU time of the nodes and of the worker.
async fn costs(
    cluster: &BenchCluster,
    client: &Client,
    worker: &Child,
) -> anyhow::Result<[f64; 3]> {
    let applied = |node: &quorate_types::view::NodeView| {
        node.groups.iter().map(|group| group.applied_index.0).sum::<u64>()
    };
    let commits = client.cluster().await?.iter().map(applied).max().unwrap_or(0);

    let cpu_us = |pid: Option<u32>| Usage::of(pid.expect("it runs")).cpu.as_secs_f64() * 1e6;
    let nodes_us = (0..cluster.nodes).map(|node| cpu_us(cluster.local.pid(node))).sum();
    Ok([commits as f64, nodes_us, cpu_us(worker.id())])
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    if has(AS_WORKER) {
        return work().await;
    }

    let cluster = BenchCluster::start(NODES, 1, "default").await;
    let client = cluster.client(cluster.leader_first().await);
    let worker = start_worker(&cluster)?;
    let duration = Duration::from_secs(size("--seconds", 1, 5) as u64);

    let headers = ["clients", "workflows/s", "p50 ms", "p99 ms"];
    let cost_headers = ["commits", "server CPU µs", "worker CPU µs"];
    let table = Table::start("steps", &[&headers[..], &cost_headers].concat());

    for clients in list("--clients").unwrap_or_else(|| vec![1, 32]) {
        load(&client, clients, WARM_UP).await?;
        let before = costs(&cluster, &client, &worker).await?;
        let report = load(&client, clients, duration).await?;
        let after = costs(&cluster, &client, &worker).await?;

        let each = |(after, before): (f64, f64)| (after - before) / report.succeeded as f64;
        let speeds =
            [clients.into(), report.rate().into(), report.ms(50).into(), report.ms(99).into()];
        table.row(
            speeds.into_iter().chain(after.into_iter().zip(before).map(each).map(Value::from)),
        );
    }

    drop(worker);
    cluster.stop();
    Ok(())
}
