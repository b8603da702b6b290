//! Key-value reads and watches, and the records that they return.

use std::collections::BTreeSet;
use std::sync::Arc;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::id::{GroupId, Token};
use crate::kv::{LeaseId, LockKind, Revision, Value, group_of, group_of_lease, partition_key};
use crate::sharding::ShardLayout;

/// A key with its value and metadata.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct KvRecord {
    /// The key.
    pub key: Arc<str>,
    /// The value.
    pub value: Value,
    /// The revision that created the key.
    pub created: Revision,
    /// The revision of the last write.
    pub modified: Revision,
    /// The number of writes since creation, from 1.
    pub version: u64,
    /// The attached lease. The key is deleted when the lease ends.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lease: Option<LeaseId>,
}

/// A lease.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LeaseInfo {
    /// The lease's id.
    pub lease: LeaseId,
    /// The lease's namespace.
    pub namespace: String,
    /// The partition key of the keys and locks that can be attached.
    pub segment: String,
    /// The lease expires this long after its last keepalive, milliseconds.
    pub ttl_ms: u64,
    /// The revision of the grant.
    pub granted: Revision,
    /// The number of attached keys and locks.
    pub holds: u64,
}

/// The holder of a lock or an election.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Holder {
    /// The holder's lease.
    pub lease: LeaseId,
    /// The fencing token, greater than that of every earlier holder.
    pub token: Token,
    /// The revision at which the lock was acquired.
    pub revision: Revision,
    /// The holder's published value.
    pub value: Value,
}

/// The state of a lock or an election.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LockInfo {
    /// Lock or election.
    pub kind: LockKind,
    /// The lock's name.
    pub name: Arc<str>,
    /// The current holder.
    pub holder: Option<Holder>,
    /// The queued leases, next in line first.
    pub waiting: Vec<LeaseId>,
}

/// A read request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum KvRead {
    /// One key.
    Get {
        /// The namespace.
        namespace: String,
        /// The key.
        key: String,
    },
    /// The keys under a prefix, in order.
    Range {
        /// The namespace.
        namespace: String,
        /// The prefix. Without a `/`, it spans all shards, and the result is not one snapshot.
        prefix: String,
        /// The previous page's cursor.
        cursor: Option<String>,
        /// Page size, 1–1,000.
        limit: u32,
    },
    /// One lease.
    Lease(LeaseId),
    /// Leases of a namespace, in the order of their ids. A full page may not be the last.
    Leases {
        /// The namespace.
        namespace: String,
        /// The last lease of the previous page.
        after: Option<LeaseId>,
        /// Page size, 1–1,000.
        limit: u32,
    },
    /// One lock or election.
    #[serde(rename = "Seat")]
    Lock {
        /// The namespace.
        namespace: String,
        /// Lock or election.
        kind: LockKind,
        /// The lock's name.
        name: String,
    },
    /// Locks or elections of a namespace.
    #[serde(rename = "Seats")]
    Locks {
        /// The namespace.
        namespace: String,
        /// Lock or election.
        kind: LockKind,
        /// The previous page's cursor.
        cursor: Option<String>,
        /// Page size, 1–1,000.
        limit: u32,
    },
}

impl KvRead {
    /// The groups that the read needs.
    pub fn groups(&self, layout: ShardLayout) -> BTreeSet<GroupId> {
        match self {
            Self::Range { prefix, .. } if !prefix.contains('/') => layout.shards().collect(),
            Self::Get { namespace, key: path }
            | Self::Range { namespace, prefix: path, .. }
            | Self::Lock { namespace, name: path, .. } => {
                [group_of(layout, namespace, partition_key(path))].into()
            }
            Self::Lease(lease) => [group_of_lease(layout, *lease)].into(),
            Self::Leases { .. } | Self::Locks { .. } => layout.shards().collect(),
        }
    }
}

/// A page of keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RangePage {
    /// The keys.
    pub keys: Vec<KvRecord>,
    /// The cursor for the next page, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
    /// The revision of the read. To miss no change, start a watch at the first page's revision.
    /// Zero for a page that was merged from several shards.
    pub as_of: Revision,
}

/// A page of locks or elections.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LockPage {
    /// The locks or elections.
    pub seats: Vec<LockInfo>,
    /// The cursor for the next page, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
}

/// The result of a [`KvRead`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum KvReadResult {
    /// To `Get`, with the revision from which a watch misses no change.
    Get(Option<KvRecord>, Revision),
    /// To `Range`.
    Range(RangePage),
    /// To `Lease`.
    Lease(LeaseInfo),
    /// To `Leases`.
    Leases(Vec<LeaseInfo>),
    /// To `Lock`, with the revision from which a watch misses no change.
    #[serde(rename = "Seat")]
    Lock(LockInfo, Revision),
    /// To `Locks`.
    #[serde(rename = "Seats")]
    Locks(LockPage),
}

/// The target of a watch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum WatchTarget {
    /// One key.
    Key(String),
    /// The keys under a prefix, within one partition key.
    Prefix(String),
    /// A lock or an election.
    Seat(LockKind, String),
}

/// A watch request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KvWatch {
    /// The namespace.
    pub namespace: String,
    /// The key, prefix or lock to watch.
    pub subject: WatchTarget,
    /// Report changes after this revision, or from now on if `None`.
    pub after: Option<Revision>,
}

impl KvWatch {
    /// The group that serves the watch.
    pub fn group(&self, layout: ShardLayout) -> GroupId {
        let (WatchTarget::Key(path) | WatchTarget::Prefix(path) | WatchTarget::Seat(_, path)) =
            &self.subject;
        group_of(layout, &self.namespace, partition_key(path))
    }
}

/// A change reported by a watch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    /// The change's revision, from which a watch can resume.
    pub revision: Revision,
    /// The change itself.
    pub what: KvEvent,
}

/// The content of a [`Change`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum KvEvent {
    /// A key was written.
    Put(KvRecord),
    /// A key was deleted.
    Deleted {
        /// The key.
        key: Arc<str>,
        /// Whether the end of its lease deleted the key.
        expired: bool,
    },
    /// A lock's holder changed.
    Seat {
        /// Lock or election.
        kind: LockKind,
        /// The lock's name.
        name: Arc<str>,
        /// The new holder, if any.
        holder: Option<Holder>,
    },
}

/// A batch of changes, in order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Changes {
    /// The changes.
    pub changes: Vec<Change>,
    /// The revision up to which the log was scanned. Resume the watch from here.
    pub seen: Revision,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partition_reads_use_one_group_and_lists_use_all_shards() {
        let three = ShardLayout::new(3).expect("valid shard count");
        let namespace = || "n".to_owned();
        for first in ["a", "b", "c", "d"] {
            let owner = group_of(three, "n", first);
            let path = format!("{first}/x");
            let reads = [
                KvRead::Get { namespace: namespace(), key: path.clone() },
                KvRead::Range {
                    namespace: namespace(),
                    prefix: path.clone(),
                    cursor: None,
                    limit: 1,
                },
                KvRead::Lock { namespace: namespace(), kind: LockKind::Lock, name: path.clone() },
                KvRead::Lease(LeaseId::new(u16::try_from(owner.0).expect("a shard"), 7)),
            ];
            for read in reads {
                assert_eq!(read.groups(three), [owner].into(), "{read:?}");
            }
            for subject in [
                WatchTarget::Key(path.clone()),
                WatchTarget::Prefix(path.clone()),
                WatchTarget::Seat(LockKind::Lock, path),
            ] {
                let watch = KvWatch { namespace: namespace(), subject, after: None };
                assert_eq!(watch.group(three), owner, "{watch:?}");
            }
        }
        let leases = KvRead::Leases { namespace: namespace(), after: None, limit: 1 };
        let kind = LockKind::Election;
        let locks = KvRead::Locks { namespace: namespace(), kind, cursor: None, limit: 1 };
        let prefix = "a".to_owned();
        let keys = KvRead::Range { namespace: namespace(), prefix, cursor: None, limit: 1 };
        for read in [leases, locks, keys] {
            assert_eq!(read.groups(three), [1, 2, 3].map(GroupId).into(), "{read:?}");
        }
    }
}
