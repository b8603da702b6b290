//! The rules for notes, which are the entries that describe a run instead of being part of it.

use quorate_types::error::check_size;
use quorate_types::workflow::{EntryContent, JournalEntry, NewEntry, note};
use quorate_types::{Payload, RequestError, TaskId};

use super::records::Entry;
use super::table::Journals;
use crate::limits::check_timer;
use crate::shard::blobs::JournalBlobs;

/// The rules of a write. Entries below feature level 26 must keep their outcome.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::shard) enum Notes {
    Refused,
    Accepted,
}

impl Notes {
    pub(super) fn admit(self, new: &NewEntry) -> bool {
        self == Self::Accepted && note::writable_kind(&new.name) == Some(new.content.kind())
    }
}

/// Validates a note, and returns the size of its value.
pub(super) fn check_note(new: &NewEntry) -> Result<usize, RequestError> {
    check_size("a name", new.name.len(), note::NAME_BYTES_MAX)?;
    match &new.content {
        EntryContent::Step { result: Ok(Payload::Inline(value)), .. } => {
            check_size("the value of a note", value.len(), note::VALUE_BYTES_MAX)?;
            Ok(value.len())
        }
        EntryContent::Sleep { sleep_ms } => check_timer("sleep_ms", *sleep_ms).map(|()| 0),
        EntryContent::Step { .. }
        | EntryContent::Child { .. }
        | EntryContent::Signal { .. }
        | EntryContent::Send(_) => {
            Err(RequestError::Invalid(format!("the note `{}` needs an inline value", new.name)))
        }
    }
}

impl Journals {
    /// The steps that have been running for a while, in this or an earlier attempt.
    pub(crate) fn running_steps(
        &self,
        task: TaskId,
    ) -> impl Iterator<Item = (&str, &JournalEntry)> {
        let notes = self.with_prefix(task, note::RUNNING).map(|entry| &entry.content);
        notes.filter_map(|entry| Some((entry.name.strip_prefix(note::RUNNING)?, entry)))
    }

    /// Removes what a new entry supersedes. Returns whether the entry is then to be added.
    pub(super) fn make_way(
        &mut self,
        task: TaskId,
        new: &NewEntry,
        blobs: &mut JournalBlobs<'_>,
    ) -> bool {
        if let Some(step) = new.name.strip_prefix(note::RUNNING) {
            self.drop_entry(task, &new.name, blobs);
            // The note may have been overtaken by the step's result.
            return self.entry(task, step).is_none_or(|it| it.content.is_early_signal());
        }

        if let Some(stored) = self.entry(task, &new.name) {
            if stored.content.kind == new.content.kind() {
                return false;
            }

            // The check has let no other entry of another kind pass.
            assert!(stored.content.is_early_signal(), "`{}` changes its kind", new.name);
            let name = format!("{}{}", note::UNREAD, new.name);
            let moved =
                Entry { content: JournalEntry { name, ..stored.content.clone() }, ..*stored };
            self.append_entry(moved, blobs);
        }
        self.drop_entry(task, &format!("{}{}", note::RUNNING, new.name), blobs);
        true
    }

    pub(super) fn drop_notes(&mut self, task: TaskId, prefix: &str, blobs: &mut JournalBlobs<'_>) {
        let names: Vec<_> =
            self.with_prefix(task, prefix).map(|it| it.content.name.clone()).collect();
        names.iter().for_each(|name| self.drop_entry(task, name, blobs));
    }
}
