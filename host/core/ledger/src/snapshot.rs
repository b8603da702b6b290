//! The snapshot format: kind (u16), version (u16) and digest (32 bytes), then CBOR items: a header
//! with record counts, followed by the records. Indexes are not stored. Restoring rebuilds them and
//! recomputes the digest, which must match the stored one.

mod restorer;

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use serde::{Deserialize, Serialize};

use quorate_types::feature_level::FEATURE_LEVEL_SAFE_RUNS;
use quorate_types::{GroupId, Index, Time};

pub use self::restorer::Restorer;
use crate::blob_uses::{StoredUses, UseList};
use crate::clock::CivilClock;
use crate::kv;
use crate::ledger::Ledger;
use crate::outcome::RestoreError;
use crate::shard::counters::ShardCounters;
use crate::snapshot_parts::{PartsBuilder, SnapshotParts};
use crate::system::SystemCounters;
use crate::system::members::MemberList;

/// The kind of a group's snapshot. Every snapshot has both state machines, whatever the role.
const KIND: u16 = 1001;
const VERSION: u16 = 3;
const HEADER_BYTES: usize = 36;

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Header {
    group: GroupId,
    index: Index,
    time: Time,
    system: SystemCounters,
    shard: ShardCounters,
    /// Absent in snapshots that predate the member list.
    #[serde(rename = "roster", default)]
    member_list: MemberList,
    nodes: u64,
    agents: u64,
    policies: u64,
    /// Omitted when zero, because older binaries reject the field.
    #[serde(rename = "courses", default, skip_serializing_if = "is_zero")]
    rollouts: u64,
    /// Omitted when zero, for the same reason.
    #[serde(rename = "library", default, skip_serializing_if = "is_zero")]
    items: u64,
    tasks: u64,
    adopted_agents: u64,
    adopted_policies: u64,
    decided: u64,
    /// Absent in snapshots that predate the key-value store.
    #[serde(default)]
    kv: kv::snapshot::KvHeader,
    /// Omitted when empty, like the next fields, because older binaries reject them.
    #[serde(default, skip_serializing_if = "is_zero")]
    paused_queues: u64,
    #[serde(default, skip_serializing_if = "is_zero")]
    schedules: u64,
    #[serde(default, skip_serializing_if = "CivilClock::is_unset")]
    clock: CivilClock,
    #[serde(default, skip_serializing_if = "is_zero")]
    workflow_records: u64,
    #[serde(default, skip_serializing_if = "is_zero")]
    quota_records: u64,
    #[serde(default, skip_serializing_if = "is_zero")]
    packs: u64,
    #[serde(default, skip_serializing_if = "is_zero")]
    session_records: u64,
    #[serde(default, skip_serializing_if = "is_zero")]
    stream_records: u64,
    #[serde(default, skip_serializing_if = "is_zero")]
    outbox_records: u64,
    #[serde(default, skip_serializing_if = "is_zero")]
    blob_rights: u64,
    #[serde(default, skip_serializing_if = "is_zero")]
    attachments: u64,
    #[serde(default, skip_serializing_if = "is_zero")]
    blob_uses: u64,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
const fn is_zero(count: &u64) -> bool {
    *count == 0
}

impl Ledger {
    /// Serialises the whole state, preceded by its kind, version and digest.
    pub fn snapshot(&self) -> Bytes {
        let parts = self.snapshot_parts();
        let mut bytes = BytesMut::with_capacity(parts.total_bytes());
        parts.for_each(|part| bytes.extend_from_slice(&part));
        bytes.freeze()
    }

    /// Like [`Self::snapshot`], but encodes the large tables only as the parts are read.
    pub fn snapshot_parts(&self) -> SnapshotParts {
        let Self { system, shard, .. } = self;
        let mut out = PartsBuilder::default();
        out.push_bytes(&KIND.to_be_bytes());
        out.push_bytes(&VERSION.to_be_bytes());
        out.push_bytes(&self.digest().0);
        let uses = self.stored_uses();
        out.push(&self.snapshot_header(uses.is_some()));

        out.push_all(system.nodes().records().values());
        out.push_all(system.agents().records().values());
        out.push_all(system.slots().policies().values());
        out.push_all(system.slots().rollouts().values());
        out.push_all(system.tables().items());

        out.push_all(shard.queues().totals().paused());
        out.push_all(shard.schedules().records().values());
        out.push_all(shard.fairness().quotas().records());
        out.push_table(shard.tasks().records(), |_id, task| Arc::clone(task));
        out.push_all(shard.epochs().agents().values());
        out.push_all(shard.epochs().policies().values());
        out.push_all(shard.epochs().decided().values());
        out.push_all(shard.kv.records());
        shard.journals().write_records(&mut out);
        shard.sessions().write_records(&mut out);
        shard.streams().write_records(&mut out);
        out.push_all(shard.outbox().records());
        out.push_table(shard.archive().packs(), |_number, pack| Arc::clone(pack));
        out.push_table(shard.blob_rights().records(), |_blob, record| Arc::clone(record));
        out.push_all(shard.attachments().records());
        out.push_all(uses);
        out.finish()
    }

    /// Absent below feature level 28. A shard learns of that level from `ShardCommand::KeepEvents`.
    fn stored_uses(&self) -> Option<StoredUses> {
        if !self.keeps_events() && self.feature_level() < FEATURE_LEVEL_SAFE_RUNS {
            return None;
        }

        let now = self.civil_time();
        let of = |list| self.shard.blob_uses(list).stored(now).map(move |used| (list, used));
        StoredUses::new(UseList::ALL.into_iter().flat_map(of).collect())
    }

    fn snapshot_header(&self, has_uses: bool) -> Header {
        let count = |count: usize| u64::try_from(count).unwrap_or(u64::MAX);
        Header {
            group: self.group(),
            index: self.index,
            time: self.time,
            system: self.system.counters(),
            shard: self.shard.counters(),
            member_list: MemberList::clone(self.system.member_list()),
            nodes: count(self.system.nodes().records().len()),
            agents: count(self.system.agents().records().len()),
            policies: count(self.system.slots().policies().len()),
            rollouts: count(self.system.slots().rollouts().len()),
            items: count(self.system.tables().count()),
            tasks: count(self.shard.tasks().records().len()),
            adopted_agents: count(self.shard.epochs().agents().len()),
            adopted_policies: count(self.shard.epochs().policies().len()),
            decided: count(self.shard.epochs().decided().len()),
            kv: self.shard.kv.head(),
            paused_queues: count(self.shard.queues().totals().paused().len()),
            schedules: count(self.shard.schedules().records().len()),
            clock: self.shard.clock().clone(),
            workflow_records: count(self.shard.journals().record_count()),
            quota_records: count(self.shard.fairness().quotas().record_count()),
            packs: count(self.shard.archive().packs().len()),
            session_records: count(self.shard.sessions().record_count()),
            stream_records: count(self.shard.streams().record_count()),
            outbox_records: count(self.shard.outbox().records().count()),
            blob_rights: count(self.shard.blob_rights().records().len()),
            attachments: count(self.shard.attachments().records().len()),
            blob_uses: u64::from(has_uses),
        }
    }

    /// Restores a snapshot into `empty`, a new ledger of the same group.
    ///
    /// # Errors
    /// Fails on an unsupported format or feature level, another group, or corrupt data.
    pub fn restore(empty: Self, snapshot: &[u8]) -> Result<Self, RestoreError> {
        let mut restorer = Restorer::new(empty);
        restorer.push(snapshot)?;
        restorer.finish()
    }
}

#[cfg(test)]
mod tests {
    use quorate_types::limits::INLINE_BYTES_MAX;
    use quorate_types::{Faults, Payload, Submission, TaskSpec};

    use super::*;
    use crate::{Command, ShardCommand};

    #[test]
    fn parts_are_bounded_and_add_up_to_the_snapshot() {
        let input = Payload::Inline(vec![7; INLINE_BYTES_MAX].into());
        let spec = TaskSpec { input, ..TaskSpec::default() };
        for (tasks, expected) in [(0, 1), (1, 1), (100, 4)] {
            let batch = (0..tasks).map(|nth| Submission::new(spec.clone(), (1, 1, nth)));
            let entry = Command::from(ShardCommand::submit(batch.collect())).encode(Time(1));
            let mut ledger = Ledger::new(&Faults::none());
            ledger.apply(Index(1), &entry).expect("a valid entry");
            let (whole, parts) = (ledger.snapshot(), ledger.snapshot_parts());
            assert_eq!(parts.total_bytes(), whole.len());
            let parts: Vec<Bytes> = parts.collect();
            assert_eq!(parts.len(), expected);
            assert!(parts.concat() == whole, "{tasks} tasks");

            let restore = |snapshot: &[u8], part_bytes| {
                let mut restorer = Restorer::new(Ledger::new(&Faults::none()));
                snapshot.chunks(part_bytes).try_for_each(|part| restorer.push(part))?;
                restorer.finish().map(|ledger| ledger.digest())
            };
            let part_bytes = if tasks == 0 { 1 } else { 40_001 };
            assert_eq!(restore(&whole, part_bytes).ok(), Some(ledger.digest()));
            assert!(restore(&whole[..whole.len() - 1], part_bytes).is_err());
            assert!(restore(&[&whole[..], &[0]].concat(), part_bytes).is_err());
        }
    }
}
