//! The task workload: a submitter, worker processes and the clients' record of both. A worker is
//! this binary run again; it prints each acknowledged completion and may be killed at any time.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use quorate_client::{Client, EventStream, StreamEvent};
use quorate_types::limits::INLINE_BYTES_MAX;
use quorate_types::rng::Rng;
use quorate_types::{EventKind, Payload, TaskId, TaskSpec, TaskState, Token};
use tokio::time::{MissedTickBehavior, timeout};

use crate::harness::{client_with_timeout, external_worker};
use crate::history::meter::Meter;
use crate::plan::shuffle;

/// The flag that starts this binary as a worker.
pub(crate) const WORKER: &str = "--worker";
/// Tasks submitted at once.
const BATCH: u64 = 10;
/// The time between tasks whose input and result are blobs.
const LARGE_INTERVAL: Duration = Duration::from_secs(1);
/// Their number is limited, so that their 130 MB leave the smallest disk enough space for its log.
const LARGE_MAX: u32 = 1_000;
/// Leases that a worker holds at once.
const SLOTS: u32 = 16;
/// Short enough for a worker to try another node before its lease expires.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);

/// The tasks as clients observed them.
#[derive(Default)]
pub(crate) struct Record {
    /// Submissions that the cluster acknowledged.
    pub(crate) acked: BTreeSet<TaskId>,
    /// Acknowledged completions, by task.
    pub(crate) completed: BTreeMap<TaskId, BTreeSet<Token>>,
    /// Completions seen on the event stream, by task.
    pub(crate) streamed: BTreeMap<TaskId, Vec<Option<Token>>>,
    /// The error that ended the event stream, which should survive every fault without a gap.
    pub(crate) broken: Option<String>,
}

/// State shared by the submitter and the workers.
#[derive(Clone)]
pub(crate) struct TaskLog {
    record: Arc<Mutex<Record>>,
    meter: Arc<Meter>,
}

impl TaskLog {
    pub(crate) fn new(meter: Arc<Meter>) -> Self {
        Self { record: Arc::default(), meter }
    }

    pub(crate) fn record(&self) -> MutexGuard<'_, Record> {
        self.record.lock()
    }
}

/// Submits tasks at this rate until stopped.
pub(crate) async fn submit(
    client: Client,
    task_log: TaskLog,
    per_second: u64,
    stop: Arc<AtomicBool>,
) {
    let every = Duration::from_secs(BATCH) / u32::try_from(per_second.max(1)).expect("in range");
    let mut pace = tokio::time::interval(every);
    pace.set_missed_tick_behavior(MissedTickBehavior::Delay);
    while !stop.load(Ordering::Relaxed) {
        pace.tick().await;
        let specs = (0..BATCH).map(|_| spec()).collect();
        // A failed submission may have been applied, but was not acknowledged.
        let Ok(answers) = client.submit_many(specs).await else { continue };
        let acked: Vec<TaskId> =
            answers.into_iter().flatten().map(|submitted| submitted.id).collect();
        task_log.meter.served(u64::try_from(acked.len()).expect("in range"));
        task_log.record().acked.extend(acked);
    }
}

/// Submits tasks with large inputs until stopped. An upload may take as long as a fault lasts, so
/// this is separate from [`submit`], which keeps up the load.
pub(crate) async fn submit_large(client: Client, task_log: TaskLog, stop: Arc<AtomicBool>) {
    let mut pace = tokio::time::interval(LARGE_INTERVAL);
    pace.set_missed_tick_behavior(MissedTickBehavior::Delay);
    for number in 0..LARGE_MAX {
        pace.tick().await;
        if stop.load(Ordering::Relaxed) {
            return;
        }

        let Some(input) = upload(&client, large(&format!("input {number}"))).await else {
            continue;
        };
        if let Ok(submitted) = client.submit(TaskSpec { input, ..spec() }).await {
            task_log.record().acked.insert(submitted.id);
        }
    }
}

/// Pads a text until it has to be a blob.
pub(crate) fn large(text: &str) -> Bytes {
    let mut padded = text.as_bytes().to_vec();
    padded.resize(INLINE_BYTES_MAX + 1, b' ');
    padded.into()
}

async fn upload(client: &Client, content: Bytes) -> Option<Payload> {
    let stored = timeout(REQUEST_TIMEOUT, client.put_blob(content)).await.ok()?.ok()?;
    Some(Payload::Blob { digest: stored.sha256, size: stored.size })
}

/// Returns a result that names the lease, and is a blob if the input is one. Returns `None` if a
/// fault keeps the worker from transferring either.
async fn execute(client: &Client, input: &Payload, token: Token) -> Option<Payload> {
    let Payload::Blob { digest, .. } = input else {
        return Some(Payload::Inline(token.to_string().into()));
    };
    timeout(REQUEST_TIMEOUT, client.get_blob(*digest)).await.ok()?.ok()?;
    upload(client, large(&token.to_string())).await
}

/// Records the completions on the event stream.
pub(crate) async fn watch(mut events: EventStream, task_log: TaskLog) {
    while let Some(seen) = events.next().await {
        match seen {
            Ok(StreamEvent {
                kind: EventKind::Task { task, state: TaskState::Completed, token, .. },
                ..
            }) => task_log.record().streamed.entry(task).or_default().push(token),
            Ok(_other) => {}
            Err(error) => task_log.record().broken = Some(error.to_string()),
        }
    }
}

fn spec() -> TaskSpec {
    TaskSpec { capabilities: vec!["echo".to_owned()], ..TaskSpec::default() }
}

pub(crate) struct Workers {
    urls: String,
    token: String,
    task_log: TaskLog,
    running: BTreeMap<usize, Child>,
    count: usize,
}

impl Workers {
    pub(crate) fn start(urls: &[String], token: &str, task_log: TaskLog, count: usize) -> Self {
        let running = BTreeMap::new();
        let mut workers =
            Self { urls: urls.join(","), token: token.to_owned(), task_log, running, count };
        workers.fill();
        workers
    }

    /// Starts the workers that are not running.
    pub(crate) fn fill(&mut self) {
        for number in 0..self.count {
            if !self.running.contains_key(&number) {
                self.running.insert(number, self.one(number));
            }
        }
    }

    fn one(&self, number: usize) -> Child {
        let program = std::env::current_exe().expect("this program");
        let mut child = Command::new(program)
            .args([WORKER, &number.to_string()])
            .env("QUORATE_URL", &self.urls)
            .env("QUORATE_TOKEN", &self.token)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("spawned");
        let out = child.stdout.take().expect("piped");
        let task_log = self.task_log.clone();
        std::thread::spawn(move || {
            for line in BufReader::new(out).lines().map_while(Result::ok) {
                let done = line.split_once(' ').expect("a task and a token");
                let (task, token) = (done.0.parse().expect("a task"), done.1.parse());
                let token = token.expect("a token");
                task_log.record().completed.entry(task).or_default().insert(token);
                task_log.meter.served(1);
            }
        });
        child
    }

    /// Kills a random 30% of the workers.
    pub(crate) fn kill_some(&mut self, rng: &mut Rng) {
        let mut numbers: Vec<usize> = self.running.keys().copied().collect();
        shuffle(&mut numbers, rng);
        for number in numbers.into_iter().take((3 * self.count).div_ceil(10)) {
            if let Some(child) = self.running.remove(&number) {
                end(child);
            }
        }
    }
}

impl Drop for Workers {
    fn drop(&mut self) {
        std::mem::take(&mut self.running).into_values().for_each(end);
    }
}

fn end(mut child: Child) {
    child.kill().ok();
    child.wait().ok();
}

/// A worker's main loop: registers, completes tasks, and registers again after an error.
pub(crate) async fn worker(number: &str) {
    // Exit with the parent, which holds the other end of stdin.
    std::thread::spawn(|| {
        std::io::stdin().lines().for_each(drop);
        std::process::exit(0);
    });
    let variable = |name| std::env::var(name).expect("the parent sets this variable");
    let urls: Vec<String> = variable("QUORATE_URL").split(',').map(str::to_owned).collect();
    let client = client_with_timeout(urls, &variable("QUORATE_TOKEN"), REQUEST_TIMEOUT);
    let agent = external_worker(&format!("worker-{number}"), &["echo"], SLOTS);
    loop {
        let Ok(registered) = client.register(&agent).await else { continue };
        loop {
            let wait = Duration::from_millis(500);
            let taken = client.take(registered.id, registered.incarnation, &[], SLOTS, wait).await;
            // Fenced, or no node is reachable: register again.
            let Ok(leases) = taken else { break };
            for grant in leases {
                let (task, token) = (grant.lease.task, grant.lease.token);
                // The next poll delivers the task again, or its lease expires.
                let Some(result) = execute(&client, &grant.spec.input, token).await else {
                    continue;
                };
                if client.complete(task, token, result).await.is_ok() {
                    let line = format!("{task} {token}\n");
                    std::io::stdout().write_all(line.as_bytes()).expect("the parent reads stdout");
                }
            }
        }
    }
}
