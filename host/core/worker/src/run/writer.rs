//! Chooses the next request of an attempt's journal, and decides when its task suspends.

mod draft;
mod sending;

use std::task::{Poll, ready};
use std::time::Duration;

use quorate_types::workflow::JournalEntry;
use quorate_types::{Payload, Time};

use self::draft::Draft;
use self::sending::Sending;
use super::reader::{Changes, Load};
use super::results::Fetch;
use super::stay::{Stay, Waiting};
use super::suspension::Blocked;
use super::{End, Run, WaitId};
use crate::context::Cx;
use crate::event::Event;
use crate::failure::Failure;
use crate::functions::Mode;
use crate::job::Feed;

/// The time between reads of the journal while a step keeps a waiting task from suspending.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The same, once a timer is due.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(20);
/// Keeps the looks at a busy function's waits to a small part of its time.
const LOOK_PAUSE_PER_WAIT: Duration = Duration::from_micros(50);
/// The time after which the layer checks whether a busy function is blocked on a wait.
const PROBE_INTERVAL: Duration = Duration::from_millis(50);

pub(super) struct Writer {
    /// The one request in flight.
    request: Option<Request>,
    /// The journal that came with the lease, until it is needed.
    leased: Option<Vec<JournalEntry>>,
    /// The page that was last read for a result which the journal's copy leaves out.
    reread: Vec<JournalEntry>,
    /// The number of additions that are to be written even while the function runs on.
    pub(super) needs_committed: usize,
    /// Whether the journal is known to have a cancel that the attempt has yet to read.
    pub(super) needs_read: bool,
    stay: Stay,
    answered_at: Time,
    /// The time at which the function last went on, or was probed.
    busy_since: Time,
    /// The time at which the waits of a busy function are looked at again.
    look_at: Time,
}

enum Request {
    Load(Load),
    /// A read, after a write that has committed this many additions, if any.
    Read(Changes, Option<usize>),
    Write(Box<Sending>),
    Fetch(WaitId, Fetch),
}

enum Next {
    Load,
    Read,
    Write,
    Fetch(WaitId, Vec<(u64, Payload)>),
    End(Result<(), Failure>),
    /// Nothing until the function acts, or until a time that the context knows.
    Rest,
}

/// Whether a function that is blocked gives up its slot.
enum Leave {
    Now,
    /// The journal is read again at this time.
    NotYet(Time),
}

impl Writer {
    pub(super) fn new(
        now: Time,
        leased: Option<Vec<JournalEntry>>,
        run_timeout: Option<Duration>,
    ) -> Self {
        Self {
            request: None,
            leased,
            reread: Vec::new(),
            needs_committed: 0,
            needs_read: false,
            stay: Stay::new(now, run_timeout),
            answered_at: now,
            busy_since: now,
            look_at: now,
        }
    }

    /// Whether a read of the journal is due or in flight.
    pub(super) const fn is_reading(&self) -> bool {
        self.needs_read || matches!(self.request, Some(Request::Load(_) | Request::Read(..)))
    }

    pub(super) const fn on_busy(&mut self, now: Time) {
        self.busy_since = now;
    }
}

impl Run {
    /// Returns `None` after a request, which may let the run go on. A refusal ends the attempt, because
    /// later entries may depend on the refused ones.
    pub(super) fn poll_writer(&mut self, cx: &mut Cx<'_>, feed: &mut Feed) -> Poll<Option<End>> {
        let Some(mut request) = self.writer.request.take() else { return self.begin_request(cx) };

        let Poll::Ready(ended) = self.poll_request(cx, feed, &mut request) else {
            self.writer.request = Some(request);
            // A result that is already committed need not wait for this request.
            self.advance();
            return Poll::Pending;
        };

        self.writer.answered_at = cx.now;
        Poll::Ready(ended.unwrap_or_else(|error| Some(End::Failed(error))))
    }

    fn begin_request(&mut self, cx: &mut Cx<'_>) -> Poll<Option<End>> {
        // Once a wait has begun, the run's own child may take the last free slot.
        if self.scheduler.active_at >= self.writer.answered_at {
            self.writer.stay.can_spare_slot = !cx.shared.task_slots.is_full();
        }
        self.writer.stay.can_spare_slot &= !cx.shared.drain.has_begun();

        let seq = self.scheduler.journal.seq();
        let changes_after = |run: &Self, seq| Changes::new(run.task, run.token, seq);

        self.writer.request = match self.next_request(cx) {
            Next::Load => {
                // Any write would have loaded the journal, so the lease's copy lacks none.
                let leased = self.writer.leased.take();
                Some(Request::Load(Load::new(cx, changes_after(self, 0), leased)))
            }
            Next::Read => Some(Request::Read(changes_after(self, seq), None)),
            Next::Write => match ready!(self.begin_write(cx.now)) {
                Ok(sending) => sending.map(Request::Write),
                Err(error) => {
                    return Poll::Ready(Some(End::Failed(self.after_failed_write(error))));
                }
            },
            Next::Fetch(wait, payloads) => {
                Some(Request::Fetch(wait, Fetch::new(self.task, self.token, payloads)))
            }
            Next::End(ending) => {
                return Poll::Ready(Some(ending.map_or_else(End::Failed, |()| End::Suspended)));
            }
            Next::Rest => return Poll::Pending,
        };
        Poll::Ready(None)
    }

    /// Returns `None` if nothing was left to write.
    fn begin_write(&mut self, now: Time) -> Poll<Result<Option<Box<Sending>>, Failure>> {
        if !self.scheduler.events.are_numbered()? {
            return Poll::Pending;
        }

        let draft = Draft::of(self)?;
        if draft.is_empty() {
            self.scheduler.journal.commit(draft.taken);
            self.scheduler.events.on_written();
            return Poll::Ready(Ok(None));
        }
        Poll::Ready(Ok(Some(Box::new(Sending::new(now, draft)))))
    }

    fn poll_request(
        &mut self,
        cx: &mut Cx<'_>,
        feed: &mut Feed,
        request: &mut Request,
    ) -> Poll<Result<Option<End>, Failure>> {
        match request {
            Request::Load(load) => self.merge(ready!(load.poll(cx))?, None),
            Request::Read(changes, committed) => self.merge(ready!(changes.poll(cx))?, *committed),
            Request::Write(sending) => {
                let written = ready!(sending.poll(cx, self, feed));
                let written = written.map_err(|error| self.after_failed_write(error))?;
                if written.suspended {
                    cx.shared.cache.put(self.task, self.scheduler.journal.take_entries());
                    return Poll::Ready(Ok(Some(End::Suspended)));
                }

                self.writer.stay.on_written(cx.now, sending.try_at());
                self.scheduler.events.on_written();
                self.turn.iter_mut().for_each(|turn| turn.saved.on_committed());
                let committed = Some(sending.taken());
                if written.more {
                    let rest = Changes::new(self.task, self.token, self.scheduler.journal.seq());
                    self.writer.request =
                        Some(Request::Read(rest.following(written.entries), committed));
                } else {
                    self.merge(written.entries, committed);
                }
            }
            Request::Fetch(wait, fetch) => {
                let fetched = ready!(fetch.poll(cx, &mut self.writer.reread));
                self.scheduler.fetch = None;
                match (fetched, self.scheduler.waits.get_mut(*wait)) {
                    (Ok(values), Some(wait)) => wait.values = Some(values),
                    // The function must not take the outage for a failure.
                    (Err(error), Some(_wait)) => self.scheduler.stop(Err(error)),
                    (_fetched, None) => {}
                }
            }
        }
        Poll::Ready(Ok(None))
    }

    /// Applies the node's answer. After a write, the first `committed` additions are committed.
    fn merge(&mut self, changed: Vec<JournalEntry>, committed: Option<usize>) {
        self.writer.stay.on_entries(&changed);
        self.scheduler.merge(changed);
        self.scheduler.is_suspending = false;
        if let Some(count) = committed {
            self.scheduler.journal.commit(count);
        }
    }

    /// The next attempt would repeat a step whose result the cluster has refused.
    fn after_failed_write(&self, error: Failure) -> Failure {
        let loses_outcome = self.scheduler.journal.has_uncommitted_outcome();
        if loses_outcome && error.delay.is_none() && !error.needs_space {
            let action = self.scheduler.recording_step().map_or_else(
                || "cannot record the failure of a step".to_owned(),
                |step| format!("cannot record the result of the step `{step}`"),
            );
            return error.in_context(&action).after_effect();
        }
        error
    }

    fn next_request(&mut self, cx: &mut Cx<'_>) -> Next {
        if self.scheduler.needs_journal && !self.scheduler.journal.is_loaded() {
            return Next::Load;
        }
        if std::mem::take(&mut self.writer.needs_read) {
            return Next::Read;
        }

        let has_work = self.advance();
        self.note_running_steps(cx);
        let scheduler = &mut self.scheduler;

        // While the function runs on, its additions collect into one write.
        let ending = scheduler.ending();
        let is_awaited = scheduler.journal.committed() < self.writer.needs_committed;
        let is_due = is_awaited || has_work.is_some() || ending.is_some();
        if is_due && scheduler.journal.has_buffered() && scheduler.mode != Mode::Check {
            return Next::Write;
        }
        if scheduler.keeps_last_events() {
            scheduler.events.flush();
        }
        if scheduler.events.needs_write() && (ending.is_none() || scheduler.keeps_last_events()) {
            return Next::Write;
        }

        if let Some((ending, deadline)) = ending {
            let is_over = deadline.is_none_or(|deadline| cx.is_due(deadline));
            return if is_over { Next::End(ending) } else { Next::Rest };
        }
        if let Some((wait, payloads)) = scheduler.fetch.clone() {
            return Next::Fetch(wait, payloads);
        }

        // A busy function may add thousands of waits, and each look visits all of them.
        if has_work.is_none() && !self.scheduler.waits.is_empty() {
            self.probe(cx);
            if !cx.is_due(self.writer.look_at) {
                return Next::Rest;
            }
            let waits = u32::try_from(self.scheduler.waits.len()).unwrap_or(u32::MAX);
            self.writer.look_at = cx.now + POLL_INTERVAL_MIN + LOOK_PAUSE_PER_WAIT * waits;
        }

        let read_at = match self.leave(has_work) {
            Some(Leave::Now) => return Next::Write,
            Some(Leave::NotYet(at)) => Some(at),
            None => next_poll(&self.scheduler.blocked(), self.writer.answered_at),
        };
        if read_at.is_some_and(|at| cx.is_due(at)) {
            return Next::Read;
        }

        if let Some(alarm) = self.scheduler.alarm.filter(|_alarm| has_work.is_some()) {
            // An alarm in the past asks for another move at once.
            cx.is_due(alarm.max(cx.now + Duration::from_micros(1)));
        }
        Next::Rest
    }

    /// Notes the steps that have been running for a while, even if one blocks the function's thread.
    fn note_running_steps(&mut self, cx: &mut Cx<'_>) {
        let added = self.scheduler.journal.added();
        if let Some(next) = self.scheduler.note_running_steps() {
            cx.is_due(next);
        }
        if self.scheduler.journal.added() > added {
            self.writer.needs_committed = self.scheduler.journal.added();
        }
    }

    /// Returns `None` unless every branch waits for the journal to change.
    fn leave(&self, has_work: Option<bool>) -> Option<Leave> {
        let scheduler = &self.scheduler;
        let blocked = scheduler.blocked();
        if has_work != Some(false) || !self.is_quiet || !blocked.awaits_entries() {
            return None;
        }

        let waiting = Waiting {
            now: scheduler.now,
            since: scheduler.active_at,
            answered_at: self.writer.answered_at,
            due: blocked.next_due(scheduler.now),
            entries: scheduler.journal.entries().len(),
        };
        Some(self.writer.stay.next_read(&waiting).map_or(Leave::Now, Leave::NotYet))
    }

    fn probe(&mut self, cx: &mut Cx<'_>) {
        if self.returning.is_some() {
            return;
        }
        if cx.is_due(self.writer.busy_since + PROBE_INTERVAL) {
            cx.emit(Event::Probe(cx.job));
            self.writer.busy_since = cx.now;
            cx.is_due(cx.now + PROBE_INTERVAL);
        }
    }
}

/// The time of the next read, for a task that cannot suspend.
fn next_poll(branches: &Blocked<'_>, answered: Time) -> Option<Time> {
    let pause = || branches.next_due(answered).map_or(POLL_INTERVAL, |due| due.since(answered));
    let is_waiting = branches.awaits_entries() || branches.retry_timers().next().is_some();
    is_waiting.then(|| answered + pause().clamp(POLL_INTERVAL_MIN, POLL_INTERVAL))
}
