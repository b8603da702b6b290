//! Sharding: the mapping of tasks and keys to Raft groups, fixed when the cluster is created.
//!
//! A cluster with one shard has a single group, which runs both the system and the shard state
//! machine. A larger cluster has the system group plus one group per shard. The shard number in a
//! task id equals its group's number.

use std::num::NonZeroU16;

use crate::id::{GroupId, TaskId};
use crate::rng::Rng;
use crate::task::Submission;

/// Maximum shards. Beyond a few dozen, batches shrink and idle groups cost more than they gain.
pub const SHARDS_MAX: u16 = 64;

/// Consecutive keyless submissions that go to the same shard, so that a batch stays one log entry.
const KEYLESS_RUN: u64 = 64;

/// The state machines that a group runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GroupRole {
    /// Both the system and the shard state machine.
    Both,
    /// Members, agent registrations and slots.
    System,
    /// A share of the tasks and keys.
    Shard,
}

/// The number of groups and the role of each.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShardLayout {
    shards: NonZeroU16,
}

impl Default for ShardLayout {
    fn default() -> Self {
        Self::ONE
    }
}

impl ShardLayout {
    /// The single-group layout.
    pub const ONE: Self = Self { shards: NonZeroU16::MIN };

    /// Creates a layout. Returns `None` unless `shards` is between 1 and [`SHARDS_MAX`].
    pub fn new(shards: u16) -> Option<Self> {
        NonZeroU16::new(shards)
            .filter(|shards| shards.get() <= SHARDS_MAX)
            .map(|shards| Self { shards })
    }

    /// The number of shards.
    pub const fn shard_count(self) -> u16 {
        self.shards.get()
    }

    /// Every group, the system group first.
    pub fn groups(self) -> impl Iterator<Item = GroupId> + Clone {
        let last = if self == Self::ONE { 0 } else { self.shards.get() };
        (0..=last).map(|number| GroupId(u32::from(number)))
    }

    /// The groups that run a shard.
    pub fn shards(self) -> impl Iterator<Item = GroupId> + Clone {
        self.groups().filter(move |group| self.role(*group) != GroupRole::System)
    }

    /// The role of a group.
    pub fn role(self, group: GroupId) -> GroupRole {
        match group {
            GroupId::SYSTEM if self == Self::ONE => GroupRole::Both,
            GroupId::SYSTEM => GroupRole::System,
            GroupId(_) => GroupRole::Shard,
        }
    }

    /// The group that owns a task, or `None` if the id names no shard of this cluster.
    pub fn group_of_task(self, task: TaskId) -> Option<GroupId> {
        let group = GroupId(u32::from(task.shard()));
        self.shards().any(|shard| shard == group).then_some(group)
    }

    /// The group for a submission. A retry maps to the same group, which can then deduplicate it.
    pub fn group_of_submission(self, submission: &Submission) -> GroupId {
        if let Some(session) = &submission.spec.session {
            return self.group_of_session(&submission.spec.namespace, &session.name);
        }

        let (node, incarnation, count) = submission.nonce;
        // A key's quotas are exact only if one shard has all of its tasks.
        let fairness_key = submission.spec.fairness_key.as_ref();
        match fairness_key.or(submission.spec.idempotency_key.as_ref()) {
            Some(key) => self.group_of_key(&[submission.spec.namespace.as_bytes(), key.as_bytes()]),
            None => self.group_of_key(&[
                &node.to_be_bytes(),
                &incarnation.to_be_bytes(),
                &(count / KEYLESS_RUN).to_be_bytes(),
            ]),
        }
    }

    /// The group that has the sessions with this name.
    pub fn group_of_session(self, namespace: &str, name: &str) -> GroupId {
        self.group_of_key(&[namespace.as_bytes(), name.as_bytes()])
    }

    /// The group for a composite key. Each part is hashed with its length to keep parts distinct.
    pub fn group_of_key(self, parts: &[&[u8]]) -> GroupId {
        let hash = parts.iter().fold(FNV_OFFSET, |hash, part| {
            let length = u64::try_from(part.len()).unwrap_or(u64::MAX);
            fnv(fnv(hash, &length.to_be_bytes()), part)
        });
        // FNV alone spreads short keys badly, so `Rng` mixes the bits further.
        let index = Rng::new(hash).below(u64::from(self.shards.get()));
        self.shards().nth(usize::try_from(index).unwrap_or(0)).unwrap_or(GroupId::SYSTEM)
    }
}

const FNV_OFFSET: u64 = 0xcbf2_9ce4_8422_2325;

/// 64-bit FNV-1a (Fowler, Noll, Vo; RFC 9923): cheap, and stable across platforms and versions.
fn fnv(hash: u64, bytes: &[u8]) -> u64 {
    bytes.iter().fold(hash, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn one_shard_shares_the_system_group_and_more_get_their_own() {
        let groups = |layout: ShardLayout| layout.groups().map(|group| group.0).collect::<Vec<_>>();
        let shards = |layout: ShardLayout| layout.shards().map(|group| group.0).collect::<Vec<_>>();
        assert_eq!((groups(ShardLayout::ONE), shards(ShardLayout::ONE)), (vec![0], vec![0]));
        assert_eq!(ShardLayout::ONE.role(GroupId::SYSTEM), GroupRole::Both);
        let three = ShardLayout::new(3).expect("valid shard count");
        assert_eq!((groups(three), shards(three)), (vec![0, 1, 2, 3], vec![1, 2, 3]));
        assert_eq!(three.shard_count(), 3);
        assert_eq!(
            (three.role(GroupId::SYSTEM), three.role(GroupId(2))),
            (GroupRole::System, GroupRole::Shard)
        );
        assert_eq!((ShardLayout::new(0), ShardLayout::new(SHARDS_MAX + 1)), (None, None));
    }

    #[test]
    fn task_id_maps_to_its_group_unless_the_shard_is_unknown() {
        let three = ShardLayout::new(3).expect("valid shard count");
        assert_eq!(three.group_of_task(TaskId::new(3, 9)), Some(GroupId(3)));
        assert_eq!(three.group_of_task(TaskId::new(0, 9)), None, "the system group has no tasks");
        assert_eq!(three.group_of_task(TaskId::new(4, 9)), None);
        assert_eq!(ShardLayout::ONE.group_of_task(TaskId::new(0, 9)), Some(GroupId::SYSTEM));
    }

    /// The mapping is a stored format: later versions must find existing keys.
    #[test]
    fn keys_spread_evenly_and_the_mapping_is_stable() {
        let four = ShardLayout::new(4).expect("valid shard count");
        let mut counts = BTreeMap::new();
        for number in 0..4_000 {
            let key = format!("key-{number}");
            *counts.entry(four.group_of_key(&[b"default", key.as_bytes()])).or_insert(0) += 1;
        }
        assert_eq!(counts.len(), 4);
        assert!(counts.values().all(|count| (850..1_150).contains(count)), "{counts:?}");
        let of = |parts: &[&[u8]]| four.group_of_key(parts).0;
        let groups = [
            of(&[b"default", b"a"]),
            of(&[b"default", b"b"]),
            of(&[b"default", b"c"]),
            of(&[b"ab", b"c"]),
            of(&[b"a", b"bc"]),
        ];
        assert_eq!(groups, [3, 1, 2, 2, 4]);
    }

    #[test]
    fn retried_submission_maps_to_the_same_group() {
        let many = ShardLayout::new(16).expect("valid shard count");
        let submission = |namespace: &str, key: Option<&str>, nonce| Submission {
            spec: crate::task::TaskSpec {
                namespace: namespace.to_owned(),
                idempotency_key: key.map(str::to_owned),
                ..crate::task::TaskSpec::default()
            },
            nonce,
            counts_lost: false,
            delay_ms: 0,
        };
        // An idempotency key decides the group, whichever node sends the submission.
        let first = many.group_of_submission(&submission("a", Some("key"), (1, 1, 1)));
        let again = many.group_of_submission(&submission("a", Some("key"), (2, 9, 640)));
        assert_eq!((first, first == many.group_of_key(&[b"a", b"key"])), (again, true));
        // Without a key, by its nonce: runs of 64 stay together, and runs spread.
        let group = |count| many.group_of_submission(&submission("a", None, (1, 7, count)));
        for run in 0..32 {
            let start = run * KEYLESS_RUN;
            assert_eq!(group(start), group(start + KEYLESS_RUN - 1), "run {run}");
        }
        let spread: std::collections::BTreeSet<_> =
            (0..256).map(|run| group(run * KEYLESS_RUN)).collect();
        assert_eq!(spread.len(), 16, "every shard is used");
    }
}
