//! Open-loop load at a multiple of the closed-loop rate, from clients that ignore `Retry-After`.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quorate_cli::load::{Plan, Report, Run, stamped_body};
use quorate_client::{Job, Worker};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use crate::cluster::args::size;
use crate::cluster::program;
use crate::quorate::{Answers, BODY_BYTES, NODES, Quorate, Requester, TaskWorker};
use crate::{CLIENTS, Results, peak_mib, timed};

const TASK_BATCH: usize = 64;
/// The length of the closed-loop runs that warm up and then find the sustainable rate.
const PEAK_SECONDS: [usize; 2] = [1, 3];
const TICK: Duration = Duration::from_millis(1);
/// Slow agents limit the rate of calls. The generator shares the nodes' cores, and could not send five
/// times what hosted echo agents answer.
const CALL_TIME: Duration = Duration::from_millis(50);
const CALL_CONCURRENCY: u32 = 8;

pub(crate) async fn run(results: &Results) -> anyhow::Result<()> {
    let files = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: files.maximum, ..files })?;
    let (connections, seconds) =
        (size("--connections", 60, 6_000), size("--overload-seconds", 1, 20));

    let (quorate, mut peak) = (Quorate::start(&program(), &[], 0).await, Report::default());
    for seconds in PEAK_SECONDS {
        peak = quorate.run_tasks(CLIENTS, timed(seconds, TASK_BATCH)).await?;
    }
    let (plan, submitters) = (timed(seconds, TASK_BATCH), quorate.submitters(connections).await?);
    let load = async |workers: Vec<TaskWorker>| {
        let run = Run::start(plan);
        let (offered, completed) = tokio::join!(offer(submitters, &peak, plan), run.drain(workers));
        anyhow::Ok((offered.1, completed?.rate()))
    };
    let (answers, goodput) = quorate.with_workers(CLIENTS, TASK_BATCH, load).await?;
    print("tasks", (&peak, plan), (answers, goodput), &quorate, results);
    drop(quorate);

    let quorate = Quorate::start(&program(), &[], 0).await;
    let serve = |node| slow_echo(&quorate, node).run_until(std::future::pending());
    let _workers: JoinSet<_> = (0..NODES).map(serve).collect();
    for seconds in PEAK_SECONDS {
        let callers = quorate.callers(CLIENTS).await?;
        peak = Run::start(timed(seconds, 1)).requests(callers).await?;
    }
    let plan = timed(seconds, 1);
    let (in_time, answers) = offer(quorate.callers(connections).await?, &peak, plan).await;
    let goodput = in_time as f64 / plan.duration.as_secs_f64();
    print("calls", (&peak, plan), (answers, goodput), &quorate, results);
    Ok(())
}

fn slow_echo(quorate: &Quorate, node: usize) -> Worker {
    let echo = |job: Job| async move {
        tokio::time::sleep(CALL_TIME).await;
        Ok(job.data)
    };
    Worker::new(quorate.client(node)).concurrency(CALL_CONCURRENCY).task("echo", echo)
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
        let Ok((answers, _response)) = client.request(&body, batch).await else {
            // The node has closed the connection.
            total.lock().other += batch;
            return;
        };
        let mut total = total.lock();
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
    let Answers { accepted, retry_after, bare, other } = answers;
    let sent = (accepted + retry_after + bare + other) as f64;
    let share = |count: usize| 100.0 * count as f64 / sent;
    for (name, value, target) in [
        ("closed-loop peak per second", peak.rate(), "-"),
        ("sent, × peak", sent / plan.duration.as_secs_f64() / peak.rate(), "5"),
        ("goodput, × peak", goodput / peak.rate(), "≥ 0.8"),
        ("429 with a time to wait, %", share(retry_after), "-"),
        ("429 without one, %", share(bare), "0"),
        ("other errors, %", share(other), "0"),
        ("peak RSS, MiB", peak_mib(quorate), "-"),
    ] {
        results.row(&format!("overload of {workload}: {name}"), value, target);
    }
}
