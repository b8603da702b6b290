//! The end of an attempt: tells the core what the guest's outcome means, and gets its verdict.

use std::time::Duration;

use quorate_types::attestation::AttemptFailure;
use quorate_types::http::{EventInput, ResultEffects};
use quorate_types::limits::DEFER_MS_MAX;
use quorate_types::session::Effects;
use quorate_types::workflow::EntryKind;
use quorate_types::{Payload, RequestError};
use quorate_worker::Failure;

use super::Attempt;
use super::halt::Halt;
use super::link::Link;
use crate::agent::node::env::Level;
use crate::agent::node::work::{AgentFault, Completion};
use crate::agent::store::bindings::quorate::common::types::Fault;

impl Attempt {
    /// Ends the attempt with the outcome of its handler. Never returns if the run pauses, or waits
    /// for its children.
    pub(in crate::agent) async fn end(
        &self,
        outcome: Result<Payload, AgentFault>,
    ) -> Result<Completion, AgentFault> {
        self.end_step_spans(outcome.as_ref().err());

        let halt = self.halt_for(&outcome);
        // New code may ignore the journal that an earlier attempt has written.
        let may_have_journal = self.lease.is_some() && self.number > 1 && outcome.is_ok();

        if self.link.initialized() || may_have_journal || halt.is_some() {
            return Box::pin(self.end_run(outcome, halt)).await;
        }
        outcome.map(|result| Completion { result, effects: None })
    }

    /// Adds a fault that the handler has returned to the agent's log. Refused input is no failure of
    /// the agent.
    pub(in crate::agent) fn log_fault(&self, fault: &AgentFault) {
        let Ok(task) = self.task() else { return };

        let place = match self.running_step() {
            Some(step) => format!(" in the step `{step}`"),
            None if matches!(fault, AgentFault::Failed(_)) => String::new(),
            None => return,
        };
        self.console.lock().log(Level::Error, &format!("task {task}{place}: {fault}"));
    }

    /// A step's result that exceeds the `limit` of one call traps before the host sees it.
    pub(in crate::agent) fn on_oversized_call(&self, limit: usize) {
        let Some(step) = self.running_step() else { return };

        let error = format!("one call to the host has at most {limit} bytes, so write a blob");
        self.guest().halt = Some(Halt::Unstorable { step, error });
    }

    async fn end_run(
        &self,
        outcome: Result<Payload, AgentFault>,
        halt: Option<Halt>,
    ) -> Result<Completion, AgentFault> {
        let link = self.link().await.map_err(|fault| unfinished(&fault))?;

        let has_returned = match (halt, self.lease) {
            (Some(halt), Some((task, _token))) => {
                link.act(|run| run.fail(halt.failure(task))).ok();
                false
            }
            (Some(_) | None, _) => self.pass_outcome(link, outcome.as_ref().err()),
        };

        match (link.verdict().await, outcome) {
            (Ok(effects), outcome) => Ok(Completion {
                result: outcome?,
                effects: effects.map(effects_of).transpose().map_err(bad_effects)?,
            }),
            (Err(_failure), Err(fault)) if has_returned => Err(fault),
            (Err(AttemptFailure { error, retry: true }), _) => Err(AgentFault::Failed(error)),
            (Err(AttemptFailure { error, retry: false }), _) => Err(AgentFault::Invalid(error)),
        }
    }

    /// Returns false if the core has ended the attempt first.
    fn pass_outcome(&self, link: &Link, fault: Option<&AgentFault>) -> bool {
        let (steps, progress, ends_compensation) = {
            let mut guest = self.guest();
            let is_final = matches!(fault, Some(AgentFault::Invalid(_)));
            let steps = std::mem::take(&mut guest.steps.running);
            (steps, guest.progress.take(), is_final && guest.interruption.is_some())
        };

        // The task may yet suspend for its children.
        if let Some(progress) = progress.filter(|_progress| fault.is_none() && self.lease.is_some())
        {
            link.report(progress);
        }

        let wound_up = link.act(|run| {
            if let Some(fault) = fault {
                run.fail_running_steps(&fault.to_string());
            }
            steps.iter().for_each(|step| run.abandon(step.wait));
            if ends_compensation {
                run.check_end();
            }
        });
        wound_up.is_ok() && link.on_returned(fault.map_or(Ok(()), |it| Err(self.failure_of(it))))
    }

    fn failure_of(&self, fault: &AgentFault) -> Failure {
        // The node would deliver the same lease again, whose events would repeat their numbers.
        if let AgentFault::Unavailable(ms) = fault
            && self.guest().has_emitted
        {
            let delay = Duration::from_millis((*ms).clamp(1, DEFER_MS_MAX));
            return Failure::deferred(fault.to_string(), delay);
        }

        if fault.is_retryable() {
            Failure::retryable(fault.to_string())
        } else {
            Failure::permanent(fault.to_string())
        }
    }

    /// The reason why this outcome pauses the run instead of ending the attempt.
    fn halt_for(&self, outcome: &Result<Payload, AgentFault>) -> Option<Halt> {
        self.lease?;
        let mut guest = self.guest();
        if let Some(halt) = guest.halt.take() {
            return Some(halt);
        }

        let Err(fault) = outcome else {
            return guest.steps.forgotten().map(|step| Halt::Unended { step: step.name.clone() });
        };
        let AgentFault::Invalid(reason) = fault else { return None };

        // The fault `invalid` ends the run only if it is the agent's own decision, or its cancel.
        let is_returned = |text: &&String| self.console.lock().redact(text) == *reason;
        let has_begun = guest.asked.values().any(|(_id, kind)| *kind != EntryKind::Dependency);
        let may_pause = (has_begun || self.turn.is_some()) && self.has_safe_defaults();
        if !may_pause || guest.interruption.as_ref().filter(is_returned).is_some() {
            return None;
        }

        match guest.refusal.as_ref().filter(is_returned) {
            Some(refusal) => Some(Halt::Refused { refusal: refusal.clone() }),
            None => guest.children.repairable_failure(),
        }
    }
}

fn effects_of(effects: ResultEffects) -> Result<Box<Effects>, RequestError> {
    let ResultEffects { state, append, events, .. } = effects;
    let effects = Effects { state, append, events: EventInput::into_events(events)? };

    effects.check()?;
    Ok(Box::new(effects))
}

fn bad_effects(error: RequestError) -> AgentFault {
    AgentFault::BadAnswer(error.to_string())
}

fn unfinished(fault: &Fault) -> AgentFault {
    AgentFault::Failed(format!("cannot read the task: {fault:?}"))
}
