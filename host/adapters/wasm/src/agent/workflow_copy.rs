//! An attempt's copy of the stored journal, within a limit on its size. No I/O.

use std::collections::{BTreeMap, BTreeSet};

use quorate_types::cbor;
use quorate_types::workflow::{ENTRY_INTERRUPTED, EntryKind, JournalEntry};

/// Beyond this size, the copy leaves out values and errors, which are read again when needed.
/// Children's results can make a journal far larger than an instance's memory.
const COPY_BYTES_MAX: usize = 4 << 20;

#[derive(Default)]
pub(super) struct JournalCopy {
    entries: BTreeMap<String, JournalEntry>,
    bytes: usize,
    /// The entries that are kept without their value, and with an empty error if they have one.
    abridged: BTreeSet<String>,
    /// The signals that arrived before any wait for them. An abridged entry does not show that.
    early_signals: BTreeSet<String>,
    /// The page that was last read for an abridged entry.
    reread: Vec<JournalEntry>,
    /// The highest `seq` read. The copy has no gap below it.
    seq: u64,
}

impl JournalCopy {
    pub(super) const fn seq(&self) -> u64 {
        self.seq
    }

    pub(super) const fn bytes(&self) -> u64 {
        self.bytes as u64
    }

    pub(super) fn entry_count(&self) -> usize {
        self.entries.len()
    }

    pub(super) fn has(&self, name: &str) -> bool {
        self.entries.contains_key(name)
    }

    pub(super) fn entry(&self, name: &str) -> Option<&JournalEntry> {
        self.entries.get(name)
    }

    /// Returns an entry with its value or error, unless that has to be read again.
    pub(super) fn whole_entry(&self, name: &str) -> Option<&JournalEntry> {
        if self.abridged.contains(name) {
            return self.reread.iter().find(|entry| entry.name == name);
        }
        self.entry(name)
    }

    pub(super) fn on_reread(&mut self, page: Vec<JournalEntry>) {
        self.reread = page;
    }

    /// The kind of a stored entry. An early signal gives way to an entry of another kind.
    pub(super) fn stored_kind(&self, name: &str, wanted: EntryKind) -> Option<EntryKind> {
        let gives_way = wanted != EntryKind::Signal && self.early_signals.contains(name);
        self.entry(name).map(|entry| entry.kind).filter(|_kind| !gives_way)
    }

    /// Forgets the early signal with this name, if there is one.
    pub(super) fn remove_early_signal(&mut self, name: &str) {
        if self.early_signals.remove(name) {
            self.entries.remove(name);
            self.abridged.remove(name);
        }
    }

    pub(super) fn insert(&mut self, mut entry: JournalEntry) {
        self.seq = self.seq.max(entry.seq);
        if entry.is_early_signal() {
            self.early_signals.insert(entry.name.clone());
        } else {
            self.early_signals.remove(&entry.name);
        }

        let has_content = entry.value.is_some() || entry.error.is_some();
        if has_content && self.bytes > COPY_BYTES_MAX && entry.name != ENTRY_INTERRUPTED {
            entry.value = None;
            entry.error = entry.error.map(|_text| String::new());
            self.abridged.insert(entry.name.clone());
        }

        self.bytes += cbor::length(&entry);
        let replaced = self.entries.insert(entry.name.clone(), entry);
        self.bytes -= replaced.map_or(0, |old| cbor::length(&old));
    }
}
