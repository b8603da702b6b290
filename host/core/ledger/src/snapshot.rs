//! The snapshot format: kind (u16), version (u16) and digest (32 bytes), then CBOR items: a header
//! with record counts, followed by the records. Indexes are not stored. Restoring rebuilds them and
//! recomputes the digest, which must match the stored one.

use bytes::{Bytes, BytesMut};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use quorate_types::{Digest, GroupId, Index, Time, cbor};

use crate::kv;
use crate::ledger::Ledger;
use crate::outcome::RestoreError;
use crate::shard::{AdoptedAgent, AdoptedPolicy, EpochCount, ShardCounters};
use crate::system::members::MemberList;
use crate::system::plugin_registry::Item;
use crate::system::rollout::SlotHistory;
use crate::system::{Agent, Node, Policy, SystemCounters};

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
    registry: u64,
    tasks: u64,
    adopted_agents: u64,
    adopted_policies: u64,
    decided: u64,
    /// Absent in snapshots that predate the key-value store.
    #[serde(default)]
    kv: kv::snapshot::KvHeader,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
const fn is_zero(count: &u64) -> bool {
    *count == 0
}

impl Ledger {
    /// Serialises the whole state, preceded by its kind, version and digest.
    pub fn snapshot(&self) -> Bytes {
        let count = |count: usize| u64::try_from(count).unwrap_or(u64::MAX);
        let head = Header {
            group: self.group(),
            index: self.index,
            time: self.time,
            system: self.system.counters.clone(),
            shard: self.shard.counters.clone(),
            member_list: MemberList::clone(&self.system.member_list),
            nodes: count(self.system.nodes.len()),
            agents: count(self.system.agents.len()),
            policies: count(self.system.policies.len()),
            rollouts: count(self.system.rollouts.len()),
            registry: count(self.system.registry.len()),
            tasks: count(self.shard.tasks.len()),
            adopted_agents: count(self.shard.agents.len()),
            adopted_policies: count(self.shard.policies.len()),
            decided: count(self.shard.decided.len()),
            kv: self.shard.kv.head(),
        };
        // Reserve up front: untouched pages are free, but growing would copy the whole buffer.
        let mut bytes = BytesMut::with_capacity(self.shard.kv.approx_bytes());
        bytes.extend_from_slice(&KIND.to_be_bytes());
        bytes.extend_from_slice(&VERSION.to_be_bytes());
        bytes.extend_from_slice(&self.digest().0);
        cbor::append(&mut bytes, &head);
        self.system.nodes.values().for_each(|node| cbor::append(&mut bytes, node));
        self.system.agents.values().for_each(|agent| cbor::append(&mut bytes, agent));
        self.system.policies.values().for_each(|policy| cbor::append(&mut bytes, policy));
        self.system.rollouts.values().for_each(|history| cbor::append(&mut bytes, history));
        self.system.registry.values().for_each(|item| cbor::append(&mut bytes, item));
        self.shard.tasks.values().for_each(|entry| cbor::append(&mut bytes, &entry.task));
        self.shard.agents.values().for_each(|adopted| cbor::append(&mut bytes, adopted));
        self.shard.policies.values().for_each(|adopted| cbor::append(&mut bytes, adopted));
        self.shard.decided.values().for_each(|decided| cbor::append(&mut bytes, decided));
        self.shard.kv.records().for_each(|record| cbor::append(&mut bytes, &record));
        bytes.freeze()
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
        ledger.journal = crate::mirror::Journal::restored(head.index);
        ledger.advance(head.time);
        ledger.system.counters = head.system;
        ledger.system.store_member_list(head.member_list);
        ledger.shard.counters = head.shard;
        for _node in 0..head.nodes {
            ledger.system.store_node(read::<Node>(rest)?);
        }
        for _agent in 0..head.agents {
            ledger.system.store_agent(read::<Agent>(rest)?);
        }
        for _policy in 0..head.policies {
            ledger.system.store_policy(read::<Policy>(rest)?);
        }
        for _history in 0..head.rollouts {
            ledger.system.store_history(read::<SlotHistory>(rest)?);
        }
        for _item in 0..head.registry {
            ledger.system.store_item(read::<Item>(rest)?);
        }
        for _task in 0..head.tasks {
            if !ledger.shard.restore_task(read(rest)?) {
                return Err(RestoreError::Body("duplicate task id".to_owned()));
            }
        }
        for _adopted in 0..head.adopted_agents {
            ledger.shard.store_agent(read::<AdoptedAgent>(rest)?);
        }
        for _adopted in 0..head.adopted_policies {
            ledger.shard.store_policy(read::<AdoptedPolicy>(rest)?);
        }
        for _decided in 0..head.decided {
            ledger.shard.store_epoch_count(read::<EpochCount>(rest)?);
        }
        for _record in 0..ledger.shard.kv.restore_head(head.kv) {
            if !ledger.shard.kv.restore(read(rest)?) {
                return Err(RestoreError::Body("inconsistent key-value record".to_owned()));
            }
        }
        Ok(ledger)
    }
}

fn read<T: DeserializeOwned>(rest: &mut &[u8]) -> Result<T, RestoreError> {
    cbor::decode_first(rest).map_err(|error| RestoreError::Body(error.to_string()))
}
