//! The journals of a worker's suspended tasks, so that a wake-up reads only what has changed.

use std::collections::BTreeMap;

use quorate_types::workflow::{EntryKind, JournalEntry};
use quorate_types::{Payload, TaskId};

use super::journal::Entries;

/// Beyond this estimate of their memory, the journals that were cached first are dropped.
const BYTES_MAX: usize = 32 << 20;
/// A shorter journal fits in the one read that a wake-up needs anyway.
const ENTRIES_MIN: usize = 16;
const ENTRY_OVERHEAD_BYTES: usize = 300;

pub(super) struct Cached {
    pub(super) entries: Entries,
    /// The last settled entry. The copy is valid only if the cluster still has that.
    pub(super) anchor: JournalEntry,
    size: usize,
    number: u64,
}

pub(crate) struct Cache {
    bytes_max: usize,
    journals: BTreeMap<TaskId, Cached>,
    by_age: BTreeMap<u64, TaskId>,
    last_number: u64,
    size: usize,
}

impl Default for Cache {
    fn default() -> Self {
        Self::new(BYTES_MAX)
    }
}

impl Cache {
    pub(crate) const fn new(bytes_max: usize) -> Self {
        Self {
            bytes_max,
            journals: BTreeMap::new(),
            by_age: BTreeMap::new(),
            last_number: 0,
            size: 0,
        }
    }

    pub(super) fn take(&mut self, task: TaskId) -> Option<Cached> {
        let cached = self.journals.remove(&task)?;
        self.by_age.remove(&cached.number);
        self.size -= cached.size;
        Some(cached)
    }

    pub(super) fn put(&mut self, task: TaskId, entries: Entries) {
        self.take(task);
        let size = entries.values().map(size_of_entry).sum();
        if entries.len() < ENTRIES_MIN
            || size > self.bytes_max
            || entries.values().any(is_removable)
        {
            return;
        }
        let is_lasting =
            |entry: &&JournalEntry| entry.settled.is_some() && !entry.name.starts_with('$');
        let anchor = entries.values().filter(is_lasting).max_by_key(|entry| entry.seq);
        let Some(anchor) = anchor.cloned() else { return };

        self.last_number += 1;
        self.size += size;
        self.by_age.insert(self.last_number, task);
        self.journals.insert(task, Cached { entries, anchor, size, number: self.last_number });
        while self.size > self.bytes_max
            && let Some((_number, oldest)) = self.by_age.pop_first()
        {
            self.take(oldest);
        }
    }
}

/// A retry of the task removes such an entry, and reads do not show removals.
fn is_removable(entry: &JournalEntry) -> bool {
    entry.kind == EntryKind::Cancel || (entry.task.is_some() && entry.error.is_some())
}

fn size_of_entry(entry: &JournalEntry) -> usize {
    let value = if let Some(Payload::Inline(data)) = &entry.value { data.len() } else { 0 };
    let error = entry.error.as_ref().map_or(0, String::len);
    ENTRY_OVERHEAD_BYTES + 2 * entry.name.len() + value + error
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn journal(count: usize, value_bytes: usize) -> Entries {
        let entry = |seq: usize| {
            let fields = json!({
                "name": seq.to_string(), "kind": "step", "seq": seq, "created": 1, "settled": 2,
            });
            let mut entry: JournalEntry = serde_json::from_value(fields).expect("an entry");
            entry.value = Some(Payload::Inline(vec![0; value_bytes].into()));
            (entry.name.clone(), entry)
        };
        (1..=count).map(entry).collect()
    }

    #[test]
    fn oldest_journal_is_dropped_first() {
        let mut cache = Cache::default();
        let task = |number| TaskId::new(0, number);
        for number in 1..=3 {
            cache.put(task(number), journal(ENTRIES_MIN, BYTES_MAX / ENTRIES_MIN * 2 / 5));
        }
        cache.put(task(4), journal(ENTRIES_MIN - 1, 0));

        let anchors = [1, 2, 3, 4].map(|n| cache.take(task(n)).map(|cached| cached.anchor.seq));
        assert_eq!(anchors, [None, Some(16), Some(16), None]);
        assert_eq!((cache.size, cache.by_age.len()), (0, 0));
    }
}
