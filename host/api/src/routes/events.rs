//! `/v1/events`: cluster events in log order, as server-sent events.
//!
//! Each event's id is an opaque revision. A client that reconnects to any node with the last id
//! misses nothing. A compacted revision yields 410 if detected at once, else a `problem` event.

use axum::extract::State;
use axum::http::HeaderMap;
use axum::response::sse::Event as SseEvent;
use quorate_types::id::ParseIdError;
use quorate_types::{Event, EventKind, EventRevision};

use crate::server::sse::{SseSource, last_event_id, problem_event, sse};
use crate::server::{ApiError, ApiResult, Params, Shared};

fn revision(text: &str) -> Result<EventRevision, ApiError> {
    text.parse().map_err(|_not_one: ParseIdError| {
        let next = "pass an event id unchanged, or omit it to watch from now";
        ApiError::invalid(format!("invalid revision `{text}`"), next)
    })
}

pub(crate) async fn events(
    State(api): State<Shared>,
    headers: HeaderMap,
    params: Params,
) -> ApiResult {
    let params = params.only(&["after"])?;
    let after = match last_event_id(&headers).map(str::to_owned).or(params.one("after")?) {
        Some(text) => Some(revision(&text)?),
        None => None,
    };
    let feed = SseSource::open(&api, after.is_some(), |node| node.events(after)).await?;
    Ok(sse(futures::stream::unfold(Some(feed), step)))
}

type Step = Option<(Result<SseEvent, axum::Error>, Option<SseSource<Event>>)>;

async fn step(feed: Option<SseSource<Event>>) -> Step {
    let mut feed = feed?;
    match feed.next().await? {
        Ok(Event { revision, kind }) => {
            let sent = SseEvent::default().id(revision.to_string()).event(name(&kind));
            Some((sent.json_data(&kind), Some(feed)))
        }
        Err(error) => Some((problem_event(&error.into()), None)),
    }
}

const fn name(kind: &EventKind) -> &'static str {
    match kind {
        EventKind::Task { .. } => "task",
        EventKind::AgentUp { .. } => "agent-up",
        EventKind::AgentDown { .. } => "agent-down",
        EventKind::Policy { .. } => "policy",
    }
}
