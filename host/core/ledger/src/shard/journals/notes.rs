//! The rules for notes, which are the entries that describe a run instead of being part of it.

use quorate_types::error::check_size;
use quorate_types::workflow::{EntryContent, EntryKind, JournalEntry, NewEntry, note};
use quorate_types::{Payload, RequestError, TaskId};

use super::records::{Entry, inline_bytes};
use super::table::Journals;
use crate::command::Notes;
use crate::limits::{check_payload, check_timer};
use crate::shard::blobs::JournalBlobs;
use crate::shard::context::Ctx;
use crate::shard::task::Task;

/// Whether the entry is a note that a write may add.
pub(super) fn is_writable_note(new: &NewEntry, notes: Notes) -> bool {
    let kind = new.content.kind();
    if note::is_about_run(&new.name) {
        return notes == Notes::All && kind == EntryKind::Step;
    }
    notes != Notes::None && note::writable_kind(&new.name) == Some(kind)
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

    /// Whether the task's handler has begun a step, a child or a wait, as far as the cluster knows.
    pub(crate) fn has_begun(&self, task: &Task) -> bool {
        let shows_work = |Entry { content, .. }: &Entry| {
            content.is_from_handler() || note::shows_step(&content.name)
        };
        task.run().failing.is_some() || self.entries(task.id, 0).any(shows_work)
    }

    /// Adds one of the ledger's own notes, in place of an earlier one with its name.
    pub(super) fn add_note(&mut self, cx: &mut Ctx<'_>, task: TaskId, name: &str, value: &str) {
        let mut note = Entry::new(task, name.to_owned(), EntryKind::Step, cx.at.now);
        note.content.value = Some(Payload::Inline(value.to_owned().into()));
        note.content.settled = Some(cx.at.now);
        self.append_entry(note, &mut cx.store.journal_blobs());
    }

    /// Marks the end of what a worker has written that did not check its replays.
    pub(in crate::shard) fn note_upgrade(&mut self, cx: &mut Ctx<'_>, task: &Task) {
        if self.has_begun(task) {
            self.add_note(cx, task.id, note::UPGRADED, "true");
        }
    }

    /// Records that a step without a result has failed, so that a replay which skips it diverges.
    pub(super) fn note_tried(&mut self, cx: &mut Ctx<'_>, task: &Task, step: &str) {
        let name = format!("{}{step}", note::TRIED);
        if task.run().has_safe_defaults() && self.entry(task.id, &name).is_none() {
            self.add_note(cx, task.id, &name, "true");
        }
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
