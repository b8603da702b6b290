//! The requests and transfers that have no final outcome yet, and the rules for trying them again.
//!
//! Each part of a job has a few requests at most, so the jobs bound this table.

use std::collections::{BTreeMap, VecDeque};
use std::task::Poll;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use quorate_types::deadlines::Deadlines;
use quorate_types::problem::ProblemKind;
use quorate_types::stream_protocol::put_frame;
use quorate_types::worker_stream::{RUNNER_DEADLINE_MS, WorkAnswer, WorkRequest, WorkerFrame};
use quorate_types::{Digest, Payload, Time};

use super::Fault;
use super::batching::{Batching, Lane};
use crate::event::{Event, JobId, Level, Log};
use crate::millis;

pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// The time after a request's timeout in which the node's own error may still arrive.
const GRACE: Duration = Duration::from_millis(500);
/// The slowest upload that is waited for.
const UPLOAD_BYTES_PER_MS: usize = 128;
/// The frames in one write or POST, which stays below the 1 MiB that proxies often allow.
const BATCH_BYTES: usize = 896 << 10;
/// A larger part of a response soon has to wait for its reader.
const SHARED_PART_BYTES_MAX: usize = 16 << 10;
/// Tries of a request on its own before a proxy's 413 is believed.
const TOO_LARGE_TRIES: u32 = 3;
/// The least time between two warnings of retries, since an outage affects all requests.
const WARNING_INTERVAL: Duration = Duration::from_secs(1);

/// Names a request or a transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ticket(JobId, u64);

impl Ticket {
    /// The job that has made the request. That of the worker as a whole has the number 0.
    pub const fn job(self) -> JobId {
        self.0
    }
}

/// The failures after which a request is sent again, unseen by its job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Retry {
    Never,
    /// Any that may pass. After this time, a busy cluster is left to the job.
    BusyUntil(Time),
    /// Any that may pass, except an answer that the servers cannot be reached.
    UntilOutage,
}

impl Retry {
    pub(crate) const ALWAYS: Self = Self::BusyUntil(Time(u64::MAX));

    fn covers(self, now: Time, fault: &Fault) -> bool {
        match self {
            Self::Never => false,
            Self::BusyUntil(until) if fault.kind() == Some(ProblemKind::Busy) => now < until,
            Self::BusyUntil(_) => fault.is_transient(),
            Self::UntilOutage => fault.is_transient() && !fault.is_outage(),
        }
    }
}

enum Content {
    Frame(WorkerFrame),
    Fetch(Digest),
    Store(Bytes),
    Answered(Result<WorkAnswer, Fault>),
    Transferred(Result<Payload, Fault>),
}

struct Request {
    content: Content,
    retry: Retry,
    /// The times that a proxy has found it too large.
    too_large: u32,
    has_failed: bool,
}

impl Request {
    /// Whether the request would harm others in its POST: by its size, or because a proxy that
    /// buffers would hold their answers back until its reader has caught up or its runner has ended.
    fn needs_own_post(&self) -> bool {
        let Content::Frame(WorkerFrame { request, .. }) = &self.content else { return false };
        let WorkRequest::Respond { part, .. } = request else {
            return self.too_large > 0 || matches!(request, WorkRequest::RunCode(_));
        };
        self.has_failed || part.bytes.len() > SHARED_PART_BYTES_MAX
    }
}

/// The frames of one write or POST.
pub(super) struct Batch<'a> {
    pub(super) out: &'a mut BytesMut,
    pub(super) is_post: bool,
    /// Whether it has a frame that travels alone.
    pub(super) is_closed: bool,
}

pub(crate) struct Requests {
    table: BTreeMap<Ticket, Request>,
    /// The frames that wait to be sent, in each lane, with the time since which they do.
    queues: [VecDeque<(Ticket, Time)>; Lane::ALL.len()],
    retries: Deadlines<Ticket>,
    pub(super) batching: Batching,
    /// The time that a node gets for a request.
    timeout: Duration,
    last_number: u64,
    warned_at: Option<Time>,
    /// The jobs that have new outcomes to take.
    pub(crate) answered: Vec<JobId>,
    /// Transfers to start or abandon, and warnings.
    pub(crate) events: VecDeque<Event>,
}

impl Requests {
    pub(crate) fn new(timeout: Duration) -> Self {
        Self {
            table: BTreeMap::new(),
            queues: Default::default(),
            retries: Deadlines::default(),
            batching: Batching::default(),
            timeout,
            last_number: 0,
            warned_at: None,
            answered: Vec::new(),
            events: VecDeque::new(),
        }
    }

    /// `timeout` may shorten the time that each try gets.
    pub(crate) fn send(
        &mut self,
        now: Time,
        job: JobId,
        request: WorkRequest,
        retry: Retry,
        timeout: Option<Duration>,
    ) -> Ticket {
        self.batching.on_queued(Lane::of(&request));
        let timeout_ms = millis(timeout.map_or(self.timeout, |timeout| timeout.min(self.timeout)));
        self.add(now, job, Content::Frame(WorkerFrame { id: 0, timeout_ms, request }), retry)
    }

    pub(crate) fn fetch(&mut self, job: JobId, digest: Digest, retry: Retry) -> Ticket {
        self.add(Time::ZERO, job, Content::Fetch(digest), retry)
    }

    pub(crate) fn store(&mut self, now: Time, job: JobId, data: Bytes, retry: Retry) -> Ticket {
        self.add(now, job, Content::Store(data), retry)
    }

    /// A task has arrived, whose first write or result others may wait for.
    pub(crate) fn expect_commit(&mut self, now: Time) {
        self.batching.expect_commit(now);
    }

    fn add(&mut self, now: Time, job: JobId, content: Content, retry: Retry) -> Ticket {
        self.last_number += 1;
        let ticket = Ticket(job, self.last_number);
        self.table.insert(ticket, Request { content, retry, too_large: 0, has_failed: false });
        self.start(now, ticket);
        ticket
    }

    /// Starts a try.
    fn start(&mut self, now: Time, ticket: Ticket) {
        let Some(request) = self.table.get(&ticket) else { return };

        match &request.content {
            Content::Frame(frame) => {
                self.queues[Lane::of(&frame.request) as usize].push_back((ticket, now))
            }
            Content::Fetch(digest) => self.events.push_back(Event::Fetch(ticket, *digest)),
            Content::Store(data) => {
                let busy_max = if let Retry::BusyUntil(until) = request.retry {
                    until.since(now)
                } else {
                    Duration::ZERO
                };
                self.events.push_back(Event::Store(
                    ticket,
                    data.clone(),
                    busy_max.min(2 * self.timeout),
                ));
            }
            Content::Answered(_) | Content::Transferred(_) => unreachable!("an outcome is final"),
        }
    }

    pub(super) fn queued_since(&self, lane: Lane) -> Option<Time> {
        self.queues[lane as usize].front().map(|(_ticket, since)| *since)
    }

    /// Appends a lane's next frame, if it fits. Returns its ticket, and the time that its answer has.
    pub(super) fn put_next(
        &mut self,
        now: Time,
        lane: Lane,
        id: u64,
        batch: &mut Batch<'_>,
    ) -> Option<(Ticket, Duration)> {
        let out = &mut *batch.out;

        loop {
            let queue = &mut self.queues[lane as usize];
            let (ticket, _since) = *queue.front()?;
            let is_alone =
                batch.is_post && self.table.get(&ticket).is_some_and(Request::needs_own_post);
            let Some(Request { content: Content::Frame(frame), .. }) = self.table.get_mut(&ticket)
            else {
                // The request was cancelled.
                queue.pop_front();
                continue;
            };

            let start = out.len();
            if start > 0 && (is_alone || batch.is_closed) {
                return None;
            }

            frame.id = id;
            if let Err(error) = put_frame(out, frame) {
                queue.pop_front();
                self.on_answer(now, ticket, Err(Fault::Unusable(error.to_string())));
                continue;
            }
            if start > 0 && out.len() > BATCH_BYTES {
                out.truncate(start);
                return None;
            }

            queue.pop_front();
            batch.is_closed = is_alone;
            let wait_ms = if let WorkRequest::Credits(credits) = &frame.request {
                credits.wait_ms
            } else if matches!(frame.request, WorkRequest::RunCode(_)) {
                RUNNER_DEADLINE_MS
            } else {
                0
            };
            let upload_ms = (out.len() / UPLOAD_BYTES_PER_MS) as u64;
            return Some((
                ticket,
                Duration::from_millis(frame.timeout_ms + wait_ms + upload_ms) + GRACE,
            ));
        }
    }

    /// Takes the next frame's request, for a node that serves it in this process.
    pub(crate) fn take_queued(&mut self) -> Option<(Ticket, WorkRequest)> {
        loop {
            let (ticket, _since) = self.queues.iter_mut().find_map(VecDeque::pop_front)?;
            if let Some(Request { content: Content::Frame(frame), .. }) = self.table.get(&ticket) {
                return Some((ticket, frame.request.clone()));
            }
        }
    }

    /// The bytes of a job's uploads and of the downloads that it has yet to take.
    pub(crate) fn held_bytes(&self, job: JobId) -> usize {
        let of_job = self.table.range(Ticket(job, 0)..=Ticket(job, u64::MAX));
        let bytes = |request: &Request| match &request.content {
            Content::Store(data) | Content::Transferred(Ok(Payload::Inline(data))) => data.len(),
            Content::Frame(_)
            | Content::Fetch(_)
            | Content::Answered(_)
            | Content::Transferred(_) => 0,
        };
        of_job.map(|(_ticket, request)| bytes(request)).sum()
    }

    pub(crate) fn on_answer(
        &mut self,
        now: Time,
        ticket: Ticket,
        answer: Result<WorkAnswer, Fault>,
    ) {
        if !answer.as_ref().is_err_and(|fault| self.retries_after(now, ticket, fault)) {
            self.finish(ticket, Content::Answered(answer));
        }
    }

    pub(crate) fn on_transferred(
        &mut self,
        now: Time,
        ticket: Ticket,
        outcome: Result<Payload, Fault>,
    ) {
        if !outcome.as_ref().is_err_and(|fault| self.retries_after(now, ticket, fault)) {
            self.finish(ticket, Content::Transferred(outcome));
        }
    }

    fn finish(&mut self, ticket: Ticket, outcome: Content) {
        if let Some(request) = self.table.get_mut(&ticket) {
            request.content = outcome;
            self.answered.push(ticket.0);
        }
    }

    /// Returns whether another try follows.
    fn retries_after(&mut self, now: Time, ticket: Ticket, fault: &Fault) -> bool {
        let Some(request) = self.table.get_mut(&ticket) else { return false };
        request.has_failed = true;
        let is_covered = if matches!(fault, Fault::TooLarge(_)) {
            request.too_large += 1;
            request.too_large <= TOO_LARGE_TRIES
        } else {
            request.retry.covers(now, fault)
        };
        if !is_covered {
            return false;
        }

        let pause = match fault {
            Fault::Refused(problem) => {
                problem.retry_after_ms.map_or(RETRY_PAUSE, Duration::from_millis)
            }
            // The search for a new route has its own pauses.
            Fault::Lost(_) if matches!(request.content, Content::Frame(_)) => Duration::ZERO,
            Fault::Lost(_) | Fault::TooLarge(_) | Fault::Unusable(_) => RETRY_PAUSE,
        };
        self.retries.set(ticket, now + pause);
        self.warn(now, "repeating a request", fault);
        true
    }

    pub(super) fn warn(&mut self, now: Time, message: &str, fault: &Fault) {
        if self.warned_at.is_some_and(|at| now.since(at) < WARNING_INTERVAL) {
            return;
        }

        self.warned_at = Some(now);
        self.events.push_back(Event::Log(Log {
            level: Level::Warning,
            subject: "worker".to_owned(),
            message: message.to_owned(),
            reason: fault.to_string(),
        }));
    }

    pub(crate) fn poll_timeout(&self) -> Option<Time> {
        self.retries.earliest()
    }

    pub(crate) fn on_timeout(&mut self, now: Time) {
        while let Some(ticket) = self.retries.pop_expired(now) {
            self.start(now, ticket);
        }
    }

    fn take(&mut self, ticket: Ticket) -> Poll<Content> {
        let Some(request) = self.table.get(&ticket) else {
            unreachable!("an outcome is taken once")
        };
        if !matches!(request.content, Content::Answered(_) | Content::Transferred(_)) {
            return Poll::Pending;
        }
        self.table.remove(&ticket).map_or(Poll::Pending, |request| Poll::Ready(request.content))
    }

    pub(crate) fn take_answer(&mut self, ticket: Ticket) -> Poll<Result<WorkAnswer, Fault>> {
        self.take(ticket).map(|outcome| {
            let Content::Answered(answer) = outcome else {
                unreachable!("the ticket is a frame's")
            };
            answer
        })
    }

    pub(crate) fn take_stored(&mut self, ticket: Ticket) -> Poll<Result<Payload, Fault>> {
        self.take(ticket).map(|outcome| {
            let Content::Transferred(outcome) = outcome else {
                unreachable!("the ticket is a transfer's")
            };
            outcome
        })
    }

    pub(crate) fn take_blob(&mut self, ticket: Ticket) -> Poll<Result<Bytes, Fault>> {
        self.take_stored(ticket).map_ok(|payload| {
            let Payload::Inline(data) = payload else { unreachable!("the ticket is a download's") };
            data
        })
    }

    /// A request that is already on its way may still take effect.
    pub(crate) fn cancel(&mut self, ticket: Ticket) {
        let Some(request) = self.table.remove(&ticket) else { return };
        self.retries.cancel(ticket);

        if matches!(request.content, Content::Fetch(_) | Content::Store(_)) {
            self.events.push_back(Event::CancelTransfer(ticket));
        }
    }

    pub(crate) fn cancel_all(&mut self, job: JobId) {
        let of_job = self.table.range(Ticket(job, 0)..=Ticket(job, u64::MAX));
        for ticket in of_job.map(|(ticket, _request)| *ticket).collect::<Vec<_>>() {
            self.cancel(ticket);
        }
    }

    /// Gives every queued request this answer, and returns those requests.
    #[cfg(test)]
    pub(crate) fn answer_all(
        &mut self,
        now: Time,
        answer: &Result<WorkAnswer, Fault>,
    ) -> Vec<WorkRequest> {
        let mut answered = Vec::new();
        while let Some((ticket, request)) = self.take_queued() {
            answered.push(request);
            self.on_answer(now, ticket, answer.clone());
        }
        answered
    }

    #[cfg(test)]
    pub(crate) fn count_of_jobs(&self) -> usize {
        self.table.keys().filter(|ticket| ticket.0 != JobId::NONE).count()
    }
}
