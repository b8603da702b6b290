//! The results of applying an entry or restoring a snapshot. A rejection is an ordinary outcome,
//! identical on every replica. An [`ApplyError`] is fatal: the node must stop.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use quorate_types::access::{InvitationInfo, TokenInfo};
use quorate_types::agent::Promoted;
use quorate_types::kv::KvResponse;
use quorate_types::recovery::TasksChanged;
use quorate_types::view::Submitted;
use quorate_types::workflow::{GraphSubmitted, JournalWritten};
use quorate_types::{
    AgentId, EventKind, GroupId, GroupRole, Incarnation, Index, NodeId, PolicyEpoch, RequestError,
    TaskState, Time, Token,
};

/// The response to the proposer of a command. Outcomes of keyed commands are stored, so this
/// encoding must not change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// The command took effect, now or earlier.
    Done,
    /// The node's incarnation, in response to `NodeUp`.
    NodeUp(Incarnation),
    /// The agent's id and new incarnation, in response to `Register`.
    Registered(AgentId, Incarnation),
    /// The policy's epoch and the index that activated it, in response to an `OfferPolicy` without
    /// stages.
    Activated(PolicyEpoch, Index),
    /// The new version's epoch, in response to an `OfferPolicy` with stages.
    Offered(PolicyEpoch),
    /// One result per task, in response to `SubmitTasks`.
    Submitted(Vec<Result<Submitted, RequestError>>),
    /// One fencing token or error per assignment, in response to `Assign`.
    Assigned(Vec<Result<Token, AssignError>>),
    /// The response to `Expire` and `AdoptAgents`.
    Requeued {
        /// The number of revoked leases whose tasks were requeued.
        requeued: u32,
        /// The number of revoked leases whose tasks lost too many attempts and were dead-lettered.
        dead: u32,
    },
    /// The response to `Sweep`.
    Swept {
        /// The number of tasks dead-lettered for passing their deadline or queue timeout.
        dead: u32,
        /// The number of finished tasks purged.
        #[serde(rename = "forgotten")]
        purged: u32,
        /// Whether work remains at this ledger time, so that the leader should propose again.
        more: bool,
    },
    /// One response per request, in response to `Kv`.
    Kv(Vec<KvResponse>),
    /// The first answer under the key, if any, in response to `ClaimKey` and `RecordKey`.
    Recorded(Option<Bytes>),
    /// The response to `RetryTasks`, `RemoveTasks` and `CancelTasks`.
    TasksChanged(TasksChanged),
    /// One answer per attempt, in response to `Finish`.
    Finished(Vec<Result<(), RequestError>>),
    /// The response to `Promote`.
    Promoted(Promoted),
    /// The token that was created.
    Token(TokenInfo),
    /// The invitation that was created.
    Invitation(InvitationInfo),
    /// The id of the node that joined.
    Joined(NodeId),
    /// The response to `WriteJournal`.
    JournalWritten(JournalWritten),
    /// The response to `SubmitGraph`.
    GraphSubmitted(GraphSubmitted),
    /// The milliseconds that were skipped, in response to `SkipTime`.
    TimeSkipped(u64),
    /// One outcome per command, in response to `Batch`.
    Batch(Vec<Outcome>),
    /// The command was rejected. Only the audit log may have changed.
    #[serde(rename = "Refused")]
    Rejected(RequestError),
}

pub(crate) type StepResult = Result<Outcome, RequestError>;
pub(crate) type Events = Vec<EventKind>;

/// The reason that an assignment was rejected. The leader then picks again.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum AssignError {
    /// The task does not exist, or was purged.
    #[error("the task does not exist")]
    NoTask,
    /// The task is not waiting for an agent.
    #[error("the task is {0}")]
    NotWaiting(TaskState),
    /// The task may not start before this time.
    #[error("the task may not start before ledger time {0}")]
    TooEarly(Time),
    /// The shard has adopted another incarnation of the agent, or this one is retired.
    #[error("agent incarnation mismatch: the shard has adopted {recorded:?}")]
    Agent {
        /// The incarnation that may hold leases, if any.
        recorded: Option<Incarnation>,
    },
    /// The shard has adopted another epoch of the balancer.
    #[error("balancer epoch mismatch: the shard has adopted {recorded}")]
    Policy {
        /// The adopted epoch.
        recorded: PolicyEpoch,
    },
    /// Results are compared, but the attester is missing or may not run the task again.
    #[error("results are compared, but the attesting node is missing or excluded")]
    #[serde(rename = "Witness")]
    Attester,
    /// The lease's term is zero.
    #[error("the lease's term is zero")]
    Term,
    /// The task's queue is paused.
    #[error("the task's queue is paused")]
    Paused,
    /// A quota holds the task back.
    #[error("a quota holds the task back")]
    Quota,
    /// The run has a step that may run only once, and the handler does not check its replays.
    #[error("the handler could repeat a step that may run only once")]
    Unchecked,
}

/// The result of applying an entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Applied {
    /// The response to the proposer.
    pub outcome: Outcome,
    /// The events for watchers, in order.
    pub events: Vec<EventKind>,
}

/// A failure to apply an entry. The node must stop, because skipping the entry would diverge.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ApplyError {
    /// The entry is shorter than its header.
    #[error("truncated log entry: {0} bytes are shorter than the header")]
    Short(usize),
    /// A newer binary wrote the entry.
    #[error("unknown command kind {kind} version {version}; upgrade this node")]
    Unknown {
        /// The command kind.
        kind: u16,
        /// The kind's version.
        version: u16,
    },
    /// The body does not decode as its kind.
    #[error("corrupt body in command kind {kind}: {reason}")]
    Body {
        /// The command kind.
        kind: u16,
        /// The decoder's error.
        reason: String,
    },
    /// The entry is out of order.
    #[error("log entry out of order: {got} cannot follow {last}")]
    Order {
        /// The index of the last applied entry.
        last: Index,
        /// The index of this entry.
        got: Index,
    },
    /// The command is for a state machine that this group does not run.
    #[error(
        "the entry is for a state machine that this group does not run (role {role:?}); set \
         `shards` in this node's config file to the number that the cluster was created with"
    )]
    Role {
        /// The group's role.
        role: GroupRole,
    },
    /// The cluster's feature level is higher than this binary supports.
    #[error(
        "the cluster is at feature level {raised} but this binary supports {known}; run the same \
         version as the other members (see `quorate --version`), or a newer one"
    )]
    Level {
        /// The cluster's level.
        raised: u32,
        /// The highest supported level.
        known: u32,
    },
    /// The command is above the agreed feature level, which is a bug in its proposer.
    #[error("the entry needs feature level {level} but the cluster is at {agreed}")]
    Early {
        /// The command's level.
        level: u32,
        /// The cluster's level.
        agreed: u32,
    },
}

/// A failure to restore a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RestoreError {
    /// The snapshot belongs to another group.
    #[error("snapshot group mismatch: found {found}, expected {wanted}")]
    Group {
        /// The snapshot's group.
        found: GroupId,
        /// The group being restored.
        wanted: GroupId,
    },
    /// The snapshot's feature level is higher than this binary supports.
    #[error(
        "the snapshot is at feature level {agreed} but this binary supports {known}; run the same \
         version as the other members (see `quorate --version`), or a newer one"
    )]
    Level {
        /// The snapshot's level.
        agreed: u32,
        /// The highest supported level.
        known: u32,
    },
    /// The snapshot is shorter than its header.
    #[error("truncated snapshot: {0} bytes are shorter than the header")]
    Short(usize),
    /// The data is in an unsupported format, or is not a snapshot.
    #[error("unknown snapshot kind {kind} version {version}; use the release that wrote it")]
    Unknown {
        /// The kind in the header.
        kind: u16,
        /// The version in the header.
        version: u16,
    },
    /// The body does not decode.
    #[error("corrupt snapshot body: {0}")]
    Body(String),
    /// The records do not match the digest in the header.
    #[error("corrupt snapshot: the records do not match the stored digest")]
    Digest,
}
