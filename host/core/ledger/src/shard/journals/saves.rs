//! Saves: a turn's changes to its session's state that stay even if the turn does not complete.
//!
//! The journal has the latest value of each saved key in an entry that reads leave out, and one
//! marker with the position of the latest save. When the turn fails, those entries and the session
//! exchange their values. A retry exchanges them back, so it reads the state from before the saves.
//! Earlier values that are on disk stay there, and their stubs are *displaced* in the meantime.

use quorate_types::session::{SessionId, StateAppends, StateChanges, check_state_keys};
use quorate_types::state_list::segment_prefix;
use quorate_types::workflow::{
    EntryContent, EntryKind, JournalWrite, NewEntry, SaveExtension, note,
};
use quorate_types::{Payload, RequestError, TaskId};

use super::records::Entry;
use super::table::Journals;
use crate::limits::clip;
use crate::shard::context::Ctx;
use crate::shard::sessions::{Replaced, Sessions, StoredChanges, has_saved_list};
use crate::shard::task::Task;

/// `$saved/KEY`: the key's saved value. Without a value, the key is deleted.
pub(super) const SAVED: &str = "$saved/";

/// A save's place in the journal, and its number there.
type Position = (u64, u64);

/// An entry of a write that saves the state.
pub(super) struct Save<'a> {
    name: &'a str,
    changes: &'a StateChanges,
    appends: &'a StateAppends,
    extends: Option<&'a SaveExtension>,
}

impl<'a> Save<'a> {
    pub(super) fn of(new: &'a NewEntry) -> Option<Self> {
        let EntryContent::Save(changes, appends) = &new.content else { return None };
        Some(Self { name: &new.name, changes, appends, extends: new.extends.as_deref() })
    }

    fn position(&self) -> Option<Position> {
        note::save_position(self.name)
    }

    /// A replay passes earlier saves. It may replace the latest one, but a repeated request must not
    /// extend a list twice.
    fn is_outdated(&self, latest: Option<Position>) -> bool {
        if self.extends.is_some() { self.position() <= latest } else { self.position() < latest }
    }

    /// `follows` is the save before this one, which has left the changes `saved`.
    fn check_extension(
        &self,
        follows: Option<Position>,
        saved: &StateChanges,
    ) -> Result<(), RequestError> {
        let Some(SaveExtension { save, keys }) = self.extends else { return Ok(()) };
        let invalid = |cause: String| {
            Err(RequestError::Invalid(format!(
                "the save `{}` extends {cause}; send all of the turn's items without `extends`",
                self.name
            )))
        };

        if follows.is_none() || note::save_position(save) != follows {
            return invalid(format!("`{}`, which is not the latest save", clip(save.clone())));
        }
        let is_extensible =
            |key: &&String| self.appends.contains_key(*key) && has_saved_list(saved, key);
        keys.iter().find(|key| !is_extensible(key)).map_or(Ok(()), |key| {
            invalid(format!("`{}`, which is no saved list or not in `append`", clip(key.clone())))
        })
    }

    fn stored_changes(
        &self,
        sessions: &Sessions,
        session: &SessionId,
        saved: &StateChanges,
    ) -> StoredChanges {
        let is_extended = |key: &String| self.extends.is_some_and(|it| it.keys.contains(key));
        let (extended, whole): (Vec<_>, Vec<_>) =
            self.appends.iter().partition(|(key, _items)| is_extended(key));

        let mut new = sessions.stored_changes(session, self.changes, whole);
        for (key, items) in extended {
            new.extend(saved, key, items);
        }
        new
    }
}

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

    fn latest_save(&self, task: TaskId) -> Option<Position> {
        let marker = self.with_prefix(task, note::SAVE).next()?;
        note::save_position(&marker.content.name)
    }

    /// Checks that the session could take all saves of the turn, with those of this write.
    pub(super) fn check_saves(
        &self,
        cx: &Ctx<'_>,
        task: &Task,
        write: &JournalWrite,
    ) -> Result<(), RequestError> {
        let stored = self.latest_save(task.id);
        let mut previous = stored;
        let mut is_ordered = true;
        let mut all: Option<StateChanges> = None;
        for save in write.entries.iter().filter_map(Save::of) {
            let Some(session) = task.spec.session() else {
                return Err(RequestError::Invalid("only a turn of a session has state".to_owned()));
            };
            check_state_keys(save.changes, save.appends)?;
            if save.is_outdated(stored) {
                continue;
            }

            is_ordered &= save.position() > previous || previous == stored;
            let follows = std::mem::replace(&mut previous, save.position()).filter(|_| is_ordered);
            if save.changes.is_empty() && save.appends.is_empty() {
                continue;
            }

            let all = all.get_or_insert_with(|| self.saved_changes(task.id));
            save.check_extension(follows, all)?;
            save.stored_changes(cx.store.sessions(), session, all).replace_in(all);
        }
        let Some((session, all)) = task.spec.session().zip(all) else { return Ok(()) };

        let earlier = self.saved_changes(task.id);
        let added = differing(&all, &earlier);
        cx.check_blob_cap(&task.spec.namespace, added, differing(&earlier, &all))?;
        cx.store.sessions().check_changes(session, &all, cx.kv)
    }

    /// Stores a checked save, unless it is outdated.
    pub(super) fn save(&mut self, cx: &mut Ctx<'_>, task: &Task, save: &Save<'_>) {
        let values = save.changes.values().flatten().chain(save.appends.values());
        values.for_each(|value| cx.note_state(value));
        let Some(session) = task.spec.session() else { return };
        if save.is_outdated(self.latest_save(task.id)) {
            return;
        }

        let new = save.stored_changes(cx.store.sessions(), session, &self.saved_changes(task.id));
        for key in &new.keys {
            let blobs = &mut cx.store.journal_blobs();
            self.drop_entry(task.id, &format!("{SAVED}{key}"), blobs);
            self.drop_notes(task.id, &format!("{SAVED}{}", segment_prefix(key)), blobs);
        }
        self.store_saves(cx, task.id, new.values);

        self.drop_notes(task.id, note::SAVE, &mut cx.store.journal_blobs());
        self.append_note(cx, task.id, save.name.to_owned(), Some(Payload::default()));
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
        let Some(session) = task.spec.session() else { return };
        // No earlier turn can be retried once this one has run.
        if task.progress().attempts > 0 {
            cx.store.sessions_mut().drop_displaced(session, cx.kv);
        }

        // A completion has committed them with its own changes.
        let is_completed = task.result().is_some();
        if !is_completed && !cx.faults.injected().saves_dropped {
            self.exchange_saves(cx, task);
        }

        // Only a retry needs the earlier values.
        if is_completed || task.is_stopped() {
            self.drop_notes(task.id, SAVED, &mut cx.store.journal_blobs());
        }
        if task.is_stopped() && task.progress().attempts > 0 {
            cx.store.sessions_mut().drop_displaced(session, cx.kv);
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
        cx.store.change_state(session, saves, Replaced::Exchanged, cx.kv);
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
