//! The steps of a guest, which it runs between two calls.

use quorate_types::text::clipped;
use quorate_types::workflow::{ENTRY_NAME_BYTES_MAX, EntryKind};
use quorate_worker::{Ask, Need, OperationId, StepOptions, TryId, Turn, WaitId};

use super::Attempt;
use crate::agent::node::work::AgentFault;
use crate::agent::store::bindings::quorate::common::types::Fault;
use crate::agent::store::bindings::quorate::workflow::journal::Outcome;
use crate::agent::telemetry::traces::SOLE_JOB;

/// A step that has begun and not ended.
pub(super) struct Step {
    pub(super) name: String,
    pub(super) operation: OperationId,
    pub(super) wait: WaitId,
    pub(super) try_id: TryId,
    /// The size of its events that counts against the limit.
    pub(super) event_bytes: usize,
    /// Whether another step has ended since its start, as the winner of a race does.
    is_overtaken: bool,
}

#[derive(Default)]
pub(super) struct Steps {
    /// In the order of their starts.
    pub(super) running: Vec<Step>,
    /// Whether a step has ended while another was running.
    has_overlapped: bool,
}

impl Steps {
    /// The step to which a new event belongs.
    pub(super) fn latest(&self) -> Option<&Step> {
        self.running.last()
    }

    /// A running step that cannot be the loser of a race.
    pub(super) fn forgotten(&self) -> Option<&Step> {
        self.running.iter().find(|step| !step.is_overtaken || step.event_bytes > 0)
    }

    /// Whether another attempt would neither repeat a step, nor pause at steps that overlapped.
    const fn can_replay(&self) -> bool {
        self.running.is_empty() && !self.has_overlapped
    }

    fn position(&self, name: &str) -> Result<usize, Fault> {
        self.running.iter().rposition(|step| step.name == name).ok_or_else(|| {
            Fault::Invalid(format!(
                "the name `{}` is no running step; `begin-step` must return none first",
                clipped(name.to_owned(), ENTRY_NAME_BYTES_MAX)
            ))
        })
    }

    fn end(&mut self, name: &str) -> Result<Step, Fault> {
        let ended = self.running.remove(self.position(name)?);

        self.has_overlapped |= !self.running.is_empty();
        self.running.iter_mut().for_each(|step| step.is_overtaken = true);
        Ok(ended)
    }
}

impl Attempt {
    pub(in crate::agent) async fn begin_step(
        &self,
        name: String,
    ) -> Result<Option<Outcome>, Fault> {
        // A step that the node's stop cut short would run twice.
        let is_stopping = self.env.journals().is_some_and(|journals| journals.is_stopping());
        if is_stopping && self.guest().steps.can_replay() {
            self.journal().await?.hand_over();
        }

        let ask = Ask::Step(StepOptions::default());
        let operation = self.ask(name.clone(), ask, Some(EntryKind::Step)).await?;
        let wait = self.begin_wait(&[operation], Need::All).await?;

        match self.next_turn(wait).await? {
            Turn::Start(try_id) => {
                self.node.traces.begin_try(SOLE_JOB, operation, try_id, &name);

                let step =
                    Step { name, operation, wait, try_id, event_bytes: 0, is_overtaken: false };
                self.guest().steps.running.push(step);
                Ok(None)
            }
            turn @ (Turn::End(_) | Turn::Abort) => Ok(self.outcomes(&[name], turn).await?.pop()),
        }
    }

    /// Ends the spans of the steps that were running when the handler ended, with or without a fault.
    pub(super) fn end_step_spans(&self, fault: Option<&AgentFault>) {
        for step in &self.guest().steps.running {
            let error = fault.map_or_else(|| "cancelled".to_owned(), AgentFault::to_string);
            self.node.traces.end_try(SOLE_JOB, step.operation, Some(&error));
        }
    }

    pub(in crate::agent) fn check_is_running(&self, name: &str) -> Result<(), Fault> {
        self.task()?;
        self.guest().steps.position(name).map(drop)
    }

    pub(in crate::agent) async fn end_step(
        &self,
        name: &str,
        outcome: Outcome,
    ) -> Result<(), Fault> {
        let Step { operation, wait, .. } = self.guest().steps.end(name)?;
        let outcome = match outcome {
            Outcome::Succeeded(value) => Ok(value.into()),
            Outcome::Failed(reason) => Err(self.console.lock().redact(&reason)),
        };

        self.node.traces.end_try(SOLE_JOB, operation, outcome.as_ref().err().map(String::as_str));
        self.act(|run| run.end_step(operation, outcome)).await?;
        self.next_turn(wait).await?;
        self.block(|run| run.are_steps_stored().then_some(())).await
    }
}
