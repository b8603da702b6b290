//! Keeps a [`Run`] and the stored journal in step: reads new entries, and commits changes and events.

use std::sync::Arc;

use quorate_types::task_event::EVENT_BATCH_BYTES_MAX;
use quorate_types::workflow::{JournalPage, JournalWrite, WRITE_BYTES_MAX, Wait};
use quorate_types::{ErrorCode, cbor};

use super::action_calls::fault;
use super::env::AgentEnv;
use super::events::size_of_events;
use super::host_calls;
use super::state::AgentState;
use super::workflow::JournalEnv;
use super::workflow_run::Run;
use crate::agent::bindings::quorate::common::types::Fault;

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

    /// Even a first attempt reads the journal, because one attempt can be delivered twice.
    pub(super) async fn loaded_run(&mut self) -> Result<&mut Run, Fault> {
        if self.run()?.loaded_ms.is_none() {
            self.read_changes().await?;
            let now_ms = self.env.now_ms();
            self.run()?.loaded_ms = Some(now_ms);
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
            let more = run.merge(page.entries).saturating_sub(run.held_bytes);
            self.hold_bytes(more)?;
            let run = self.run()?;
            run.held_bytes += more;
            if !page.more {
                return Ok(());
            }
            page = journals(&*env)?.read(run.task, run.seq()).await.map_err(fault)?;
        }
    }

    /// Commits the run's changes. Never returns if `wait` suspends the task.
    pub(super) async fn write_changes(&mut self, mut wait: Option<Wait>) -> Result<(), Fault> {
        let env = Arc::clone(&self.env);
        while wait.is_some() || self.run()?.has_changes() {
            let write = self.next_write(wait.as_ref()).await?;
            let has_wait = write.suspend.is_some();
            if has_wait && let Some(progress) = self.run()?.progress.take() {
                // This node forgets the progress with the lease. A lost report fails no task.
                journals(&*env)?.keep_progress(write.task, write.token, progress).await.ok();
            }

            let has_notes = self.run()?.has_notes();
            let written = match self.write_when_space(journals(&*env)?, write).await {
                Err(error) if has_notes && error.code() == ErrorCode::NeedsUpgrade => {
                    self.run()?.drop_notes();
                    continue;
                }
                // A conflict is a lost lease, or a signal that the next attempt will find.
                written => written.map_err(host_calls::fault)?,
            };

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

        let write = JournalWrite { events, ..self.run()?.empty_write() };
        self.write_when_space(journals(&*env)?, write).await.map_err(host_calls::fault)?;
        effects.events.lock().on_outside_stored();
        Ok(())
    }
}
