//! Turns a turn's changes into changes of stored values, of which a list has several. See
//! [`quorate_types::state_list`].
//!
//! The state does not change during a turn, and an append has all items that the turn has added. So
//! a later save or the completion replaces an earlier save of the same key, and no item is repeated.

use std::collections::BTreeSet;

use quorate_types::Payload;
use quorate_types::session::{SessionId, StateAppends, StateChanges};
use quorate_types::state_list::{self, parse_segment, segment_key, segment_prefix};

use super::Sessions;

/// Items join a list's latest value up to this size, which each append copies and hashes.
const SEGMENT_BYTES_MAX: usize = 16 << 10;

/// The changes of one save or completion.
pub(in crate::shard) struct StoredChanges {
    /// The keys that the turn has named.
    pub(in crate::shard) keys: BTreeSet<String>,
    pub(in crate::shard) values: StateChanges,
}

impl StoredChanges {
    /// Adds these changes to earlier ones of the same turn.
    pub(in crate::shard) fn replace_in(self, earlier: &mut StateChanges) {
        earlier.retain(|stored, _value| !self.keys.contains(state_list::owner(stored)));
        earlier.extend(self.values);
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

    pub(in crate::shard) fn stored_changes(
        &self,
        id: &SessionId,
        changes: &StateChanges,
        appends: &StateAppends,
    ) -> StoredChanges {
        let keys = changes.keys().chain(appends.keys()).cloned().collect();
        let mut values = changes.clone();

        for key in changes.keys() {
            values.extend(self.segments(id, key).map(|(stored, _value)| (stored.to_owned(), None)));
        }
        for (key, items) in appends {
            values.extend(self.appended(id, key, items).map(|(key, value)| (key, Some(value))));
        }
        StoredChanges { keys, values }
    }

    /// The stored value that takes new items, unless there are none.
    fn appended(&self, id: &SessionId, key: &str, items: &Payload) -> Option<(String, Payload)> {
        let Some(head) = self.value(id, key) else { return Some((key.to_owned(), items.clone())) };
        let (latest_key, latest) = self.segments(id, key).next().unwrap_or((key, head));

        if inline_content(items).is_some_and(<[u8]>::is_empty) {
            return None;
        }
        if let Some((old, new)) = inline_content(latest).zip(inline_content(items))
            && old.len() + new.len() <= SEGMENT_BYTES_MAX
        {
            let joined = state_list::join([old, new]);
            return Some((latest_key.to_owned(), Payload::Inline(joined.into())));
        }

        // The limit on the state's size keeps the number far below its maximum.
        let number = parse_segment(latest_key).map_or(0, |(_key, number)| number);
        Some((segment_key(key, number + 1), items.clone()))
    }
}

fn inline_content(list: &Payload) -> Option<&[u8]> {
    match list {
        Payload::Inline(bytes) => state_list::content(bytes),
        Payload::Blob { .. } => None,
    }
}
