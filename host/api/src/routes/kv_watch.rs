//! Key and lock changes as server-sent events. Each event's id is its revision. Periodic `progress`
//! events carry only an id, so that an idle watcher can resume from a recent revision. A compacted
//! revision yields 410 if detected at once, and a `problem` event otherwise.

use std::collections::VecDeque;

use axum::http::HeaderMap;
use axum::response::sse::Event as SseEvent;
use quorate_types::kv::{Change, Changes, KvEvent, KvWatch, Revision};

use crate::server::sse::{SseSource, last_event_id, problem_event, sse};
use crate::server::{Api, ApiError, ApiResult, Params, params::parsed};

pub(crate) fn after(headers: &HeaderMap, params: &Params) -> Result<Option<Revision>, ApiError> {
    match last_event_id(headers) {
        Some(text) => parsed("the Last-Event-ID", text).map(Some),
        None => params.one("after"),
    }
}

pub(crate) async fn stream(api: &Api, watch: KvWatch) -> ApiResult {
    let feed = SseSource::open(api, true, |node| node.kv_watch(watch)).await?;
    let reader = WatchReader { feed, ready: VecDeque::new() };
    Ok(sse(futures::stream::unfold(Some(reader), step)))
}

struct WatchReader {
    feed: SseSource<Changes>,
    ready: VecDeque<Change>,
}

type Step = Option<(Result<SseEvent, axum::Error>, Option<WatchReader>)>;

async fn step(reader: Option<WatchReader>) -> Step {
    let mut reader = reader?;
    if let Some(change) = reader.ready.pop_front() {
        return Some((to_event(&change), Some(reader)));
    }
    match reader.feed.next().await? {
        Ok(Changes { changes, seen }) => {
            reader.ready.extend(changes);
            let first = reader.ready.pop_front();
            let sent = first.map_or_else(|| progress(seen), |change| to_event(&change));
            Some((sent, Some(reader)))
        }
        Err(error) => Some((problem_event(&error.into()), None)),
    }
}

fn progress(seen: Revision) -> Result<SseEvent, axum::Error> {
    Ok(SseEvent::default().id(seen.to_string()).event("progress").data("{}"))
}

fn to_event(Change { revision, what }: &Change) -> Result<SseEvent, axum::Error> {
    let sent = SseEvent::default().id(revision.to_string());
    match what {
        KvEvent::Put(record) => sent.event("put").json_data(record),
        KvEvent::Deleted { key, expired } => {
            sent.event("deleted").json_data(serde_json::json!({ "key": key, "expired": expired }))
        }
        KvEvent::Seat { kind, name, holder } => {
            let lock = serde_json::json!({ "kind": kind, "name": name, "holder": holder });
            sent.event("holder").json_data(lock)
        }
    }
}
