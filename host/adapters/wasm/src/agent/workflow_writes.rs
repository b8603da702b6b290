//! Keeps a [`Run`] and the stored journal in step: reads new entries, commits changes and events, and
//! pauses a run that has halted.

use std::sync::Arc;

use quorate_types::limits::REASON_BYTES_MAX;
use quorate_types::run::Pause;
use quorate_types::task_event::EVENT_BATCH_BYTES_MAX;
use quorate_types::text::clipped;
use quorate_types::workflow::{
    EntryContent, JournalPage, JournalWrite, NewEntry, WRITE_BYTES_MAX, Wait, note,
};
use quorate_types::{Payload, cbor};

use super::action_calls::fault;
use super::env::{AgentEnv, Level};
use super::events::size_of_events;
use super::host_calls::{self, HostResult};
use super::state::AgentState;
use super::workflow::JournalEnv;
use super::workflow_halt::Halt;
use super::workflow_run::Run;
use crate::agent::bindings::quorate::common::types::Fault;

/// The delay of a run that the cluster refuses to pause, as it does if the task compares results.
const UNPAUSED_DELAY_MS: u64 = 30_000;
/// The notes of failed steps that fit one write beside its events. Further steps get none.
const FAILED_NOTES_MAX: usize = 128;

pub(super) fn journals(env: &dyn AgentEnv) -> Result<&dyn JournalEnv, Fault> {
    let reason = "a workflow needs a cluster; deploy the agent, for example to `quorate dev`";
    env.journals().ok_or_else(|| Fault::Invalid(reason.to_owned()))
}

impl AgentState {
    pub(super) fn run(&mut self) -> Result<&mut Run, Fault> {
        journals(&*self.env)?;
        let reason = "a call has no journal; submit a task instead";
        self.workflow.as_deref_mut().ok_or_else(|| Fault::Invalid(reason.to_owned()))
    }

    /// Hands the outcome of a call to the guest, and remembers a refusal in case the guest returns it.
    pub(super) fn answer<T>(&mut self, outcome: Result<T, Fault>) -> HostResult<T> {
        if let Err(Fault::Invalid(refusal)) = &outcome
            && let Some(run) = &mut self.workflow
        {
            run.refusal = Some(refusal.clone());
        }
        Ok(outcome)
    }

    /// Even a first attempt reads the journal, because one attempt can be delivered twice.
    pub(super) async fn loaded_run(&mut self) -> Result<&mut Run, Fault> {
        if self.run()?.loaded_ms.is_none() {
            self.read_changes().await?;

            let now_ms = self.env.now_ms();
            let has_safe_defaults = journals(&*self.env)?.has_safe_defaults();
            let run = self.run()?;
            run.loaded_ms = Some(now_ms);
            run.has_safe_defaults = has_safe_defaults;
            if !has_safe_defaults {
                run.history.treat_all_as_old();
            }
        }
        self.run()
    }

    pub(super) async fn read_changes(&mut self) -> Result<(), Fault> {
        self.merge_pages(JournalPage { entries: Vec::new(), more: true }).await
    }

    /// Adds a page to the run's copy of the journal, and then the pages that follow it.
    async fn merge_pages(&mut self, mut page: JournalPage) -> Result<(), Fault> {
        let env = Arc::clone(&self.env);
        loop {
            let run = self.run()?;
            run.merge(page.entries);
            let more = run.journal.bytes().saturating_sub(run.held_bytes);
            self.hold_bytes(more)?;
            let run = self.run()?;
            run.held_bytes += more;
            if !page.more {
                return Ok(());
            }
            page = journals(&*env)?.read(run.task, run.journal.seq()).await.map_err(fault)?;
        }
    }

    /// Commits the run's changes. Never returns if `wait` suspends the task.
    pub(super) async fn write_changes(&mut self, mut wait: Option<Wait>) -> Result<(), Fault> {
        self.check_path().await?;

        let env = Arc::clone(&self.env);
        while wait.is_some() || self.run()?.has_changes() {
            let write = self.next_write(wait.as_ref()).await?;
            let has_wait = write.suspend.is_some();
            if has_wait && let Some(progress) = self.run()?.progress.take() {
                // This node forgets the progress with the lease. A lost report fails no task.
                journals(&*env)?.keep_progress(write.task, write.token, progress).await.ok();
            }

            // A conflict is a lost lease, or a signal that the next attempt will find.
            let written = self.write_when_space(journals(&*env)?, write).await;
            let written = written.map_err(host_calls::fault)?;

            wait = wait.filter(|_wait| !has_wait);
            if written.suspended {
                // The node drops this work once it sees that the lease has ended.
                self.console.lock().flush();
                return std::future::pending().await;
            }
            self.run()?.on_written();
            self.effects()?.events.lock().on_written();
            self.merge_pages(JournalPage { entries: written.entries, more: written.more }).await?;
        }
        Ok(())
    }

    async fn next_write(&mut self, wait: Option<&Wait>) -> Result<JournalWrite, Fault> {
        let mut write = self.run()?.next_write(wait);
        write.events = self.effects()?.events.lock().start_write();

        // A step's events must stay with its value, and always fit beside it.
        if write.events.iter().any(|event| !event.in_step)
            && (size_of_events(&write.events) > EVENT_BATCH_BYTES_MAX
                || cbor::length(&write) > WRITE_BYTES_MAX)
        {
            self.write_outside_events().await?;
            write.events.retain(|event| event.in_step);
        }
        Ok(write)
    }

    /// Stores the events outside steps. The run does not learn of new entries here, because a
    /// replay leaves this write out.
    pub(super) async fn write_outside_events(&mut self) -> Result<(), Fault> {
        let env = Arc::clone(&self.env);
        let effects = self.effects()?;
        let events = effects.events.lock().outside().to_vec();
        if events.is_empty() {
            return Ok(());
        }

        let write = JournalWrite { events, ..self.run()?.empty_write() };
        self.write_when_space(journals(&*env)?, write).await.map_err(host_calls::fault)?;
        effects.events.lock().on_outside_stored();
        Ok(())
    }

    /// Notes that these steps have failed, so that `task why` shows it and no replay can skip them.
    pub(super) async fn write_failures(
        &mut self,
        steps: Vec<String>,
        error: &str,
    ) -> Result<(), Fault> {
        if steps.is_empty() {
            return Ok(());
        }

        let error = Payload::Inline(clipped(error.to_owned(), REASON_BYTES_MAX).into());
        let failed = |step: String| {
            let content = EntryContent::Step { result: Ok(error.clone()), took_ms: 0 };
            NewEntry::new(format!("{}1/{step}", note::FAILED), content)
        };
        let entries = steps.into_iter().take(FAILED_NOTES_MAX).map(failed).collect();

        // The run's unwritten changes stay out, because one of them may be the cause.
        let env = Arc::clone(&self.env);
        let write = JournalWrite { entries, ..self.run()?.empty_write() };
        self.write_when_space(journals(&*env)?, write).await.map(drop).map_err(host_calls::fault)
    }

    /// Pauses the run if it has diverged, or has halted for another reason.
    pub(super) async fn check_path(&mut self) -> Result<(), Fault> {
        self.run()?.check_path();
        self.pause_if_halted().await
    }

    pub(super) async fn halt(&mut self, halt: Halt) -> Result<(), Fault> {
        self.run()?.halt(halt);
        self.pause_if_halted().await
    }

    /// Never returns if the run has halted, unless the cluster refuses to take the task back.
    pub(super) async fn pause_if_halted(&mut self) -> Result<(), Fault> {
        match self.run()?.halted().cloned() {
            Some(halt) => Box::pin(self.pause(halt)).await,
            None => Ok(()),
        }
    }

    async fn pause(&mut self, halt: Halt) -> Result<(), Fault> {
        let env = Arc::clone(&self.env);
        let Run { task, token, .. } = *self.run()?;
        let reason = self.console.lock().redact(&halt.reason(task));
        self.console.lock().log(Level::Error, &format!("the run of task {task} pauses: {reason}"));

        // The pause matters more than these records, so it follows even if they are refused.
        let mut failed = self.run()?.steps.names().cloned().collect::<Vec<_>>();
        if let Halt::Unstorable { step, .. } = &halt
            && !failed.contains(step)
        {
            failed.push(step.clone());
        }
        self.write_failures(failed, &reason).await.ok();
        if !halt.is_divergence() {
            self.write_outside_events().await.ok();
        }

        let pause = Pause { task, token, reason: reason.clone(), until_retry: halt.needs_retry() };
        if journals(&*env)?.pause(pause).await.is_ok() {
            // The node drops this work once it sees that the lease has ended.
            self.console.lock().flush();
            std::future::pending::<()>().await;
        }
        self.defer(UNPAUSED_DELAY_MS, reason.clone()).await;
        Err(Fault::Invalid(reason))
    }
}
