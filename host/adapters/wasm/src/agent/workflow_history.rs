//! Compares what an agent asks for with what earlier attempts recorded.

use std::collections::{BTreeMap, BTreeSet};

use quorate_types::workflow::{EntryKind, JournalEntry};

#[derive(Default)]
pub(super) struct History {
    /// The recorded steps and children that this attempt has not asked for.
    unasked: BTreeSet<String>,
    /// The same for the signals that an earlier attempt awaited.
    unasked_signals: BTreeSet<String>,
    /// All of those, and the sleeps.
    ahead: BTreeSet<String>,
    /// The number of calls of `patched`, by name.
    patches: BTreeMap<String, u32>,
}

impl History {
    /// Takes the entries of the stored journal.
    pub(super) fn on_recorded(&mut self, entry: &JournalEntry) {
        if !entry.is_from_handler() {
            return;
        }

        if matches!(entry.kind, EntryKind::Step | EntryKind::Child) {
            self.unasked.insert(entry.name.clone());
        }
        if entry.kind == EntryKind::Signal {
            self.unasked_signals.insert(entry.name.clone());
        }
        self.ahead.insert(entry.name.clone());
    }

    pub(super) fn on_asked(&mut self, name: &str) {
        self.unasked.remove(name);
        self.unasked_signals.remove(name);
        self.ahead.remove(name);
    }

    /// Whether an earlier attempt got further than this one has.
    pub(super) fn is_in_past(&self) -> bool {
        !self.ahead.is_empty()
    }

    /// Returns the number of earlier calls of `patched` with this name.
    pub(super) fn count_patch(&mut self, name: &str) -> u32 {
        let calls = self.patches.entry(name.to_owned()).or_default();
        *calls += 1;
        *calls - 1
    }

    /// Describes the signal that an agent ignores, such as a denial, if it begins `new`.
    pub(super) fn skipped_signal(&self, new: &str) -> Option<String> {
        let skipped = self.unasked_signals.first()?;
        Some(format!(
            "the replay diverged: it would begin `{new}` without reading the signal `{skipped}`, \
             which it had awaited; guard changed code with `patched`"
        ))
    }

    /// Describes the divergence, if beginning `new` is one. Only the first is reported.
    pub(super) fn divergence(&mut self, new: &str) -> Option<String> {
        let skipped = std::mem::take(&mut self.unasked).pop_first()?;
        Some(format!(
            "the replay diverged: it began `{new}` without asking for the recorded `{skipped}`; \
             guard changed code with `patched`, and move whatever can differ between attempts \
             into a step"
        ))
    }
}
