//! Events that have been read from a pack. They never change, so any number of readers can share
//! them, whatever the state from which each reads.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_types::Digest;
use quorate_types::session::SessionId;

use crate::shard::cold::PackRef;
use crate::shard::packs::PackError;
use crate::shard::session_packs::read_events;
use crate::shard::streams::{Run, Runs};

/// A part of a session's stream that is on disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EventPart {
    pub(crate) session: SessionId,
    pub(crate) place: PackRef,
}

impl EventPart {
    pub(super) const fn new(session: SessionId, place: PackRef) -> Self {
        Self { session, place }
    }

    /// The session and the pack. One read loads all parts that have the same.
    pub fn source(&self) -> (SessionId, Digest) {
        (self.session.clone(), self.place.pack)
    }
}

/// The parts of one session's stream that one pack has.
#[derive(Debug)]
pub struct LoadedEvents {
    /// By their checksums.
    parts: BTreeMap<u64, Runs>,
    memory: u64,
}

impl LoadedEvents {
    /// Fails unless the pack has the wanted part.
    pub(crate) fn read(content: &[u8], wanted: &EventPart) -> Result<Self, PackError> {
        let parts = read_events(content, &wanted.session)?;
        let memory = parts.values().flatten().map(|run| run.memory()).sum();

        let loaded = Self { parts, memory };
        if !loaded.has(wanted) {
            return Err(PackError::Malformed("a part is missing".to_owned()));
        }
        Ok(loaded)
    }

    pub(super) fn part(&self, place: PackRef) -> Option<&[Arc<Run>]> {
        self.parts.get(&place.checksum).map(Vec::as_slice)
    }

    /// Whether the part is among these.
    pub fn has(&self, part: &EventPart) -> bool {
        self.part(part.place).is_some()
    }

    /// An estimate of the memory, bytes.
    pub const fn memory(&self) -> u64 {
        self.memory
    }
}
