//! A second interruption, for a cancel that has just missed its compensation.
//!
//! A handler may get a signal, leave the block that compensates, and be interrupted at its next
//! step. If that step was to refund a payment, neither it nor the compensation runs. Nothing that is
//! recorded depends on the signal yet, so the cancel can still come first: the signal moves behind
//! it, and the next attempt is interrupted where it waited.
//!
//! Only the worker knows when its handler got a signal that had arrived early, so the worker names
//! the wait, in the note `$last-wait/NAME`.

use quorate_types::TaskId;
use quorate_types::workflow::{ENTRY_CANCEL, ENTRY_INTERRUPTED, EntryKind, note};

use super::records::Entry;
use super::saves::SAVED;
use super::table::Journals;
use crate::shard::context::Ctx;
use crate::shard::task::Task;

/// The notes of effects and decisions that a later attempt has to reach again.
const BINDING_NOTES: [&str; 5] = [note::SAVE, SAVED, note::ABORTED, note::TIMER, note::ONCE];

impl Journals {
    /// Call this when an interrupted handler ends its run. Returns whether the run is to be
    /// interrupted once more instead, at its last wait.
    pub(in crate::shard) fn return_to_last_wait(
        &mut self,
        cx: &mut Ctx<'_>,
        task: &mut Task,
    ) -> bool {
        let id = task.id;
        let Some(wait) = self.last_wait(id).cloned() else { return false };
        let seq = wait.content.seq;
        let is_binding = |entry: &Entry| {
            BINDING_NOTES.iter().any(|prefix| entry.content.name.starts_with(prefix))
        };
        if task.run().failing.is_some()
            || self.has_reacted(id)
            || self.entries(id, seq).any(is_binding)
            || cx.streams.has_stored_since(task, seq)
        {
            return false;
        }

        // A replay that skips a tried step would diverge. The step's `$doubt/` stays.
        let blobs = &mut cx.store.journal_blobs();
        for prefix in [note::LAST_WAIT, note::TRIED, note::RUNNING, note::RETRY] {
            self.drop_notes(id, prefix, blobs);
        }
        self.drop_entry(id, ENTRY_INTERRUPTED, blobs);

        let name = wait.content.name.clone();
        self.append_entry(wait, blobs);
        self.add_note(cx, id, note::REWOUND, &name);
        self.reset_overdue(cx, task);
        task.undo_interruption();
        true
    }

    /// The wait that `$last-wait/` names, if it settled before the cancel.
    fn last_wait(&self, id: TaskId) -> Option<&Entry> {
        let note = self.with_prefix(id, note::LAST_WAIT).next()?;
        let name = note.content.name.strip_prefix(note::LAST_WAIT)?;
        let cancel = self.entry(id, ENTRY_CANCEL)?;

        self.entry(id, name).filter(|Entry { content, .. }| {
            matches!(content.kind, EntryKind::Signal | EntryKind::Sleep)
                && content.settled.is_some()
                && content.seq < cancel.content.seq
        })
    }

    /// Whether the handler has added a step, a child or a wait since its interruption.
    fn has_reacted(&self, id: TaskId) -> bool {
        self.entry(id, ENTRY_INTERRUPTED).is_none_or(|Entry { content: mark, .. }| {
            self.entries(id, mark.seq).any(|Entry { content, .. }| {
                // An earlier child or wait also gets a higher `seq` when it settles.
                let is_new =
                    content.kind == EntryKind::Step || Some(content.created) >= mark.settled;
                content.is_from_handler() && is_new
            })
        })
    }
}
