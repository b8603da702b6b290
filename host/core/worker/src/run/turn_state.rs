//! A turn's copy of its session's state, and the changes that its completion commits.

mod reads;

use std::collections::{BTreeMap, BTreeSet};
use std::task::{Poll, ready};

use bytes::Bytes;
use quorate_types::limits::INLINE_BYTES_MAX;
use quorate_types::session::{StateAppends, StateChanges};
use quorate_types::worker_stream::StateSource;
use quorate_types::workflow::WRITE_BYTES_MAX;
use quorate_types::{Payload, state_list};

use self::reads::Reads;
use super::events::BATCH_WEIGHT;
use super::footprint::{self, ITEM_BYTES};
use super::saved::Saved;
use crate::context::Cx;
use crate::failure::Failure;

/// The encoding of a change apart from its key, if its value is a blob.
const CHANGE_BYTES: usize = 64;
/// The memory that a read is taken to need before its answer has come.
const OPEN_READ_BYTES: usize = 16 << 10;

pub(super) type Changes = BTreeMap<String, Change>;

/// All that a turn has done to a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Change {
    Delete,
    Set(Vec<u8>),
    /// A JSON array of the items that follow the stored ones.
    Append(Vec<u8>),
}

/// The part of the state that a function reads.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum StatePart {
    /// The value of a key.
    Value(String),
    /// The last items of a list.
    Last(String, usize),
    /// The names of all keys.
    Keys,
}

/// A session's JSON values by key, as one turn sees them.
///
/// A read is pending while its value is being fetched, and `Event::Changed` follows.
pub struct TurnState {
    values: Values,
    reads: Reads,
    pub(super) saved: Saved,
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
    /// Whether the layer applies the changes to what it reads, and so needs every stored value.
    is_read_unchanged: bool,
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
        let is_fetched = matches!(self.stored(key), Some(None | Some(Payload::Inline(_))));
        is_fetched || self.is_replaced(key)
    }

    /// Whether reading this part needs no request.
    fn has(&self, part: &StatePart) -> bool {
        match part {
            StatePart::Keys => self.has_all_keys,
            StatePart::Value(key) => self.knows(key),
            StatePart::Last(key, count) => {
                self.knows(key) || self.tails.contains_key(&(key.clone(), *count))
            }
        }
    }

    /// The turn's value of a key that it knows.
    fn get(&self, key: &str) -> Result<Option<Bytes>, Failure> {
        let stored = if let Some(Some(Payload::Inline(data))) = self.stored(key) {
            Some(data)
        } else {
            None
        };
        self.changed(key, stored)
    }

    fn is_replaced(&self, key: &str) -> bool {
        matches!(self.change_of(key), Some(Change::Delete | Change::Set(_)))
    }

    /// The change that a read shows.
    fn change_of(&self, key: &str) -> Option<&Change> {
        self.changes.get(key).filter(|_change| !self.is_read_unchanged)
    }

    /// A stored value under the turn's change.
    fn changed(&self, key: &str, stored: Option<Bytes>) -> Result<Option<Bytes>, Failure> {
        let value = match (self.change_of(key), stored) {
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

fn not_a_list(key: &str) -> Failure {
    Failure::needs_repair(format!("the state's value `{key}` is not a list"))
}

impl TurnState {
    /// `whole` is the state that came with the lease.
    pub(crate) fn new(source: StateSource, whole: Option<BTreeMap<String, Payload>>) -> Self {
        let mut values = Values { has_all_keys: whole.is_some(), ..Values::default() };
        values.add(whole.unwrap_or_default());
        Self { values, reads: Reads::new(source), saved: Saved::default() }
    }

    /// Makes every read return the state from before the turn.
    pub const fn read_unchanged(&mut self) {
        self.values.is_read_unchanged = true;
    }

    /// Reads a value, including the turn's own changes.
    pub fn get(&mut self, key: &str) -> Poll<Result<Option<Bytes>, Failure>> {
        ready!(self.require(&StatePart::Value(key.to_owned())))?;
        Poll::Ready(self.values.get(key))
    }

    /// Reads at most `count` items from the end of a list, as a JSON array.
    pub fn get_last(&mut self, key: &str, count: usize) -> Poll<Result<Option<Bytes>, Failure>> {
        ready!(self.require(&StatePart::Last(key.to_owned(), count)))?;

        let values = &self.values;
        let list = match values.tails.get(&(key.to_owned(), count)) {
            Some(tail) if !values.knows(key) => values.changed(key, tail.clone())?,
            Some(_) | None => values.get(key)?,
        };
        let last = |list: Bytes| {
            state_list::last(&list, count).map(Bytes::from).ok_or_else(|| not_a_list(key))
        };
        Poll::Ready(list.map(last).transpose())
    }

    /// Reads the keys, in order.
    pub fn keys(&mut self) -> Poll<Result<Vec<String>, Failure>> {
        ready!(self.require(&StatePart::Keys))?;

        let values = &self.values;
        let stored = values.stored.iter().filter(|(_key, value)| value.is_some());
        let changed = values.changes.keys().filter(|key| values.change_of(key).is_some());
        let known: BTreeSet<_> = stored.map(|(key, _value)| key).chain(changed).collect();
        let exists = |key: &&String| !matches!(values.change_of(key), Some(Change::Delete));
        Poll::Ready(Ok(known.into_iter().filter(exists).cloned().collect()))
    }

    /// Sets a value, or with `None` deletes its key.
    pub fn change(&mut self, key: &str, value: Option<Bytes>) {
        let is_absent =
            self.values.stored(key) == Some(None) && !self.values.changes.contains_key(key);
        if value.is_none() && is_absent {
            return;
        }

        let change = value.map_or(Change::Delete, |value| Change::Set(value.into()));
        self.values.unsaved.insert(key.to_owned());
        self.values.changes.insert(key.to_owned(), change);
    }

    /// Replaces the turn's change of a list by this JSON array of items, which follow the stored ones.
    pub fn set_appended(&mut self, key: &str, items: Bytes) {
        self.values.unsaved.insert(key.to_owned());
        self.values.changes.insert(key.to_owned(), Change::Append(items.into()));
    }

    /// Adds a JSON value to a list.
    pub fn append(&mut self, key: &str, item: &[u8]) -> Result<(), Failure> {
        let values = &mut self.values;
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

    /// Returns whether the part is at hand. If not, it is fetched.
    pub(super) fn request(&mut self, part: &StatePart) -> bool {
        let is_known = self.values.has(part);
        if !is_known {
            self.reads.add(part);
        }
        is_known
    }

    /// Whether a node has refused to read the end of a value that is no list. The reader gets that
    /// error, as it does if the value is at hand.
    pub(super) fn has_refusal(&self, part: &StatePart) -> bool {
        let is_lasting = |error: &Failure| !error.retry && !error.has_lost_lease;
        matches!(part, StatePart::Last(..)) && self.reads.failure(part).is_some_and(is_lasting)
    }

    /// Like [`Self::request`], and takes the error of a read that has failed.
    pub(super) fn require(&mut self, part: &StatePart) -> Poll<Result<(), Failure>> {
        if let Some(error) = self.reads.take_failure(part) {
            return Poll::Ready(Err(error));
        }
        if self.request(part) { Poll::Ready(Ok(())) } else { Poll::Pending }
    }

    pub(super) fn poll(&mut self, cx: &mut Cx<'_>) {
        self.reads.poll(cx, &mut self.values);
    }

    pub(super) fn held_bytes(&self) -> usize {
        let Values { stored, tails, changes, .. } = &self.values;
        let stored = stored.values().map(|value| value.as_ref().map_or(0, footprint::of_payload));
        let tails = tails.values().map(|tail| tail.as_ref().map_or(0, Bytes::len));

        let read: usize = stored.chain(tails).map(|bytes| ITEM_BYTES + bytes).sum();
        read + footprint::of_changes(changes) + OPEN_READ_BYTES * self.reads.open()
    }

    pub(super) fn take_unsaved(&mut self) -> Changes {
        let keys = std::mem::take(&mut self.values.unsaved);
        let changes = keys.iter().filter_map(|key| self.values.changes.get_key_value(key));
        changes.map(|(key, change)| (key.clone(), change.clone())).collect()
    }

    /// Returns the changes for the completion, which go over the saved ones.
    pub(crate) fn finish(&mut self, upload: impl FnMut(String, Bytes) -> Payload) -> StateWrite {
        let changes = self.saved.unsaved(std::mem::take(&mut self.values.changes));
        StateWrite::new(changes, WRITE_BYTES_MAX - BATCH_WEIGHT, upload)
    }
}

/// The changes in one request.
#[derive(Default)]
pub(crate) struct StateWrite {
    pub(crate) state: StateChanges,
    pub(crate) append: StateAppends,
}

impl StateWrite {
    /// Passes the values that exceed `bytes_max` to `upload`, which returns a placeholder for each.
    pub(super) fn new(
        changes: Changes,
        bytes_max: usize,
        mut upload: impl FnMut(String, Bytes) -> Payload,
    ) -> Self {
        let size_of = |change: &Change| match change {
            Change::Delete => 0,
            Change::Set(data) | Change::Append(data) => data.len(),
        };
        // Keeping the smallest values inline takes the fewest uploads.
        let mut changes = Vec::from_iter(changes);
        changes.sort_by_key(|(_key, change)| size_of(change));

        let overhead: usize = changes.iter().map(|(key, _change)| key.len() + CHANGE_BYTES).sum();
        let mut space = bytes_max.saturating_sub(overhead);
        let mut payload = |key: &String, data: Vec<u8>| {
            if data.len() > space.clamp(CHANGE_BYTES / 2, INLINE_BYTES_MAX) {
                return upload(key.clone(), data.into());
            }
            space = space.saturating_sub(data.len());
            Payload::Inline(data.into())
        };

        let mut write = Self::default();
        for (key, change) in changes {
            match change {
                Change::Delete => drop(write.state.insert(key, None)),
                Change::Set(data) => {
                    drop(write.state.insert(key.clone(), Some(payload(&key, data))))
                }
                Change::Append(data) => drop(write.append.insert(key.clone(), payload(&key, data))),
            }
        }
        write
    }

    /// Puts a stored blob in the place of its placeholder.
    pub(crate) fn fill(
        state: &mut StateChanges,
        append: &mut StateAppends,
        key: String,
        blob: Payload,
    ) {
        match append.get_mut(&key) {
            Some(items) => *items = blob,
            None => drop(state.insert(key, Some(blob))),
        }
    }
}
