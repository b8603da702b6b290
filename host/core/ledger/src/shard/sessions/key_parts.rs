//! The parts of the state that stay on disk during a turn.
//!
//! A *key part* has the value under one key, or a range of one list's segments. So a change replaces
//! either all of a part or nothing of it, and needs only the size in its stub. To a change, the stub
//! is like a value under the first stored key of its range.
//!
//! The checksum of a key part is the sum of those of its values. So the ledger can check a part that
//! merges others without reading them.

use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;

use quorate_types::Payload;
use quorate_types::service::KeySpan;
use quorate_types::session::SessionId;

use super::{KeyStub, Replaced, SessionRecord, Sessions, Size, Values};
use crate::kv::Kv;
use crate::set_hash::RecordHash;
use crate::shard::blobs::Blobs;
use crate::shard::cold::{PackRef, checksum};

/// The memory of a stub, apart from its keys. It decides admission, like the other overheads.
const STUB_OVERHEAD_BYTES: u64 = 250;

pub(in crate::shard) fn key_checksum(id: &SessionId, values: &[(String, Bytes)]) -> u64 {
    let hashes = values.iter().map(|(stored, value)| {
        let record = (id.clone(), stored.clone(), value.clone());
        RecordHash::of("key-part-value", &record)
    });
    hashes.map(|hash| checksum([hash].into_iter())).fold(0, u64::wrapping_add)
}

impl KeyStub {
    pub(super) fn size(&self) -> Size {
        let memory = (self.span.key.len() + self.span.first().len()) as u64 + STUB_OVERHEAD_BYTES;
        if self.is_displaced {
            return Size { memory, ..Size::default() };
        }
        Size { keys: u32::from(self.span.newest == 0), bytes: self.bytes, memory }
    }

    fn index(&self) -> (SessionId, bool, Arc<str>) {
        (self.span.session.clone(), self.is_displaced, self.span.first().into())
    }
}

/// Reads.
impl Sessions {
    pub(crate) fn has_key_parts(&self) -> bool {
        !self.key_stubs.is_empty()
    }

    /// The stub whose range starts at a stored key.
    pub(crate) fn key_stub(&self, id: &SessionId, stored: &str) -> Option<&KeyStub> {
        self.key_stubs.get(&(id.clone(), false, Arc::from(stored))).map(Arc::as_ref)
    }

    /// Like [`Self::key_stub`], even if the stub is displaced.
    pub(in crate::shard) fn any_key_stub(&self, id: &SessionId, stored: &str) -> Option<&KeyStub> {
        let displaced = || self.key_stubs.get(&(id.clone(), true, Arc::from(stored)));
        self.key_stub(id, stored).or_else(|| displaced().map(Arc::as_ref))
    }

    /// The stubs that have values after a stored key, each with its first key, in order.
    pub(crate) fn key_stubs_after<'a>(
        &'a self,
        id: &'a SessionId,
        after: &str,
    ) -> impl Iterator<Item = (&'a str, &'a KeyStub)> + use<'a> {
        let start = (id.clone(), false, Arc::<str>::from(after));
        let around =
            self.key_stubs.get_prev(&start).filter(|((session, displaced, _first), stub)| {
                session == id && !displaced && stub.span.last().as_str() > after
            });

        let later = self.key_stubs.range((Bound::Excluded(start), Bound::Unbounded));
        let own = later.take_while(move |((session, displaced, _), _)| session == id && !displaced);
        around.into_iter().chain(own).map(|((_session, _, first), stub)| (&**first, &**stub))
    }

    /// All stubs of a session, or only the displaced ones, which sort last.
    fn stubs_from(&self, id: &SessionId, is_displaced: bool) -> Vec<KeyStub> {
        let later = self.key_stubs.range((id.clone(), is_displaced, Arc::<str>::from(""))..);
        let stubs = later.map(|(_index, stub)| &**stub);
        stubs.take_while(|stub| stub.span.session == *id).cloned().collect()
    }

    /// The values in memory and the stubs that a new part of this span would replace.
    pub(in crate::shard) fn within(&self, span: &KeySpan) -> (Values, Vec<KeyStub>) {
        let id = &span.session;
        let first = span.first();
        let last = span.last();

        let later = self.key_stubs.range((id.clone(), false, Arc::<str>::from(first.as_str()))..);
        let stubs = later.take_while(|((session, displaced, stored), _stub)| {
            session == id && !displaced && **stored <= *last
        });
        let stubs = stubs.map(|(_index, stub)| KeyStub::clone(stub)).collect();
        (self.values_between(id, &first, &last), stubs)
    }
}

/// Changes.
impl Sessions {
    /// Replaces all that is [`Self::within`] a span by one stub. No turn may run or be retried.
    pub(in crate::shard) fn freeze_key(
        &mut self,
        span: KeySpan,
        (values, merged): (Values, Vec<KeyStub>),
        place: PackRef,
        blobs: &mut Blobs,
        kv: &mut Kv,
    ) {
        let id = span.session.clone();
        self.drop_displaced(&id, kv);

        let sizes = values.iter().map(|(stored, value)| (stored.len() + value.len()) as u64);
        let bytes = sizes.chain(merged.iter().map(|stub| stub.bytes)).sum();
        merged.iter().for_each(|stub| self.remove_key_stub(stub, kv));
        let deletions = values.into_iter().map(|(stored, _value)| (stored, None)).collect();
        self.replace_values(&id, deletions, blobs, kv);

        self.add_key_stub(KeyStub { span, place, bytes, is_displaced: false }, kv);
    }

    /// Points a stub to another pack that has the same part.
    pub(in crate::shard) fn relocate_key(&mut self, span: &KeySpan, place: PackRef, kv: &mut Kv) {
        let Some(stub) = self.any_key_stub(&span.session, &span.first()).cloned() else { return };

        self.remove_key_stub(&stub, kv);
        self.add_key_stub(KeyStub { place, ..stub }, kv);
    }

    /// Replaces a stub by its values. Only a reader's copy of the state may do this.
    pub(in crate::shard) fn load_key(
        &mut self,
        id: &SessionId,
        values: Values,
        blobs: &mut Blobs,
        kv: &mut Kv,
    ) {
        let first = values.iter().map(|(stored, _value)| stored).min();
        let Some(stub) = first.and_then(|first| self.key_stub(id, first)).cloned() else { return };
        self.remove_key_stub(&stub, kv);

        let values = values.into_iter().map(|(key, value)| (key, Some(Payload::Inline(value))));
        self.replace_values(id, values.collect(), blobs, kv);
    }

    /// Deals with the stub, if any, whose place a change of this stored key takes.
    pub(super) fn replace_key_stub(
        &mut self,
        id: &SessionId,
        stored: &str,
        replaced: Replaced,
        kv: &mut Kv,
    ) {
        let stub = match replaced {
            Replaced::Dropped => self.key_stub(id, stored),
            Replaced::Exchanged => self.any_key_stub(id, stored),
        };
        let Some(stub) = stub.cloned() else { return };

        self.remove_key_stub(&stub, kv);
        if matches!(replaced, Replaced::Exchanged) {
            self.add_key_stub(KeyStub { is_displaced: !stub.is_displaced, ..stub }, kv);
        }
    }

    /// Call this once the turn whose saves have displaced stubs can no longer be retried.
    pub(in crate::shard) fn drop_displaced(&mut self, id: &SessionId, kv: &mut Kv) {
        self.stubs_from(id, true).iter().for_each(|stub| self.remove_key_stub(stub, kv));
    }

    pub(super) fn drop_key_stubs(&mut self, id: &SessionId, kv: &mut Kv) {
        self.stubs_from(id, false).iter().for_each(|stub| self.remove_key_stub(stub, kv));
    }

    fn add_key_stub(&mut self, stub: KeyStub, kv: &mut Kv) {
        self.resize(&stub.span.session, stub.size(), Size::default());
        self.insert_key_stub(stub, kv);
    }

    /// Stores a stub that the sizes in its session's record include.
    pub(super) fn insert_key_stub(&mut self, mut stub: KeyStub, kv: &mut Kv) {
        stub.span.session = self.shared_id(&stub.span.session);
        self.count(&stub.span.session, stub.size(), Size::default(), kv);
        self.packs.count(stub.place, true);

        let stub = Arc::new(stub);
        self.sum.add(SessionRecord::KeyStub(Arc::clone(&stub)).hash());
        self.key_stubs.insert(stub.index(), stub);
    }

    fn remove_key_stub(&mut self, stub: &KeyStub, kv: &mut Kv) {
        let id = &stub.span.session;
        let stored = self.key_stubs.remove(&stub.index());
        let stored = stored.unwrap_or_else(|| unreachable!("session {id} lacks its own stub"));
        self.sum.remove(SessionRecord::KeyStub(stored).hash());

        self.packs.count(stub.place, false);
        self.count(id, Size::default(), stub.size(), kv);
        self.resize(id, Size::default(), stub.size());
    }
}
