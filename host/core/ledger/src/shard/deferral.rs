//! Attempts that a worker puts off, such as when a service that it needs is rate-limited.
//!
//! A deferral is neither a failure nor a loss, so only the task's deadline limits how often it
//! happens. The record keeps it as the outcome of the attempt's routing decision.

use std::time::Duration;

use quorate_types::limits::DEFER_MS_MAX;
use quorate_types::view::Decision;
use quorate_types::worker::Deferral;
use quorate_types::{RequestError, Token};

use super::Shard;
use super::task::{Phase, Task};
use crate::clock::ApplyAt;
use crate::limits::clip;
use crate::outcome::{Events, Outcome, StepResult};

/// The start of a deferred attempt's outcome. It is stored, so it cannot be reworded.
const DEFERRED: &str = "deferred";

fn is_deferred(decision: &Decision) -> bool {
    decision.ended.as_ref().is_some_and(|how| how.starts_with(DEFERRED))
}

impl Task {
    /// Whether the attempt under this lease was deferred, if it is among the latest attempts.
    pub(crate) fn was_deferred(&self, token: Token) -> bool {
        self.progress().decisions.iter().any(|one| one.token == token && is_deferred(one))
    }
}

impl Shard {
    pub(super) fn defer(
        &mut self,
        at: ApplyAt,
        deferral: Deferral,
        events: &mut Events,
    ) -> StepResult {
        let Deferral { task: id, token, delay_ms, reason } = deferral;
        let task = self.find(id)?;
        if task.was_deferred(token) {
            return Ok(Outcome::Done);
        }
        let lease = self.check_token(&task, token)?.clone();
        if lease.attester.is_some() {
            // A Byzantine node could otherwise hold the task back for ever.
            return Err(RequestError::Invalid(format!(
                "task {id} compares results, so it cannot be deferred; report a failure instead"
            )));
        }
        let (mut task, delay_ms) = (Task::clone(&task), delay_ms.min(DEFER_MS_MAX));
        let separator = if reason.is_empty() { "" } else { ": " };
        let how = clip(format!("{DEFERRED} for {delay_ms} ms{separator}{reason}"));
        task.attempt_ended(token, how.clone());
        if self.faults.injected().deferral_counted {
            task.progress_mut().failures += 1;
        }
        // The worker survived the task, unless it only handed back a task that it never started.
        if let Some(recovery) = task.recovery.as_mut().filter(|_recovery| delay_ms > 0) {
            recovery.suspected = false;
        }
        let stage = Phase::Retrying { at: at.now + Duration::from_millis(delay_ms) };
        self.release(task, &lease, (stage, how), events);
        Ok(Outcome::Done)
    }
}
