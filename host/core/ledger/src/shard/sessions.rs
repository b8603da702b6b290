//! The sessions of a shard, with their state and the lines of their unfinished turns. `turns` moves
//! the lines along.

mod cold;
mod key_parts;
mod lists;
mod records;
mod rewrites;
mod values;

use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use imbl::{OrdMap, OrdSet};

use quorate_types::session::{STATE_BYTES_MAX, STATE_KEYS_MAX, SessionId, StateChanges, TURNS_MAX};
use quorate_types::{Payload, RequestError, TaskId, Time};

pub(crate) use self::cold::Values;
pub(super) use self::cold::{value_memory, values_checksum};
pub(super) use self::key_parts::key_checksum;
pub(super) use self::lists::{StoredChanges, has_saved_list};
pub(crate) use self::records::{KeyStub, Place, Session, SessionRecord};
use self::rewrites::Rewrites;
pub(super) use self::values::Replaced;
use self::values::Size;
use super::blobs::Blobs;
use super::cold::ColdPacks;
use super::task::Task;
use super::transition::Transition;
use crate::clock::ClockOffset;
use crate::kv::Kv;
use crate::limits::{BUSY_RETRY_MS, check_payload};
use crate::maps::count_down;
use crate::set_hash::SetHash;
use crate::snapshot_parts::PartsBuilder;
use crate::stores::{Store, Usage};

/// The memory of a shard's sessions with their inline state. Growth beyond it gets `Full`.
pub(super) const MEMORY_MAX: u64 = if cfg!(test) { 2 << 20 } else { 1 << 30 };
/// Once sessions move to disk, these come first: new sessions are refused at `MEMORY_MAX`, and then
/// all new messages. The turns that were accepted by then have space for their changes.
const MESSAGES_MEMORY_MAX: u64 = MEMORY_MAX / 8 * 9;
const CHANGES_MEMORY_MAX: u64 = MEMORY_MAX * 2;
/// The memory of a session and of a value, apart from their text. They decide admission, so they
/// can change only with a feature level.
const SESSION_OVERHEAD_BYTES: u64 = 400;
const VALUE_OVERHEAD_BYTES: u64 = 160;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Sessions {
    records: OrdMap<SessionId, Arc<Session>>,
    values: OrdMap<(SessionId, Arc<str>), Arc<Payload>>,
    /// By whether they are displaced, and then by their first stored key.
    key_stubs: OrdMap<(SessionId, bool, Arc<str>), Arc<KeyStub>>,
    uses_disk: bool,
    pub(crate) rewrites: Rewrites,
    // The remaining fields are derived from those and from the tasks.
    sum: SetHash,
    memory: u64,
    inline_memory: u64,
    packs: ColdPacks,
    /// The sessions with shared parts on disk, by the current turn that waits for it.
    waking: OrdSet<(TaskId, SessionId)>,
    /// The unfinished turns, and their number.
    lines: OrdSet<(SessionId, Place)>,
    lengths: OrdMap<SessionId, u64>,
    /// The sessions that refuse clients' messages.
    full: OrdSet<SessionId>,
    /// The sessions without a current turn, by the time of their next turn, or else of their expiry.
    timers: OrdSet<(Time, SessionId)>,
}

/// A delayed turn takes its place when it is due, so it holds back no other until then.
pub(crate) fn place_of(task: &Task, offset: ClockOffset) -> Place {
    (task.start_time(offset).max(task.created), task.id)
}

/// Reads.
impl Sessions {
    pub(crate) fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    pub(crate) fn get(&self, id: &SessionId) -> Option<&Session> {
        self.records.get(id).map(Arc::as_ref)
    }

    /// An equal id that shares the memory of the session's own.
    pub(super) fn shared_id(&self, id: &SessionId) -> SessionId {
        self.get(id).map_or(id, |session| &session.id).clone()
    }

    pub(crate) fn after(&self, id: SessionId) -> impl Iterator<Item = &Session> {
        let later = self.records.range((Bound::Excluded(id), Bound::Unbounded));
        later.map(|(_id, session)| &**session)
    }

    pub(crate) fn value(&self, id: &SessionId, key: &str) -> Option<&Payload> {
        self.values.get(&(id.clone(), Arc::from(key))).map(Arc::as_ref)
    }

    /// A session's values after a key, in order.
    pub(crate) fn values<'a>(
        &'a self,
        id: &'a SessionId,
        after: &str,
    ) -> impl Iterator<Item = (&'a str, &'a Payload)> + use<'a> {
        let start = Bound::Excluded((id.clone(), Arc::<str>::from(after)));
        let later = self.values.range((start, Bound::Unbounded));
        let own = later.take_while(move |((session, _key), _value)| session == id);
        own.map(|((_session, key), value)| (&**key, &**value))
    }

    /// A session's unfinished turns, in order.
    pub(crate) fn line<'a>(&'a self, id: &'a SessionId) -> impl Iterator<Item = Place> + 'a {
        let later = self.lines.range((id.clone(), (Time::ZERO, TaskId(0)))..);
        later.take_while(move |(session, _place)| session == id).map(|(_session, place)| *place)
    }

    /// The turns of a namespace that are not due yet.
    pub(super) fn delayed_in(&self, namespace: &str, now: Time) -> Vec<Place> {
        let later =
            self.lines.range((SessionId::new(namespace, "", ""), (Time::ZERO, TaskId(0)))..);
        let own = later.take_while(|(session, _place)| session.namespace() == namespace);
        own.map(|(_session, place)| *place).filter(|(due, _turn)| *due > now).collect()
    }

    pub(crate) fn head(&self, id: &SessionId) -> Option<Place> {
        let (session, place) = self.lines.get_next(&(id.clone(), (Time::ZERO, TaskId(0))))?;
        (session == id).then_some(*place)
    }

    pub(crate) fn length(&self, id: &SessionId) -> u64 {
        self.lengths.get(id).copied().unwrap_or(0)
    }

    pub(crate) fn full(&self) -> impl Iterator<Item = &Session> {
        self.full.iter().filter_map(|id| self.get(id))
    }

    pub(super) fn next_due(&self) -> Option<&(Time, SessionId)> {
        self.timers.get_min()
    }

    pub(crate) fn record_count(&self) -> usize {
        usize::from(self.uses_disk) + self.records.len() + self.values.len() + self.key_stubs.len()
    }

    pub(crate) fn records(&self) -> impl Iterator<Item = SessionRecord> {
        let values = self.values.iter().map(|((session, key), value)| {
            SessionRecord::Value(session.clone(), Arc::clone(key), Arc::clone(value))
        });
        let sessions = self.records.values().cloned().map(SessionRecord::Session);
        let stubs = self.key_stubs.values().cloned().map(SessionRecord::KeyStub);

        let uses_disk = self.uses_disk.then_some(SessionRecord::UsesDisk);
        uses_disk.into_iter().chain(sessions).chain(values).chain(stubs)
    }

    /// Like [`Self::records`], for a snapshot.
    pub(crate) fn write_records(&self, out: &mut PartsBuilder) {
        out.push_all(self.uses_disk.then_some(SessionRecord::UsesDisk));
        out.push_table(&self.records, |_id, session| SessionRecord::Session(Arc::clone(session)));
        out.push_table(&self.values, |(session, key), value| {
            SessionRecord::Value(session.clone(), Arc::clone(key), Arc::clone(value))
        });
        out.push_table(&self.key_stubs, |_place, stub| SessionRecord::KeyStub(Arc::clone(stub)));
    }

    pub(super) const fn sum(&self) -> SetHash {
        self.sum
    }

    pub(super) fn recompute_sum(&self) -> SetHash {
        self.records().map(SessionRecord::hash).collect()
    }
}

/// Limits. A session counts as one key of its namespace, and so does each key of its state.
impl Sessions {
    pub(crate) fn usage(&self, events_memory: u64) -> [Usage; 2] {
        [
            Store::SessionBytes.usage(self.memory, MEMORY_MAX),
            Store::SessionEventBytes.usage(events_memory, MEMORY_MAX),
        ]
    }

    /// Checks that a session can take another turn, or can be created.
    pub(crate) fn check_turn(
        &self,
        id: &SessionId,
        turns_max: u64,
        kv: &Kv,
    ) -> Result<(), RequestError> {
        if self.length(id) >= turns_max {
            let what = format!("the line of session `{id}` ({turns_max} turns)");
            return Err(RequestError::Busy { what, retry_after_ms: BUSY_RETRY_MS });
        }
        if self.records.contains_key(id) {
            return Ok(());
        }
        let growth = Size { keys: 1, bytes: 0, memory: SESSION_OVERHEAD_BYTES };
        self.check_growth(id, growth, MEMORY_MAX, kv)
    }

    /// Like [`Self::check_turn`], for a task's messages to sessions of one namespace. Those get twice
    /// the limit, because a full line may move only once its turn has sent.
    pub(crate) fn check_sends(
        &self,
        ids: &BTreeSet<SessionId>,
        kv: &Kv,
    ) -> Result<(), RequestError> {
        let mut founded = 0;
        for id in ids {
            self.check_turn(id, 2 * TURNS_MAX, kv)?;
            founded += u64::from(self.get(id).is_none());
            kv.check_state_caps(id.namespace(), founded, 0)?;
        }
        Ok(())
    }

    /// Checks that the shard has memory for another message, given that of its sessions' events.
    pub(crate) fn check_message(&self, events_memory: u64) -> Result<(), RequestError> {
        if self.uses_disk && (self.memory > MESSAGES_MEMORY_MAX || events_memory > MEMORY_MAX) {
            return Err(RequestError::Full {
                what: "the shard's memory for sessions".to_owned(),
                next: "let waiting turns end, remove failed turns or sessions, or free disk space"
                    .to_owned(),
            });
        }
        Ok(())
    }

    /// Checks changes to a session's state. Those that only shrink it always pass.
    pub(super) fn check_changes(
        &self,
        id: &SessionId,
        changes: &StateChanges,
        kv: &Kv,
    ) -> Result<(), RequestError> {
        let session = self.get(id).ok_or_else(|| id.not_found())?;
        assert!(session.cold.is_empty(), "a turn of session {id} ran without its state");

        let mut removed = Size::default();
        let mut added = Size::default();
        for (key, value) in changes {
            value.iter().try_for_each(|value| check_payload("a value of the state", value))?;
            removed = removed.with(key, self.value(id, key));
            removed = self.key_stub(id, key).map_or(removed, |stub| removed + stub.size());
            added = added.with(key, value.as_ref());
        }

        let keys = session.state_keys - removed.keys + added.keys;
        if keys > STATE_KEYS_MAX {
            let reason = format!("the state has {keys} keys; the limit is {STATE_KEYS_MAX}");
            return Err(RequestError::Invalid(reason));
        }
        let got = session.state_bytes - removed.bytes + added.bytes;
        if got > STATE_BYTES_MAX {
            let what = "the state".to_owned();
            return Err(RequestError::TooLarge { what, got, limit: STATE_BYTES_MAX });
        }

        let growth = Size {
            keys: added.keys.saturating_sub(removed.keys),
            bytes: added.bytes.saturating_sub(removed.bytes),
            memory: added.memory.saturating_sub(removed.memory),
        };
        let memory_max = if self.uses_disk { CHANGES_MEMORY_MAX } else { MEMORY_MAX };
        self.check_growth(id, growth, memory_max, kv)
    }

    fn check_growth(
        &self,
        id: &SessionId,
        growth: Size,
        memory_max: u64,
        kv: &Kv,
    ) -> Result<(), RequestError> {
        if growth.memory > 0 && self.memory + growth.memory > memory_max {
            return Err(RequestError::Full {
                what: "the shard's memory for sessions".to_owned(),
                next: "remove sessions, or give them an idle expiry".to_owned(),
            });
        }
        kv.check_state_caps(id.namespace(), growth.keys.into(), growth.bytes)
    }
}

/// Changes.
impl Sessions {
    pub(super) fn on_transition(&mut self, transition: &Transition<'_>) {
        let key = |task: Option<&Task>| {
            let task = task?;
            let session = task.spec.session().filter(|_session| task.finished().is_none())?;
            Some((session.clone(), place_of(task, transition.offset)))
        };
        match (key(transition.before), key(transition.after)) {
            (None, Some(key)) => self.retime(&key.0.clone(), |sessions| {
                *sessions.lengths.entry(key.0.clone()).or_default() += 1;
                if sessions.length(&key.0) == TURNS_MAX {
                    sessions.full.insert(key.0.clone());
                }
                sessions.lines.insert(key);
            }),
            (Some(key), None) => self.retime(&key.0, |sessions| {
                if sessions.length(&key.0) == TURNS_MAX {
                    sessions.full.remove(&key.0);
                }
                count_down(&mut sessions.lengths, &key.0);
                sessions.lines.remove(&key);
            }),
            (Some(old), Some(new)) if old != new => self.retime(&old.0, |sessions| {
                sessions.lines.remove(&old);
                sessions.lines.insert(new);
            }),
            (Some(_), Some(_)) | (None, None) => {}
        }
    }

    /// Adds a session that the shard lacks.
    pub(super) fn insert(&mut self, session: Arc<Session>, kv: &mut Kv) {
        self.memory += SESSION_OVERHEAD_BYTES + session.id.as_str().len() as u64;
        kv.count_state(session.id.namespace(), 1, 0, true);
        self.count_stubs(&session, kv);
        self.store(session);
    }

    /// Changes a session's record, if it exists.
    pub(super) fn update(&mut self, id: &SessionId, change: impl FnOnce(&mut Session)) {
        let Some(before) = self.get(id) else { return };
        let mut session = before.clone();
        change(&mut session);
        if session != *before {
            self.store(Arc::new(session));
        }
    }

    fn store(&mut self, session: Arc<Session>) {
        let id = session.id.clone();
        self.sum.add(SessionRecord::Session(Arc::clone(&session)).hash());
        self.retime(&id, |sessions| {
            let before = sessions.records.insert(id.clone(), Arc::clone(&session));
            sessions.reindex_stubs(before.as_deref(), &session);
            if let Some(before) = before {
                sessions.sum.remove(SessionRecord::Session(before).hash());
            }
        });
    }

    /// Removes a session that has no unfinished turn. Returns the number of records removed.
    pub(super) fn remove(&mut self, id: &SessionId, blobs: &mut Blobs, kv: &mut Kv) -> usize {
        assert_eq!(self.length(id), 0, "session {id} was removed before its turns ended");
        let records = self.record_count();

        for stub in self.get(id).map(|session| session.cold.clone()).unwrap_or_default() {
            self.drop_stub(id, &stub, kv);
        }
        self.drop_key_stubs(id, kv);
        let deletions = self.values(id, "").map(|(key, _value)| (key.to_owned(), None)).collect();
        self.replace_values(id, deletions, blobs, kv);
        self.rewrites.note_removal(id);

        self.retime(id, |sessions| {
            let Some(session) = sessions.records.remove(id) else { return };
            sessions.sum.remove(SessionRecord::Session(session).hash());
            sessions.memory -= SESSION_OVERHEAD_BYTES + id.as_str().len() as u64;
            kv.count_state(id.namespace(), 1, 0, false);
        });
        records - self.record_count()
    }

    pub(super) fn restore(&mut self, record: SessionRecord, blobs: &mut Blobs, kv: &mut Kv) {
        match record {
            SessionRecord::Session(mut session) => {
                self.share_keys(Arc::make_mut(&mut session));
                self.insert(session, kv);
            }
            SessionRecord::Value(id, key, value) => {
                self.count(&id, Size::default().with(&key, Some(&value)), Size::default(), kv);
                self.replace_value(&self.shared_id(&id), key, Some(value), blobs);
            }
            SessionRecord::KeyStub(stub) => self.insert_key_stub(Arc::unwrap_or_clone(stub), kv),
            SessionRecord::UsesDisk => self.use_disk(),
        }
    }

    fn due(&self, id: &SessionId) -> Option<Time> {
        let session = self.get(id).filter(|session| session.current.is_none())?;
        let idle = (session.idle_ms > 0).then(|| Duration::from_millis(session.idle_ms));
        self.head(id).map(|(due, _turn)| due).or(idle.map(|idle| session.active + idle))
    }

    /// Makes a change to a session's record or line, and moves its timer.
    fn retime(&mut self, id: &SessionId, change: impl FnOnce(&mut Self)) {
        let before = self.due(id);
        change(self);

        let after = self.due(id);
        if before != after {
            let id = self.shared_id(id);
            before.iter().for_each(|due| _ = self.timers.remove(&(*due, id.clone())));
            self.timers.extend(after.map(|due| (due, id)));
        }
    }
}
