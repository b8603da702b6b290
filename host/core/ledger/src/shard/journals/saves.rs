//! Saves: a turn's changes to its session's state that stay even if the turn does not complete.
//!
//! The journal has the latest value of each saved key in an entry that reads leave out, and one
//! marker with the position of the latest save. When the turn fails, those entries and the session
//! exchange their values. A retry exchanges them back, so it reads the state from before the saves.

use quorate_types::session::{StateAppends, StateChanges, check_state_keys};
use quorate_types::state_list::segment_prefix;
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
        let mut all: Option<StateChanges> = None;
        for NewEntry { name, content, .. } in &write.entries {
            let EntryContent::Save(changes, appends) = content else { continue };
            let Some(session) = task.spec.session() else {
                return Err(RequestError::Invalid("only a turn of a session has state".to_owned()));
            };

            check_state_keys(changes, appends)?;
            let new = cx.store.sessions().stored_changes(session, changes, appends);
            if !new.keys.is_empty() && !self.is_outdated(task.id, name) {
                new.replace_in(all.get_or_insert_with(|| self.saved_changes(task.id)));
            }
        }
        let Some((session, all)) = task.spec.session().zip(all) else { return Ok(()) };

        let earlier = self.saved_changes(task.id);
        let added = differing(&all, &earlier);
        cx.check_blob_cap(&task.spec.namespace, added, differing(&earlier, &all))?;
        cx.store.sessions().check_changes(session, &all, cx.kv)
    }

    /// Stores a checked save, unless it is outdated.
    pub(super) fn save(
        &mut self,
        cx: &mut Ctx<'_>,
        task: &Task,
        name: String,
        changes: &StateChanges,
        appends: &StateAppends,
    ) {
        changes.values().flatten().chain(appends.values()).for_each(|value| cx.note_state(value));
        let Some(session) = task.spec.session() else { return };
        if self.is_outdated(task.id, &name) {
            return;
        }

        let new = cx.store.sessions().stored_changes(session, changes, appends);
        for key in &new.keys {
            let blobs = &mut cx.store.journal_blobs();
            self.drop_entry(task.id, &format!("{SAVED}{key}"), blobs);
            self.drop_notes(task.id, &format!("{SAVED}{}", segment_prefix(key)), blobs);
        }
        self.store_saves(cx, task.id, new.values);

        self.drop_notes(task.id, note::SAVE, &mut cx.store.journal_blobs());
        self.append_note(cx, task.id, name, Some(Payload::default()));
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

/// The values that the other changes lack.
fn differing<'a>(
    changes: &'a StateChanges,
    other: &'a StateChanges,
) -> impl Iterator<Item = &'a Payload> + Clone {
    let differing = changes.iter().filter(|(key, value)| other.get(*key) != Some(value));
    differing.filter_map(|(_key, value)| value.as_ref())
}
