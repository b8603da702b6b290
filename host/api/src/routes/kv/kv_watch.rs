//! Key and lock changes as server-sent events. Each event's id is its revision. Periodic `progress`
//! events carry only an id, so that an idle watcher can resume from a recent revision. A compacted
//! revision yields 410 if detected at once, and a `problem` event otherwise.

use std::collections::VecDeque;
use std::sync::Arc;

use quorate_types::kv::{
    Change, Changes, Holder, KvEvent, KvRecord, KvWatch, LockKind, WatchTarget,
};
use schemars::JsonSchema;
use serde::Serialize;

use crate::server::sse::{EventData, Events, Item, SseSource, sse};
use crate::server::{ApiError, ApiResult, Input};

pub(crate) async fn watch(input: &Input) -> ApiResult<Events<KeyEvent>> {
    match (input.params.one("key")?, input.params.one("prefix")?) {
        (Some(key), None) => stream(input, WatchTarget::Key(key)).await,
        (None, Some(prefix)) => stream(input, WatchTarget::Prefix(prefix)).await,
        (Some(_), Some(_)) | (None, None) => {
            Err(ApiError::invalid("ambiguous watch target", "pass either ?key= or ?prefix="))
        }
    }
}

pub(crate) async fn stream(input: &Input, subject: WatchTarget) -> ApiResult<Events<KeyEvent>> {
    let watch = KvWatch { namespace: input.namespace(), subject, after: input.after()? };
    let feed = SseSource::open(&input.api, true, |node| node.kv_watch(watch)).await?;
    let reader = WatchReader { feed, ready: VecDeque::new() };
    Ok(sse(futures::stream::unfold(Some(reader), step)))
}

struct WatchReader {
    feed: SseSource<Changes>,
    ready: VecDeque<Change>,
}

/// The data of a watch's event.
#[derive(Serialize, JsonSchema)]
#[serde(untagged)]
pub(crate) enum KeyEvent {
    /// `put`: a key was written.
    Put(KvRecord),
    /// `deleted`: a key was deleted, or expired with its lease.
    #[schemars(title = "deleted")]
    Deleted { key: Arc<str>, expired: bool },
    /// `holder`: a lock or an election has another holder or value.
    #[schemars(title = "holder")]
    Holder { kind: LockKind, name: Arc<str>, holder: Option<Holder> },
    /// `progress`: nothing has changed up to the event's id.
    #[schemars(title = "progress")]
    Progress {},
}

impl EventData for KeyEvent {
    const NAMES: &'static [&'static str] = &["put", "deleted", "holder", "progress"];

    fn name(&self) -> &'static str {
        match self {
            Self::Put(_) => "put",
            Self::Deleted { .. } => "deleted",
            Self::Holder { .. } => "holder",
            Self::Progress {} => "progress",
        }
    }
}

async fn step(reader: Option<WatchReader>) -> Option<(Item<KeyEvent>, Option<WatchReader>)> {
    let mut reader = reader?;
    if let Some(change) = reader.ready.pop_front() {
        return Some((Ok(to_event(change)), Some(reader)));
    }
    match reader.feed.next().await? {
        Ok(Changes { changes, seen }) => {
            reader.ready.extend(changes);
            let progress = || (Some(seen.to_string()), KeyEvent::Progress {});
            let sent = reader.ready.pop_front().map_or_else(progress, to_event);
            Some((Ok(sent), Some(reader)))
        }
        Err(error) => Some((Err(error.into()), None)),
    }
}

fn to_event(Change { revision, what }: Change) -> (Option<String>, KeyEvent) {
    let data = match what {
        KvEvent::Put(record) => KeyEvent::Put(record),
        KvEvent::Deleted { key, expired } => KeyEvent::Deleted { key, expired },
        KvEvent::Seat { kind, name, holder } => KeyEvent::Holder { kind, name, holder },
    };
    (Some(revision.to_string()), data)
}
