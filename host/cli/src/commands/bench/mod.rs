//! `quorate bench`: puts load on a cluster, reports rates and latencies, and removes what it created.

mod calls;
mod kv;
mod tasks;

use std::pin::pin;
use std::time::Duration;

use quorate_client::Client;
use quorate_types::limits::COMMAND_BYTES_MAX;
use serde::Serialize;

use super::{Session, or_dash, timeout};
use crate::args::bench::{BenchCommand, LoadArgs};
use crate::args::value::millis;
use crate::context::Context;
use crate::deadline;
use crate::exit::{Exit, fatal};
use crate::load::{Plan, Report, Run};
use crate::output::Table;
use crate::output::progress::{Progress, TICK};
use crate::signals::Signals;

const DURATION_DEFAULT: Duration = Duration::from_secs(10);
/// The bodies of one request leave half of a log entry for the other fields.
const REQUEST_BYTES_MAX: usize = COMMAND_BYTES_MAX / 2;

/// The state that the three workloads share.
struct Bench {
    /// One client for each node, which fails over to the others.
    nodes: Vec<Client>,
    namespace: String,
    /// A random name for this run's queue, capability, workers and keys.
    name: String,
    clients: usize,
    plan: Plan,
    signals: Signals,
    /// The printed result, once the load has run.
    summary: Option<Summary>,
}

#[derive(Serialize)]
struct Summary {
    workload: &'static str,
    /// A description of the agents or keys that took the load.
    target: String,
    clients: usize,
    batch: usize,
    size: usize,
    succeeded: usize,
    failed: usize,
    seconds: f64,
    per_second: f64,
    p50_ms: Option<f64>,
    p99_ms: Option<f64>,
    max_ms: Option<f64>,
}

impl Session<'_> {
    pub(super) async fn bench(&self, cmd: &BenchCommand) -> anyhow::Result<()> {
        let (load, batch) = match cmd {
            BenchCommand::Calls { load, .. } => (load, 1),
            BenchCommand::Tasks { load, batch, .. } | BenchCommand::Kv { load, batch } => {
                (load, *batch)
            }
        };
        let mut bench = Bench {
            plan: plan(load, batch)?,
            nodes: self.client_per_node()?,
            namespace: self.global.namespace().to_owned(),
            name: format!("bench-{}", &quorate_node::new_key()[..8]),
            clients: load.clients,
            signals: Signals::listen()?,
            summary: None,
        };
        let result = match cmd {
            BenchCommand::Calls { capability, stream, .. } => {
                calls::run(&mut bench, capability.as_deref(), *stream).await
            }
            BenchCommand::Tasks { workers, .. } => {
                tasks::run(&mut bench, workers.unwrap_or(load.clients)).await
            }
            BenchCommand::Kv { .. } => kv::run(&mut bench).await,
        };
        if let Some(summary) = &bench.summary {
            self.output.item(summary, fields)?;
        }
        result
    }

    fn client_per_node(&self) -> anyhow::Result<Vec<Client>> {
        let context = Context::find(self.global)?;
        let mut urls = context.urls.clone();
        let mut clients = Vec::new();
        for _node in &context.urls {
            clients.push(context.client_of(urls.clone(), timeout(self.global))?);
            urls.rotate_left(1);
        }
        Ok(clients)
    }
}

fn plan(load: &LoadArgs, batch: usize) -> anyhow::Result<Plan> {
    let LoadArgs { duration, count, size, .. } = *load;
    if batch * size > REQUEST_BYTES_MAX {
        let message =
            format!("a batch of {batch} × {size} bytes exceeds {REQUEST_BYTES_MAX} bytes");
        return Err(fatal(Exit::Usage, message, "pass a smaller --batch or --size"));
    }
    let default = if count.is_some() { Duration::MAX } else { DURATION_DEFAULT };
    let (duration, operations_max) = (duration.unwrap_or(default), count.unwrap_or(usize::MAX));
    Ok(Plan { duration, operations_max, batch, body_bytes: size })
}

impl Bench {
    /// The client that the sender or worker with this number uses.
    fn node(&self, number: usize) -> &Client {
        &self.nodes[number % self.nodes.len()]
    }

    /// Runs the load under a progress bar, and stores its summary. Fails if an operation failed or
    /// the run was cut short. The first signal lets the operations in flight finish.
    async fn measure(
        &mut self,
        workload: &'static str,
        target: String,
        load: impl AsyncFnOnce(&Run) -> anyhow::Result<Report>,
    ) -> anyhow::Result<()> {
        let (run, plan) = (Run::start(self.plan), self.plan);
        let mut load = pin!(load(&run));
        let mut stopped: Option<anyhow::Error> = None;
        let progress = Progress::percent(workload);
        let report = loop {
            tokio::select! {
                report = &mut load => break report?,
                signal = self.signals.next() => {
                    let error = anyhow::Error::msg(signal.describe());
                    if stopped.is_some() {
                        return Err(error);
                    }
                    stopped = Some(error);
                    run.stop();
                }
                () = deadline::reached(), if stopped.is_none() => {
                    stopped = Some(deadline::error());
                    run.stop();
                }
                () = tokio::time::sleep(TICK) => {
                    let (done, elapsed) = (run.succeeded(), run.elapsed());
                    let by_time = 100 * millis(elapsed) / millis(plan.duration);
                    progress.set(by_time.max((100 * done / plan.operations_max) as u64));
                    let rate = done as f64 / elapsed.as_secs_f64();
                    progress.describe(&format!("{workload}: {rate:.0}/s"));
                }
            }
        };
        self.summary = Some(Summary {
            workload,
            target,
            clients: self.clients,
            batch: plan.batch,
            size: plan.body_bytes,
            succeeded: report.succeeded,
            failed: report.failed,
            seconds: report.elapsed.as_secs_f64(),
            per_second: report.rate(),
            p50_ms: report.ms(50),
            p99_ms: report.ms(99),
            max_ms: report.ms(100),
        });
        let failed = format!("{} operations failed; the first error was", report.failed);
        stopped.or(report.error.map(|error| error.context(failed))).map_or(Ok(()), Err)
    }
}

fn fields(summary: &Summary) -> Table {
    let Summary { workload, clients, batch, size, .. } = summary;
    let ms = |latency: Option<f64>| or_dash(latency.map(|ms| format!("{ms:.2} ms")));
    let mut table = Table::fields();
    table.field("workload", format!("{workload} of {size} B, {clients} clients, batch {batch}"));
    table.field("target", &summary.target);
    table.field("succeeded", format!("{} in {:.2} s", summary.succeeded, summary.seconds));
    table.field("failed", summary.failed);
    table.field("rate", format!("{:.0}/s", summary.per_second));
    table.field("p50", ms(summary.p50_ms));
    table.field("p99", ms(summary.p99_ms));
    table.field("max", ms(summary.max_ms));
    table
}
