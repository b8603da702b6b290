//! Decides when the function gets a step's failure, and whether that failure is recorded.
//!
//! A failure is recorded once the function goes on after it, because the new work may depend on it.
//! The step then never runs again. But `join!` takes a failure without showing it to anyone, while
//! its other branches go on. So a failure that another try may repair is delivered last, and if the
//! function does not react to it, the attempt ends before anything could depend on it.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_types::Time;

use super::Scheduler;
use super::divergence::DOUBT;
use super::ending::DRAIN_MAX;
use crate::failure::Failure;
use crate::functions::OnFailure;
use crate::run::journal::{Addition, Content, FailureKind};
use crate::run::operation::{OperationId, Outcome, Position};

/// The time for which a failure waits for other branches. It needs a limit, because they may in turn
/// wait for the failed one.
const DELAY_MAX: Duration = Duration::from_secs(10);
/// Orders the failures of this attempt behind the recorded ones, whose number is a `seq`.
const NUMBER_MIN: u64 = 1 << 32;
/// The pause before the next try of a step whose failure was ignored. It doubles up to the maximum.
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(250);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(30);
/// About ten minutes of such tries. The function may ignore the failure on purpose, so it then stands.
const RETRIES_MAX: u32 = 26;

/// A step's failure that has no position yet.
pub(super) struct Failed {
    pub(super) id: OperationId,
    pub(super) error: Failure,
    pub(super) kind: FailureKind,
    pub(super) took: Duration,
    /// The journal's `seq` at the step's start.
    pub(super) began_after: u64,
}

#[derive(Default)]
pub(super) struct Failures {
    /// The failures that wait for the other branches, and the end of that wait.
    held: Vec<(Failed, Time)>,
    /// The failures that the function has got or dropped, and may yet return.
    pub(super) raised: Vec<OperationId>,
    /// The failures that no branch has got yet, or that the function has set aside.
    pub(super) unseen: BTreeSet<OperationId>,
    /// The first of the raised ones to which it has not reacted, and the time at which it got that.
    ignored: Option<(OperationId, Time)>,
    count: u64,
    /// The time until which a failure that has its position waits for the running steps.
    deadline: Option<Time>,
}

impl Scheduler {
    pub(super) fn add_failure(&mut self, failed: Failed) {
        let may_be_hidden = !self.raises_failures && self.waits.len() > 1;
        if failed.error.retry && may_be_hidden && self.on_failure != OnFailure::Fail {
            self.failures.held.push((failed, self.now + DELAY_MAX));
        } else {
            self.position_failure(failed, false);
        }
    }

    /// Adds the failure of a step that no branch awaits any more.
    pub(super) fn add_dropped_failure(&mut self, failed: Failed) {
        self.failures.raised.push(failed.id);
        self.position_failure(failed, false);
    }

    fn position_failure(&mut self, failed: Failed, may_retry: bool) {
        let Failed { id, error, kind, took, began_after } = failed;
        let name = self.operations[id].name.clone();
        let after = self.journal.seq();

        let cause = error.cause().cloned();
        let summary = error.summary.clone();
        let content = Content::Failure { error: summary, cause, took, after: Some(after), kind };
        let record = Addition { began_after: Some(began_after), ..Addition::new(&name, content) };

        if self.operations[id].is_shared {
            self.failures.unseen.insert(id);
        }

        self.failures.count += 1;
        let outcome = Outcome {
            position: Position { seq: after, failure: Some(NUMBER_MIN + self.failures.count) },
            record: Some(record),
            may_retry,
            is_in_doubt: kind == FailureKind::Dropped,
            ..Outcome::refused(error.of_step(name))
        };
        self.settle(id, outcome);
    }

    pub(super) fn release_overdue_failures(&mut self) {
        let Some(&(_, deadline)) = self.failures.held.first() else { return };
        if self.cancellation.is_pending() || !self.holds_until(deadline) {
            self.failures.deadline.get_or_insert(deadline);
            self.release_failures();
        }
    }

    /// Gives the held failures their positions if no other branch can go on. Returns whether it did.
    pub(super) fn release_failures_if_idle(&mut self) -> bool {
        let is_writing = self.journal.committed() < self.journal.added();
        let has_work = !self.new.is_empty() || self.has_running_steps() || self.waits.has_offers();
        if self.failures.held.is_empty() || is_writing || has_work || self.ending.is_some() {
            return false;
        }
        // Only time tells that a spawned task has nothing more to ask for.
        if self.has_threads && self.holds_until(self.active_at + DOUBT) {
            return false;
        }

        self.release_failures();
        true
    }

    fn release_failures(&mut self) {
        for (failed, _deadline) in std::mem::take(&mut self.failures.held) {
            self.position_failure(failed, true);
        }
    }

    /// Forgets the held failure of a step whose branch has lost a race meanwhile.
    pub(super) fn forget_held_failure(&mut self, id: OperationId) {
        self.failures.held.retain(|(failed, _deadline)| failed.id != id);
    }

    /// Returns whether the next outcome waits for the running steps. A failure does, because
    /// `try_join!` would drop them.
    pub(super) fn waits_for_steps(&mut self, is_failure: bool) -> bool {
        if !self.has_running_steps() {
            self.failures.deadline = None;
            return false;
        }
        if !is_failure || self.has_threads || self.raises_failures {
            return false;
        }

        let deadline = *self.failures.deadline.get_or_insert(self.now + DELAY_MAX);
        self.holds_until(deadline)
    }

    /// The function has got the failure of this operation.
    pub(super) fn on_raised(&mut self, id: OperationId) {
        self.operations[id].is_set_aside = false;
        self.failures.unseen.remove(&id);

        let outcome = &self.operations[id].outcome;
        if outcome.record.is_some() {
            self.failures.raised.push(id);
        }
        if outcome.may_retry {
            self.failures.ignored.get_or_insert((id, self.now));
        }
    }

    /// The function has done something that may depend on the failures that it has got.
    pub(in crate::run) const fn on_reaction(&mut self) {
        self.failures.ignored = None;
    }

    /// Defers the task for another try of a step, if the function has ignored its failure. Returns
    /// whether nothing may be delivered or begun.
    pub(super) fn retry_ignored_failure(&mut self) -> bool {
        let Some((id, since)) = self.failures.ignored else { return false };

        // The next failure may be the last that a `join!` lacks.
        let next = self.waits.first_ready().and_then(|(_id, wait)| wait.met.as_ref());
        if next.is_some_and(|met| met.iter().any(|one| self.operations[*one].outcome.may_retry)) {
            return false;
        }

        let tries = self.operations[id].tries;
        let can_retry = self.can_defer && !self.has_threads && !self.cancellation.is_pending();
        let is_stuck = self.has_running_steps() && !self.holds_until(since + DRAIN_MAX);
        if !can_retry || is_stuck || tries > RETRIES_MAX || self.waits.is_empty() {
            self.failures.ignored = None;
            return false;
        }

        if !self.has_running_steps()
            && let Some(mut error) = self.operations[id].outcome.error.clone()
        {
            // The timer only counts the try. A step that has backed off has got one at its failure.
            if !self.operations[id].has_backed_off {
                self.add_retry_timer(id, Duration::ZERO);
            }
            let pause = RETRY_PAUSE_MIN.saturating_mul(1 << tries.saturating_sub(1));
            error.delay = Some(pause.min(RETRY_PAUSE_MAX));
            self.stop(Err(error));
        }
        true
    }

    /// Records the failures that the function has got, because it has gone on after them.
    pub(super) fn keep_failures(&mut self) {
        for id in std::mem::take(&mut self.failures.raised) {
            let operation = &mut self.operations[id];
            if let Some(record) = operation.outcome.record.take() {
                self.journal.add(record);
            }
        }
    }

    /// Tells the cluster of the steps whose failures end the attempt unrecorded. It shows the last one
    /// in `task why`, so that is the first to fail.
    pub(super) fn note_failures(&mut self) {
        self.note_unseen_failures();

        let held = self.failures.held.iter().map(|(failed, _deadline)| &failed.id);
        for id in self.failures.raised.iter().chain(held).rev() {
            if let Some(note) = self.operations[*id].take_failure_note() {
                self.journal.add_beside_steps(note);
            }
        }
    }
}
