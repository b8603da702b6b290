//! The part of a task's record that describes its graceful cancel.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use quorate_types::Time;
use quorate_types::run::{CancelOutcome, CancelView};

use super::Task;
use crate::set_hash::{Canonical, HashWriter};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Cancel {
    pub(crate) is_stop: bool,
    /// The attempts that began before the cancel.
    attempts: u32,
    pub(crate) has_interrupted: bool,
    /// Absent for the outcomes that the task's state implies.
    outcome: Option<CancelOutcome>,
    /// Absent for a cancel with a grace period, and for a stop.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    unlimited: Option<Unlimited>,
}

/// The stage of a cancel that has no time limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Unlimited {
    /// The task is running, and its journal does not show yet whether it is a workflow.
    Tentative,
    /// The handler has not been interrupted yet, or a step of its compensation waits for a new try.
    Pending,
    /// The handler is compensating. From this time on, it may begin no further work.
    OverdueAt(Time),
}

impl Canonical for Cancel {
    fn write(&self, out: &mut HashWriter) {
        let Self { is_stop, attempts, has_interrupted, outcome, unlimited } = self;
        is_stop.write(out);
        attempts.write(out);
        has_interrupted.write(out);
        outcome.write(out);

        match unlimited {
            // This adds nothing, so the digest matches that of older feature levels.
            None => {}
            Some(Unlimited::Tentative) => "tentative".write(out),
            Some(Unlimited::Pending) => "pending".write(out),
            Some(Unlimited::OverdueAt(at)) => {
                "overdue at".write(out);
                at.write(out);
            }
        }
    }
}

impl Canonical for CancelOutcome {
    fn write(&self, out: &mut HashWriter) {
        self.name().write(out);
    }
}

impl Task {
    pub(crate) fn is_stopped(&self) -> bool {
        self.run().cancel.is_some_and(|cancel| cancel.is_stop)
    }

    pub(crate) fn begin_cancel(&mut self, is_stop: bool) {
        let attempts = self.progress().attempts;
        let new =
            Cancel { is_stop, attempts, has_interrupted: false, outcome: None, unlimited: None };
        self.update_run(|run| run.cancel.get_or_insert(new).is_stop |= is_stop);
    }

    /// Whether the latest attempt began before a cancel, and may not have learned of it.
    pub(crate) fn has_missed_cancel(&self) -> bool {
        let attempts = self.progress().attempts;
        self.run().cancel.is_some_and(|it| !it.has_interrupted && it.attempts == attempts)
    }

    /// Whether the task was stopped before its start, and has not had a worker for `grace` yet.
    pub(crate) fn is_stopped_unstarted(&self, now: Time, grace: Duration) -> bool {
        let progress = self.progress();
        let is_unstarted = match progress.decisions.last() {
            Some(first) => progress.attempts == 1 && now < first.at + grace,
            None => true,
        };
        is_unstarted && self.run().cancel.is_some_and(|it| it.is_stop && it.attempts == 0)
    }

    /// Whether the latest attempt knew of a stop from its start, and never got to the interruption.
    pub(crate) fn has_failed_to_stop(&self) -> bool {
        let attempts = self.progress().attempts;
        self.run()
            .cancel
            .is_some_and(|it| it.is_stop && !it.has_interrupted && it.attempts < attempts)
    }

    /// Makes the cancel pending again, so that it also interrupts the next attempt.
    pub(crate) fn undo_interruption(&mut self) {
        self.update_run(|run| run.cancel.iter_mut().for_each(|it| it.has_interrupted = false));
    }

    pub(crate) fn end_cancel(&mut self, outcome: CancelOutcome) {
        self.update_run(|run| run.cancel.iter_mut().for_each(|it| it.outcome = Some(outcome)));
    }

    pub(super) fn cancel_view(&self) -> Option<CancelView> {
        let Cancel { is_stop, outcome, .. } = self.run().cancel?;
        let implied = match self.result() {
            Some(_result) => Some(CancelOutcome::Completed),
            None => self.finished().map(|_at| CancelOutcome::Aborted),
        };

        let mut view = CancelView::default();
        view.stop = is_stop;
        view.tentative = self.is_cancel_tentative() && self.finished().is_none();
        view.outcome = outcome.or(implied);
        Some(view)
    }
}

/// Cancels without a time limit.
impl Task {
    pub(crate) fn unlimited_cancel(&self) -> Option<Unlimited> {
        self.run().cancel?.unlimited
    }

    pub(crate) fn is_cancel_tentative(&self) -> bool {
        self.unlimited_cancel() == Some(Unlimited::Tentative)
    }

    pub(crate) fn set_unlimited_cancel(&mut self, unlimited: Option<Unlimited>) {
        self.update_run(|run| run.cancel.iter_mut().for_each(|it| it.unlimited = unlimited));
    }
}
