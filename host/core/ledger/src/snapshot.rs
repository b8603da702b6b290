//! The snapshot format: kind (u16), version (u16) and digest (32 bytes), then CBOR items: a header
//! with record counts, followed by the records. Indexes are not stored. Restoring rebuilds them and
//! recomputes the digest, which must match the stored one.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use quorate_types::{Digest, GroupId, Index, Time, cbor};

use crate::clock::CivilClock;
use crate::kv;
use crate::ledger::Ledger;
use crate::outcome::RestoreError;
use crate::recent::RecentCommands;
use crate::shard::counters::ShardCounters;
use crate::shard::epochs::{AdoptedAgent, AdoptedPolicy, EpochCount};
use crate::snapshot_parts::{PartsBuilder, SnapshotParts};
use crate::system::SystemCounters;
use crate::system::members::MemberList;
use crate::system::records::{Agent, Node, Policy};
use crate::system::slots::SlotHistory;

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
        out.push(&self.snapshot_header());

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
        out.finish()
    }

    fn snapshot_header(&self) -> Header {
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
        }
    }

    /// Restores a snapshot into `empty`, a new ledger of the same group.
    ///
    /// # Errors
    /// Fails on an unsupported format or feature level, another group, or corrupt data.
    pub fn restore(empty: Self, snapshot: &[u8]) -> Result<Self, RestoreError> {
        let short = || RestoreError::Short(snapshot.len());
        let (header, mut rest) = snapshot.split_first_chunk::<HEADER_BYTES>().ok_or_else(short)?;
        let [k0, k1, v0, v1, stored @ ..] = *header;
        let (kind, version) = (u16::from_be_bytes([k0, k1]), u16::from_be_bytes([v0, v1]));
        if (kind, version) != (KIND, VERSION) {
            return Err(RestoreError::Unknown { kind, version });
        }
        let ledger = empty.read_records(&mut rest)?;
        if !rest.is_empty() {
            return Err(RestoreError::Body(format!("{} bytes follow the last record", rest.len())));
        }
        if ledger.digest() != Digest(stored) {
            return Err(RestoreError::Digest);
        }
        Ok(ledger)
    }

    fn read_records(self, rest: &mut &[u8]) -> Result<Self, RestoreError> {
        let head: Header = read(rest)?;
        let mut ledger = self;
        if head.group != ledger.group() {
            return Err(RestoreError::Group { found: head.group, wanted: ledger.group() });
        }
        let (agreed, known) = (head.system.feature_level, ledger.supported_level());
        if agreed > known {
            return Err(RestoreError::Level { agreed, known });
        }
        ledger.index = head.index;
        ledger.recent = RecentCommands::restored(head.index);
        ledger.advance(head.time);
        ledger.shard.store_clock(head.clock);
        ledger.system.restore_header(head.system, head.member_list);
        ledger.shard.restore_counters(head.shard);
        for _node in 0..head.nodes {
            ledger.system.restore_node(read::<Node>(rest)?);
        }
        for _agent in 0..head.agents {
            ledger.system.restore_agent(read::<Agent>(rest)?);
        }
        for _policy in 0..head.policies {
            ledger.system.restore_policy(read::<Policy>(rest)?);
        }
        for _history in 0..head.rollouts {
            ledger.system.restore_history(read::<SlotHistory>(rest)?);
        }
        for _item in 0..head.items {
            ledger.system.restore_item(read(rest)?);
        }
        for _queue in 0..head.paused_queues {
            ledger.shard.restore_pause(read(rest)?);
        }
        for _schedule in 0..head.schedules {
            ledger.shard.restore_schedule(read(rest)?);
        }
        for _record in 0..head.quota_records {
            ledger.shard.restore_quota_record(read(rest)?);
        }
        for _task in 0..head.tasks {
            if !ledger.shard.restore_stored_task(read(rest)?) {
                return Err(RestoreError::Body("duplicate task id".to_owned()));
            }
        }
        for _adopted in 0..head.adopted_agents {
            ledger.shard.restore_agent(read::<AdoptedAgent>(rest)?);
        }
        for _adopted in 0..head.adopted_policies {
            ledger.shard.restore_policy(read::<AdoptedPolicy>(rest)?);
        }
        for _decided in 0..head.decided {
            ledger.shard.restore_epoch_count(read::<EpochCount>(rest)?);
        }
        for _record in 0..ledger.shard.kv.restore_head(head.kv) {
            if !ledger.shard.kv.restore(read(rest)?) {
                return Err(RestoreError::Body("inconsistent key-value record".to_owned()));
            }
        }
        for _record in 0..head.workflow_records {
            ledger.shard.restore_workflow_record(read(rest)?);
        }
        for _record in 0..head.session_records {
            ledger.shard.restore_session_record(read(rest)?);
        }
        for _record in 0..head.stream_records {
            ledger.shard.restore_stream_record(read(rest)?);
        }
        for _record in 0..head.outbox_records {
            ledger.shard.restore_outbox_record(read(rest)?);
        }
        for _pack in 0..head.packs {
            ledger.shard.restore_pack(read(rest)?);
        }
        Ok(ledger)
    }
}

fn read<T: DeserializeOwned>(rest: &mut &[u8]) -> Result<T, RestoreError> {
    cbor::decode_first(rest).map_err(|error| RestoreError::Body(error.to_string()))
}

#[cfg(test)]
mod tests {
    use quorate_types::limits::INLINE_BYTES_MAX;
    use quorate_types::{Faults, Payload, Submission, TaskDefinition};

    use super::*;
    use crate::{Command, ShardCommand};

    #[test]
    fn parts_are_bounded_and_add_up_to_the_snapshot() {
        let input = Payload::Inline(vec![7; INLINE_BYTES_MAX].into());
        let spec = TaskDefinition { input, ..TaskDefinition::default() };
        for (tasks, expected) in [(0, 1), (1, 1), (100, 4)] {
            let batch = (0..tasks).map(|nth| Submission::new(spec.clone(), (1, 1, nth)));
            let entry = Command::from(ShardCommand::Submit(batch.collect())).encode(Time(1));
            let mut ledger = Ledger::new(&Faults::none());
            ledger.apply(Index(1), &entry).expect("a valid entry");
            let (whole, parts) = (ledger.snapshot(), ledger.snapshot_parts());
            assert_eq!(parts.total_bytes(), whole.len());
            let parts: Vec<Bytes> = parts.collect();
            assert_eq!(parts.len(), expected);
            assert!(parts.concat() == whole, "{tasks} tasks");
        }
    }
}
