//! A turn's copy of its session's state, and the changes that its completion commits.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use quorate_types::limits::INLINE_BYTES_MAX;
use quorate_types::session::{SessionId, StateAppends, StateChanges, StatePage};
use quorate_types::workflow::WRITE_BYTES_MAX;
use quorate_types::{Payload, state_list};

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

pub(super) type Changes = BTreeMap<String, Change>;

/// All that a turn has done to a key.
#[derive(Clone, Debug)]
pub(super) enum Change {
    Delete,
    Set(Vec<u8>),
    /// A JSON array of the items that follow the stored ones.
    Append(Vec<u8>),
}

/// The part of the state that a function reads.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum StatePart {
    Value(String),
    /// The last items of a list.
    Last(String, usize),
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
    /// The ends of stored lists that have been read.
    tails: BTreeMap<(String, usize), Option<Bytes>>,
    has_all_keys: bool,
    changes: Changes,
    /// The keys that have changed since the last save.
    unsaved: BTreeSet<String>,
}

impl Values {
    fn add(&mut self, page: BTreeMap<String, Payload>) {
        for (key, value) in page {
            // A blob that has been fetched stays.
            self.stored.entry(key).or_insert(Some(value));
        }
    }

    /// The outer `None` means that the cluster has to be asked.
    fn stored(&self, key: &str) -> Option<Option<Payload>> {
        self.stored.get(key).cloned().or(self.has_all_keys.then_some(None))
    }

    /// Whether the turn's value of a key needs no request.
    fn knows(&self, key: &str) -> bool {
        self.is_replaced(key) || matches!(self.stored(key), Some(None | Some(Payload::Inline(_))))
    }

    fn is_replaced(&self, key: &str) -> bool {
        matches!(self.changes.get(key), Some(Change::Delete | Change::Set(_)))
    }

    /// A stored value under the turn's change.
    fn changed(&self, key: &str, stored: Option<Bytes>) -> Result<Option<Bytes>, JobError> {
        let value = match (self.changes.get(key), stored) {
            (None, stored) => return Ok(stored),
            (Some(Change::Delete), _) => return Ok(None),
            (Some(Change::Set(value)), _) | (Some(Change::Append(value)), None) => value.clone(),
            (Some(Change::Append(items)), Some(stored)) => {
                let parts = state_list::content(&stored).zip(state_list::content(items));
                state_list::join(<[_; 2]>::from(parts.ok_or_else(|| not_a_list(key))?))
            }
        };
        Ok(Some(value.into()))
    }
}

fn not_a_list(key: &str) -> JobError {
    JobError::needs_repair(format!("the state's value `{key}` is not a list"))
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
            StatePart::Value(key) => values.knows(key),
            StatePart::Last(key, count) => {
                values.knows(key) || values.tails.contains_key(&(key.clone(), *count))
            }
        }
    }

    pub(super) async fn fetch(&self, client: &Client, part: StatePart) -> Result<(), JobError> {
        match part {
            StatePart::Keys => self.keys(client).await.map(drop),
            StatePart::Value(key) => self.stored(client, &key).await.map(drop),
            StatePart::Last(key, count) => self.stored_tail(client, &key, count).await.map(drop),
        }
    }

    pub(super) async fn get(&self, client: &Client, key: &str) -> Result<Option<Bytes>, JobError> {
        let is_replaced = self.values().is_replaced(key);
        let stored = if is_replaced { None } else { self.stored(client, key).await? };
        self.values().changed(key, stored)
    }

    pub(super) async fn get_last(
        &self,
        client: &Client,
        key: &str,
        count: usize,
    ) -> Result<Option<Bytes>, JobError> {
        let is_known = self.values().knows(key);
        let list = if is_known {
            self.get(client, key).await?
        } else {
            let tail = self.stored_tail(client, key, count).await?;
            self.values().changed(key, tail)?
        };

        let Some(list) = list else { return Ok(None) };
        Ok(Some(state_list::last(&list, count).ok_or_else(|| not_a_list(key))?.into()))
    }

    async fn stored_tail(
        &self,
        client: &Client,
        key: &str,
        count: usize,
    ) -> Result<Option<Bytes>, JobError> {
        let place = (key.to_owned(), count);
        if let Some(tail) = self.values().tails.get(&place) {
            return Ok(tail.clone());
        }

        let request = self.request.clone().query("key", key).query("last", count);
        let tail = match read(client, request).await?.values.remove(key) {
            Some(value) => Some(load(client, value, OnOutage::Defer).await?),
            None => None,
        };
        self.values().tails.insert(place, tail.clone());
        Ok(tail)
    }

    async fn stored(&self, client: &Client, key: &str) -> Result<Option<Bytes>, JobError> {
        let known = self.values().stored(key);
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
        let stored = values.stored.iter().filter(|(_key, value)| value.is_some());
        let known: BTreeSet<_> =
            stored.map(|(key, _value)| key).chain(values.changes.keys()).collect();
        let exists = |key: &&String| !matches!(values.changes.get(*key), Some(Change::Delete));
        Ok(known.into_iter().filter(exists).cloned().collect())
    }

    pub(super) fn change(&self, key: &str, value: Option<Bytes>) {
        let mut values = self.values();
        values.unsaved.insert(key.to_owned());
        values
            .changes
            .insert(key.to_owned(), value.map_or(Change::Delete, |it| Change::Set(it.into())));
    }

    pub(super) fn append(&self, key: &str, item: &[u8]) -> Result<(), JobError> {
        let mut values = self.values();
        values.unsaved.insert(key.to_owned());

        let change = values.changes.entry(key.to_owned());
        match change.or_insert_with(|| Change::Append(b"[]".to_vec())) {
            change @ Change::Delete => *change = Change::Set(state_list::join([item])),
            Change::Set(list) | Change::Append(list) => {
                let is_empty = state_list::content(list).ok_or_else(|| not_a_list(key))?.is_empty();
                // Extending in place keeps many appends linear.
                list.truncate(list.trim_ascii_end().len() - 1);
                if !is_empty {
                    list.push(b',');
                }
                list.extend_from_slice(item);
                list.push(b']');
            }
        }
        Ok(())
    }

    pub(super) fn take_unsaved(&self) -> Changes {
        let mut values = self.values();
        let keys = std::mem::take(&mut values.unsaved);
        let changes = keys.iter().filter_map(|key| values.changes.get_key_value(key));
        changes.map(|(key, change)| (key.clone(), change.clone())).collect()
    }

    /// Returns all changes, for the completion.
    pub(in crate::worker_loop) async fn finish(
        &self,
        client: &Client,
    ) -> Result<(StateChanges, StateAppends), JobError> {
        let changes = std::mem::take(&mut self.values().changes);
        store_changes(client, changes, WRITE_BYTES_MAX - BATCH_WEIGHT).await
    }
}

/// Returns the changes for a request, after it has stored as blobs those that exceed `bytes_max`.
pub(super) async fn store_changes(
    client: &Client,
    changes: Changes,
    bytes_max: usize,
) -> Result<(StateChanges, StateAppends), JobError> {
    let mut lists = Vec::new();
    let mut values = Vec::new();
    for (key, change) in changes {
        if matches!(change, Change::Append(_)) {
            lists.push(key.clone());
        }
        match change {
            Change::Delete => values.push((key, None)),
            Change::Set(data) | Change::Append(data) => values.push((key, Some(data.into()))),
        }
    }

    let mut state = store_values(client, values, bytes_max).await?;
    let items = |key: String| state.remove(&key).flatten().map(|items| (key, items));
    let appends = lists.into_iter().filter_map(items).collect();
    Ok((state, appends))
}

async fn store_values(
    client: &Client,
    mut changes: Vec<(String, Option<Bytes>)>,
    bytes_max: usize,
) -> Result<StateChanges, JobError> {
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
