//! The idempotency keys of proposals. Of several proposals with one topic and key, only the first
//! is decided.
//!
//! A member never proposes a command whose key it knows to be taken, and drops such commands from
//! its mempool. The rule is not part of a batch's validity, so members that know different keys,
//! or none, still agree on every decision.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_types::council::Proposal;
use quorate_types::{Digest, cbor};

use crate::batch::{KNOWN_HEIGHTS, KNOWN_MAX};
use crate::digest_map::DigestMap;

/// The digest of a command's topic and key, if the command is a proposal with a key.
pub(crate) fn key_of(command: &Bytes) -> Option<Digest> {
    let Proposal { topic, key, .. } = cbor::decode(command, command.len()).ok()?;
    (!key.is_empty()).then(|| Digest::of(format!("{}:{topic}{key}", topic.len()).as_bytes()))
}

/// The keys of recent decisions, for as long as their commands are remembered.
#[derive(Debug, Default)]
pub(crate) struct DecidedKeys {
    taken: DigestMap<()>,
    by_height: BTreeMap<u64, Vec<Digest>>,
}

impl DecidedKeys {
    pub(crate) fn contains(&self, key: &Digest) -> bool {
        self.taken.contains(key)
    }

    pub(crate) fn has_height(&self, height: u64) -> bool {
        self.by_height.contains_key(&height)
    }

    /// Records the keys that were decided at a height. Heights may arrive in any order.
    pub(crate) fn record(&mut self, height: u64, mut keys: Vec<Digest>) {
        keys.retain(|key| self.taken.add(*key, ()));
        self.by_height.entry(height).or_default().extend(keys);
        while self.by_height.len() > KNOWN_HEIGHTS || self.taken.len() > KNOWN_MAX {
            let Some((_height, oldest)) = self.by_height.pop_first() else { return };
            oldest.iter().for_each(|key| _ = self.taken.remove(key));
        }
    }
}
