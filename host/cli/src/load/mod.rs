//! A closed-loop load generator, shared by `quorate bench` and the benchmarks. Each client sends its
//! next request when the last one has returned. The protocol is up to the [`Sender`] and [`Worker`].

mod report;

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use anyhow::Context as _;
use parking_lot::Mutex;
use quorate_types::time::micros;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

pub use self::report::Report;

/// Every body starts with the time at which it was sent, in this many hexadecimal digits.
pub const STAMP_BYTES: usize = 16;
/// The longest wait of a worker's poll, and so the time that workers take to notice a run's end.
pub const POLL_WAIT: Duration = Duration::from_millis(250);
/// A client waits this long after a failure, so that it does not spin.
const FAILURE_PAUSE: Duration = Duration::from_millis(50);
/// A run fails if nothing succeeds for this long. It exceeds a request's deadline and a lease's TTL.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

static EPOCH: LazyLock<Instant> = LazyLock::new(Instant::now);

/// A client that sends calls, writes or tasks.
pub trait Sender: Send + 'static {
    /// Sends `count` operations that carry `body`, and waits for all of their responses.
    fn send(
        &mut self,
        body: &str,
        count: usize,
    ) -> impl Future<Output = anyhow::Result<Outcome>> + Send;
}

/// A client that takes tasks and completes them.
pub trait Worker: Send + 'static {
    /// Takes up to `max` tasks, waiting up to [`POLL_WAIT`] for the first. Returns the time at which
    /// each was submitted: see [`sent_at`].
    fn take(&mut self, max: usize) -> impl Future<Output = anyhow::Result<Vec<Instant>>> + Send;

    /// Completes the tasks that were taken last, and waits for the acknowledgments.
    fn complete(&mut self) -> impl Future<Output = anyhow::Result<Outcome>> + Send;
}

/// The time at which this process sent a body.
pub fn sent_at(body: &[u8]) -> anyhow::Result<Instant> {
    let digits = body.get(..STAMP_BYTES).and_then(|digits| str::from_utf8(digits).ok());
    let stamp = digits.and_then(|digits| u64::from_str_radix(digits, 16).ok());
    let time = stamp.and_then(|stamp| EPOCH.checked_add(Duration::from_micros(stamp)));
    time.context("received a task that this run did not submit")
}

/// A body of `bytes` ASCII characters that starts with the current time.
pub fn stamped_body(bytes: usize) -> String {
    let padding = "x".repeat(bytes.saturating_sub(STAMP_BYTES));
    format!("{:0STAMP_BYTES$x}{padding}", micros(EPOCH.elapsed()))
}

/// The responses to a batch of operations.
#[derive(Debug, Default)]
pub struct Outcome {
    /// The number of operations that succeeded.
    pub succeeded: usize,
    /// The first error among the others.
    pub error: Option<anyhow::Error>,
}

impl Outcome {
    /// The outcome of `count` operations that all succeeded.
    pub const fn all(count: usize) -> Self {
        Self { succeeded: count, error: None }
    }

    /// Counts the response to one operation.
    pub fn add<T>(&mut self, result: Result<T, impl Into<anyhow::Error>>) {
        match result {
            Ok(_response) => self.succeeded += 1,
            Err(error) => self.error = self.error.take().or_else(|| Some(error.into())),
        }
    }
}

impl<T, E: Into<anyhow::Error>> FromIterator<Result<T, E>> for Outcome {
    fn from_iter<I: IntoIterator<Item = Result<T, E>>>(results: I) -> Self {
        let mut outcome = Self::default();
        results.into_iter().for_each(|result| outcome.add(result));
        outcome
    }
}

/// The size of a run, which ends at whichever limit it reaches first.
#[derive(Clone, Copy, Debug)]
pub struct Plan {
    /// No operation starts after this much time.
    pub duration: Duration,
    /// The most operations that all clients together start.
    pub operations_max: usize,
    /// Operations per request.
    pub batch: usize,
    /// The size of each operation's body, at least [`STAMP_BYTES`].
    pub body_bytes: usize,
}

/// One measurement. A clone can watch or stop it.
#[derive(Clone, Debug)]
pub struct Run(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    plan: Plan,
    started: Instant,
    is_stopped: AtomicBool,
    claimed: AtomicUsize,
    /// One permit for each further task that may be unfinished.
    window: Semaphore,
    /// The number of completions after which the workers stop.
    wanted: AtomicUsize,
    report: Mutex<Report>,
}

impl Run {
    /// Starts the clock.
    pub fn start(plan: Plan) -> Self {
        Self(Arc::new(Shared {
            plan,
            started: Instant::now(),
            is_stopped: AtomicBool::new(false),
            claimed: AtomicUsize::new(0),
            window: Semaphore::new(0),
            wanted: AtomicUsize::new(usize::MAX),
            report: Mutex::default(),
        }))
    }

    /// Starts no further operation. Those in flight finish.
    pub fn stop(&self) {
        self.0.is_stopped.store(true, Ordering::Relaxed);
    }

    /// The time since the start.
    pub fn elapsed(&self) -> Duration {
        self.0.started.elapsed()
    }

    /// The number of operations that have succeeded so far.
    pub fn succeeded(&self) -> usize {
        self.0.report.lock().succeeded
    }

    /// Measures requests, from sending each until its response.
    pub async fn requests(&self, senders: Vec<impl Sender>) -> anyhow::Result<Report> {
        let clients = senders.into_iter().map(|sender| self.clone().request(sender));
        self.join(clients.collect()).await?;
        Ok(self.take_report())
    }

    /// Measures tasks, from their submission until the acknowledgment of their completion. The
    /// submitters wait while there is an unfinished batch for every submitter and worker, so the
    /// backlog does not grow. The run ends when as many tasks are completed as were submitted.
    pub async fn tasks(
        &self,
        submitters: Vec<impl Sender>,
        workers: Vec<impl Worker>,
    ) -> anyhow::Result<Report> {
        self.0.window.add_permits((submitters.len() + workers.len()) * self.0.plan.batch);
        let workers = workers.into_iter().map(|worker| self.clone().work(worker)).collect();
        let submitters = submitters.into_iter().map(|sender| self.clone().submit(sender));
        let submitted = self.join(submitters.collect()).await?;
        self.0.wanted.store(submitted.into_iter().sum(), Ordering::Relaxed);
        self.join(workers).await?;
        Ok(self.take_report())
    }

    /// Lets [`Self::tasks`] leave this many more tasks unfinished.
    #[must_use]
    pub fn with_wider_window(self, tasks: usize) -> Self {
        self.0.window.add_permits(tasks);
        self
    }

    /// Measures the completion of tasks that were submitted outside this run. The workers may
    /// exceed the plan by a batch each.
    pub async fn drain(&self, workers: Vec<impl Worker>) -> anyhow::Result<Report> {
        self.0.wanted.store(self.0.plan.operations_max, Ordering::Relaxed);
        let workers = workers.into_iter().map(|worker| self.clone().work(worker)).collect();
        let mut joined = std::pin::pin!(self.join(workers));
        match timeout(self.0.plan.duration, &mut joined).await {
            Ok(result) => result?,
            Err(_elapsed) => {
                self.0.wanted.store(0, Ordering::Relaxed);
                joined.await?
            }
        };
        Ok(self.take_report())
    }

    async fn request(self, mut sender: impl Sender) {
        while let count @ 1.. = self.claim() {
            let (body, sent) = (stamped_body(self.0.plan.body_bytes), Instant::now());
            let succeeded = self.count_failures(count, sender.send(&body, count).await);
            self.0.report.lock().add(sent.elapsed(), succeeded, self.elapsed());
            if succeeded < count {
                sleep(FAILURE_PAUSE).await;
            }
        }
    }

    /// Returns the number of tasks that were accepted.
    async fn submit(self, mut sender: impl Sender) -> usize {
        let (Shared { plan, window, .. }, mut submitted) = (&*self.0, 0);
        let batch = u32::try_from(plan.batch).unwrap_or(u32::MAX);
        while let Ok(mut permits) = window.acquire_many(batch).await
            && let count @ 1.. = self.claim()
        {
            let body = stamped_body(plan.body_bytes);
            let accepted = self.count_failures(count, sender.send(&body, count).await);
            submitted += accepted;
            // The worker that completes a task returns its permit.
            if let Some(used) = permits.split(accepted) {
                used.forget();
            }
            if accepted < count {
                sleep(FAILURE_PAUSE).await;
            }
        }
        submitted
    }

    async fn work(self, mut worker: impl Worker) {
        while self.succeeded() < self.0.wanted.load(Ordering::Relaxed) {
            let (taken, outcome) = match worker.take(self.0.plan.batch).await {
                Ok(taken) if taken.is_empty() => continue,
                Ok(taken) => (taken, worker.complete().await),
                Err(error) => (Vec::new(), Err(error)),
            };
            // A failed poll counts as one failure.
            let count = taken.len().max(1);
            let completed = self.count_failures(count, outcome);
            self.record_completions(taken.into_iter().take(completed));
            self.0.window.add_permits(completed);
            if completed < count {
                sleep(FAILURE_PAUSE).await;
            }
        }
    }

    fn record_completions(&self, submitted: impl Iterator<Item = Instant>) {
        let (now, mut report) = (Instant::now(), self.0.report.lock());
        submitted.for_each(|time| report.add(now - time, 1, now - self.0.started));
    }

    /// The size of a client's next batch, or 0 at the end.
    fn claim(&self) -> usize {
        let Shared { plan, is_stopped, claimed, .. } = &*self.0;
        if is_stopped.load(Ordering::Relaxed) || self.elapsed() >= plan.duration {
            return 0;
        }
        let before = claimed.fetch_add(plan.batch, Ordering::Relaxed);
        plan.operations_max.saturating_sub(before).min(plan.batch)
    }

    /// Records the failures among `count` operations, and returns the number that succeeded.
    fn count_failures(&self, count: usize, outcome: anyhow::Result<Outcome>) -> usize {
        let Outcome { succeeded, error } =
            outcome.unwrap_or_else(|error| Outcome { succeeded: 0, error: Some(error) });
        if succeeded < count {
            let mut report = self.0.report.lock();
            report.failed += count - succeeded;
            report.error = report.error.take().or(error);
        }
        succeeded
    }

    async fn join<T: 'static>(&self, mut clients: JoinSet<T>) -> anyhow::Result<Vec<T>> {
        let mut results = Vec::new();
        loop {
            let before = self.succeeded();
            match timeout(STALL_TIMEOUT, clients.join_next()).await {
                Ok(Some(result)) => results.push(result?),
                Ok(None) => return Ok(results),
                Err(_elapsed) if self.succeeded() > before => {}
                Err(_elapsed) => {
                    let message = format!("no operation has succeeded for {STALL_TIMEOUT:?}");
                    return Err(match self.take_report().error {
                        Some(cause) => cause.context(message),
                        None => anyhow::Error::msg(message),
                    });
                }
            }
        }
    }

    fn take_report(&self) -> Report {
        std::mem::take(&mut *self.0.report.lock())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    /// A queue that rejects the first task of every batch, and remembers its greatest depth.
    #[derive(Clone, Default)]
    struct Queue {
        state: Arc<Mutex<(VecDeque<Instant>, usize)>>,
        taken: usize,
    }

    impl Sender for Queue {
        async fn send(&mut self, body: &str, count: usize) -> anyhow::Result<Outcome> {
            assert_eq!(body.len(), 40);
            let (tasks, depth_max) = &mut *self.state.lock();
            tasks.extend(vec![sent_at(body.as_bytes())?; count - 1]);
            *depth_max = tasks.len().max(*depth_max);
            Ok((0..count).map(|index| (index > 0).then_some(()).context("rejected")).collect())
        }
    }

    impl Worker for Queue {
        async fn take(&mut self, max: usize) -> anyhow::Result<Vec<Instant>> {
            sleep(Duration::from_millis(1)).await;
            let (tasks, _depth_max) = &mut *self.state.lock();
            self.taken = tasks.len().min(max);
            Ok(tasks.drain(..self.taken).collect())
        }

        async fn complete(&mut self) -> anyhow::Result<Outcome> {
            Ok(Outcome::all(self.taken))
        }
    }

    const PLAN: Plan =
        Plan { duration: Duration::MAX, operations_max: 42, batch: 4, body_bytes: 40 };

    #[tokio::test]
    async fn requests_stop_at_the_limit_and_count_partial_failures() {
        let queue = Queue::default();
        let report = Run::start(PLAN).requests(vec![queue.clone(); 4]).await.unwrap();
        assert_eq!((report.succeeded, report.failed), (31, 11));
        assert_eq!(report.error.unwrap().to_string(), "rejected");
        let drain = Run::start(Plan { operations_max: 31, ..PLAN });
        assert_eq!(drain.drain(vec![queue; 2]).await.unwrap().succeeded, 31);
    }

    #[tokio::test]
    async fn tasks_stay_within_the_window_and_all_complete() {
        let queue = Queue::default();
        let run = Run::start(PLAN);
        let report = run.tasks(vec![queue.clone(); 8], vec![queue.clone()]).await.unwrap();
        assert_eq!((report.succeeded, report.failed), (31, 11));
        assert!(queue.state.lock().0.is_empty());

        let queue = Queue::default();
        let run = Run::start(PLAN);
        let submit = run.clone().submit(queue.clone());
        run.0.window.add_permits(8);
        assert!(timeout(4 * FAILURE_PAUSE, submit).await.is_err(), "no worker returns permits");
        assert!(queue.state.lock().1 <= 8);
    }

    #[test]
    fn foreign_body_has_no_stamp() {
        assert!(sent_at(stamped_body(0).as_bytes()).is_ok_and(|time| time <= Instant::now()));
        assert!(sent_at(b"hello").is_err() && sent_at(&[b'x'; 256]).is_err());
    }
}
