//! Saves: a turn's changes to its session's state that stay even if the turn does not complete.
//!
//! The journal has the latest value of each saved key in an entry that reads leave out, and one
//! marker with the position of the latest save. When the turn fails, those entries and the session
//! exchange their values. A retry exchanges them back, so it reads the state from before the saves.

use quorate_types::session::{StateChanges, check_state_key};
use quorate_types::workflow::{EntryContent, EntryKind, JournalWrite, NewEntry, note};
use quorate_types::{Payload, RequestError, TaskId};

use super::records::Entry;
use super::table::Journals;
use crate::shard::context::Ctx;
use crate::shard::task::Task;

/// `$saved/KEY`: the key's saved value. Without a value, the key is deleted.
pub(super) const SAVED: &str = "$saved/";

impl Journals {
    pub(in crate::shard) fn saves(
        &self,
        task: TaskId,
    ) -> impl Iterator<Item = (&str, Option<&Payload>)> {
        self.with_prefix(task, SAVED).filter_map(|Entry { content, .. }| {
            Some((content.name.strip_prefix(SAVED)?, content.value.as_ref()))
        })
    }

    pub(in crate::shard) fn saved_changes(&self, task: TaskId) -> StateChanges {
        self.saves(task).map(|(key, value)| (key.to_owned(), value.cloned())).collect()
    }

    /// Whether a later save is stored, as when a replay passes an earlier one.
    fn is_outdated(&self, task: TaskId, name: &str) -> bool {
        let marker = self.with_prefix(task, note::SAVE).next();
        let latest = marker.and_then(|marker| note::save_position(&marker.content.name));
        note::save_position(name) < latest
    }

    /// Checks that the session could take all saves of the turn, with those of this write.
    pub(super) fn check_saves(
        &self,
        cx: &Ctx<'_>,
        task: &Task,
        write: &JournalWrite,
    ) -> Result<(), RequestError> {
        let mut new = StateChanges::new();
        for NewEntry { name, content, .. } in &write.entries {
            let EntryContent::Save(changes) = content else { continue };
            if task.spec.session().is_none() {
                return Err(RequestError::Invalid("only a turn of a session has state".to_owned()));
            }

            changes.keys().try_for_each(|key| check_state_key(key))?;
            if !self.is_outdated(task.id, name) {
                new.extend(changes.clone());
            }
        }
        let Some(session) = task.spec.session().filter(|_session| !new.is_empty()) else {
            return Ok(());
        };

        let replaced = self.saves(task.id).filter(|(key, _value)| new.contains_key(*key));
        let replaced = replaced.filter_map(|(_key, value)| value);
        cx.check_blob_cap(&task.spec.namespace, new.values().flatten(), replaced)?;

        let mut all = self.saved_changes(task.id);
        all.extend(new);
        cx.store.sessions().check_changes(session, &all, cx.kv)
    }

    /// Stores a checked save, unless it is outdated.
    pub(super) fn save(&mut self, cx: &mut Ctx<'_>, task: TaskId, name: String, new: StateChanges) {
        new.values().flatten().for_each(|value| cx.note_state(value));
        if self.is_outdated(task, &name) {
            return;
        }

        self.store_saves(cx, task, new);
        self.drop_notes(task, note::SAVE, &mut cx.store.journal_blobs());
        self.append_note(cx, task, name, Some(Payload::default()));
    }

    fn store_saves(&mut self, cx: &mut Ctx<'_>, task: TaskId, saves: StateChanges) {
        for (key, value) in saves {
            self.append_note(cx, task, format!("{SAVED}{key}"), value);
        }
    }

    fn append_note(
        &mut self,
        cx: &mut Ctx<'_>,
        task: TaskId,
        name: String,
        value: Option<Payload>,
    ) {
        let mut entry = Entry::new(task, name, EntryKind::Step, cx.at.now);
        entry.content.settled = Some(cx.at.now);
        entry.content.value = value;
        self.append_entry(entry, &mut cx.store.journal_blobs());
    }

    /// Hands the saves of a turn that has just ended to its session.
    pub(in crate::shard) fn end_saves(&mut self, cx: &mut Ctx<'_>, task: &Task) {
        // A completion has committed them with its own changes.
        let is_completed = task.result().is_some();
        if !is_completed && !cx.faults.injected().saves_dropped {
            self.exchange_saves(cx, task);
        }

        // Only a retry needs the earlier values.
        if is_completed || task.is_stopped() {
            self.drop_notes(task.id, SAVED, &mut cx.store.journal_blobs());
        }
    }

    /// Exchanges the values in a turn's journal with those of its session. The limits were checked
    /// when the turn saved them, and refusing them now would lose them.
    pub(in crate::shard) fn exchange_saves(&mut self, cx: &mut Ctx<'_>, task: &Task) {
        let saves = self.saved_changes(task.id);
        let Some(session) = task.spec.session().filter(|_session| !saves.is_empty()) else {
            return;
        };

        let stored = |key: &String| (key.clone(), cx.store.sessions().value(session, key).cloned());
        let before = saves.keys().map(stored).collect();
        cx.store.change_state(session, saves, cx.kv);
        self.store_saves(cx, task.id, before);
    }
}
