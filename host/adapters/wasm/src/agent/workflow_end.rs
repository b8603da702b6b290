//! The end of an attempt: the checks before a run completes, and the records of a failure.

use std::sync::Arc;

use quorate_types::workflow::ENTRY_CANCEL;

use super::env::Level;
use super::state::AgentState;
use super::work::AgentFault;
use super::workflow_halt::Halt;
use super::workflow_run::Need;
use super::workflow_writes::journals;
use crate::agent::bindings::quorate::common::types::Fault;

impl AgentState {
    /// Ends the run with the outcome of its handler. Never returns if the run pauses, or waits for
    /// its children.
    pub(super) async fn end_workflow<T>(
        &mut self,
        outcome: Result<T, AgentFault>,
    ) -> Result<T, AgentFault> {
        let Ok(run) = self.run() else { return outcome };
        // New code may ignore the journal that an earlier attempt has written.
        let may_have_journal = run.loaded_ms.is_some() || run.attempt > 1;

        let mut outcome = outcome;
        if outcome.is_ok() && may_have_journal {
            let completed = Box::pin(self.complete()).await;
            outcome = completed.map_err(|fault| self.failure(fault)).and(outcome);
        }
        if let Err(fault) = &outcome {
            // The fault matters more than the reason why its records were refused.
            Box::pin(self.fail(fault)).await.ok();
        }

        let held = self.workflow.take().map_or(0, |run| run.held_bytes);
        self.release_bytes(held);
        outcome
    }

    /// Adds a fault that a task's handler has returned to the agent's log. Refused input is no
    /// failure of the agent.
    pub(super) fn log_fault(&self, fault: &AgentFault) {
        let Some(run) = &self.workflow else { return };

        let place = match run.steps.any() {
            Some(step) => format!(" in the step `{step}`"),
            None if matches!(fault, AgentFault::Failed(_)) => String::new(),
            None => return,
        };
        self.console.lock().log(Level::Error, &format!("task {}{place}: {fault}", run.task));
    }

    /// A step's result that is too large traps before the host sees it.
    pub(super) fn on_oversized_call(&mut self) {
        let Some(run) = &mut self.workflow else { return };
        let Some(step) = run.steps.any() else { return };

        let limit = self.limits.call_bytes_max;
        let error = format!("one call to the host has at most {limit} bytes, so write a blob");
        run.halt(Halt::Unstorable { step, error });
    }

    async fn complete(&mut self) -> Result<(), Fault> {
        self.loaded_run().await?;
        let effects = self.effects()?;
        let with_events = effects.events.lock().running_step_with_events().map(str::to_owned);

        let run = self.run()?;
        if let Some(child) = run.children.first_withheld().filter(|_it| !run.was_interrupted()) {
            return Err(Fault::Invalid(format!("the task was cancelled at `{child}`")));
        }
        run.check_end();
        if let Some(step) = with_events.or_else(|| run.steps.forgotten().cloned()) {
            run.halt(Halt::Unended { step, wait: None });
        }
        run.children.go_on();

        let joined = self.join_children().await;
        if let Err(Fault::Invalid(refusal)) = &joined {
            self.run()?.refusal = Some(refusal.clone());
        }
        joined
    }

    /// Commits the changes that are left, and waits for the children that the agent has not awaited.
    async fn join_children(&mut self) -> Result<(), Fault> {
        let run = self.run()?;
        let names = run.children.unawaited(|name| run.entry(name)?.task);

        // A cancel ends the children with their parent, whose handler has nothing left to interrupt.
        while !self.run()?.journal.has(ENTRY_CANCEL)
            && let Some(wait) = self.run()?.unmet(&names, Need::All)?
        {
            self.suspend(wait).await?;
        }
        self.write_changes(None).await?;

        let run = self.run()?;
        let has_failed = |name: &String| run.entry(name).is_some_and(|it| it.error.is_some());
        match names.into_iter().find(has_failed) {
            Some(child) if !run.journal.has(ENTRY_CANCEL) => self.halt_for_child(child).await,
            Some(_) | None => Ok(()),
        }
    }

    async fn halt_for_child(&mut self, child: String) -> Result<(), Fault> {
        let error = self.whole_entry(&child).await?.error.unwrap_or_default();
        self.halt(Halt::ChildFailed { child, error }).await
    }

    async fn fail(&mut self, fault: &AgentFault) -> Result<(), Fault> {
        if let AgentFault::Invalid(reason) = fault {
            self.check_final_failure(reason).await?;
        }

        let run = self.run()?;
        if run.loaded_ms.is_none() {
            return Ok(());
        }
        let steps = run.steps.names().cloned().collect();
        let may_be_last = !fault.is_retryable() || run.journal.has(ENTRY_CANCEL);

        self.check_path().await?;
        self.write_failures(steps, &fault.to_string()).await?;
        self.write_changes(None).await?;
        if may_be_last {
            self.write_outside_events().await?;
        }
        Ok(())
    }

    /// Pauses the run instead of ending it, unless the fault `invalid` is the agent's own decision.
    async fn check_final_failure(&mut self, reason: &str) -> Result<(), Fault> {
        let console = Arc::clone(&self.console);
        let is_returned = |text: &str| console.lock().redact(text) == reason;
        let has_safe_defaults = journals(&*self.env)?.has_safe_defaults();
        let is_turn = self.effects()?.turn.is_some();

        let run = self.run()?;
        if run.was_interrupted() {
            // The fault ends the compensation.
            run.check_end();
        }
        let may_pause = has_safe_defaults && (run.has_begun() || is_turn);
        if !may_pause || run.interruption().is_some_and(is_returned) {
            return Ok(());
        }

        if let Some(refusal) = run.refusal.take().filter(|refusal| is_returned(refusal)) {
            return self.halt(Halt::Refused { refusal }).await;
        }
        match run.children.repairable_failure().cloned() {
            Some(child) => self.halt_for_child(child).await,
            None => Ok(()),
        }
    }
}
