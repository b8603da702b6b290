//! The workflow state of one attempt. The contract is `docs/reference/workflow-protocol.md`.
//!
//! A handler only asks the `scheduler` for entries, and waits for its turn. The `writer` sends the
//! journal's requests, one at a time, and suspends the task once every branch waits for the cluster.

mod cache;
mod cancellation;
mod code_steps;
mod events;
mod footprint;
mod history;
mod inspection;
mod journal;
mod methods;
mod operation;
mod reader;
mod results;
mod returning;
mod saved;
mod saves;
mod scheduler;
mod sequential;
mod stay;
mod step_options;
mod suspension;
mod timers;
mod turn_state;
mod waits;
mod writer;

use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use quorate_types::http::EventInput;
use quorate_types::view::LeaseGrant;
use quorate_types::workflow::JournalEntry;
use quorate_types::{TaskId, Time, Token};

pub(crate) use self::cache::Cache;
use self::code_steps::CodeSteps;
use self::events::Publisher;
pub use self::events::TryId;
pub use self::inspection::Inspection;
pub use self::methods::{Ask, StepResult, step_key};
pub use self::operation::OperationId;
pub use self::results::RESULTS_KEPT_BYTES_MAX;
use self::returning::Returning;
use self::scheduler::Scheduler;
pub use self::scheduler::{Delivered, Delivery, Order, Turn};
pub use self::step_options::StepOptions;
pub(crate) use self::turn_state::StateWrite;
pub use self::turn_state::{StatePart, TurnState};
pub use self::waits::{Need, WaitId};
use self::writer::Writer;
use crate::context::Cx;
use crate::event::{Event, Level};
use crate::failure::Failure;
use crate::functions::{Mode, OnFailure};
use crate::job::Feed;

/// The attempt whose state a run holds.
pub(crate) struct Attempt<'a> {
    pub(crate) grant: &'a LeaseGrant,
    /// Whether the function may have run before.
    pub(crate) is_replay: bool,
    pub(crate) mode: Mode,
    pub(crate) on_failure: OnFailure,
    pub(crate) raises_failures: bool,
    pub(crate) version: Option<&'a str>,
}

/// The end of a run.
pub(crate) enum End {
    /// The task has suspended, or a checked replay has passed.
    Suspended,
    /// The function's result, and the events that no write has stored.
    Returned(Bytes, Vec<EventInput>),
    Failed(Failure),
}

/// The journal, the events and the session state of one attempt at a task.
pub struct Run {
    task: TaskId,
    /// `None` in a checked replay.
    token: Option<Token>,
    scheduler: Scheduler,
    turn: Option<TurnState>,
    code: CodeSteps,
    writer: Writer,
    publisher: Option<Publisher>,
    returning: Option<Returning>,
    /// Whether every branch of the function waits, and none has news.
    is_quiet: bool,
    /// Whether an inspection waits for a read of the journal.
    is_inspected: bool,
    /// The failures of steps that have yet to be logged, each with its step.
    unlogged: Vec<(String, String)>,
}

impl Run {
    /// `journal` is the copy that came with the lease.
    pub(crate) fn new(
        now: Time,
        attempt: &Attempt<'_>,
        journal: Option<Vec<JournalEntry>>,
        turn: Option<TurnState>,
    ) -> Self {
        let LeaseGrant { lease, spec, .. } = attempt.grant;
        let token = (attempt.mode != Mode::Check).then_some(lease.token);
        let run_timeout = spec.timeouts.run_ms.map(Duration::from_millis);

        Self {
            task: lease.task,
            token,
            scheduler: Scheduler::new(now, attempt),
            turn,
            code: CodeSteps::new(spec),
            writer: Writer::new(now, journal, run_timeout),
            publisher: token.map(|token| Publisher::new(lease.task, token)),
            returning: None,
            is_quiet: false,
            is_inspected: false,
            unlogged: Vec::new(),
        }
    }

    pub(crate) const fn set_time(&mut self, now: Time) {
        self.scheduler.now = now;
    }

    pub(crate) fn poll(&mut self, cx: &mut Cx<'_>, feed: &mut Feed) -> Poll<End> {
        self.set_time(cx.now);
        if let Some(publisher) = &mut self.publisher {
            publisher.receive(cx, &mut self.scheduler.events);
        }

        let end = self.settle(cx, feed);

        if let Some(publisher) = self.publisher.as_mut().filter(|_publisher| end.is_pending()) {
            publisher.send(cx, &self.scheduler.events);
        }
        if std::mem::take(&mut self.scheduler.shared.has_news) {
            cx.emit(Event::Changed(cx.job));
        }
        self.poll_inspection(cx);
        self.log(cx);
        end
    }

    /// Goes on until the run waits for the function, the cluster or the time.
    fn settle(&mut self, cx: &mut Cx<'_>, feed: &mut Feed) -> Poll<End> {
        loop {
            self.read_state(cx);
            // A runner's failure may begin a pause, whose timer is set with those of the other steps.
            self.poll_runners(cx);
            self.resume_steps(cx);
            self.wake_branches(cx);
            if let Some(end) = self.poll_return() {
                return Poll::Ready(end);
            }

            match self.poll_writer(cx, feed) {
                Poll::Ready(Some(end)) => return Poll::Ready(end),
                Poll::Ready(None) => {}
                Poll::Pending if self.scheduler.waits.has_woken() => {}
                Poll::Pending if !self.scheduler.shared.own_orders.is_empty() => {}
                Poll::Pending => {
                    // The last move may have limited the time of a step.
                    if let Some(at) = self.scheduler.next_give_up() {
                        cx.is_due(at);
                    }
                    return Poll::Pending;
                }
            }
        }
    }

    fn resume_steps(&mut self, cx: &mut Cx<'_>) {
        self.scheduler.start_noted_steps();
        self.scheduler.give_up_overdue_steps();
        if let Some(at) = self.scheduler.resume_steps() {
            cx.is_due(at);
        }
    }

    fn wake_branches(&mut self, cx: &mut Cx<'_>) {
        for wait in self.scheduler.waits.take_woken() {
            self.is_quiet = false;
            cx.emit(Event::Wake(cx.job, wait));
        }
    }

    /// If the state cannot be read, the attempt ends, so that the function cannot take the outage for
    /// a failure.
    fn read_state(&mut self, cx: &mut Cx<'_>) {
        let Some(turn) = &mut self.turn else { return };
        turn.poll(cx);

        for part in self.scheduler.unread.clone() {
            if turn.has_refusal(&part) {
                self.scheduler.unread.remove(&part);
            } else if let Poll::Ready(read) = turn.require(&part) {
                self.scheduler.unread.remove(&part);
                read.unwrap_or_else(|error| self.scheduler.stop(Err(error)));
            }
        }
    }

    /// Lets the scheduler move until it wakes the function or has to wait. Returns whether it has
    /// work left, or `None` if the function is not quiet.
    fn advance(&mut self) -> Option<bool> {
        let scheduler = &mut self.scheduler;
        self.is_quiet &= !scheduler.waits.has_woken();

        while scheduler.has_threads || self.is_quiet {
            let had_offers = scheduler.waits.offers();
            let has_work = scheduler.advance();
            if scheduler.waits.offers() == had_offers {
                return Some(has_work);
            }
            self.is_quiet = false;
        }
        None
    }

    fn log(&mut self, cx: &mut Cx<'_>) {
        if let Some(divergence) = self.scheduler.warning.take() {
            cx.shared.log(Level::Warning, self.task, "going on after a divergence", divergence);
        }
        for (step, reason) in self.unlogged.drain(..) {
            cx.report_failure(self.task, &format!("the step `{step}` failed"), &reason);
        }
    }

    /// Tells the scheduler how far the worker's drain has got, and the drain how long steps take.
    pub(crate) fn follow_drain(&mut self, cx: &mut Cx<'_>, grant: &LeaseGrant) {
        let is_workflow = self.is_workflow();
        let handover = &mut self.scheduler.handover;
        cx.shared.drain.on_step_ended(handover.longest_step);
        if !cx.shared.drain.has_begun() {
            return;
        }

        handover.is_ending = cx.shared.drain.is_ending(cx.now);
        handover.is_half_over = cx.shared.drain.is_half_over(cx.now);
        if is_workflow {
            let successor = cx.shared.drain.has_successor(cx.now, grant);
            handover.has_successor = successor == Some(true);
            handover.is_undecided = successor.is_none() && !handover.is_ending;
        }
    }

    /// Whether another attempt would replay this one, instead of repeating its side effects.
    pub(crate) const fn is_workflow(&self) -> bool {
        self.scheduler.is_workflow()
    }

    pub(crate) fn pauses_on_failure(&self) -> bool {
        self.scheduler.pauses_on_failure()
    }

    /// Whether a step would be aborted by a cancel that the attempt has yet to read.
    pub(crate) fn is_interruptible(&self) -> bool {
        self.scheduler.is_interruptible()
    }

    /// Whether the cluster has no space for the outcome of a step.
    pub(crate) const fn has_waiting_result(&self) -> bool {
        let journal = &self.scheduler.journal;
        journal.lacks_space() && journal.has_uncommitted_outcome()
    }

    /// Whether a write that may end the lease is in flight.
    pub(crate) const fn is_suspending(&self) -> bool {
        self.scheduler.is_suspending
    }

    /// The journal is known to have a cancel.
    pub(crate) const fn on_cancelling(&mut self) {
        self.writer.needs_read = true;
    }

    /// Describes how the events of a checked replay differ in number from the `stored` ones.
    pub(crate) fn event_mismatch(
        &self,
        stored: u64,
        latest_version: Option<&str>,
    ) -> Option<String> {
        let entries = self.scheduler.journal.entries();
        self.scheduler.events.buffer.recorded.mismatch(stored, latest_version, entries)
    }
}
