//! The host interface `quorate:replay/replay`.

use quorate_types::workflow::EntryContent;

use super::host_calls::HostResult;
use super::state::AgentState;
use crate::agent::bindings::quorate::common::types::Fault;
use crate::agent::bindings::quorate::replay::replay;

impl AgentState {
    async fn is_patched(&mut self, name: &str) -> Result<bool, Fault> {
        let run = self.loaded_run().await?;
        let (is_true, note) = run.patched(name)?;
        if is_true && !run.journal.has(&note) {
            self.write_changes(None).await?;
        }
        Ok(is_true)
    }
}

impl replay::Host for AgentState {
    async fn patched(&mut self, name: String) -> HostResult<bool> {
        let is_patched = self.is_patched(&name).await;
        self.answer(is_patched)
    }

    /// Every run is strict.
    fn set_strict(&mut self) -> HostResult<()> {
        Ok(self.run().map(drop))
    }

    async fn start_signal(&mut self, name: String, timeout_ms: Option<u64>) -> HostResult<()> {
        let started = self.start_wait(&name, EntryContent::Signal { timeout_ms }).await;
        self.answer(started.map(drop))
    }

    async fn start_sleep(&mut self, name: String, duration_ms: u64) -> HostResult<()> {
        let started = self.start_wait(&name, EntryContent::Sleep { sleep_ms: duration_ms }).await;
        self.answer(started.map(drop))
    }
}
