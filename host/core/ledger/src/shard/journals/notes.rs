//! The rules for notes, which are the entries that describe a run instead of being part of it.

use quorate_types::error::check_size;
use quorate_types::workflow::{EntryContent, EntryKind, JournalEntry, NewEntry, note};
use quorate_types::{Payload, RequestError, TaskId};

use super::records::{Entry, inline_bytes};
use super::table::Journals;
use crate::limits::{check_payload, check_timer};
use crate::shard::blobs::JournalBlobs;
use crate::shard::task::Task;

/// The rules of a write. Entries of earlier feature levels must keep their outcome.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::shard) enum Notes {
    Refused,
    /// Those of feature level 26.
    Accepted,
    /// Also those that level 27 adds.
    All,
}

impl Notes {
    pub(super) fn admit(self, new: &NewEntry) -> bool {
        let kind = new.content.kind();
        if note::is_about_run(&new.name) {
            return self == Self::All && kind == EntryKind::Step;
        }
        self != Self::Refused && note::writable_kind(&new.name) == Some(kind)
    }
}

/// Validates a note, and returns the size of its value.
pub(super) fn check_note(new: &NewEntry) -> Result<usize, RequestError> {
    check_size("a name", new.name.len(), note::NAME_BYTES_MAX)?;
    let invalid =
        |need: &str| Err(RequestError::Invalid(format!("the note `{}` needs {need}", new.name)));

    match &new.content {
        EntryContent::Save(changes, appends) if note::save_position(&new.name).is_some() => {
            Ok(changes.values().flatten().chain(appends.values()).map(inline_bytes).sum())
        }
        _ if new.name.starts_with(note::SAVE) => invalid("the form `$save/PLACE/N`, and `state`"),
        _ if new.name.starts_with(note::FAILED) && note::failed_step(&new.name).is_none() => {
            invalid("the form `$failed/N/STEP`")
        }
        EntryContent::Step { result: Ok(value), .. } if new.name.starts_with(note::ABORTED) => {
            check_payload("the value of a note", value).map(|()| inline_bytes(value))
        }
        EntryContent::Step { result: Ok(Payload::Inline(value)), .. } => {
            check_size("the value of a note", value.len(), note::VALUE_BYTES_MAX)?;
            Ok(value.len())
        }
        EntryContent::Sleep { sleep_ms } => check_timer("sleep_ms", *sleep_ms).map(|()| 0),
        EntryContent::Step { .. }
        | EntryContent::Child { .. }
        | EntryContent::Signal { .. }
        | EntryContent::Send(_)
        | EntryContent::Save(..) => invalid("an inline value"),
    }
}

impl Journals {
    /// The steps that the task's current attempt has been running for a while.
    pub(crate) fn running_steps(&self, task: &Task) -> impl Iterator<Item = (&str, &JournalEntry)> {
        let leased = task.lease().and(task.progress().decisions.last()).map(|it| it.at);
        let notes = self.with_prefix(task.id, note::RUNNING).map(|entry| &entry.content);
        let current = notes.filter(move |entry| leased.is_some() && entry.settled >= leased);
        current.filter_map(|entry| Some((entry.name.strip_prefix(note::RUNNING)?, entry)))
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

        if let Some(step) = new.name.strip_prefix(note::ABORTED) {
            self.drop_entry(task, &format!("{}{step}", note::RUNNING), blobs);
        }

        if let Some(stored) = self.entry(task, &new.name) {
            if stored.content.kind == new.content.kind() {
                return false;
            }

            // The check has let no other entry of another kind pass.
            assert!(stored.content.is_early_signal(), "`{}` changes its kind", new.name);
            let name = format!("{}{}", note::UNREAD, new.name);
            let moved = Entry {
                content: JournalEntry { name, ..stored.content.clone() },
                ..stored.clone()
            };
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
