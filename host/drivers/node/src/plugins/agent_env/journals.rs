//! The services for the workflows of an agent that its worker core does not use through the API.

use std::time::Duration;

use quorate_types::feature_level::FEATURE_LEVEL_SAFE_RUNS;
use quorate_types::service::{Consistency, NodePhase, WorkflowRequest, op};
use quorate_types::worker::{Deferral, WorkerRequest};
use quorate_types::workflow::Signal;
use quorate_types::{Request, RequestError, TaskId, TaskSpec};
use quorate_wasm::agent::actions::Action;
use quorate_wasm::agent::workflow::JournalEnv;

use super::AgentEnvironment;
use super::actions::REQUEST_TIMEOUT_MS;

/// The shortest pause before a request is repeated.
const RETRY_PAUSE_MS: u64 = 100;

/// Repeats a request until the cluster answers it. The end of the work drops the future.
pub(super) async fn persist<T, F>(request: impl Fn() -> F) -> Result<T, RequestError>
where
    F: Future<Output = Result<T, RequestError>>,
{
    loop {
        let pause_ms = match request().await {
            Err(RequestError::Busy { retry_after_ms, .. }) => retry_after_ms.max(RETRY_PAUSE_MS),
            Err(RequestError::Unavailable(_) | RequestError::Timeout(_)) => RETRY_PAUSE_MS,
            answer => return answer,
        };
        tokio::time::sleep(Duration::from_millis(pause_ms)).await;
    }
}

impl JournalEnv for AgentEnvironment {
    fn spec(&self, task: TaskId) -> Action<'_, TaskSpec> {
        Box::pin(async move {
            // The core needs only parts that never change, so any copy that has the task is right.
            let read = op::task(task, Consistency::Stale);
            match self.shared_env.service()?.send(read, REQUEST_TIMEOUT_MS).await {
                Ok((found, _stale)) => Ok(found.spec),
                Err(_lagging) => Ok(persist(|| self.own_task(task)).await?.spec),
            }
        })
    }

    fn check_child(&self, spec: &TaskSpec) -> Result<(), RequestError> {
        quorate_ledger::check_task(spec)
    }

    fn defer(&self, deferral: Deferral) -> Action<'_, ()> {
        let request = Request::Worker(WorkerRequest::DeferTask(deferral));
        Box::pin(persist(move || self.commit(request.clone())))
    }

    fn has_safe_defaults(&self) -> bool {
        self.shared_env.service().is_ok_and(|node| node.feature_level() >= FEATURE_LEVEL_SAFE_RUNS)
    }

    fn is_stopping(&self) -> bool {
        self.shared_env.service().is_ok_and(|service| service.phase() == NodePhase::Stopping)
    }

    fn signal(&self, signal: Signal) -> Action<'_, ()> {
        Box::pin(async move {
            persist(|| self.own_task(signal.task)).await?;
            persist(|| self.screen(vec![signal.value.clone()])).await?;
            let request = Request::Workflow(WorkflowRequest::Signal(signal));
            persist(|| self.commit(request.clone())).await
        })
    }
}
