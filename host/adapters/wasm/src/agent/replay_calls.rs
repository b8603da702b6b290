//! The host interface `quorate:replay/replay`.

use quorate_types::workflow::EntryContent;

use super::cluster_calls::or_fault;
use super::host_calls::HostResult;
use super::state::AgentState;
use crate::agent::bindings::quorate::common::types::Fault;
use crate::agent::bindings::quorate::replay::replay;

impl replay::Host for AgentState {
    async fn patched(&mut self, name: String) -> HostResult<bool> {
        let run = or_fault!(self.loaded_run().await);
        let (is_true, note) = or_fault!(run.patched(&name));
        if !is_true || run.entry(&note).is_some() {
            return Ok(Ok(is_true));
        }

        or_fault!(self.write_changes(None).await);
        if or_fault!(self.run()).entry(&note).is_none() {
            let reason = "`patched` needs feature level 26; finish the cluster's upgrade";
            return Ok(Err(Fault::Internal(reason.to_owned())));
        }
        Ok(Ok(true))
    }

    fn set_strict(&mut self) -> HostResult<()> {
        Ok(self.run().map(|run| run.is_strict = true))
    }

    async fn start_signal(&mut self, name: String, timeout_ms: Option<u64>) -> HostResult<()> {
        Ok(self.start_wait(&name, EntryContent::Signal { timeout_ms }).await.map(drop))
    }

    async fn start_sleep(&mut self, name: String, duration_ms: u64) -> HostResult<()> {
        Ok(self.start_wait(&name, EntryContent::Sleep { sleep_ms: duration_ms }).await.map(drop))
    }
}
