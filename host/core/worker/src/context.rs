//! The parts of a worker that its jobs use while they are polled.
//!
//! Each part of the core has a `poll` method, which goes on as far as it can. It is polled again when
//! an answer to one of its requests arrives, when its handler acts, and at the earliest time that it
//! has passed to [`Cx::is_due`].

use std::collections::{BTreeSet, VecDeque};
use std::fmt::Display;
use std::task::Poll;

use quorate_types::rng::Rng;
use quorate_types::worker_stream::{WorkAnswer, WorkRequest};
use quorate_types::{TaskId, Time};

use crate::drain::Drain;
use crate::event::{Event, JobId, Level, Log};
use crate::failure_log::FailureLog;
use crate::functions::Functions;
use crate::job::Slots;
use crate::net::{Fault, Requests, Retry, Ticket};
use crate::run::Cache;

/// The state that outlives a job.
pub(crate) struct Shared {
    pub(crate) functions: Functions,
    pub(crate) requests: Requests,
    pub(crate) events: VecDeque<Event>,
    /// The jobs to poll, and [`JobId::NONE`] for the worker's own state.
    pub(crate) dirty: BTreeSet<JobId>,
    pub(crate) task_slots: Slots,
    pub(crate) call_slots: Slots,
    pub(crate) drain: Drain,
    pub(crate) cache: Cache,
    /// The time at which a write last waited for space in vain.
    pub(crate) no_space_at: Option<Time>,
    pub(crate) rng: Rng,
    /// A node renews the leases of the agents that it hosts.
    pub(crate) renews_leases: bool,
    failures: FailureLog,
}

impl Shared {
    pub(crate) fn new(functions: Functions, requests: Requests, slots: u32, seed: u64) -> Self {
        Self {
            functions,
            requests,
            events: VecDeque::new(),
            dirty: BTreeSet::new(),
            task_slots: Slots::new(slots),
            call_slots: Slots::new(slots),
            drain: Drain::default(),
            cache: Cache::default(),
            no_space_at: None,
            rng: Rng::new(seed),
            renews_leases: true,
            failures: FailureLog::default(),
        }
    }

    pub(crate) fn log(
        &mut self,
        level: Level,
        subject: impl Display,
        message: &str,
        reason: impl Display,
    ) {
        let log = Log {
            level,
            subject: subject.to_string(),
            message: message.to_owned(),
            reason: reason.to_string(),
        };
        self.events.push_back(Event::Log(log));
    }
}

/// One poll of one job.
pub(crate) struct Cx<'a> {
    pub(crate) now: Time,
    pub(crate) job: JobId,
    pub(crate) shared: &'a mut Shared,
    /// The time of the job's next poll.
    pub(crate) wake_at: Option<Time>,
}

impl<'a> Cx<'a> {
    pub(crate) const fn new(now: Time, job: JobId, shared: &'a mut Shared) -> Self {
        Self { now, job, shared, wake_at: None }
    }

    /// Whether this time has come. If not, the job is polled again then.
    pub(crate) fn is_due(&mut self, at: Time) -> bool {
        if at > self.now {
            self.wake_at = Some(self.wake_at.map_or(at, |earlier| earlier.min(at)));
        }
        at <= self.now
    }

    pub(crate) fn emit(&mut self, event: Event) {
        self.shared.events.push_back(event);
    }

    pub(crate) fn send(&mut self, request: WorkRequest, retry: Retry) -> Ticket {
        self.shared.requests.send(self.now, self.job, request, retry, None)
    }

    /// Takes the answer to a request.
    pub(crate) fn answer(&mut self, ticket: Ticket) -> Poll<Result<WorkAnswer, Fault>> {
        self.shared.requests.take_answer(ticket)
    }

    pub(crate) fn cancel(&mut self, ticket: Ticket) {
        self.shared.requests.cancel(ticket);
    }

    /// Shows the developer a task's failure, unless it is a recent repetition.
    pub(crate) fn report_failure(&mut self, task: TaskId, message: &str, reason: &str) {
        if self.shared.failures.is_due(self.now, task, &format!("{message}: {reason}")) {
            self.shared.log(Level::Report, task, message, reason);
        }
    }
}
