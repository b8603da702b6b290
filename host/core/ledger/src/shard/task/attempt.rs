//! The record of a task's attempts: their start, and the ends that are neither results nor losses.

use quorate_types::Token;
use quorate_types::error::stored;
use quorate_types::view::Decision;

use super::{Phase, Task, TaskLease};

fn is_deferred(decision: &Decision) -> bool {
    decision.ended.as_ref().is_some_and(|how| stored::is_deferred(how))
}

/// The outcome of an attempt that suspended. It is stored, so it cannot be reworded.
pub(crate) const SUSPENDED: &str = "suspended";

impl Task {
    /// Starts an attempt under this lease. Returns whether it resumes a suspended one.
    pub(crate) fn start_attempt(&mut self, lease: TaskLease, decision: Decision) -> bool {
        let progress = self.progress_mut();
        progress.attempts = progress.attempts.saturating_add(1);
        progress.stage = Phase::Leased(lease);
        if let Some(recovery) = &mut self.recovery {
            recovery.shared = false;
        }

        let last = self.progress().decisions.last();
        let resumes = last.is_some_and(|last| self.was_suspended(last.token));
        self.decided(decision);
        resumes
    }

    /// Whether the attempt under this lease was deferred, if it is among the latest attempts.
    pub(crate) fn was_deferred(&self, token: Token) -> bool {
        self.progress().decisions.iter().any(|one| one.token == token && is_deferred(one))
    }

    /// Whether the attempt under this lease suspended, if it is among the latest attempts.
    pub(crate) fn was_suspended(&self, token: Token) -> bool {
        let mut decisions = self.progress().decisions.iter();
        decisions.any(|one| one.token == token && one.ended.as_deref() == Some(SUSPENDED))
    }

    /// Forgets the failed and lost attempts, so that they limit each step and not the whole run.
    /// Returns whether there were any.
    pub(crate) fn reset_failures(&mut self) -> bool {
        let progress = self.progress_mut();
        let mut had_any = progress.failures > 0 || progress.lost > 0;
        (progress.failures, progress.lost, progress.error) = (0, 0, None);
        if let Some(recovery) = &mut self.recovery {
            had_any |= recovery.losses > 0 || recovery.suspected;
            (recovery.losses, recovery.suspected) = (0, false);
        }

        had_any |= self.run().outage.is_some() || !self.run().tried.is_empty();
        self.update_run(|run| {
            run.outage = None;
            run.tried.clear();
        });
        had_any
    }
}
