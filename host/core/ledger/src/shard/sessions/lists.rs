//! Turns a turn's changes into changes of stored values, of which a list has several. See
//! [`quorate_types::state_list`].
//!
//! The state does not change during a turn, and an append has all items that the turn has added. So
//! a later save or the completion replaces an earlier save of the same key, and no item is repeated.
//! A save may instead *extend* a key, and then has only the items that follow the saved ones.

use std::collections::BTreeSet;

use quorate_types::Payload;
use quorate_types::session::{SessionId, StateChanges};
use quorate_types::state_list::{self, is_segment, key_range, owner, segment_prefix, stored_key};

use super::{KeyStub, Sessions};

/// Items join a list's latest value up to this size, which each append copies and hashes.
const SEGMENT_BYTES_MAX: usize = 16 << 10;

/// The changes of one save or completion.
pub(in crate::shard) struct StoredChanges {
    /// The keys whose earlier changes these replace.
    pub(in crate::shard) keys: BTreeSet<String>,
    pub(in crate::shard) values: StateChanges,
}

impl StoredChanges {
    /// Adds these changes to earlier ones of the same turn.
    pub(in crate::shard) fn replace_in(self, earlier: &mut StateChanges) {
        earlier.retain(|stored, _value| !self.keys.contains(owner(stored)));
        earlier.extend(self.values);
    }

    /// Adds items after those that the turn has saved for a key.
    pub(in crate::shard) fn extend(&mut self, saved: &StateChanges, key: &str, items: &Payload) {
        self.values.extend(appended(key, Latest::of_saves(saved, key), items));
    }
}

impl Sessions {
    /// A list's segments, the latest first.
    pub(crate) fn segments<'a>(
        &'a self,
        id: &'a SessionId,
        key: &str,
    ) -> impl Iterator<Item = (&'a str, &'a Payload)> + use<'a> {
        let prefix = segment_prefix(key);
        self.values(id, &prefix).take_while(move |(stored, _value)| stored.starts_with(&prefix))
    }

    /// Like [`Self::segments`], for the stubs of those on disk.
    fn segment_stubs<'a>(
        &'a self,
        id: &'a SessionId,
        key: &'a str,
    ) -> impl Iterator<Item = (&'a str, &'a KeyStub)> {
        let later = self.key_stubs_after(id, &segment_prefix(key));
        later.take_while(move |(_first, stub)| stub.span.key == key)
    }

    pub(in crate::shard) fn stored_changes<'a>(
        &self,
        id: &SessionId,
        changes: &StateChanges,
        appends: impl IntoIterator<Item = (&'a String, &'a Payload)>,
    ) -> StoredChanges {
        let mut keys: BTreeSet<String> = changes.keys().cloned().collect();
        let mut values = changes.clone();

        for key in changes.keys() {
            let in_memory = self.segments(id, key).map(|(stored, _value)| stored);
            let on_disk = self.segment_stubs(id, key).map(|(first, _stub)| first);
            values.extend(in_memory.chain(on_disk).map(|stored| (stored.to_owned(), None)));
        }
        for (key, items) in appends {
            keys.insert(key.clone());
            values.extend(appended(key, self.latest(id, key), items));
        }
        StoredChanges { keys, values }
    }

    /// The lists with segments that these changes do more to than add items.
    pub(super) fn rewritten_lists<'a>(
        &self,
        id: &SessionId,
        changes: &'a StateChanges,
    ) -> BTreeSet<&'a str> {
        let rewrites = changes.iter().filter(|(stored, value)| {
            if is_segment(stored) {
                return value.is_none();
            }
            self.latest(id, stored).is_some_and(|latest| latest.number > 0)
        });
        rewrites.map(|(stored, _value)| owner(stored)).collect()
    }

    fn latest<'a>(&'a self, id: &'a SessionId, key: &'a str) -> Option<Latest<'a>> {
        let value = self.segments(id, key).next().or_else(|| Some((key, self.value(id, key)?)));
        let in_memory = value.map(|(stored, value)| Latest::new(stored, Some(value)));

        let stub = self.segment_stubs(id, key).next().map(|(first, _stub)| first);
        let stub = stub.or_else(|| self.key_stub(id, key).map(|_head| key));
        let on_disk = stub.map(|first| Latest::new(first, None));
        in_memory.into_iter().chain(on_disk).max_by_key(|latest| latest.number)
    }
}

/// The stored value that has the last items of a list.
struct Latest<'a> {
    number: u32,
    /// Absent if the value is on disk.
    value: Option<&'a Payload>,
}

impl<'a> Latest<'a> {
    fn new(stored: &str, value: Option<&'a Payload>) -> Self {
        Self { number: state_list::number(stored), value }
    }

    fn of_saves(saved: &'a StateChanges, key: &str) -> Option<Self> {
        let own = saved.range(key_range(key)).filter(|(stored, _value)| owner(stored) == key);
        let values =
            own.filter_map(|(stored, value)| Some(Self::new(stored, Some(value.as_ref()?))));
        values.max_by_key(|latest| latest.number)
    }
}

/// Whether the saves of a turn have items of a key, as far as the ledger can tell. It reads no blobs.
pub(in crate::shard) fn has_saved_list(saved: &StateChanges, key: &str) -> bool {
    let value = Latest::of_saves(saved, key).and_then(|latest| latest.value);
    value.is_some_and(|it| matches!(it, Payload::Blob { .. }) || inline_content(it).is_some())
}

/// The stored value that takes new items, unless there are none.
fn appended(
    key: &str,
    latest: Option<Latest<'_>>,
    items: &Payload,
) -> Option<(String, Option<Payload>)> {
    let Some(latest) = latest else { return Some((key.to_owned(), Some(items.clone()))) };

    if inline_content(items).is_some_and(<[u8]>::is_empty) {
        return None;
    }
    if let Some((old, new)) = latest.value.and_then(inline_content).zip(inline_content(items))
        && old.len() + new.len() <= SEGMENT_BYTES_MAX
    {
        let joined = state_list::join([old, new]);
        return Some((stored_key(key, latest.number), Some(Payload::Inline(joined.into()))));
    }

    // The limit on the state's size keeps the number far below its maximum.
    Some((stored_key(key, latest.number + 1), Some(items.clone())))
}

fn inline_content(list: &Payload) -> Option<&[u8]> {
    match list {
        Payload::Inline(bytes) => state_list::content(bytes),
        Payload::Blob { .. } => None,
    }
}
