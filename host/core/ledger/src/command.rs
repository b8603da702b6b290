//! The commands that can be proposed to a group, and the bodies of the system commands. A released
//! encoding never changes without a new version (see [`entry`]).

mod actor;
mod deployment;
mod entry;
mod levels;
mod macros;
mod rules;
mod schedule;
mod shard;
mod table;
mod task_batch;

use std::collections::BTreeSet;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use quorate_types::access::AccessChange;
use quorate_types::idempotency::Idempotency;
use quorate_types::plugin::PluginOrigin;
use quorate_types::policy_rules::PolicyRules;
use quorate_types::queue::ScopedName;
use quorate_types::quota::QuotaChange;
use quorate_types::rollout::Plan;
use quorate_types::secret::EncryptedSecret;
use quorate_types::service::Erasure;
use quorate_types::{
    AgentId, CapabilitySet, Digest, GroupId, Incarnation, NodeId, PolicyEpoch, Time,
};

use crate::feature_level::{
    FEATURE_LEVEL_BATCHES, FEATURE_LEVEL_CAPS, FEATURE_LEVEL_CLOCK, FEATURE_LEVEL_CLOCK_CORRECTION,
    FEATURE_LEVEL_COMPACTION,
};

pub use self::actor::Actor;
pub use self::deployment::{DeploymentCommand, NewDeployment, Placement, UnusedVersions};
pub(crate) use self::rules::{CancelKind, Eviction, GraphKeys, Notes, OnFull, Space, WriteRules};
pub use self::schedule::{ScheduleCommand, ScheduleStep};
pub(crate) use self::shard::Revocation;
pub use self::shard::{
    AdoptedStatus, AgentAdoption, Assignment, AttachmentChange, LostAttempt, PolicyAdoption,
    Resumption, Retry, Unarchived,
};
pub use self::table::{CommandKind, ShardCommand, SystemCommand};
pub(crate) use self::table::{ShardOperation, SystemOperation};
pub use self::task_batch::TaskBatch;
pub(crate) use self::task_batch::{BatchedTask, SubmitNonce};

/// The slot whose epoch every assignment carries.
pub const SLOT_BALANCER: &str = "balancer";

/// The slot of the failure policy. Its epoch is recorded with each decision, but not fenced.
pub const SLOT_FAILURE: &str = "failure";

/// A command for one of the two state machines.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::large_enum_variant, reason = "a command is moved once, and then encoded")]
pub enum Command {
    /// A command for the system state machine.
    System(SystemCommand),
    /// A command for a shard's state machine.
    Shard(ShardCommand),
    /// Applies a system or shard command and records its outcome under a key. A repetition returns
    /// that outcome and has no effect.
    Keyed(Idempotency, Box<Command>),
    /// Binds a key to its request, in any group. Returns `Outcome::Recorded`.
    ClaimKey(Idempotency),
    /// Records the answer to a request of several steps. Returns `Outcome::Recorded`.
    RecordKey(Idempotency, Bytes),
    /// Applies a system command on behalf of an actor.
    As(Actor, Box<Command>),
    /// Applies shard commands, which may be keyed, in order and independently of each other.
    /// Returns `Outcome::Batch`.
    Batch(Vec<Command>),
    /// States the civil time at this entry, in any group.
    SetClock(Time),
    /// Like `ShardCommand::ChangeQuota`, for a system group that is not a shard.
    ChangeCaps(Box<QuotaChange>, u16),
    /// Removes copies of deleted data, in any group.
    Erase(Erasure),
    /// Superseded by `SetClock`, so only stored logs hold it. Does not recognise a clock that returns
    /// from a jump in several steps.
    SetClockV1(Time),
}

impl Command {
    /// Wraps the command so that it is applied once per key, unless it already has a key.
    #[must_use]
    pub fn keyed(self, key: Option<Idempotency>) -> Self {
        match (key, &self) {
            (Some(key), Self::System(_) | Self::Shard(_) | Self::As(..)) => {
                Self::Keyed(key, Box::new(self))
            }
            (None, _)
            | (
                _,
                Self::Keyed(..)
                | Self::ClaimKey(_)
                | Self::RecordKey(..)
                | Self::Batch(_)
                | Self::SetClockV1(_)
                | Self::SetClock(_)
                | Self::Erase(_)
                | Self::ChangeCaps(..),
            ) => self,
        }
    }

    /// Names the actor on whose behalf a system command is applied. Other commands have none.
    #[must_use]
    pub fn by(self, actor: Option<Actor>) -> Self {
        let Some(actor) = actor else { return self };
        match self {
            Self::System(_) => Self::As(actor, Box::new(self)),
            Self::Shard(_)
            | Self::Keyed(..)
            | Self::ClaimKey(_)
            | Self::RecordKey(..)
            | Self::As(..)
            | Self::Batch(_)
            | Self::SetClockV1(_)
            | Self::SetClock(_)
            | Self::Erase(_)
            | Self::ChangeCaps(..) => self,
        }
    }

    /// The feature level that the cluster must reach before this command is proposed or applied.
    pub fn level(&self) -> u32 {
        match self {
            Self::System(command) => command.level(),
            Self::Shard(command) => command.level(),
            Self::Keyed(key, inner) => inner.level().max(levels::key_level(key)),
            Self::ClaimKey(key) | Self::RecordKey(key, _) => levels::key_level(key),
            Self::ChangeCaps(change, _shards) => {
                levels::quota_level(change).max(FEATURE_LEVEL_CAPS)
            }
            Self::As(actor, inner) => inner.level().max(actor.level()),
            Self::Batch(all) => all.iter().map(Self::level).fold(FEATURE_LEVEL_BATCHES, u32::max),
            Self::SetClockV1(_) => FEATURE_LEVEL_CLOCK,
            Self::SetClock(_) => FEATURE_LEVEL_CLOCK_CORRECTION,
            Self::Erase(Erasure::SessionPack(pack)) => levels::session_pack_level(pack),
            Self::Erase(_) => FEATURE_LEVEL_COMPACTION,
        }
    }

    /// The command without its key and its actor.
    pub fn inner(&self) -> &Self {
        if let Self::Keyed(_, inner) | Self::As(_, inner) = self { inner.inner() } else { self }
    }
}

impl From<SystemCommand> for Command {
    fn from(command: SystemCommand) -> Self {
        Self::System(command)
    }
}

impl From<ShardCommand> for Command {
    fn from(command: ShardCommand) -> Self {
        Self::Shard(command)
    }
}

/// The way in which a command enters the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Batching {
    /// The command shares an entry with others.
    Shared,
    /// The command changes the rules of assignments, so its index is a boundary for readers of the
    /// log. It follows the queued commands in an entry of its own.
    Alone,
    /// The command concerns no task, and bypasses the queue.
    Bypass,
}

impl Batching {
    /// The way in which `command` enters the log.
    pub fn of(command: &Command) -> Self {
        match command {
            Command::Shard(command) => command.batching(),
            Command::Keyed(_, inner) | Command::As(_, inner) => Self::of(inner),
            Command::System(_)
            | Command::ClaimKey(_)
            | Command::RecordKey(..)
            | Command::Batch(_)
            | Command::SetClockV1(_)
            | Command::SetClock(_)
            | Command::Erase(_)
            | Command::ChangeCaps(..) => Self::Bypass,
        }
    }
}

/// A change to the tokens, the invitations or the members.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ClusterCommand {
    /// Returns `Outcome::Token` or `Outcome::Invitation` for a creation.
    ChangeAccess(AccessChange),
    /// Uses an invitation, if one is given, and admits a member. Returns `Outcome::Joined`, or
    /// `Busy` if another node has taken the id.
    Join(Option<Digest>, ClusterMember),
    /// Changes a member's address.
    SetAddress(NodeId, String),
    /// Marks a node as drained, or removes the mark.
    Drain(NodeId, bool),
    /// Like `ReserveVoters`. From now on, only members that join later become voters by themselves.
    ReserveChosen(Reservation),
    /// Like `Join` without an invitation, for a worker.
    JoinWorker(ClusterMember),
    /// Like `AdmitMember`, for a worker.
    AdmitWorker(ClusterMember),
    /// Replaces a member's labels.
    SetLabels(NodeId, quorate_types::member::Labels),
    /// Restricts a worker, and retires its agents in the namespaces that it loses.
    Restrict(NodeId, quorate_types::restriction::Restriction),
    /// Records that a complete backup of the state at this time has been stored.
    RecordBackup(Time),
    /// Drains a node until this incarnation of it ends.
    Stopping(NodeId, Incarnation),
    /// Like `AdmitWorker`, and gives a new member the default restriction. An existing member keeps
    /// its rights.
    AdmitRestricted(ClusterMember),
}

/// A member of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ClusterMember {
    /// The node's id.
    pub id: NodeId,
    /// A display name.
    pub name: String,
    /// The libp2p peer id of the node's key. Proving possession of the key authenticates the node.
    pub peer: String,
    /// The listen address, in the transport's format.
    pub address: String,
}

/// The current and future voters of a group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Reservation {
    /// The group.
    pub group: GroupId,
    /// The voters. During a voter change, this is the union of the old and new sets.
    pub voters: BTreeSet<NodeId>,
}

/// The registration of a node that has started.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NodeUp {
    /// The node.
    pub node: NodeId,
    /// The node's name in the config file.
    pub name: String,
    /// The node's API address, if it is advertised.
    pub api: Option<String>,
    /// The shard count in the node's config. The first registration fixes the count. A node with
    /// another count gets `Conflict`, because it would look for tasks in the wrong shards.
    pub shards: u16,
    /// A random id, chosen at startup, that makes this command idempotent: while the node is up,
    /// the same boot id gets the same incarnation.
    pub boot: u64,
}

/// The declaration that a node is down.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NodeDown {
    /// The node.
    pub node: NodeId,
    /// The incarnation that ended. The command fails with `Conflict` if this is not the latest.
    pub incarnation: Incarnation,
    /// The reason to record.
    pub reason: String,
}

/// The retirement of an agent that left or crashed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RetireAgent {
    /// The agent.
    pub agent: AgentId,
    /// The incarnation that ended. The command fails with `Conflict` if this is not the latest.
    pub incarnation: Incarnation,
    /// The reason to record.
    pub reason: String,
}

/// The new node of an external worker, which keeps its incarnation and its leases.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AgentMove {
    /// The worker.
    pub agent: AgentId,
    /// The worker's incarnation.
    pub incarnation: Incarnation,
    /// The node that has heard from the worker.
    pub node: NodeId,
}

/// New capabilities for an agent, which keeps its incarnation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SetCapabilities {
    /// The agent.
    pub agent: AgentId,
    /// The agent's incarnation. The command fails with `Conflict` if it has ended.
    pub incarnation: Incarnation,
    /// The complete new set.
    pub capabilities: CapabilitySet,
    /// The version of the plugin that has them, if that has changed. Requires feature level 28.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
}

/// A policy to activate in a slot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Activate {
    /// The slot.
    pub slot: String,
    /// The policy's name.
    pub name: String,
    /// The digest of the component's blob.
    pub digest: Digest,
    /// The WIT world that the component targets, including its version.
    pub world: String,
    /// The configuration passed to the policy.
    pub config: Bytes,
    /// A balancer's rules.
    #[serde(default, skip_serializing_if = "PolicyRules::is_default")]
    pub rules: PolicyRules,
}

/// A new policy version and its rollout plan.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Offer {
    /// The policy and its slot.
    pub activate: Activate,
    /// The rollout plan.
    pub plan: Plan,
    /// The publisher, name and version of a signed plugin. Never written below feature level 4,
    /// because older binaries reject the field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<Box<PluginOrigin>>,
}

/// An entry to append to the audit log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AuditNote {
    /// The attempted operation.
    #[serde(rename = "act")]
    pub operation: String,
    /// The operation's target.
    pub subject: String,
    /// The reason for the denial, if the operation was denied.
    pub denied: Option<String>,
}

/// The move of a rollout to a later stage.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Advance {
    /// The slot.
    pub slot: String,
    /// The version's epoch.
    pub epoch: PolicyEpoch,
    /// The target stage. A value equal to the plan's stage count activates the version, and a
    /// larger one ends its soak period. A stage that was already reached is ignored.
    pub stage: u32,
}

/// The rollback of a policy version.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Revert {
    /// The slot.
    pub slot: String,
    /// The version's epoch.
    pub epoch: PolicyEpoch,
    /// The reason to record.
    pub reason: String,
    /// Whether measurements triggered the rollback, rather than an operator.
    #[serde(rename = "measured")]
    pub automatic: bool,
}

/// The facts about a stored policy version that only its component has.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Review {
    /// The slot.
    pub slot: String,
    /// The version's epoch.
    pub epoch: PolicyEpoch,
    /// The publisher from whom the cluster has accepted the component.
    pub publisher: Option<quorate_types::plugin::PublisherKey>,
    /// Whether the version reads the attributes, headers or labels of requests.
    pub reads_request: bool,
}

/// A secret's value under a new key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Reencrypted {
    /// The secret.
    pub id: ScopedName,
    /// The value that was decrypted, without its ciphertext. The secret must still have it.
    pub replaces: EncryptedSecret,
    /// The same plaintext under the new key.
    pub value: EncryptedSecret,
}
