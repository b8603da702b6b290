//! The MCP tools that read a stream of events in pages. Doc comments on fields become the
//! descriptions that a model reads.

use std::time::Duration;

use axum::body::Body;
use axum::http::Method;
use bytes::BytesMut;
use http_body_util::BodyExt as _;
use quorate_types::RequestError;
use quorate_types::problem::{Problem, ProblemKind};
use quorate_types::task_event::{TaskEvent, TaskEventKind};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::arguments::{self, Source};
use super::gateway::{Gateway, Target};
use super::operations::of_task;
use super::sessions::OneSession;
use super::truncate::{NOTE_BYTES, fit_named, size};
use crate::server::{ApiError, ApiResult};

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct TaskEvents {
    /// The task's id.
    id: String,
    /// The `after` of the previous answer. By default, the read starts at the oldest event.
    #[serde(default)]
    after: u64,
    /// Time to wait if there is no event yet, at most 300000. By default, the read does not wait.
    timeout_ms: Option<u64>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct SessionEvents {
    /// The capability of the agents that run the session's turns.
    capability: String,
    /// The session's name.
    session: String,
    /// The session's namespace.
    namespace: Option<String>,
    /// The `after` of the previous answer. By default, the read starts at the oldest event.
    #[serde(default)]
    after: u64,
    /// Time to wait if there is no event yet, at most 300000. By default, the read does not wait.
    timeout_ms: Option<u64>,
}

#[derive(Clone, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
enum Stream {
    Task(String),
    Session(OneSession),
}

impl Stream {
    fn target(&self, gateway: &Gateway) -> ApiResult<Target> {
        match self {
            Self::Task(id) => of_task(id, "/events"),
            Self::Session(session) => session.target(gateway, "/events"),
        }
    }
}

/// Parses the server-sent events of this server, whose data is always one line.
struct Reader {
    body: Body,
    unread: BytesMut,
}

impl Reader {
    async fn open(gateway: &Gateway, stream: &Stream, after: u64, follow: bool) -> ApiResult<Self> {
        let target = stream.target(gateway)?.with("after", [after]).with("follow", [follow]);
        let response = gateway.send(Method::GET, target, None).await?;
        Ok(Self { body: response.into_body(), unread: BytesMut::new() })
    }

    async fn next(&mut self) -> ApiResult<Option<TaskEvent>> {
        let garbled = |_error: serde_json::Error| ApiError::unexpected("an event");

        let mut is_problem = false;
        while let Some(line) = self.line().await? {
            if let Some(name) = line.strip_prefix(b"event:") {
                is_problem = name.trim_ascii() == b"problem";
            } else if let Some(data) = line.strip_prefix(b"data:") {
                if is_problem {
                    return Err(serde_json::from_slice::<Problem>(data).map_err(garbled)?.into());
                }
                return serde_json::from_slice(data).map(Some).map_err(garbled);
            }
        }
        Ok(None)
    }

    async fn line(&mut self) -> ApiResult<Option<BytesMut>> {
        loop {
            if let Some(end) = self.unread.iter().position(|byte| *byte == b'\n') {
                return Ok(Some(self.unread.split_to(end + 1)));
            }

            let Some(frame) = self.body.frame().await else { return Ok(None) };
            let frame = frame.map_err(|error| RequestError::Unavailable(error.to_string()))?;
            self.unread.extend_from_slice(&frame.into_data().unwrap_or_default());
        }
    }
}

/// The id under which `read_more` finds an event.
#[derive(Deserialize, Serialize)]
pub(super) struct EventId {
    of: Stream,
    /// The reader's position before the event. A drop depends on it.
    after: u64,
    offset: u64,
}

pub(super) async fn read_task_events(
    gateway: &Gateway,
    TaskEvents { id, after, timeout_ms }: TaskEvents,
    bytes_max: usize,
) -> ApiResult<Value> {
    read_page(gateway, &Stream::Task(id), after, timeout_ms, bytes_max).await
}

pub(super) async fn read_session_events(
    gateway: &Gateway,
    SessionEvents { capability, session, namespace, after, timeout_ms }: SessionEvents,
    bytes_max: usize,
) -> ApiResult<Value> {
    let stream = Stream::Session(OneSession { capability, session, namespace });
    read_page(gateway, &stream, after, timeout_ms, bytes_max).await
}

/// Returns as many events as fit. Only an event that needs more than a page is shortened.
async fn read_page(
    gateway: &Gateway,
    stream: &Stream,
    after: u64,
    timeout_ms: Option<u64>,
    bytes_max: usize,
) -> ApiResult<Value> {
    if timeout_ms.is_some() {
        let timeout = Duration::from_millis(arguments::timeout_ms(timeout_ms)?);
        let mut reader = Reader::open(gateway, stream, after, true).await?;
        // The read below gets this event or error again, and also knows where the stream ends.
        tokio::time::timeout(timeout, reader.next()).await.ok();
    }

    let budget = bytes_max - NOTE_BYTES;
    let mut reader = Reader::open(gateway, stream, after, false).await?;
    let mut events: Vec<Value> = Vec::new();
    let mut position = after;
    let mut used = 0;
    while let Some(event) = reader.next().await? {
        // The caller needs a drop only for the events of its earlier pages.
        if event.kind == TaskEventKind::Drop {
            events.retain(|own| !own["offset"].as_u64().is_some_and(|at| event.drops(at)));
            if event.dropped.iter().all(|[first, _last]| *first > after) {
                position = event.offset;
                continue;
            }
        }

        let mut item = json!(event);
        if size(&item) > budget {
            let id = EventId { of: stream.clone(), after: position, offset: event.offset };
            fit_named(&mut item, Source::Event, &json!(id).to_string(), budget);
        }

        used += size(&item) + 1;
        if used > budget && !events.is_empty() {
            return Ok(json!({ "events": events, "after": position, "more": true }));
        }
        events.push(item);
        position = event.offset;
    }
    Ok(json!({ "events": events, "after": position, "more": false }))
}

/// Reads an event again.
pub(super) async fn find_event(gateway: &Gateway, id: EventId) -> ApiResult<Value> {
    let mut reader = Reader::open(gateway, &id.of, id.after, false).await?;
    let mut next = reader.next().await?;
    // A reader that resumes can get a drop that the first read did not.
    while next.as_ref().is_some_and(|event| event.offset < id.offset) {
        next = reader.next().await?;
    }

    let Some(event) = next.filter(|event| event.offset == id.offset) else {
        let detail = format!("the event at offset {} was dropped, or has expired", id.offset);
        return Err(Problem::new(ProblemKind::NotFound, detail, "read the events after it").into());
    };
    Ok(json!(event))
}
