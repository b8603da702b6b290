//! The events of tasks and sessions: a worker publishes them, and readers follow them.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use futures::stream;
use quorate_types::http::{EventInput, PublishEvents};
use quorate_types::problem::{Problem, ProblemKind};
use quorate_types::service::{Consistency, EventQuery, Publication, StreamId, op};
use quorate_types::session::SessionId;
use quorate_types::task_event::{EventsPublished, TaskEvent, TaskEventKind};
use quorate_types::{RequestError, TaskId};
use tokio::sync::OwnedSemaphorePermit;

use super::journal::spec_of;
use super::sessions::named;
use crate::server::answer::Json;
use crate::server::sse::{EventData, Events, sse};
use crate::server::{ApiError, ApiResult, Input, Shared};

/// The leader holds a read for three seconds.
const READ_DEADLINE_MS: u64 = 5_000;
const READ_PAUSE: Duration = Duration::from_millis(100);
/// The failed reads in a row after which the stream ends, so that the client tries another node.
const FAILURES_MAX: u32 = 3;

impl EventData for TaskEvent {
    const NAMES: &'static [&'static str] = &[];

    fn name(&self) -> &'static str {
        self.kind.name()
    }
}

pub(crate) async fn publish(
    input: &Input,
    body: PublishEvents,
) -> ApiResult<Json<EventsPublished>> {
    publish_for(input, input.id()?, body).await.map(Json)
}

pub(crate) async fn publish_for(
    input: &Input,
    task: TaskId,
    body: PublishEvents,
) -> ApiResult<EventsPublished> {
    let PublishEvents { token, events, drops } = body;
    let events = EventInput::into_events(events)?;
    input.request(op::publish_events(Publication { task, token, events, drops })).await
}

pub(crate) async fn of_task(input: &Input) -> ApiResult<Events<TaskEvent>> {
    let task = input.id()?;
    let after = input.after()?;
    match SessionId::of(&spec_of(input, task).await?) {
        Some(session) => follow(input, StreamId::Session(session), Some(task), after).await,
        None => follow(input, StreamId::Task(task), None, after).await,
    }
}

pub(crate) async fn of_session(input: &Input) -> ApiResult<Events<TaskEvent>> {
    follow(input, StreamId::Session(named(input)?), None, input.after()?).await
}

async fn follow(
    input: &Input,
    stream: StreamId,
    turn: Option<TaskId>,
    after: Option<u64>,
) -> ApiResult<Events<TaskEvent>> {
    let after = after.unwrap_or(0);
    let waits = input.params.flag("follow")?.unwrap_or(true);
    let permit = input.api.stream_permit()?;

    // The first read precedes the response, so that a bad offset gets its status.
    let query =
        EventQuery { stream, turn, after, waits: false, consistency: Consistency::Linearizable };
    let first = input.api.request_raw(op::task_events(query.clone()), input.deadline()).await;
    let follower = Follower {
        api: Arc::clone(&input.api),
        query: EventQuery { waits, ..query },
        unsent: first.map_err(explained)?.into(),
        _permit: permit,
    };

    Ok(sse(stream::unfold(Some(follower), |follower| async move {
        let mut follower = follower?;
        let event = follower.next().await.transpose()?;
        let goes_on = event.as_ref().is_ok_and(|event| !follower.ends_with(event));
        let item = event.map(|event| (Some(event.offset.to_string()), event)).map_err(explained);
        Some((item, goes_on.then_some(follower)))
    })))
}

fn explained(error: RequestError) -> ApiError {
    let RequestError::Compacted(offset) = error else { return error.into() };
    let detail = format!("{offset} has expired, or is not from this stream");
    let next = "forget the events that you have, and read again with after=0";
    Problem::new(ProblemKind::Compacted, detail, next).into()
}

struct Follower {
    api: Shared,
    /// Its `after` is the offset of the last event that was sent.
    query: EventQuery,
    unsent: VecDeque<TaskEvent>,
    _permit: OwnedSemaphorePermit,
}

impl Follower {
    fn ends_with(&self, event: &TaskEvent) -> bool {
        let is_one_task =
            self.query.turn.is_some() || matches!(self.query.stream, StreamId::Task(_));
        is_one_task && event.kind == TaskEventKind::End
    }

    /// Returns the next event. `None` ends the stream, at shutdown or once a read has caught up.
    async fn next(&mut self) -> Result<Option<TaskEvent>, RequestError> {
        loop {
            if let Some(event) = self.unsent.pop_front() {
                self.query.after = event.offset;
                return Ok(Some(event));
            }

            let mut closing = self.api.closing();
            self.unsent = tokio::select! {
                page = self.read() => page?.into(),
                // A reader that does not follow would take the end of the stream for its head.
                () = closing.wait(), if self.query.waits => return Ok(None),
            };
            if self.unsent.is_empty() && !self.query.waits {
                return Ok(None);
            }
        }
    }

    async fn read(&self) -> Result<Vec<TaskEvent>, RequestError> {
        let mut consistency =
            if self.query.waits { Consistency::Stale } else { Consistency::Linearizable };
        for _failure in 1..FAILURES_MAX {
            if let Ok(page) = self.read_at(consistency).await {
                return Ok(page);
            }
            // A deposed leader may not know the offset yet.
            consistency = Consistency::Linearizable;
            tokio::time::sleep(READ_PAUSE).await;
        }
        self.read_at(consistency).await
    }

    async fn read_at(&self, consistency: Consistency) -> Result<Vec<TaskEvent>, RequestError> {
        let request = op::task_events(EventQuery { consistency, ..self.query.clone() });
        self.api.request_raw(request, READ_DEADLINE_MS).await
    }
}
