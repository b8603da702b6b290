//! Key-value operations, their validation and their results.
//!
//! The ledger stores the errors of [`KvOperation::check`] in its deduplication table, so their text
//! is part of the state digest and must not change.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::error::{RequestError, check_size};
use crate::id::{GroupId, Token};
use crate::kv::key::{check_key, check_namespace, check_prefix};
use crate::kv::{
    ClientId, KvRecord, LeaseId, LeaseInfo, LockKind, Revision, Value, group_of, group_of_lease,
    partition_key,
};
use crate::limits::{
    KV_OPERATIONS_MAX, KV_VALUE_BYTES_MAX, LEASE_MS_MAX, LEASE_MS_MIN, TXN_OPS_MAX,
};
use crate::sharding::ShardLayout;

/// A condition on a key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Expect {
    /// The key does not exist.
    Absent,
    /// The key exists.
    Present,
    /// The key has been written this many times since its creation.
    Version(u64),
    /// The key was last modified at this revision.
    Modified(Revision),
    /// The key has this value.
    Value(Value),
}

impl Expect {
    fn check(&self) -> Result<(), RequestError> {
        match self {
            Self::Value(value) => check_value(value),
            Self::Absent | Self::Present | Self::Version(_) | Self::Modified(_) => Ok(()),
        }
    }
}

/// Returns whether a write failed because its [`Expect`] did not hold.
pub fn is_unmet_expectation(error: &RequestError) -> bool {
    error.code() == crate::error::ErrorCode::ConditionFailed
}

/// An operation on one key or on the keys under a prefix.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum Op {
    /// Reads a key.
    Get {
        /// The key.
        key: String,
    },
    /// Writes a key.
    Put {
        /// The key.
        key: String,
        /// The value.
        value: Value,
        /// A lease to attach. The key is deleted when the lease ends.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        lease: Option<LeaseId>,
        /// A precondition. The write fails with `Conflict` unless it holds.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        expect: Option<Expect>,
    },
    /// Deletes a key.
    Delete {
        /// The key.
        key: String,
        /// A precondition. The delete fails with `Conflict` unless it holds.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        expect: Option<Expect>,
    },
    /// Deletes every key under a prefix.
    DeleteRange {
        /// The prefix, within one partition key.
        prefix: String,
    },
}

impl Op {
    /// The key or prefix that the operation targets.
    pub fn path(&self) -> &str {
        match self {
            Self::Get { key } | Self::Put { key, .. } | Self::Delete { key, .. } => key,
            Self::DeleteRange { prefix } => prefix,
        }
    }

    fn check(&self) -> Result<(), RequestError> {
        match self {
            Self::Get { key } => check_key(key),
            Self::Delete { key, expect } => {
                check_key(key)?;
                expect.as_ref().map_or(Ok(()), Expect::check)
            }
            Self::Put { key, value, expect, .. } => {
                check_key(key)?;
                check_value(value)?;
                expect.as_ref().map_or(Ok(()), Expect::check)
            }
            Self::DeleteRange { prefix } => check_prefix(prefix),
        }
    }
}

/// One condition of a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Compare {
    /// The key.
    pub key: String,
    /// The condition on the key.
    pub is: Expect,
}

/// An atomic transaction: runs `then` if all conditions hold, and `otherwise` if not.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Txn {
    /// The conditions.
    pub compare: Vec<Compare>,
    /// Operations to run if all conditions hold.
    pub then: Vec<Op>,
    /// Operations to run if any condition fails.
    #[serde(rename = "else")]
    pub otherwise: Vec<Op>,
}

/// An operation on a lock or an election.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LockOp {
    /// Takes the lock, or joins its FIFO queue. Repeating the operation returns the current status.
    Acquire {
        /// The value that watchers see while this lease holds the lock.
        value: Value,
    },
    /// Releases the lock, or leaves the queue.
    Release,
    /// Leaves the queue. A lease that already holds the lock keeps it, and the result says so.
    Withdraw,
    /// Updates the holder's published value.
    Proclaim {
        /// The value.
        value: Value,
    },
}

/// One atomic operation of a request, with its own result.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum KvOperation {
    /// An operation on keys.
    Op(Op),
    /// A transaction.
    Txn(Txn),
    /// Creates a lease for one partition key.
    Grant {
        /// The partition key.
        segment: String,
        /// The lease expires this long after its last keepalive, milliseconds.
        ttl_ms: u64,
    },
    /// Ends a lease, which deletes its keys and releases its locks.
    Revoke(LeaseId),
    /// An operation on a lock or an election.
    Seat {
        /// Lock or election.
        kind: LockKind,
        /// The lock's name, which has the syntax of a key.
        name: String,
        /// The lease that performs the operation.
        lease: LeaseId,
        /// The operation.
        act: LockOp,
    },
}

impl KvOperation {
    /// The operations that take a lock only if it is free. Sent in one request, they are applied in
    /// one entry, so no waiter is left behind. The second result is `Holds` or `Gone`.
    pub fn try_acquire(kind: LockKind, name: String, lease: LeaseId, value: Value) -> [Self; 2] {
        [LockOp::Acquire { value }, LockOp::Withdraw].map(|act| Self::Seat {
            kind,
            name: name.clone(),
            lease,
            act,
        })
    }

    /// Validates names and sizes, and that the operation stays within one partition key. Fails with
    /// `Invalid`, `TooLarge` or `Across`.
    pub fn check(&self) -> Result<(), RequestError> {
        match self {
            Self::Op(op) => op.check(),
            Self::Txn(txn) => txn.check(),
            Self::Grant { segment: first, ttl_ms } => {
                check_key(first)?;
                if first.contains('/') {
                    return Err(RequestError::Across(format!(
                        "a lease is for one first segment, such as `{}`, not for `{first}`",
                        partition_key(first)
                    )));
                }
                if !(LEASE_MS_MIN..=LEASE_MS_MAX).contains(ttl_ms) {
                    return Err(RequestError::Invalid(format!(
                        "a lease of {ttl_ms} ms; it goes from {LEASE_MS_MIN} to {LEASE_MS_MAX}"
                    )));
                }
                Ok(())
            }
            Self::Revoke(_lease) => Ok(()),
            Self::Seat { name, act, .. } => {
                check_key(name)?;
                match act {
                    LockOp::Acquire { value } | LockOp::Proclaim { value } => check_value(value),
                    LockOp::Release | LockOp::Withdraw => Ok(()),
                }
            }
        }
    }

    /// The group that executes the operation.
    pub fn group(&self, layout: ShardLayout, namespace: &str) -> GroupId {
        let of = |segment| group_of(layout, namespace, segment);
        match self {
            Self::Op(op) => of(partition_key(op.path())),
            Self::Txn(txn) => of(txn.paths().next().map_or("", partition_key)),
            Self::Grant { segment, .. } => of(segment),
            Self::Revoke(lease) => group_of_lease(layout, *lease),
            Self::Seat { name, .. } => of(partition_key(name)),
        }
    }
}

impl Txn {
    fn paths(&self) -> impl Iterator<Item = &str> {
        let ops = self.then.iter().chain(&self.otherwise).map(Op::path);
        self.compare.iter().map(|compare| compare.key.as_str()).chain(ops)
    }

    fn check(&self) -> Result<(), RequestError> {
        let count = self.compare.len() + self.then.len() + self.otherwise.len();
        if count > TXN_OPS_MAX {
            return Err(RequestError::Invalid(format!(
                "{count} conditions and acts in one transaction; the limit is {TXN_OPS_MAX}"
            )));
        }
        self.compare.iter().try_for_each(|compare| {
            check_key(&compare.key)?;
            compare.is.check()
        })?;
        self.then.iter().chain(&self.otherwise).try_for_each(Op::check)?;
        let mut segments = self.paths().map(partition_key);
        let first = segments.next();
        match first.zip(segments.find(|other| Some(*other) != first)) {
            None => Ok(()),
            Some((one, other)) => Err(RequestError::Across(format!(
                "a transaction stays within one first segment; this one is about `{one}` and \
                 `{other}`"
            ))),
        }
    }
}

fn check_value(value: &Value) -> Result<(), RequestError> {
    check_size("the value", value.0.len(), KV_VALUE_BYTES_MAX)
}

/// A request's identity, by which the ledger deduplicates retries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestId {
    /// The sender.
    pub client: ClientId,
    /// The client's sequence number, from 1; 0 for a request with an idempotency key.
    pub seq: u64,
    /// The client neither awaits nor retries any request with a lower sequence number.
    #[serde(rename = "below")]
    pub acked_below: u64,
}

impl RequestId {
    /// The id of a request with an idempotency key, given the key's digest.
    pub const fn from_key(key: ClientId) -> Self {
        Self { client: key, seq: 0, acked_below: 0 }
    }

    /// Whether the id comes from an idempotency key rather than a sequence number.
    pub const fn is_keyed(&self) -> bool {
        self.seq == 0
    }
}

/// A batch of operations from one client.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KvRequest {
    /// The namespace of the keys.
    pub namespace: String,
    /// The id for deduplication. Without one, a retry is executed again.
    #[serde(rename = "nonce")]
    pub request_id: Option<RequestId>,
    /// At most `KV_OPERATIONS_MAX`. Operations of one group run together, in order.
    #[serde(rename = "acts")]
    pub operations: Vec<KvOperation>,
}

impl KvRequest {
    /// The values that the request may write to keys.
    pub fn values(&self) -> impl Iterator<Item = &Value> {
        let ops = self.operations.iter().flat_map(|operation| {
            let (then, otherwise): (&[Op], &[Op]) = if let KvOperation::Txn(txn) = operation {
                (&txn.then, &txn.otherwise)
            } else if let KvOperation::Op(op) = operation {
                (std::slice::from_ref(op), &[])
            } else {
                (&[], &[])
            };
            then.iter().chain(otherwise)
        });
        ops.filter_map(|op| if let Op::Put { value, .. } = op { Some(value) } else { None })
    }

    /// Validates the namespace and the number of operations. Each operation is validated
    /// separately, and fails in its own result.
    pub fn check(&self) -> Result<(), RequestError> {
        check_namespace(&self.namespace)?;
        if self.operations.len() > KV_OPERATIONS_MAX {
            return Err(RequestError::Invalid(format!(
                "too many operations in one request: {}, limit {KV_OPERATIONS_MAX}",
                self.operations.len()
            )));
        }
        if self.operations.is_empty() {
            return Err(RequestError::Invalid("the request has no operations".to_owned()));
        }
        Ok(())
    }

    /// The maximum number of values that the request reads.
    pub fn read_count(&self) -> usize {
        let gets = |op: &&Op| matches!(op, Op::Get { .. });
        let of = |act: &KvOperation| match act {
            KvOperation::Op(op) => usize::from(gets(&op)),
            KvOperation::Txn(txn) => txn.then.iter().chain(&txn.otherwise).filter(gets).count(),
            KvOperation::Grant { .. } | KvOperation::Revoke(_) | KvOperation::Seat { .. } => 0,
        };
        self.operations.iter().map(of).sum()
    }

    /// The group of each operation, in order.
    pub fn groups(&self, layout: ShardLayout) -> impl Iterator<Item = GroupId> {
        self.operations.iter().map(move |act| act.group(layout, &self.namespace))
    }

    /// The group of the whole request, if all operations share one.
    pub fn group(&self, layout: ShardLayout) -> Option<GroupId> {
        let mut groups = self.groups(layout);
        let first = groups.next()?;
        groups.all(|group| group == first).then_some(first)
    }
}

/// The result of an [`Op`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum OpResult {
    /// To `Get`.
    Got(Option<KvRecord>),
    /// To `Put`.
    Put {
        /// The revision of the write.
        revision: Revision,
        /// The key's version now.
        version: u64,
    },
    /// To `Delete` and `DeleteRange`.
    Deleted {
        /// The number of deleted keys.
        count: u64,
        /// The revision of the last deletion.
        revision: Option<Revision>,
    },
}

/// A lease's status with respect to a lock.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum LockStatus {
    /// The lease holds the lock.
    Holds {
        /// The fencing token, greater than that of every earlier holder.
        token: Token,
        /// The revision at which the lease acquired the lock.
        revision: Revision,
    },
    /// The lease is queued.
    Waits {
        /// The number of leases ahead, including the holder.
        before: u64,
    },
    /// The lease neither holds the lock nor waits for it.
    Gone,
}

/// The result of a [`KvOperation`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum OperationResult {
    /// To `Op`.
    Op(OpResult),
    /// To `Txn`.
    Txn {
        /// Whether all conditions held.
        held: bool,
        /// One result per operation of the branch that ran.
        results: Vec<OpResult>,
    },
    /// To `Grant`: the new lease.
    Granted(LeaseInfo),
    /// To `Revoke`: the lease and its attachments are gone.
    Revoked,
    /// To a lock operation: the lease's new status.
    Seat(LockStatus),
}

/// The results of a request's operations, in order.
pub type KvResponse = Vec<Result<OperationResult, RequestError>>;

#[cfg(test)]
mod tests;
