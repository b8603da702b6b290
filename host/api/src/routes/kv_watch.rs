//! Key and lock changes as server-sent events. Each event's id is its revision. Periodic `progress`
//! events carry only an id, so that an idle watcher can resume from a recent revision. A compacted
//! revision yields 410 if detected at once, and a `problem` event otherwise.

use std::collections::VecDeque;

use axum::response::sse::Event as SseEvent;
use quorate_types::kv::{Change, Changes, KvEvent, KvWatch, Revision, WatchTarget};

use crate::server::sse::{SseSource, problem_event, sse};
use crate::server::{ApiError, ApiResult, Input};

pub(crate) async fn watch(input: &Input) -> ApiResult {
    match (input.params.one("key")?, input.params.one("prefix")?) {
        (Some(key), None) => stream(input, WatchTarget::Key(key)).await,
        (None, Some(prefix)) => stream(input, WatchTarget::Prefix(prefix)).await,
        (Some(_), Some(_)) | (None, None) => {
            Err(ApiError::invalid("ambiguous watch target", "pass either ?key= or ?prefix="))
        }
    }
}

pub(crate) async fn stream(input: &Input, subject: WatchTarget) -> ApiResult {
    let watch = KvWatch { namespace: input.namespace(), subject, after: input.after()? };
    let feed = SseSource::open(&input.api, true, |node| node.kv_watch(watch)).await?;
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
