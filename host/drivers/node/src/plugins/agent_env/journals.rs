//! The journal, state and events of an agent's task, and signals to other tasks of its namespace.

use std::time::Duration;

use quorate_types::feature_level::FEATURE_LEVEL_SAFE_RUNS;
use quorate_types::progress::Progress;
use quorate_types::run::Pause;
use quorate_types::service::{
    Consistency, NodePhase, Publication, StateQuery, StateReader, WorkflowRequest, op,
};
use quorate_types::session::StatePage;
use quorate_types::task_event::EventsPublished;
use quorate_types::worker::{Deferral, WorkerRequest};
use quorate_types::workflow::{JournalPage, JournalWrite, JournalWritten, Signal};
use quorate_types::{Request, RequestError, TaskId, TaskSpec, Token};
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
        Box::pin(async move { Ok(persist(|| self.own_task(task)).await?.spec) })
    }

    fn check_child(&self, spec: &TaskSpec) -> Result<(), RequestError> {
        quorate_ledger::check_task(spec)
    }

    fn read(&self, task: TaskId, after: u64) -> Action<'_, JournalPage> {
        Box::pin(persist(move || async move {
            let read = op::journal(task, after, Consistency::Linearizable);
            self.shared_env.service()?.send(read, REQUEST_TIMEOUT_MS).await
        }))
    }

    fn write(&self, write: JournalWrite) -> Action<'_, JournalWritten> {
        Box::pin(async move {
            self.screen_write(&write).await?;
            loop {
                let request = op::write_journal(write.clone());
                let sent =
                    async { self.shared_env.service()?.send(request, REQUEST_TIMEOUT_MS).await };
                match sent.await {
                    Err(RequestError::Unavailable(_) | RequestError::Timeout(_)) => {}
                    answer => return answer,
                }
                tokio::time::sleep(Duration::from_millis(RETRY_PAUSE_MS)).await;
            }
        })
    }

    fn state(&self, task: TaskId, token: Token, query: StateQuery) -> Action<'_, StatePage> {
        let read = move |query, consistency| {
            let read = op::turn_state(task, token, query, consistency);
            async move { self.shared_env.service()?.send(read, REQUEST_TIMEOUT_MS).await }
        };
        let page = move |query: StateQuery| async move {
            // Any copy that has the lease is right, and one that lags behind it refuses.
            match read(query.clone(), Consistency::Stale).await {
                Ok(page) => Ok(page),
                Err(_lagging) => persist(|| read(query.clone(), Consistency::Linearizable)).await,
            }
        };
        let blob = move |digest, _size| {
            persist(move || async move { self.shared_env.service()?.get_blob(digest).await })
        };

        Box::pin(async move { StateReader { page, blob }.read(&query, None).await })
    }

    fn publish(&self, publication: Publication) -> Action<'_, EventsPublished> {
        Box::pin(persist(move || {
            let publish = op::publish_events(publication.clone());
            async move { self.shared_env.service()?.send(publish, REQUEST_TIMEOUT_MS).await }
        }))
    }

    fn keep_progress(&self, task: TaskId, token: Token, progress: Progress) -> Action<'_, ()> {
        Box::pin(self.commit(Request::Worker(WorkerRequest::Progress(task, token, progress))))
    }

    fn defer(&self, deferral: Deferral) -> Action<'_, ()> {
        let request = Request::Worker(WorkerRequest::DeferTask(deferral));
        Box::pin(persist(move || self.commit(request.clone())))
    }

    fn pause(&self, pause: Pause) -> Action<'_, ()> {
        let request = Request::Worker(WorkerRequest::PauseTask(pause));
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
