//! The packs of sessions: the memory that they could free, and the work that they give the leader.

use std::collections::BTreeSet;

use quorate_types::session::SessionId;
use quorate_types::{Digest, TaskId};

use crate::ledger::Ledger;
use crate::shard::cold::ColdPacks;
use crate::shard::packs::{PackError, task_pack_mentions};
use crate::shard::session_packs::{
    MergedPack, MergedParts, SessionDraft, SessionDrafts, Source, is_session_pack, rewrite,
    session_pack_mentions,
};
use crate::stores::Usage;

/// The digests that the inline values and the events in a pack of either kind mention.
///
/// # Errors
/// The content is not a pack that this binary can read.
pub fn pack_mentions(content: &[u8]) -> Result<BTreeSet<Digest>, PackError> {
    if is_session_pack(content) {
        session_pack_mentions(content)
    } else {
        task_pack_mentions(content)
    }
}

impl Ledger {
    const fn pack_source(&self) -> Source<'_> {
        let shard = &self.shard;
        Source {
            sessions: shard.sessions(),
            streams: shard.streams(),
            journals: shard.journals(),
            tasks: shard.tasks(),
        }
    }

    pub(crate) const fn cold_packs(&self) -> [&ColdPacks; 3] {
        let shard = &self.shard;
        [shard.sessions().packs(), shard.streams().packs(), shard.journals().cold_index().packs()]
    }

    /// Whether `ShardCommand::UseDisk` is due: the sessions have passed `memory_max`, or the events
    /// of tasks could soon displace theirs.
    pub fn should_use_disk(&self, memory_max: u64) -> bool {
        let Usage { used, limit, .. } = self.shard.streams().shard_usage(false);
        let is_short = self.session_memory() > memory_max || used > limit / 2;
        is_short && !self.sessions_use_disk()
    }

    /// Whether the shard has applied `ShardCommand::KeepEvents`.
    pub const fn keeps_events(&self) -> bool {
        self.shard.streams().keeps_events()
    }

    /// The size of the sessions' events in memory and on disk, before compression.
    pub const fn transcript_bytes(&self) -> u64 {
        self.shard.streams().transcript_bytes()
    }

    /// Whether the shard has applied `ShardCommand::UseDisk`.
    pub const fn sessions_use_disk(&self) -> bool {
        self.shard.sessions().uses_disk()
    }

    /// An estimate of the memory that moving sessions and journals to disk could free at most, bytes.
    pub const fn session_memory(&self) -> u64 {
        self.pack_source().memory()
    }

    /// Writes packs of the sessions that have been idle for longest, so that three quarters of
    /// `memory_max` remain. `merged` has the parts of [`Self::merged_packs`] that could be read. It must
    /// be absent below feature level 28, and all parts of the state are then shared ones.
    pub fn draft_session_packs(
        &self,
        memory_max: u64,
        merged: Option<&MergedParts>,
    ) -> SessionDrafts {
        self.pack_source().draft(memory_max, merged)
    }

    /// Whether any state stays on disk during turns. If not, there are no [`Self::merged_packs`].
    pub fn has_key_parts(&self) -> bool {
        self.shard.sessions().has_key_parts()
    }

    /// The packs with parts that [`Self::draft_session_packs`] would merge with later values.
    pub fn merged_packs(&self, memory_max: u64) -> Vec<MergedPack> {
        self.pack_source().merged_packs(memory_max)
    }

    /// The blobs that have state or events of sessions, or values of journals.
    pub fn session_packs(&self) -> impl Iterator<Item = Digest> {
        self.cold_packs().into_iter().flat_map(|packs| packs.live().keys()).copied()
    }

    /// The bytes of [`Self::session_packs`] that are in use.
    pub fn session_disk_bytes(&self) -> u64 {
        self.cold_packs().into_iter().map(ColdPacks::live_bytes).sum()
    }

    /// Those of [`Self::session_packs`] of which less than half is in use.
    pub fn sparse_packs(&self) -> impl Iterator<Item = Digest> {
        self.cold_packs().into_iter().flat_map(ColdPacks::sparse).copied()
    }

    /// The unused bytes in [`Self::sparse_packs`].
    pub fn sparse_waste(&self) -> u64 {
        self.cold_packs().into_iter().map(ColdPacks::wasted).sum()
    }

    /// Writes a pack of sessions again with only the parts that this state uses. Returns `None` if
    /// that is all of them, or none.
    ///
    /// # Errors
    /// The content is not a pack of sessions that this binary can read.
    pub fn rewrite_session_pack(
        &self,
        pack: Digest,
        content: &[u8],
    ) -> Result<Option<SessionDraft>, PackError> {
        rewrite(&self.pack_source(), pack, content)
    }

    /// The sessions whose current turn waits for shared parts that are on disk, oldest turn first.
    pub fn waking_sessions(&self) -> impl Iterator<Item = &SessionId> {
        self.shard.sessions().waking()
    }

    /// The session of a turn, if that is one of [`Self::waking_sessions`].
    pub fn waking_session_of(&self, turn: TaskId) -> Option<&SessionId> {
        let sessions = self.shard.sessions();
        let session = sessions.get(self.session_of(turn)?)?;
        (session.current.is_some() && sessions.is_cold(&session.id)).then_some(&session.id)
    }

    /// The completed tasks whose journals still have values on disk.
    pub fn completed_cold_journals(&self) -> impl Iterator<Item = TaskId> {
        self.shard.journals().cold_index().completed().iter().copied()
    }

    /// Whether there is memory to bring a session's state back. Turns that end will make some.
    pub fn may_thaw(&self, id: &SessionId) -> bool {
        self.shard.sessions().may_thaw(id)
    }
}
