//! Applies the layer's batches to the core, and collects the core's events as news.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use quorate_types::Time;
use quorate_worker::{Event, Fault, JobId, Level, Log, Mismatch, StopCause, Worker};
use serde_json::value::RawValue;

use crate::batch::{Batch, Data, Outbox};
use crate::check::replay_of;
use crate::command::{Command, RequestId};
use crate::job::{Cx, Job};
use crate::news::{News, Start};
use crate::tries::TryObserver;
use crate::watchdog::{Alarm, Watchdog};

/// The memory that a command may take in the core, apart from its text and its data.
const COMMAND_BYTES: usize = 1024;
/// The length that a command may always have, which is enough for a wait on a whole journal.
const TEXT_BYTES_MIN: usize = 1 << 20;

/// A batch that no correct layer sends. Its earlier commands have been applied.
#[derive(Debug, thiserror::Error)]
pub enum BadBatch {
    /// The batch, or a command for the worker as a whole, is malformed.
    #[error("cannot read a batch for the worker core: {0}")]
    Malformed(#[from] serde_json::Error),
    /// The command makes no sense for this worker.
    #[error("the worker core refuses a command: {0}")]
    Refused(&'static str),
}

/// A [`Worker`] whose handlers are in another language.
pub struct Bridge {
    worker: Worker,
    /// The jobs that have had their `start`, and not their `end`.
    jobs: BTreeMap<JobId, Job>,
    checks: BTreeMap<JobId, RequestId>,
    outbox: Outbox,
    transfers: VecDeque<Event>,
    /// The number of batches that the layer has taken.
    taken: u64,
    /// The number of those that it had seen when it made the current command.
    seen: u64,
    watchdog: Watchdog,
    observer: Option<TryObserver>,
    bytes_max: usize,
    has_exited: bool,
}

impl Bridge {
    /// Takes a worker that has no jobs yet.
    pub fn new(_now: Time, worker: Worker) -> Self {
        Self {
            worker,
            jobs: BTreeMap::new(),
            checks: BTreeMap::new(),
            outbox: Outbox::default(),
            transfers: VecDeque::new(),
            taken: 0,
            seen: 0,
            watchdog: Watchdog::default(),
            observer: None,
            bytes_max: usize::MAX,
            has_exited: false,
        }
    }

    /// Fails a job once its commands, or its news that is not taken, hold about this much memory.
    pub const fn limit_memory(&mut self, bytes: usize) {
        self.bytes_max = bytes;
    }

    /// Reports every try of a step from now on.
    pub fn observe_tries(&mut self, observer: TryObserver) {
        self.observer = Some(observer);
    }

    /// The worker, for the inputs and the outputs of its network.
    pub const fn worker(&mut self) -> &mut Worker {
        &mut self.worker
    }

    /// Whether the news `exited` has been made.
    pub const fn has_exited(&self) -> bool {
        self.has_exited
    }

    /// Whether [`Self::take_news`] would return a batch.
    pub fn has_news(&mut self, now: Time) -> bool {
        self.collect(now);
        !self.outbox.is_empty()
    }

    /// Takes all news. The layer must get the batches in order, and send a `seen` for each.
    pub fn take_news(&mut self, now: Time) -> Option<Batch> {
        self.has_news(now).then(|| {
            self.taken += 1;
            self.outbox.take()
        })
    }

    /// The next `Fetch`, `Store` or `CancelTransfer`.
    pub fn poll_transfer(&mut self, now: Time) -> Option<Event> {
        self.collect(now);
        self.transfers.pop_front()
    }

    /// The time at which to call [`Self::on_timeout`].
    pub fn poll_timeout(&self) -> Time {
        self.watchdog.poll_timeout().into_iter().fold(self.worker.poll_timeout(), Time::min)
    }

    /// Acts on whatever has become due.
    pub fn on_timeout(&mut self, now: Time) {
        self.worker.on_timeout(now);

        let has_jobs = !self.jobs.is_empty() && !self.has_exited;
        match self.watchdog.on_timeout(now, has_jobs, self.taken + 1) {
            Some(Alarm::Ping) => self.outbox.push(&News::Ping),
            Some(Alarm::Stuck) => {
                self.worker.set_available(false);
                self.log(Log {
                    level: Level::Warning,
                    subject: "worker".to_owned(),
                    message: "taking no further work for now".to_owned(),
                    reason: "a handler or a step is blocking the thread of all handlers".to_owned(),
                });
            }
            None => {}
        }
    }

    /// Applies the commands of a batch in order.
    pub fn on_batch(&mut self, now: Time, messages: &[u8], data: &[u8]) -> Result<(), BadBatch> {
        if messages.len() > self.bytes_max / 4 {
            return Err(BadBatch::Refused("its batch has too many"));
        }

        // Each command is read alone, because the program's own values may be what does not parse.
        let commands: Vec<(u64, &RawValue)> = serde_json::from_slice(messages)?;
        self.collect(now);

        // A command's values can take 32 times as much memory once they are parsed.
        let text_max = (self.bytes_max / 32).max(TEXT_BYTES_MIN);
        let mut data = Data::new(data);

        for (job, text) in commands {
            let command = Command::parse(text.get(), text_max);
            if job == 0 {
                self.apply_to_worker(now, command?)?;
                continue;
            }

            // A later command must not undo a `quiet` before the core has acted on it.
            let is_quiet = matches!(command, Ok(Command::Quiet));
            let command = command.unwrap_or_else(|error| Command::refusal(text.get(), &error));
            let bytes = COMMAND_BYTES + text.get().len();
            self.apply_to_job(now, JobId(job), command, &mut data, bytes);
            if is_quiet {
                self.collect(now);
            }
        }

        self.collect(now);
        Ok(())
    }

    fn apply_to_worker(&mut self, now: Time, command: Command) -> Result<(), BadBatch> {
        if matches!(command, Command::Seen) {
            return self.on_seen(now);
        }
        if self.worker.is_embedded() {
            return Err(BadBatch::Refused("the node decides what a hosted worker serves"));
        }

        if matches!(command, Command::Drain) {
            self.worker.stop();
        } else if matches!(command, Command::GiveWay) {
            self.worker.give_way();
        } else if let Command::Metrics(metrics) = command {
            self.worker.report_metrics(now, metrics);
        } else if let Command::Check { request, task, timeout_ms } = command {
            let (grant, stored) = replay_of(&task)?;
            let timeout = Duration::from_millis(timeout_ms);
            self.checks.insert(self.worker.check_within(now, grant, stored, timeout), request);
        } else {
            return Err(BadBatch::Refused("it names no job"));
        }
        Ok(())
    }

    fn on_seen(&mut self, now: Time) -> Result<(), BadBatch> {
        if self.seen == self.taken {
            return Err(BadBatch::Refused("`seen` follows no batch of news"));
        }

        self.seen += 1;
        if self.watchdog.on_seen(now, self.seen) {
            self.worker.set_available(true);
        }
        Ok(())
    }

    fn apply_to_job(
        &mut self,
        now: Time,
        id: JobId,
        command: Command,
        data: &mut Data<'_>,
        bytes: usize,
    ) {
        if !matches!(command, Command::End) {
            return self.with_job(now, id, |job, cx| job.on_command(cx, command, data, bytes));
        }
        if self.jobs.remove(&id).is_none() {
            return;
        }

        // The `end` may have crossed with a `try`.
        if let Some(run) = self.worker.run(now, id) {
            run.cancel_tries();
        }
        self.worker.on_stopped(now, id);
    }

    fn with_job(&mut self, now: Time, id: JobId, act: impl FnOnce(&mut Job, &mut Cx<'_>)) {
        let outbox_bytes_max = self.bytes_max.saturating_mul(self.jobs.len());
        let Some(job) = self.jobs.get_mut(&id) else { return };
        let mut cx = Cx {
            now,
            id,
            worker: &mut self.worker,
            outbox: &mut self.outbox,
            observer: self.observer.as_ref(),
            next_batch: self.taken + 1,
            seen: self.seen,
            bytes_max: self.bytes_max,
            outbox_bytes_max,
        };
        act(job, &mut cx);
    }

    fn collect(&mut self, now: Time) {
        while let Some(event) = self.worker.poll_event(now) {
            match event {
                Event::Start(start) => self.start(now, start),
                Event::Stop(id) => self.stop(id),
                Event::Wake(id, wait) => self.with_job(now, id, |job, cx| job.on_wake(cx, wait)),
                Event::Changed(id) => self.with_job(now, id, Job::on_changed),
                // A layer says by itself that a handler uses threads.
                Event::Probe(_id) => {}
                Event::Fetch(..) | Event::Store(..) | Event::CancelTransfer(_) => {
                    self.transfers.push_back(event);
                }
                Event::Log(line) => self.log(line),
                Event::Registered(agent) => self.outbox.push(&News::Registered { agent: agent.id }),
                Event::Checked(id, verdict) => self.on_checked(id, verdict),
                Event::Exited(outcome) => self.on_exited(outcome.err()),
            }
        }
    }

    fn start(&mut self, now: Time, start: quorate_worker::Start) {
        if let Some(state) = self.worker.run(now, start.job).and_then(|run| run.state()) {
            state.read_unchanged();
        }
        if self.worker.is_agent() {
            self.watchdog.on_job(now);
        }

        self.jobs.insert(start.job, Job::default());
        let input = self.outbox.attach(&start.input);
        self.outbox.push(&News::Start(Box::new(Start::of(start, input))));
    }

    fn stop(&mut self, id: JobId) {
        if !self.jobs.contains_key(&id) {
            return;
        }

        let cause = self.worker.stop_cause(id);
        self.outbox.push(&News::Stop {
            job: id.0,
            is_cancelled: matches!(cause, StopCause::Cancelled | StopCause::TimedOut),
            is_timeout: cause == StopCause::TimedOut,
            error: if let StopCause::Failed(error) = cause { Some(error) } else { None },
        });
    }

    fn log(&mut self, Log { level, subject, message, reason }: Log) {
        // A layer that takes no news must not make its warnings pile up.
        if self.outbox.len() > self.bytes_max {
            return;
        }

        let level = match level {
            Level::Debug => "debug",
            Level::Info => "info",
            Level::Warning => "warning",
            Level::Report => "report",
        };
        self.outbox.push(&News::Log { level, subject, message, reason });
    }

    fn on_checked(&mut self, id: JobId, verdict: Result<(), Mismatch>) {
        let Some(request) = self.checks.remove(&id) else { return };
        let is_about_events = matches!(verdict, Err(Mismatch::Events(_)));
        let mismatch =
            verdict.err().map(|(Mismatch::Path(reason) | Mismatch::Events(reason))| reason);
        self.outbox.push(&News::Checked { request, mismatch, is_about_events });
    }

    fn on_exited(&mut self, fault: Option<Fault>) {
        let error = fault.as_ref().map(Fault::to_string);
        let problem = if let Some(Fault::Refused(problem)) = fault { Some(problem) } else { None };

        self.has_exited = true;
        self.outbox.push(&News::Exited { error, problem });
    }
}
