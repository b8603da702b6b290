//! Takes a journal back to the time before one of its entries, so that a retry repeats that entry.

use std::sync::Arc;
use std::time::Duration;

use quorate_types::error::stored::names_failed_step;
use quorate_types::workflow::{ENTRY_INTERRUPTED, EntryKind, JournalEntry, note};
use quorate_types::{RequestError, TaskId};

use super::records::Entry;
use super::saves::SAVED;
use super::table::Journals;
use crate::limits::clip;
use crate::shard::context::Ctx;
use crate::shard::streams::stream_of;
use crate::shard::task::Task;

/// A step's start is derived from its duration, which the worker rounds to milliseconds.
const ROUNDING: Duration = Duration::from_millis(1);

/// Whether `entry` began once `from` had settled, so that it may depend on the outcome.
fn began_after(entry: &Entry, from: &JournalEntry) -> bool {
    let Some(settled) = from.settled else { return false };
    entry.began_after.map_or_else(
        || entry.content.seq > from.seq && entry.content.created + ROUNDING >= settled,
        |seq| seq >= from.seq,
    )
}

/// Whether a retry from `from` removes this entry. A signal's value came from outside, so it stays,
/// code that has been patched must not take its old path again, saves are never undone, and a step
/// that may run only once must be named to run again.
fn is_forgotten(entry: &Entry, from: &JournalEntry) -> bool {
    let JournalEntry { name, kind, .. } = &entry.content;
    let is_kept = matches!(kind, EntryKind::Dependency | EntryKind::Cancel)
        || is_received_signal(entry)
        || [note::PATCH, note::SAVE, SAVED, note::EVENTS, note::ONCE]
            .iter()
            .any(|prefix| name.starts_with(prefix));
    !is_kept && (*name == from.name || began_after(entry, from))
}

fn is_received_signal(entry: &Entry) -> bool {
    entry.content.kind == EntryKind::Signal && entry.content.value.is_some()
}

impl Journals {
    /// Forgets the entry `name` and what began after it, and cancels the forgotten children.
    pub(in crate::shard) fn rewind(
        &mut self,
        cx: &mut Ctx<'_>,
        task: &Task,
        name: &str,
    ) -> Result<(), RequestError> {
        let id = task.id;
        let stored = self.entry(id, name).map(|entry| &entry.content);
        let Some(from) = stored.filter(|entry| entry.is_from_handler()).cloned() else {
            if self.forget_tries(cx, task, name) {
                self.add_note(cx, id, note::REWOUND, name);
                return Ok(());
            }

            // An earlier retry has forgotten the step, apart from its start.
            if self.entry(id, &format!("{}{name}", note::ONCE)).is_some() {
                self.add_note(cx, id, note::REWOUND, name);
                return Ok(());
            }

            // Such a failure was never recorded, so any retry starts there.
            let is_failing = task.run().failing.as_ref().is_some_and(|it| it.step == name);
            let error = task.progress().error.as_deref();
            if is_failing || error.is_some_and(|it| names_failed_step(it, name)) {
                return Ok(());
            }
            return Err(RequestError::Invalid(clip(format!(
                "the journal of task {id} has no step `{name}`; `quorate task journal {id}` lists them"
            ))));
        };

        let forgotten = self.entries(id, 0).filter(|entry| is_forgotten(entry, &from));
        let forgotten: Vec<_> =
            forgotten.map(|it| (it.content.name.clone(), it.content.task)).collect();
        for (other, child) in forgotten.iter().filter(|(other, _child)| other != name) {
            if let Some(child) = child {
                Self::check_forgotten_child(cx, task, other, *child)?;
            }
        }

        for (name, child) in forgotten {
            self.drop_entry(id, &name, &mut cx.store.journal_blobs());
            self.drop_entry(id, &format!("{}{name}", note::TIMER), &mut cx.store.journal_blobs());
            self.forget_tries(cx, task, &name);
            if cx.faults.injected().start_forgotten {
                self.forget_start(cx, id, &name);
            }
            if let Some(child) = child {
                self.stop_keeping(cx, child);
                let compensates = task.run().has_safe_defaults();
                self.cancel(cx, child, compensates, "its parent was retried from an earlier step");
            }
        }
        self.forget_waits_after(cx, id, &from);
        if task.run().has_safe_defaults() {
            // Otherwise code that no longer waits for this signal could never continue the run.
            let named = self.entry(id, name).filter(|entry| is_received_signal(entry)).cloned();
            named.into_iter().for_each(|signal| self.make_early(cx, signal));
        }
        cx.streams.rewind(task, from.seq);
        self.forget_event_hashes(cx, task);
        for prefix in [note::RUNNING, note::RETRY, note::DIVERGED] {
            self.drop_notes(id, prefix, &mut cx.store.journal_blobs());
        }

        self.add_note(cx, id, note::REWOUND, name);
        Ok(())
    }

    /// Forgets that a step was tried. Returns whether the journal had a note of it.
    fn forget_tries(&mut self, cx: &mut Ctx<'_>, task: &Task, step: &str) -> bool {
        if !task.run().has_safe_defaults() {
            return false;
        }

        let mut names = vec![format!("{}{step}", note::TRIED), format!("{}{step}", note::RUNNING)];
        names.retain(|name| self.entry(task.id, name).is_some());
        names.iter().for_each(|name| self.drop_entry(task.id, name, &mut cx.store.journal_blobs()));
        !names.is_empty()
    }

    /// Forgets what a graceful cancel has left in the journal, when a retry undoes it. The handler
    /// will not ask for the waits of its compensation, which would count as a divergence.
    pub(super) fn forget_interruption(&mut self, cx: &mut Ctx<'_>, id: TaskId) {
        for prefix in [note::ABORTED, note::DOUBT, note::LAST_WAIT, note::OVERDUE] {
            self.drop_notes(id, prefix, &mut cx.store.journal_blobs());
        }
        let Some(mark) = self.entry(id, ENTRY_INTERRUPTED).map(|it| it.content.clone()) else {
            return;
        };

        let is_wait = |it: &&Entry| matches!(it.content.kind, EntryKind::Signal | EntryKind::Sleep);
        let waits = self.entries(id, mark.seq).filter(is_wait).filter(|it| is_forgotten(it, &mark));
        let names: Vec<_> = waits.map(|it| it.content.name.clone()).collect();
        names.iter().for_each(|name| self.drop_entry(id, name, &mut cx.store.journal_blobs()));
        self.forget_waits_after(cx, id, &mark);
    }

    /// Forgets the hashes of the events that the task will emit again.
    fn forget_event_hashes(&mut self, cx: &mut Ctx<'_>, task: &Task) {
        let stream = cx.streams.get(&stream_of(task));
        let kept = stream.map_or(0, |stream| stream.stored_outside_steps(task.id));
        let first_of = |name: &str| name.strip_prefix(note::EVENTS)?.parse::<u64>().ok();

        let notes = self.with_prefix(task.id, note::EVENTS).map(|it| it.content.name.clone());
        let names: Vec<_> = notes.filter(|name| first_of(name) >= Some(kept)).collect();
        names.iter().for_each(|name| self.drop_entry(task.id, name, &mut cx.store.journal_blobs()));
    }

    /// Turns the kept signals into early ones. Otherwise they would show the handler that an earlier
    /// attempt got further, and `patched` would be false on the way there.
    fn forget_waits_after(&mut self, cx: &mut Ctx<'_>, id: TaskId, from: &JournalEntry) {
        let is_later = |entry: &&Entry| is_received_signal(entry) && began_after(entry, from);
        let signals: Vec<Entry> = self.entries(id, 0).filter(is_later).cloned().collect();
        signals.into_iter().for_each(|signal| self.make_early(cx, signal));
    }

    fn make_early(&mut self, cx: &mut Ctx<'_>, mut signal: Entry) {
        signal.content.created = signal.content.settled.unwrap_or(signal.content.created);
        self.store_entry(Arc::new(signal), &mut cx.store.journal_blobs());
    }
}
