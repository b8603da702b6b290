//! Gets one write committed, although the cluster may have no space for it.
//!
//! Without space, the write's new work is held back. The rest waits in the slot, because the next
//! attempt would repeat a step whose result is lost.

use std::collections::BTreeSet;
use std::task::{Poll, ready};
use std::time::Duration;

use quorate_types::Time;
use quorate_types::worker_stream::{WorkAnswer, WorkRequest};
use quorate_types::workflow::JournalWritten;

use super::draft::{Draft, fill};
use crate::context::Cx;
use crate::event::Level;
use crate::failure::Failure;
use crate::job::{FLUSH_WAIT, Feed};
use crate::net::{Fault, Retry, Ticket};
use crate::run::Run;
use crate::run::reader::refused;
use crate::run::saved::Saved;

/// The time for which a write waits for space in its slot.
const BUSY_MAX: Duration = Duration::from_secs(1);
/// For this long after such a wait was in vain, no write waits. Otherwise the tasks that take turns
/// at waiting would keep the slots from the tasks that make space.
const WITHOUT_WAITING: Duration = Duration::from_secs(10);
/// An upload reports a lack of space at least this often, because a drain gives up on a silent cluster.
const STORE_BUSY_MAX: Duration = Duration::from_secs(10);
/// The pause before a step's result is sent again, if the cluster has no space for it.
const NO_SPACE_PAUSE: Duration = Duration::from_millis(500);
/// The further tries of a step's result after an internal error of a node. Giving up pauses the run.
const FAULT_RETRIES: u32 = 3;

pub(super) struct Sending {
    draft: Draft,
    ticket: Option<Ticket>,
    /// The start of the current try, which may lie ahead.
    try_at: Time,
    faults: u32,
}

impl Sending {
    pub(super) const fn new(now: Time, draft: Draft) -> Self {
        Self { draft, ticket: None, try_at: now, faults: 0 }
    }

    pub(super) const fn taken(&self) -> usize {
        self.draft.taken
    }

    pub(super) const fn try_at(&self) -> Time {
        self.try_at
    }

    pub(super) fn poll(
        &mut self,
        cx: &mut Cx<'_>,
        run: &mut Run,
        feed: &mut Feed,
    ) -> Poll<Result<JournalWritten, Failure>> {
        loop {
            // A first try does not wait for space, or the drain could end without knowing of it.
            let may_wait = run.scheduler.journal.lacks_space();
            let error = match ready!(self.poll_try(cx, feed, may_wait)) {
                Ok(written) => return Poll::Ready(Ok(written)),
                Err(error) => error,
            };

            self.ticket = None;
            self.try_at = cx.now;
            self.on_refused(cx, run, error, may_wait)?;
        }
    }

    fn poll_try(
        &mut self,
        cx: &mut Cx<'_>,
        feed: &mut Feed,
        may_wait: bool,
    ) -> Poll<Result<JournalWritten, Failure>> {
        let ticket = match self.ticket {
            Some(ticket) => ticket,
            None => {
                ready!(self.prepare(cx, feed, may_wait))?;
                let was_full =
                    cx.shared.no_space_at.is_some_and(|at| cx.now.since(at) < WITHOUT_WAITING);
                let busy_max = if may_wait && !was_full { BUSY_MAX } else { Duration::ZERO };

                let request = WorkRequest::Write(Box::new(self.draft.write.clone()));
                *self.ticket.insert(cx.send(request, Retry::BusyUntil(cx.now + busy_max)))
            }
        };

        let answer = ready!(cx.answer(ticket));
        let Ok(WorkAnswer::Written(written)) = answer else {
            let fault = answer.err().unwrap_or_else(Fault::unexpected);
            if may_wait && fault.lacks_space() {
                cx.shared.no_space_at = Some(cx.now);
            }
            return Poll::Ready(Err(refused(&fault)));
        };
        Poll::Ready(Ok(written))
    }

    /// Stores the write's blobs. Before a suspension, also waits briefly for the output and the
    /// progress, which the node keeps while the task waits.
    fn prepare(
        &mut self,
        cx: &mut Cx<'_>,
        feed: &mut Feed,
        may_wait: bool,
    ) -> Poll<Result<(), Failure>> {
        if !cx.is_due(self.try_at) {
            return Poll::Pending;
        }

        let Draft { write, uploads, .. } = &mut self.draft;
        let busy_max = if may_wait { STORE_BUSY_MAX } else { Duration::ZERO };
        let retry = Retry::BusyUntil(self.try_at + busy_max);
        if let Err((place, fault)) =
            ready!(uploads.poll(cx, retry, |place, blob| fill(write, place, blob)))
        {
            let action = format!("cannot store the value of `{}`", place.entry);
            return Poll::Ready(Err(fault.failure(&action)));
        }

        if write.suspend.is_some() && !feed.hurry() && !cx.is_due(self.try_at + FLUSH_WAIT) {
            return Poll::Pending;
        }
        Poll::Ready(Ok(()))
    }

    /// Changes the write for another try, or fails.
    fn on_refused(
        &mut self,
        cx: &mut Cx<'_>,
        run: &mut Run,
        error: Failure,
        has_waited: bool,
    ) -> Result<(), Failure> {
        if error.needs_space {
            run.scheduler.journal.on_no_space();
            cx.shared.drain.on_refusal(cx.now);
            if !has_waited {
                return Ok(());
            }
        }

        let is_fault = error.retry && !error.needs_space;
        if is_fault
            && run.scheduler.journal.has_uncommitted_outcome()
            && self.faults < FAULT_RETRIES
        {
            self.faults += 1;
            self.try_at = cx.now + NO_SPACE_PAUSE;
            return Ok(());
        }

        // The results of steps must not be lost with a save that the state has no space for.
        if self.draft.remove_saves() {
            run.turn.iter_mut().for_each(|turn| turn.saved = Saved::default());
            run.scheduler.stop(Err(error.in_context("cannot save the state")));
            return Ok(());
        }
        if !error.needs_space {
            return Err(error);
        }

        let new_work = std::mem::take(&mut self.draft.new_work);
        if new_work.is_empty() {
            cx.shared.log(Level::Warning, run.task, "cannot record a step yet", &error);
            self.try_at = cx.now + NO_SPACE_PAUSE;
            return Ok(());
        }

        let names: BTreeSet<&str> = new_work.iter().map(|it| it.name.as_str()).collect();
        self.draft.remove(|name| names.contains(name));
        self.draft.write.suspend = None;
        run.scheduler.on_no_space(new_work, error);
        Ok(())
    }
}
