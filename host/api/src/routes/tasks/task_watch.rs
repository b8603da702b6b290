//! `/v1/tasks/{id}/watch`: streams a task's current state and each change until the task ends.
//!
//! The watch subscribes to events before the first read, so it misses no change. An event only
//! triggers a read. Each frame is a new linearizable read, so a lagging node cannot show an older
//! state after a newer one. Lost events are harmless: the watch subscribes and reads again.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::BoxStream;
use quorate_types::http::TaskResponse;
use quorate_types::problem::ProblemKind;
use quorate_types::service::{Consistency, Source, op};
use quorate_types::{Event, EventKind, RequestError, TaskId, TaskState};
use tokio::sync::OwnedSemaphorePermit;

use super::lost_packs::LostPackWatch;
use crate::server::sse::{EventData, Events, Item, sse};
use crate::server::{ApiError, ApiResult, Closing, Input, Shared};

/// Delay before retrying a read without a leader, or resubscribing after lost events.
const PAUSE: Duration = Duration::from_millis(250);

/// A task's attempt number and its stage in that attempt. Increases with every state change, even
/// when an attempt is lost and the task is queued again.
type Progress = (u32, u8);

const fn progress(attempts: u32, state: TaskState) -> Progress {
    let way = match state {
        TaskState::Leased => 0,
        TaskState::Retrying => 1,
        TaskState::Queued => 2,
        TaskState::Completed | TaskState::DeadLetter | TaskState::Cancelled => 3,
    };
    (attempts, way)
}

struct Watcher {
    api: Shared,
    id: TaskId,
    deadline_ms: u64,
    source: Option<Box<dyn Source<Result<Event, RequestError>>>>,
    shown: Option<Progress>,
    closing: Closing,
    lost_packs: LostPackWatch,
    _permit: OwnedSemaphorePermit,
}

pub(crate) async fn watch(input: &Input) -> ApiResult<Events<TaskResponse>> {
    Ok(sse(states(input).await?))
}

/// The task's current state and each change. Dropping a pending `next` loses nothing.
pub(super) async fn states(input: &Input) -> ApiResult<BoxStream<'static, Item<TaskResponse>>> {
    let (api, id) = (&input.api, input.id()?);
    if let Some(last) = input.after::<String>()? {
        let detail = format!("the Last-Event-ID `{last}` is invalid: this stream has no event ids");
        return Err(ApiError::invalid(detail, "omit it; the stream starts with the current state"));
    }
    let mut watcher = Watcher {
        id,
        deadline_ms: input.deadline(),
        source: None,
        shown: None,
        closing: api.closing(),
        lost_packs: LostPackWatch::new(),
        _permit: api.stream_permit()?,
        api: Arc::clone(api),
    };
    // The first read determines the status code, so it precedes the headers.
    watcher.source = Some(watcher.subscribe().await);
    let first = watcher.read().await?;
    Ok(futures::stream::unfold((Some(watcher), Some(first)), step).boxed())
}

impl EventData for TaskResponse {
    const NAMES: &'static [&'static str] = &["task"];
}

type Step = (Option<Watcher>, Option<TaskResponse>);

async fn step((watcher, first): Step) -> Option<(Item<TaskResponse>, Step)> {
    let mut watcher = watcher?;
    let answer = match first {
        Some(first) => Ok(first),
        None => watcher.change().await?,
    };
    match answer {
        Ok(answer) => {
            let task = &answer.task;
            watcher.shown = Some(progress(task.attempts, task.state));
            let next = (!task.state.is_final()).then_some(watcher);
            Some((Ok((None, answer)), (next, None)))
        }
        Err(error) => Some((Err(error), (None, None))),
    }
}

impl Watcher {
    async fn read(&mut self) -> ApiResult<TaskResponse> {
        let request = op::task(self.id, Consistency::Linearizable);
        let (task, stale) = self.api.request(request, self.deadline_ms).await?;
        Ok(TaskResponse { task, stale })
    }

    async fn subscribe(&mut self) -> Box<dyn Source<Result<Event, RequestError>>> {
        let mut source = self.api.node.task_events(&[self.id].into());
        source.opened().await;
        source
    }

    /// Returns the next state not yet sent, or `None` at shutdown.
    async fn change(&mut self) -> Option<Result<TaskResponse, ApiError>> {
        let tasks = BTreeSet::from([self.id]);
        loop {
            let resubscribed = self.source.is_none();
            let mut source = match self.source.take() {
                Some(source) => source,
                None => self.subscribe().await,
            };
            if !resubscribed {
                let event = tokio::select! {
                    event = source.next() => event,
                    (_turn, error) = self.lost_packs.next(&*self.api.node, &tasks) => {
                        return Some(Err(error.into()));
                    }
                    () = self.closing.wait() => return None,
                };
                match event {
                    Some(Ok(event)) if !self.concerns(&event) => {
                        self.source = Some(source);
                        continue;
                    }
                    Some(Ok(_news)) => {}
                    Some(Err(_)) | None => {
                        // The watch lagged or the node lost events: resubscribe after a pause.
                        self.pause().await?;
                        continue;
                    }
                }
            }
            self.source = Some(source);
            match self.read().await {
                Ok(answer) if self.is_newer(answer.task.attempts, answer.task.state) => {
                    return Some(Ok(answer));
                }
                Ok(_known) => {}
                Err(error) if is_retryable(error.problem().kind) => {
                    self.source = None;
                    self.pause().await?;
                }
                Err(error) => return Some(Err(error)),
            }
        }
    }

    fn concerns(&self, event: &Event) -> bool {
        match &event.kind {
            EventKind::Task { task, attempt, state, .. } => {
                *task == self.id && self.is_newer(*attempt, *state)
            }
            EventKind::AgentUp { .. } | EventKind::AgentDown { .. } | EventKind::Policy { .. } => {
                false
            }
        }
    }

    fn is_newer(&self, attempts: u32, state: TaskState) -> bool {
        self.shown.is_none_or(|shown| progress(attempts, state) > shown)
    }

    async fn pause(&mut self) -> Option<()> {
        tokio::select! {
            () = tokio::time::sleep(PAUSE) => Some(()),
            () = self.closing.wait() => None,
        }
    }
}

const fn is_retryable(kind: ProblemKind) -> bool {
    match kind {
        ProblemKind::Busy | ProblemKind::Unavailable | ProblemKind::Timeout => true,
        ProblemKind::Invalid
        | ProblemKind::Unauthorized
        | ProblemKind::Forbidden
        | ProblemKind::Denied
        | ProblemKind::NotFound
        | ProblemKind::MethodNotAllowed
        | ProblemKind::Conflict
        | ProblemKind::Compacted
        | ProblemKind::TooLarge
        | ProblemKind::Full
        | ProblemKind::Internal
        | ProblemKind::Across
        | ProblemKind::Agent => false,
    }
}
