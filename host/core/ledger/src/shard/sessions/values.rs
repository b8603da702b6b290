//! Changes the stored values of sessions, and counts them against the limits.

use std::ops::Add;
use std::sync::Arc;

use quorate_types::Payload;
use quorate_types::session::{SessionId, StateChanges};
use quorate_types::state_list::is_segment;

use super::{SessionRecord, Sessions, VALUE_OVERHEAD_BYTES, value_memory};
use crate::kv::Kv;
use crate::shard::blobs::Blobs;

/// The amounts that values count against the limits.
#[derive(Clone, Copy, Default)]
pub(super) struct Size {
    pub(super) keys: u32,
    pub(super) bytes: u64,
    pub(super) memory: u64,
}

impl Size {
    pub(super) fn with(self, key: &str, value: Option<&Payload>) -> Self {
        let (inline, stored) = match value {
            None => return self,
            Some(Payload::Inline(bytes)) => (bytes.len() as u64, 0),
            Some(Payload::Blob { size, .. }) => (0, *size),
        };
        let text = key.len() as u64 + inline;
        Self {
            keys: self.keys + u32::from(!is_segment(key)),
            bytes: self.bytes + text + stored,
            memory: self.memory + text + VALUE_OVERHEAD_BYTES,
        }
    }
}

impl Add for Size {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            keys: self.keys + other.keys,
            bytes: self.bytes + other.bytes,
            memory: self.memory + other.memory,
        }
    }
}

/// The fate of a part on disk whose values a change replaces.
#[derive(Clone, Copy)]
pub(in crate::shard) enum Replaced {
    Dropped,
    /// The part stays for a retry. The opposite change brings it back.
    Exchanged,
}

impl Sessions {
    /// Applies changes that have passed [`Self::check_changes`].
    pub(in crate::shard) fn change_state(
        &mut self,
        id: &SessionId,
        changes: StateChanges,
        replaced: Replaced,
        blobs: &mut Blobs,
        kv: &mut Kv,
    ) {
        assert!(!self.is_cold(id), "the state of session {id} changed while it was on disk");
        for key in self.rewritten_lists(id, &changes) {
            self.rewrites.note_list(id, key);
        }

        for stored in changes.keys() {
            self.replace_key_stub(id, stored, replaced, kv);
        }
        self.replace_values(id, changes, blobs, kv);
    }

    pub(super) fn replace_values(
        &mut self,
        id: &SessionId,
        changes: StateChanges,
        blobs: &mut Blobs,
        kv: &mut Kv,
    ) {
        let id = self.shared_id(id);
        let mut removed = Size::default();
        let mut added = Size::default();
        for (key, value) in changes {
            added = added.with(&key, value.as_ref());
            let before = self.replace_value(&id, key.as_str().into(), value.map(Arc::new), blobs);
            removed = removed.with(&key, before.as_deref());
        }

        self.count(&id, added, removed, kv);
        self.resize(&id, added, removed);
    }

    /// Updates the sizes in a session's record.
    pub(super) fn resize(&mut self, id: &SessionId, added: Size, removed: Size) {
        self.update(id, |session| {
            session.state_keys = session.state_keys + added.keys - removed.keys;
            session.state_bytes = session.state_bytes + added.bytes - removed.bytes;
        });
    }

    pub(super) fn replace_value(
        &mut self,
        id: &SessionId,
        key: Arc<str>,
        value: Option<Arc<Payload>>,
        blobs: &mut Blobs,
    ) -> Option<Arc<Payload>> {
        let hash = |value: &Arc<Payload>| {
            SessionRecord::Value(id.clone(), Arc::clone(&key), Arc::clone(value)).hash()
        };
        let inline_memory = |value: &Payload| match value {
            Payload::Inline(bytes) => value_memory(&key, bytes),
            Payload::Blob { .. } => 0,
        };
        let place = (id.clone(), Arc::clone(&key));
        let before = match value {
            Some(value) => {
                self.sum.add(hash(&value));
                self.inline_memory += inline_memory(&value);
                blobs.add_ref(id.namespace(), &value);
                self.values.insert(place, value)
            }
            None => self.values.remove(&place),
        }?;

        self.sum.remove(hash(&before));
        self.inline_memory -= inline_memory(&before);
        blobs.drop_ref(id.namespace(), &before);
        Some(before)
    }

    pub(super) fn count(&mut self, id: &SessionId, added: Size, removed: Size, kv: &mut Kv) {
        self.memory = self.memory + added.memory - removed.memory;
        kv.count_state(id.namespace(), added.keys.into(), added.bytes, true);
        kv.count_state(id.namespace(), removed.keys.into(), removed.bytes, false);
    }
}
