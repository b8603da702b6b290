//! A turn's copy of its session's state, and the changes that its completion commits.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use quorate_types::Payload;
use quorate_types::limits::INLINE_BYTES_MAX;
use quorate_types::session::{SessionId, StateChanges, StatePage};
use quorate_types::workflow::WRITE_BYTES_MAX;

use super::events::BATCH_WEIGHT;
use super::link::failure;
use crate::client::Client;
use crate::error::ClientError;
use crate::http::retry::HttpRequest;
use crate::tasks::sessions::state_request;
use crate::worker_loop::failure::JobError;
use crate::worker_loop::grant::Leased;
use crate::worker_loop::persist::{OnOutage, load, persist, persist_upload};
use crate::worker_loop::turns::Presence;

/// The encoding of a change apart from its key, if its value is a blob.
const CHANGE_BYTES: usize = 64;
/// The blobs that one completion or save uploads at a time.
const UPLOADS_MAX: usize = 8;

/// New values by key. `None` deletes the key.
pub(super) type Changes = BTreeMap<String, Option<Bytes>>;

/// The part of the state that a function reads.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum StatePart {
    Value(String),
    Keys,
}

pub(in crate::worker_loop) struct TurnState {
    pub(in crate::worker_loop) session: SessionId,
    /// Reads the first page.
    request: HttpRequest,
    values: Mutex<Values>,
    /// The function keeps this state alive, and so holds up the session's next turn.
    _presence: Option<Presence>,
}

#[derive(Default)]
struct Values {
    /// The values that have been read. `None` stands for a key that is known to be absent.
    stored: BTreeMap<String, Option<Payload>>,
    has_all_keys: bool,
    changes: Changes,
    /// The changes since the last save.
    unsaved: Changes,
}

impl Values {
    fn add(&mut self, page: BTreeMap<String, Payload>) {
        for (key, value) in page {
            // A blob that has been fetched stays.
            self.stored.entry(key).or_insert(Some(value));
        }
    }

    /// The outer `None` means that the cluster has to be asked.
    fn get(&self, key: &str) -> Option<Option<Payload>> {
        let changed = self.changes.get(key).map(|value| value.clone().map(Payload::Inline));
        changed.or_else(|| self.stored.get(key).cloned()).or(self.has_all_keys.then_some(None))
    }
}

impl TurnState {
    /// Returns `None` unless the task is a turn.
    pub(in crate::worker_loop) fn of_lease(
        leased: &Leased,
        presence: Option<Presence>,
    ) -> Option<Self> {
        let session = leased.session.clone()?;
        let lease = &leased.grant.lease;
        let request = HttpRequest::get(&["v1", "tasks", &lease.task.to_string(), "state"])
            .query("token", lease.token.0);

        let mut values = Values { has_all_keys: leased.state.is_some(), ..Values::default() };
        values.add(leased.state.clone().unwrap_or_default());
        Some(Self { session, request, values: Mutex::new(values), _presence: presence })
    }

    /// The state for a checked replay. It cannot change while the turn waits.
    pub(in crate::worker_loop) fn without_lease(session: SessionId) -> Option<Self> {
        let request = state_request(&session).ok()?;
        Some(Self { session, request, values: Mutex::default(), _presence: None })
    }

    fn values(&self) -> MutexGuard<'_, Values> {
        self.values.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether reading this part needs no request.
    pub(super) fn has(&self, part: &StatePart) -> bool {
        let values = self.values();
        match part {
            StatePart::Keys => values.has_all_keys,
            StatePart::Value(key) => {
                matches!(values.get(key), Some(None | Some(Payload::Inline(_))))
            }
        }
    }

    pub(super) async fn fetch(&self, client: &Client, part: StatePart) -> Result<(), JobError> {
        match part {
            StatePart::Keys => self.keys(client).await.map(drop),
            StatePart::Value(key) => self.get(client, &key).await.map(drop),
        }
    }

    pub(super) async fn get(&self, client: &Client, key: &str) -> Result<Option<Bytes>, JobError> {
        let known = self.values().get(key);
        let value = match known {
            Some(None) => return Ok(None),
            Some(Some(Payload::Inline(data))) => return Ok(Some(data)),
            Some(blob) => blob,
            None => read(client, self.request.clone().query("key", key)).await?.values.remove(key),
        };

        let data = match value {
            Some(value) => Some(load(client, value, OnOutage::Defer).await?),
            None => None,
        };
        self.values().stored.insert(key.to_owned(), data.clone().map(Payload::Inline));
        Ok(data)
    }

    pub(super) async fn keys(&self, client: &Client) -> Result<Vec<String>, JobError> {
        let mut cursor: Option<String> = None;
        while !self.has(&StatePart::Keys) {
            let page = read(client, self.request.clone().query_if("cursor", cursor)).await?;
            let mut values = self.values();
            values.add(page.values);
            values.has_all_keys |= page.cursor.is_none();
            cursor = page.cursor;
        }

        let values = self.values();
        let known: BTreeSet<_> = values.stored.keys().chain(values.changes.keys()).collect();
        Ok(known.into_iter().filter(|key| values.get(key).flatten().is_some()).cloned().collect())
    }

    pub(super) fn change(&self, key: &str, value: Option<Bytes>) {
        let mut values = self.values();
        values.unsaved.insert(key.to_owned(), value.clone());
        values.changes.insert(key.to_owned(), value);
    }

    pub(super) fn take_unsaved(&self) -> Changes {
        std::mem::take(&mut self.values().unsaved)
    }

    /// Returns all changes, for the completion.
    pub(in crate::worker_loop) async fn finish(
        &self,
        client: &Client,
    ) -> Result<StateChanges, JobError> {
        let changes = std::mem::take(&mut self.values().changes);
        store_changes(client, changes, WRITE_BYTES_MAX - BATCH_WEIGHT).await
    }
}

/// Returns the changes for a request, after it has stored as blobs those that exceed `bytes_max`.
pub(super) async fn store_changes(
    client: &Client,
    changes: Changes,
    bytes_max: usize,
) -> Result<StateChanges, JobError> {
    let mut changes = Vec::from_iter(changes);
    // Keeping the smallest values inline takes the fewest uploads.
    changes.sort_by_key(|(_key, value)| value.as_ref().map(Bytes::len));
    let overhead: usize = changes.iter().map(|(key, _value)| key.len() + CHANGE_BYTES).sum();
    let mut space = bytes_max.saturating_sub(overhead);

    let mut inline = StateChanges::new();
    let mut uploads = Vec::new();
    for (key, value) in changes {
        match value {
            Some(data) if data.len() > space.clamp(CHANGE_BYTES / 2, INLINE_BYTES_MAX) => {
                uploads.push(upload(client, key, data));
            }
            value => {
                space = space.saturating_sub(value.as_ref().map_or(0, Bytes::len));
                inline.insert(key, value.map(Payload::Inline));
            }
        }
    }

    let uploaded = stream::iter(uploads).buffer_unordered(UPLOADS_MAX).try_collect().await;
    let mut all: StateChanges =
        uploaded.map_err(|error| failure("cannot store the state", &error))?;
    all.append(&mut inline);
    Ok(all)
}

async fn read(client: &Client, request: HttpRequest) -> Result<StatePage, JobError> {
    let page = persist("read a session's state", || client.send(request.clone())).await;
    page.map_err(|error| failure("cannot read the state", &error))
}

async fn upload(
    client: &Client,
    key: String,
    data: Bytes,
) -> Result<(String, Option<Payload>), ClientError> {
    let stored = persist_upload("store a value", || client.put_blob(data.clone())).await?;
    Ok((key, Some(Payload::Blob { digest: stored.sha256, size: stored.size })))
}
