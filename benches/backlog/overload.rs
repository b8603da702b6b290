//! Open-loop load at a multiple of the closed-loop rate, from clients that ignore `Retry-After`.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use parking_lot::Mutex;
use quorate_cli::load::{self, Outcome, Plan, Report, Run, stamped_body};
use quorate_client::{Client, Job, Worker};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use crate::cluster::args::{list, size};
use crate::cluster::program;
use crate::cluster::table::note;
use crate::quorate::{
    Answers, BODY_BYTES, CAPABILITY, ECHO_SLOTS, NODES, Quorate, Requester, TaskWorker,
};
use crate::{CLIENTS, Results, peak_mib, timed};

const LOADS: [&str; 4] = ["external", "hosted", "calls", "bursts"];
const TASK_BATCH: usize = 64;
/// The length of the closed-loop runs that warm up and then find the sustainable rate.
const PEAK_SECONDS: [usize; 2] = [1, 3];
const TICK: Duration = Duration::from_millis(1);
/// Slow agents limit the rate of calls. The generator shares the nodes' cores, and could not send five
/// times what hosted echo agents answer.
const CALL_TIME: Duration = Duration::from_millis(50);
const SLOW_CONCURRENCY: u32 = 8;
/// The time that a slow worker takes for a task of a burst.
const SLOW_TASK_TIME: Duration = Duration::from_millis(250);
const METRICS_INTERVAL: Duration = Duration::from_millis(100);
const COMPLETED_METRIC: &str = "quorate_tasks_finished_total{state=\"completed\"} ";

pub(crate) async fn run(results: &Results) -> anyhow::Result<()> {
    let files = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: files.maximum, ..files })?;
    let (connections, seconds) =
        (size("--connections", 60, 6_000), size("--overload-seconds", 1, 20));
    for load in list("--loads").unwrap_or_else(|| LOADS.map(str::to_owned).to_vec()) {
        match load.as_str() {
            "external" => external(results, connections, timed(seconds, TASK_BATCH)).await?,
            "hosted" => hosted(results, connections, timed(seconds, TASK_BATCH)).await?,
            "calls" => calls(results, connections, timed(seconds, 1)).await?,
            "bursts" => bursts(results).await?,
            other => anyhow::bail!("--loads {other}: one of {LOADS:?}"),
        }
    }
    Ok(())
}

async fn external(results: &Results, connections: usize, plan: Plan) -> anyhow::Result<()> {
    let (quorate, mut peak) = (Quorate::start(&program(), &[], 0).await, Report::default());
    for seconds in PEAK_SECONDS {
        peak = quorate.run_tasks(CLIENTS, timed(seconds, TASK_BATCH)).await?;
    }
    let load = async |workers: Vec<TaskWorker>| {
        let submitters = quorate.submitters(connections).await?;
        let run = Run::start(plan);
        let (offered, completed) = tokio::join!(offer(submitters, &peak, plan), run.drain(workers));
        anyhow::Ok((offered.1, completed?.rate()))
    };
    let measured = quorate.with_workers(CLIENTS, TASK_BATCH, load).await?;
    print("external workers", (&peak, plan), measured, &quorate, results);
    Ok(())
}

async fn hosted(results: &Results, connections: usize, plan: Plan) -> anyhow::Result<()> {
    let slots = size("--slots", 4, ECHO_SLOTS.try_into()?).try_into()?;
    let (quorate, mut peak) =
        (Quorate::start(&program(), &["dev-echo"], slots).await, Report::default());
    for seconds in PEAK_SECONDS {
        let submitters = quorate.submitters_of("echo", CLIENTS).await?;
        let agents = vec![HostedAgents::observe(&quorate).await?];
        peak = Run::start(timed(seconds, TASK_BATCH)).tasks(submitters, agents).await?;
    }
    let submitters = quorate.submitters_of("echo", connections).await?;
    let (agents, run) = (vec![HostedAgents::observe(&quorate).await?], Run::start(plan));
    let (offered, completed) = tokio::join!(offer(submitters, &peak, plan), run.drain(agents));
    print("hosted agents", (&peak, plan), (offered.1, completed?.rate()), &quorate, results);
    Ok(())
}

async fn calls(results: &Results, connections: usize, plan: Plan) -> anyhow::Result<()> {
    let (quorate, mut peak) = (Quorate::start(&program(), &[], 0).await, Report::default());
    let _workers = slow_workers(&quorate, "echo", CALL_TIME);
    for seconds in PEAK_SECONDS {
        let callers = quorate.callers(CLIENTS).await?;
        peak = Run::start(timed(seconds, 1)).requests(callers).await?;
    }
    let (in_time, answers) = offer(quorate.callers(connections).await?, &peak, plan).await;
    let goodput = in_time as f64 / plan.duration.as_secs_f64();
    print("calls", (&peak, plan), (answers, goodput), &quorate, results);
    Ok(())
}

/// Closed-loop submissions that the agents do not keep up with, and that no node should slow down.
async fn bursts(results: &Results) -> anyhow::Result<()> {
    for (name, has_workers) in [("no agent", false), ("slow workers", true)] {
        let (quorate, mut burst) = (Quorate::start(&program(), &[], 0).await, Report::default());
        let _workers = has_workers.then(|| slow_workers(&quorate, CAPABILITY, SLOW_TASK_TIME));
        for seconds in PEAK_SECONDS {
            let submitters = quorate.submitters(CLIENTS).await?;
            burst = Run::start(timed(seconds, TASK_BATCH)).requests(submitters).await?;
        }
        results.row(&format!("burst for {name}: tasks accepted per second"), burst.rate());
        results.row(&format!("burst for {name}: tasks refused"), burst.failed);
    }
    Ok(())
}

/// Runs an echo worker at each node, until the result is dropped.
fn slow_workers(quorate: &Quorate, capability: &str, time: Duration) -> JoinSet<()> {
    let echo = move |job: Job| async move {
        tokio::time::sleep(time).await;
        Ok(job.data)
    };
    let serve = |node| {
        let worker = Worker::new(quorate.client(node)).concurrency(SLOW_CONCURRENCY);
        let worker = worker.task(capability, echo);
        async move { worker.run_until(std::future::pending()).await.expect("the worker runs") }
    };
    (0..NODES).map(serve).collect()
}

/// Presents the completions that a node has counted as the work of one worker.
struct HostedAgents {
    client: Client,
    /// The completions that the node has counted, and those that the run has been told of.
    counted: usize,
    reported: usize,
    taken: usize,
}

impl HostedAgents {
    async fn observe(quorate: &Quorate) -> anyhow::Result<Self> {
        let client = quorate.client(0);
        let counted = Self::count(&client).await?;
        Ok(Self { client, counted, reported: counted, taken: 0 })
    }

    async fn count(client: &Client) -> anyhow::Result<usize> {
        let metrics = client.metrics().await?;
        let value = metrics.lines().find_map(|line| line.strip_prefix(COMPLETED_METRIC));
        Ok(value.context("the node does not count completions")?.parse()?)
    }
}

impl load::Worker for HostedAgents {
    async fn take(&mut self, max: usize) -> anyhow::Result<Vec<Instant>> {
        if self.reported == self.counted {
            tokio::time::sleep(METRICS_INTERVAL).await;
            self.counted = Self::count(&self.client).await?;
        }
        self.taken = max.min(self.counted - self.reported);
        self.reported += self.taken;
        Ok(vec![Instant::now(); self.taken])
    }

    async fn complete(&mut self) -> anyhow::Result<Outcome> {
        Ok(Outcome::all(self.taken))
    }
}

/// Sends requests on a fixed schedule. A request that finds no free connection is left out. Returns
/// the operations that were accepted within the plan's duration, and all answers.
async fn offer(clients: Vec<impl Requester>, peak: &Report, plan: Plan) -> (usize, Answers) {
    let (tickets, total) = (Arc::new(Semaphore::new(0)), Arc::new(Mutex::new(Answers::default())));
    let (connections, factor) = (clients.len(), size("--factor", 5, 5));
    let send = |client| send_when_due(client, plan.batch, Arc::clone(&tickets), Arc::clone(&total));
    let running: JoinSet<()> = clients.into_iter().map(send).collect();
    let (started, mut scheduled) = (Instant::now(), 0);
    while started.elapsed() < plan.duration {
        tokio::time::sleep(TICK).await;
        let operations = (factor * peak.succeeded) as u128 * started.elapsed().as_micros();
        let due = usize::try_from(operations / peak.elapsed.as_micros()).unwrap() / plan.batch;
        tickets.add_permits((due - scheduled).min(connections - tickets.available_permits()));
        scheduled = due;
    }
    let in_time = total.lock().accepted;
    tickets.close();
    running.join_all().await;
    (in_time, *total.lock())
}

async fn send_when_due(
    mut client: impl Requester,
    batch: usize,
    tickets: Arc<Semaphore>,
    total: Arc<Mutex<Answers>>,
) {
    let body = stamped_body(BODY_BYTES);
    while let Ok(ticket) = tickets.acquire().await {
        ticket.forget();
        let result = client.request(&body, batch).await;
        let mut total = total.lock();
        let (answers, response) = match result {
            Ok(answered) => answered,
            Err(error) => {
                if total.unanswered == 0 {
                    note(&format!("first broken connection: {error}"));
                }
                total.unanswered += batch;
                return;
            }
        };
        if total.other == 0 && answers.other > 0 {
            note(&format!("first error other than 429: {}", response.error()));
        }
        total.accepted += answers.accepted;
        total.retry_after += answers.retry_after;
        total.bare += answers.bare;
        total.other += answers.other;
    }
}

fn print(
    workload: &str,
    (peak, plan): (&Report, Plan),
    (answers, goodput): (Answers, f64),
    quorate: &Quorate,
    results: &Results,
) {
    let Answers { accepted, retry_after, bare, other, unanswered } = answers;
    let sent = (accepted + retry_after + bare + other + unanswered) as f64;
    let share = |count: usize| 100.0 * count as f64 / sent;
    for (name, value) in [
        ("closed-loop peak per second", peak.rate()),
        ("sent, × peak", sent / plan.duration.as_secs_f64() / peak.rate()),
        ("goodput, × peak", goodput / peak.rate()),
        ("429 with a time to wait, %", share(retry_after)),
        ("429 without one, %", share(bare)),
        ("other errors, %", share(other)),
        ("broken connections, %", share(unanswered)),
        ("peak RSS, MiB", peak_mib(quorate)),
    ] {
        results.row(&format!("overload of {workload}: {name}"), value);
    }
}
