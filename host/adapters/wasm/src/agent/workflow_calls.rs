//! The host interface `quorate:workflow/journal`.

use quorate_types::workflow::EntryContent;

use super::host_calls::HostResult;
use super::state::AgentState;
use crate::agent::bindings::quorate::workflow::journal::{self, ChildOptions, Ended, Outcome};

const DEFAULT_OPTIONS: ChildOptions = ChildOptions {
    content_type: None,
    queue: None,
    priority: None,
    delay_ms: None,
    attempts_max: None,
    run_timeout_ms: None,
    labels: Vec::new(),
    detached: false,
};

impl journal::Host for AgentState {
    async fn begin_step(&mut self, name: String) -> HostResult<Option<Outcome>> {
        let recorded = self.open_step(name).await;
        self.answer(recorded)
    }

    async fn end_step(&mut self, name: String, outcome: Outcome) -> HostResult<()> {
        let ended = self.close_step(name, outcome).await;
        self.answer(ended)
    }

    fn key(&mut self, name: String) -> HostResult<String> {
        // The trace id tells this task from one with the same id in another cluster.
        let trace = self.trace;
        Ok(self.run().map(|run| format!("{trace}-{}/{name}", run.task)))
    }

    async fn spawn(
        &mut self,
        name: String,
        capability: String,
        input: Vec<u8>,
        options: Option<ChildOptions>,
    ) -> HostResult<()> {
        let options = options.unwrap_or(DEFAULT_OPTIONS);
        let spawned = self.spawn_child(name, capability, input, options).await;
        self.answer(spawned)
    }

    async fn task_id(&mut self, name: String) -> HostResult<String> {
        let id = self.id_of_child(name).await;
        self.answer(id)
    }

    async fn all(&mut self, names: Vec<String>) -> HostResult<Vec<Outcome>> {
        let outcomes = self.await_all(names).await;
        self.answer(outcomes)
    }

    async fn first(&mut self, names: Vec<String>) -> HostResult<Ended> {
        let first = self.await_first(names).await;
        self.answer(first)
    }

    async fn signal(
        &mut self,
        name: String,
        timeout_ms: Option<u64>,
    ) -> HostResult<Option<Vec<u8>>> {
        let value = self.await_signal(name, timeout_ms).await;
        self.answer(value)
    }

    async fn sleep(&mut self, name: String, duration_ms: u64) -> HostResult<()> {
        let slept = self.wait_for_new(&name, EntryContent::Sleep { sleep_ms: duration_ms }).await;
        self.answer(slept)
    }

    async fn send_signal(&mut self, task: String, name: String, value: Vec<u8>) -> HostResult<()> {
        let sent = self.signal_task(&task, name, value).await;
        self.answer(sent)
    }

    fn is_cancelling(&mut self) -> wasmtime::Result<bool> {
        Ok(self.workflow.as_ref().is_some_and(|run| run.was_interrupted()))
    }
}
