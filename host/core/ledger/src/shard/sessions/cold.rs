//! Moves *shared parts* of the state to packs, and back. Those have the values that are too small for
//! a [part of their own](super::key_parts), and below feature level 28 all values.
//!
//! Only a session without a current turn loses values to a pack, and a turn runs only once all shared
//! parts are back. So no change to the state ever meets such a stub. Values that are blobs stay,
//! because their references are small.

use std::sync::Arc;

use bytes::Bytes;

use quorate_types::session::SessionId;
use quorate_types::state_list::is_segment;
use quorate_types::{Payload, TaskId};

use super::records::ColdValues;
use super::{MEMORY_MAX, Session, SessionRecord, Sessions, Size, VALUE_OVERHEAD_BYTES};
use crate::kv::Kv;
use crate::shard::blobs::Blobs;
use crate::shard::cold::{ColdPacks, PackRef, checksum};

/// The content of a part of the state, in the order of the keys.
pub(crate) type Values = Vec<(String, Bytes)>;

/// The memory of a stub, apart from its keys. It decides admission, like the other overheads.
const STUB_OVERHEAD_BYTES: u64 = 150;
/// The sessions in which a stub looks for its keys.
const NEIGHBOURS_MAX: usize = 4;

pub(in crate::shard) fn values_checksum(id: &SessionId, values: &Values) -> u64 {
    checksum(values.iter().map(|(key, value)| {
        let value = Arc::new(Payload::Inline(value.clone()));
        SessionRecord::Value(id.clone(), key.as_str().into(), value).hash()
    }))
}

/// The memory of an inline value.
pub(in crate::shard) const fn value_memory(key: &str, value: &Bytes) -> u64 {
    (key.len() + value.len()) as u64 + VALUE_OVERHEAD_BYTES
}

impl ColdValues {
    fn size(&self) -> Size {
        let memory = (self.first.len() + self.last.len()) as u64 + STUB_OVERHEAD_BYTES;
        Size { keys: self.keys, bytes: self.bytes, memory }
    }
}

/// Reads.
impl Sessions {
    /// Whether this shard's sessions move to disk, so that its limits refuse new messages in
    /// place of dropping events and failing turns.
    pub(crate) const fn uses_disk(&self) -> bool {
        self.uses_disk
    }

    pub(crate) fn is_cold(&self, id: &SessionId) -> bool {
        self.get(id).is_some_and(|session| !session.cold.is_empty())
    }

    pub(crate) fn stub(&self, id: &SessionId, checksum: u64) -> Option<&ColdValues> {
        self.get(id)?.cold.iter().find(|stub| stub.place.checksum == checksum)
    }

    /// The sessions whose current turn waits for their state, oldest turn first.
    pub(crate) fn waking(&self) -> impl Iterator<Item = &SessionId> {
        self.waking.iter().map(|(_turn, id)| id)
    }

    /// Whether there is memory for a session's state. One that is partly back may always go on.
    pub(crate) fn may_thaw(&self, id: &SessionId) -> bool {
        self.inline_memory < MEMORY_MAX || self.inline_values(id).next().is_some()
    }

    pub(crate) const fn packs(&self) -> &ColdPacks {
        &self.packs
    }

    /// The memory of the inline values.
    pub(crate) const fn inline_memory(&self) -> u64 {
        self.inline_memory
    }

    /// The session of each value in memory, in order.
    pub(in crate::shard) fn with_values(&self) -> impl Iterator<Item = &SessionId> {
        self.values.keys().map(|(id, _key)| id)
    }

    pub(in crate::shard) fn inline_values<'a>(
        &'a self,
        id: &'a SessionId,
    ) -> impl Iterator<Item = (&'a str, &'a Bytes)> {
        self.values(id, "").filter_map(inline)
    }

    pub(in crate::shard) fn values_between(
        &self,
        id: &SessionId,
        first: &str,
        last: &str,
    ) -> Values {
        let from_first = self.value(id, first).map(|value| (first, value));
        let values = from_first.into_iter().chain(self.values(id, first));
        let within = values.take_while(|(key, _value)| *key <= last).filter_map(inline);
        within.map(|(key, value)| (key.to_owned(), value.clone())).collect()
    }
}

/// Changes.
impl Sessions {
    pub(in crate::shard) fn use_disk(&mut self) {
        if !self.uses_disk {
            self.uses_disk = true;
            self.sum.add(SessionRecord::UsesDisk.hash());
        }
    }

    /// Most sessions use the same few keys, so a stub shares the text of its neighbour's.
    fn shared_key(&self, id: &SessionId, key: &str) -> Arc<str> {
        let neighbours = self.records.range(..id.clone()).rev().take(NEIGHBOURS_MAX);
        let stubs = neighbours.filter_map(|(_id, session)| session.cold.first());
        let mut keys = stubs.flat_map(|stub| [&stub.first, &stub.last]);
        keys.find(|known| ***known == *key).cloned().unwrap_or_else(|| key.into())
    }

    /// Lets a session from a snapshot share its keys.
    pub(super) fn share_keys(&self, session: &mut Session) {
        for stub in &mut session.cold {
            stub.first = self.shared_key(&session.id, &stub.first);
            stub.last = self.shared_key(&session.id, &stub.last);
        }
    }

    /// Replaces values of a session that has no current turn by a stub.
    pub(in crate::shard) fn freeze(
        &mut self,
        id: &SessionId,
        values: Values,
        place: PackRef,
        blobs: &mut Blobs,
        kv: &mut Kv,
    ) {
        let Some(((first, _), (last, _))) = values.first().zip(values.last()) else { return };
        let sizes = values.iter().map(|(key, value)| (key.len() + value.len()) as u64);
        let keys = values.iter().filter(|(key, _value)| !is_segment(key));
        let stub = ColdValues {
            place,
            first: self.shared_key(id, first),
            last: self.shared_key(id, last),
            keys: u32::try_from(keys.count()).unwrap_or(u32::MAX),
            bytes: sizes.sum(),
        };

        let deletions = values.into_iter().map(|(key, _value)| (key, None)).collect();
        self.replace_values(id, deletions, blobs, kv);

        self.count(id, stub.size(), Size::default(), kv);
        self.update(id, |session| {
            session.state_keys += stub.keys;
            session.state_bytes += stub.bytes;
            session.cold.reserve_exact(1);
            session.cold.push(stub);
        });
    }

    /// Replaces a stub by its values. Returns false if the session has no such stub.
    pub(in crate::shard) fn thaw(
        &mut self,
        id: &SessionId,
        values: Values,
        blobs: &mut Blobs,
        kv: &mut Kv,
    ) -> bool {
        let Some(stub) = self.stub(id, values_checksum(id, &values)).cloned() else { return false };
        self.drop_stub(id, &stub, kv);

        let values = values.into_iter().map(|(key, value)| (key, Some(Payload::Inline(value))));
        self.replace_values(id, values.collect(), blobs, kv);
        true
    }

    /// Points a stub to another pack that has the same part.
    pub(in crate::shard) fn relocate(&mut self, id: &SessionId, place: PackRef) {
        self.update(id, |session| {
            let mut stubs = session.cold.iter_mut();
            if let Some(stub) = stubs.find(|stub| stub.place.checksum == place.checksum) {
                stub.place = place;
            }
        });
    }

    pub(super) fn drop_stub(&mut self, id: &SessionId, stub: &ColdValues, kv: &mut Kv) {
        self.count(id, Size::default(), stub.size(), kv);
        self.update(id, |session| {
            session.state_keys -= stub.keys;
            session.state_bytes -= stub.bytes;
            session.cold.retain(|other| other != stub);
        });
    }

    /// Counts the stubs of a session that is restored from a snapshot.
    pub(super) fn count_stubs(&mut self, session: &Session, kv: &mut Kv) {
        for stub in &session.cold {
            self.count(&session.id, stub.size(), Size::default(), kv);
        }
    }

    /// Updates the indexes of stubs when a session's record is replaced.
    pub(super) fn reindex_stubs(&mut self, before: Option<&Session>, after: &Session) {
        let old = before.map_or(&[][..], |session| &session.cold);
        if old != after.cold {
            after.cold.iter().for_each(|stub| self.packs.count(stub.place, true));
            old.iter().for_each(|stub| self.packs.count(stub.place, false));
        }

        if let Some(key) = before.and_then(waking_key) {
            self.waking.remove(&key);
        }
        self.waking.extend(waking_key(after));
    }
}

const fn inline<'a>((key, value): (&'a str, &'a Payload)) -> Option<(&'a str, &'a Bytes)> {
    match value {
        Payload::Inline(bytes) => Some((key, bytes)),
        Payload::Blob { .. } => None,
    }
}

fn waking_key(session: &Session) -> Option<(TaskId, SessionId)> {
    if session.cold.is_empty() {
        return None;
    }
    Some((session.current?, session.id.clone()))
}
