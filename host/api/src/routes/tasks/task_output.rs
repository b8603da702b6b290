//! `GET /v1/tasks/{id}/output`: streams a task's output while it runs, and then its end.
//!
//! The shard's leader has only the recent output of the current attempt. That output is the start
//! of the result, so a reader that has missed some gets the rest from the result. The stream
//! therefore never has a gap.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use quorate_types::http::{OutputChunk, TaskResponse};
use quorate_types::limits::INLINE_BYTES_MAX;
use quorate_types::service::{Page, Topic};
use quorate_types::worker::{OutputPart, OutputPosition};
use quorate_types::{Payload, TaskState};
use schemars::JsonSchema;
use serde::Serialize;

use super::task_watch;
use crate::server::blob_reader::BlobReader;
use crate::server::response_budget::Account;
use crate::server::sse::{EventData, Events, Item, sse};
use crate::server::subscription::Subscription;
use crate::server::{ApiError, ApiResult, DEADLINE_MS_DEFAULT, Input, Shared};

/// The pause after a failed read, such as in an election.
const READ_PAUSE: Duration = Duration::from_millis(500);
/// A large result may have to come from another node.
const RESULT_DEADLINE_MS: u64 = 60_000;

/// The data of an event of a task's output.
#[derive(Serialize, JsonSchema)]
#[serde(untagged)]
pub(crate) enum OutputEvent {
    /// `output`: the next bytes.
    Output(OutputChunk),
    /// `task`: the task, which has ended.
    Task(Box<TaskResponse>),
}

impl EventData for OutputEvent {
    const NAMES: &'static [&'static str] = &["output", "task"];

    fn name(&self) -> &'static str {
        match self {
            Self::Output(_) => "output",
            Self::Task(_) => "task",
        }
    }
}

struct Follower {
    api: Shared,
    account: Account,
    parts: Subscription,
    states: BoxStream<'static, Item<TaskResponse>>,
    may_have_output: bool,
    /// The end of the output that was sent, and the bytes that follow it.
    position: OutputPosition,
    unsent: Option<Bytes>,
    result: Option<ResultRest>,
    ended: Option<Box<TaskResponse>>,
}

pub(crate) async fn follow(input: &Input) -> ApiResult<Events<OutputEvent>> {
    let (attempt, offset) = (input.params.one("attempt")?, input.params.one("offset")?);
    if attempt.is_none() && offset.is_some() {
        let next = "also give the `attempt` of the last event, or omit both to start over";
        return Err(ApiError::invalid("`offset` needs `attempt`", next));
    }

    let position = OutputPosition { attempt: attempt.unwrap_or(0), offset: offset.unwrap_or(0) };
    let topic = Topic::Output(input.id()?, position);
    let follower = Follower {
        api: Arc::clone(&input.api),
        account: input.account.clone(),
        parts: Subscription::new(Arc::clone(&input.api), topic, DEADLINE_MS_DEFAULT),
        states: task_watch::states(input).await?,
        may_have_output: false,
        position,
        unsent: None,
        result: None,
        ended: None,
    };
    Ok(sse(stream::unfold(Some(follower), |follower| async move {
        let mut follower = follower?;
        let event = follower.next().await.transpose()?;
        let goes_on = matches!(event, Ok(OutputEvent::Output(_)));
        Some((event.map(|event| (None, event)), goes_on.then_some(follower)))
    })))
}

impl Follower {
    /// Returns the next event, or `None` at shutdown.
    async fn next(&mut self) -> Result<Option<OutputEvent>, ApiError> {
        loop {
            if let Some(mut unsent) = self.unsent.take() {
                let OutputPosition { attempt, offset } = self.position;
                let part = OutputPart { offset, bytes: split_event(&mut unsent) };
                self.position.offset = part.end();
                self.unsent = (!unsent.is_empty()).then_some(unsent);
                let chunk = Payload::Inline(part.bytes);
                return Ok(Some(OutputEvent::Output(OutputChunk { attempt, offset, chunk })));
            }
            if let Some(mut result) = self.result.take() {
                self.unsent = result.next().await?;
                self.result = self.unsent.is_some().then_some(result);
                continue;
            }
            if let Some(task) = self.ended.take() {
                return Ok(Some(OutputEvent::Task(task)));
            }
            tokio::select! {
                state = self.states.next() => {
                    let Some((_id, response)) = state.transpose()? else { return Ok(None) };
                    self.on_state(response).await?;
                }
                (attempt, part) = read(&mut self.parts), if self.may_have_output => {
                    self.position = OutputPosition { attempt, offset: part.offset };
                    self.unsent = Some(part.bytes);
                }
            }
        }
    }

    async fn on_state(&mut self, response: TaskResponse) -> Result<(), ApiError> {
        let task = &response.task;
        // A task that waits between its steps is queued, and keeps its output.
        self.may_have_output =
            task.attempts > 0 && matches!(task.state, TaskState::Leased | TaskState::Queued);
        if let Some(result) = &task.result {
            let reader = match result {
                Payload::Inline(content) => BlobReader::in_memory(content.clone()),
                Payload::Blob { digest, .. } => {
                    BlobReader::open(&self.api, &self.account, *digest, RESULT_DEADLINE_MS).await?
                }
            };
            let offset = Some(self.position.offset_in(task.attempts));
            let offset = offset.filter(|offset| *offset <= reader.size()).unwrap_or(0);

            if offset < reader.size() {
                let to_skip = usize::try_from(offset).unwrap_or(usize::MAX);
                self.result = Some(ResultRest { reader, to_skip });
            } else if offset < self.position.offset {
                // An empty result still has to replace the output of an earlier attempt.
                self.unsent = Some(Bytes::new());
            }
            self.position = OutputPosition { attempt: task.attempts, offset };
        }
        if task.state.is_final() {
            self.ended = Some(Box::new(response));
        }
        Ok(())
    }
}

/// Takes the content of one event, which stays small even if JSON escapes every byte.
pub(crate) fn split_event(bytes: &mut Bytes) -> Bytes {
    bytes.split_to(bytes.len().min(INLINE_BYTES_MAX))
}

/// Waits for the next output. The result makes up for failed reads.
async fn read(parts: &mut Subscription) -> (u32, OutputPart) {
    loop {
        if let Ok(Page::Output(attempt, part)) = parts.next().await {
            return (attempt, part);
        }
        tokio::time::sleep(READ_PAUSE).await;
    }
}

/// The part of a task's result that has not been sent.
struct ResultRest {
    reader: BlobReader,
    /// The bytes at the start that the client has had as output.
    to_skip: usize,
}

impl ResultRest {
    async fn next(&mut self) -> Result<Option<Bytes>, ApiError> {
        while let Some(mut part) = self.reader.next().await? {
            let skipped = self.to_skip.min(part.len());
            self.to_skip -= skipped;
            if skipped < part.len() {
                return Ok(Some(part.split_off(skipped)));
            }
        }
        Ok(None)
    }
}
