//! Ends several attempts with one entry. Each has the effect and the answer of its own command.

use quorate_types::RequestError;
use quorate_types::recovery::RecoveryPlan;
use quorate_types::worker::AttemptEnd;

use super::Shard;
use crate::clock::ApplyAt;
use crate::outcome::{Events, Outcome, StepResult};

impl Shard {
    pub(super) fn finish_attempts(
        &mut self,
        at: ApplyAt,
        namespace: Option<&str>,
        attempts: Vec<(AttemptEnd, Option<RecoveryPlan>)>,
        events: &mut Events,
    ) -> Outcome {
        let finish = |attempt| self.finish_attempt(at, namespace, attempt, events).map(drop);
        Outcome::Finished(attempts.into_iter().map(finish).collect())
    }

    pub(super) fn finish_attempt(
        &mut self,
        at: ApplyAt,
        namespace: Option<&str>,
        (AttemptEnd { task, token, result, signature }, plan): (AttemptEnd, Option<RecoveryPlan>),
        events: &mut Events,
    ) -> StepResult {
        if namespace.is_some_and(|own| self.namespace_of(task) != Some(own)) {
            return Err(RequestError::NotFound(format!("task {task}")));
        }
        match (result, signature) {
            (found, Some(signature)) => self.attest(at, task, token, (found, signature), events),
            (Ok(result), None) => self.complete(at, task, token, result, events),
            (Err(failure), None) => self.fail(at, task, (token, failure), plan, events),
        }
    }
}
