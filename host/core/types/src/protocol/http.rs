//! Request and response bodies of the HTTP API `/v1`, shared by `api` and `client`. The records in
//! `view` and `task` are sent unchanged, and this module defines the wrappers around them.

mod access;
mod attempt;
mod blobs;
mod defaults;
mod exchange;
mod gossip;
mod names;
mod recovery;
mod routing;
mod session;
mod task_input;
mod trace;
mod workflow;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use self::access::{
    Invitations, Issued, IssuedInvitation, IssuedToken, NewInvitation, NewToken, Tokens,
};
pub use self::attempt::{
    CallOutput, DeferCall, DeferTask, HEADER_REPLY, OutputChunk, PauseTask, REPLY_EVENTS,
    ReplyChunk, ReplyEnd, ReportProgress, TaskIds, TaskOutput,
};
pub use self::blobs::{BlobStatus, ServerBlobs};
use self::defaults::{one, yes};
pub use self::exchange::{CallAnswer, CallReport, Exchange, Exchanged, Receipt, TaskReport};
pub use self::gossip::{GossipBatch, GossipOutcome, GossipOutcomes};
pub use self::names::{
    capability_warning, check_addressable, check_task_addressable, key_warning, label_warning,
    name_of_segment, path_segment, signal_warning,
};
pub use self::recovery::{
    AgentDetails, AgentResponse, ExplanationResponse, Registration, TaskCounts, TasksLeft,
    TasksRemoved,
};
pub use self::routing::{
    AgentInfo, AgentInfoPage, DetailedDecisions, HandedCall, ReportMetrics, ResponsePart,
};
pub use self::session::{
    EventInput, PublishEvents, ResultEffects, SessionSignalled, SignalSession, StopTurn,
};
pub use self::task_input::{TaskInput, agreed_namespace};
pub use self::trace::{TraceParent, traceparent};
pub use self::workflow::{
    EntryInput, GraphInput, GraphTaskInput, JournalOutcome, JournalOutcomes, SendSignal,
    SupplyResult, TimeSkipped, WriteJournal, WriteJournals,
};

use crate::agent::LoadSample;
use crate::id::{AgentId, Digest, Incarnation, PolicyEpoch, Token};
use crate::kv::{KvRecord, LeaseId, LeaseInfo, LockInfo, Op, OpResult, RangePage, Revision, Value};
pub use crate::limits::DEADLINE_MS_MAX;
use crate::limits::{KV_OPERATIONS_MAX, LEASE_MS_MAX, LEASE_MS_MIN};
use crate::plugin::AuditEntry;
use crate::problem::Problem;
use crate::progress::Progress;
use crate::replay::RecordedDecision;
use crate::rollout::{Plan, VersionStats};
use crate::task::{NAMESPACE_DEFAULT, Payload, TaskSpec};
use crate::view::{
    AgentView, LeaseGrant, MemberView, NodeView, PolicyView, RoutingHistory, Submitted, TaskView,
};

/// The request's timeout, milliseconds. The node sends a response or a typed error by then.
pub const HEADER_DEADLINE_MS: &str = "quorate-deadline-ms";
/// Nodes ignore this header. Clients send it, because a node of 0.1.0 omits some fields without it.
pub const HEADER_API_VERSION: &str = "quorate-api-version";
/// The value of [`HEADER_API_VERSION`].
pub const API_VERSION: u32 = 2;
/// The agent that answered a call.
pub const HEADER_AGENT: &str = "quorate-agent";
/// The policy epoch that chose the agent.
pub const HEADER_POLICY_EPOCH: &str = "quorate-policy-epoch";
/// Attempts that the call took, from 1.
pub const HEADER_ATTEMPTS: &str = "quorate-attempts";
/// Marks the responses of a node that is drained or stopping, whose clients should use another.
pub const HEADER_DRAINING: &str = "quorate-draining";
/// The trace that a request belongs to.
pub const HEADER_TRACE: &str = "quorate-trace";
/// The key under which a write takes effect at most once, bare or quoted.
pub const HEADER_IDEMPOTENCY_KEY: &str = "idempotency-key";
/// A likely mistake in a request that was accepted nevertheless. The header may repeat.
pub const HEADER_WARNING: &str = "quorate-warning";
/// The API URL of the shard's leader, which takes submissions and results without forwarding them.
pub const HEADER_LEADER: &str = "quorate-leader";

/// A batch of tasks: `POST /v1/tasks`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SubmitMany {
    /// At most `SUBMIT_BATCH_MAX`.
    pub tasks: Vec<TaskSpec>,
}

/// The outcome for one task of a batch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum SubmitOutcome {
    /// The task is committed.
    Submitted(Submitted),
    /// The submission failed.
    Problem(Problem),
}

/// The response to [`SubmitMany`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SubmittedMany {
    /// One outcome per task, in request order.
    pub tasks: Vec<SubmitOutcome>,
}

/// The response to `GET /v1/tasks/{id}`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TaskResponse {
    /// The task.
    #[serde(flatten)]
    pub task: TaskView,
    /// Whether the read skipped the leader and may be stale.
    pub stale: bool,
}

/// The response to `GET /v1/tasks/{id}/progress`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ProgressResponse {
    /// The agent's latest report, if any.
    pub progress: Option<Progress>,
}

/// The response to `GET /v1/tasks/{id}/why`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WhyResponse {
    /// The routing history.
    #[serde(flatten)]
    pub why: RoutingHistory,
    /// Whether the read skipped the leader and may be stale.
    #[serde(default)]
    pub stale: bool,
}

fn namespace_default() -> String {
    NAMESPACE_DEFAULT.to_owned()
}

/// An external worker's registration: `POST /v1/agents`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Register {
    /// The worker's namespace.
    #[serde(default = "namespace_default")]
    pub namespace: String,
    /// A name unique in the namespace. Reusing a name fences the previous incarnation.
    pub name: String,
    /// The worker's capabilities.
    pub capabilities: Vec<String>,
    /// Maximum concurrent leases.
    pub slots: u32,
}

/// The response to [`Register`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Registered {
    /// The agent.
    pub id: AgentId,
    /// The incarnation, which the worker must send with its later requests.
    pub incarnation: Incarnation,
}

/// A worker's heartbeat: `POST /v1/agents/{id}/heartbeat`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Heartbeat {
    /// The worker's incarnation.
    pub incarnation: Incarnation,
    /// The worker's current load, if reported.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub reading: Option<LoadSample>,
}

/// A long poll for work: `POST /v1/agents/{id}/leases`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Take {
    /// The worker's incarnation.
    pub incarnation: Incarnation,
    /// Leases wanted, at least 1.
    #[serde(default = "one")]
    #[schemars(range(min = 1))]
    pub max: u32,
    /// Time to wait for the first lease, milliseconds, at most `DEADLINE_MS_MAX`.
    #[serde(default)]
    #[schemars(range(max = DEADLINE_MS_MAX))]
    pub wait_ms: u64,
    /// Tokens of all leases that the worker knows about. If set, the node resends any other lease
    /// of the worker, which recovers from a lost response.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub holding: Option<Vec<Token>>,
}

/// The response to [`Take`]; empty if the wait timed out.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Leases {
    /// The leased tasks.
    pub leases: Vec<LeaseGrant>,
}

/// A lease renewal: `POST /v1/tasks/{id}/renew`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Renew {
    /// The lease's token.
    pub token: Token,
}

/// The response to [`Renew`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Renewed {
    /// The lease's TTL from now, milliseconds.
    pub term_ms: u64,
}

/// A task's completion: `POST /v1/tasks/{id}/complete`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Complete {
    /// The lease's token.
    pub token: Token,
    /// The task's result.
    #[serde(default)]
    pub result: Payload,
}

/// A failed attempt: `POST /v1/tasks/{id}/fail`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Fail {
    /// The lease's token.
    pub token: Token,
    /// The cause of the failure.
    pub reason: String,
    /// Whether a retry may succeed.
    #[serde(default = "yes")]
    pub retry: bool,
}

/// The response to `GET /v1/agents`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Agents {
    /// The agents.
    pub agents: Vec<AgentView>,
    /// Whether the read skipped the leader and may be stale.
    #[serde(default)]
    pub stale: bool,
}

/// The response to `GET /v1/members`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Members {
    /// The members, as the answering node sees them.
    pub members: Vec<MemberView>,
}

/// The response to `GET /v1/cluster`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Cluster {
    /// Every node that answered.
    pub nodes: Vec<NodeView>,
}

/// The response to `GET /v1/policies`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Policies {
    /// The slots.
    pub policies: Vec<PolicyView>,
    /// Whether the read skipped the leader and may be stale.
    #[serde(default)]
    pub stale: bool,
}

/// The response to `GET /v1/policies/{slot}/decisions`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PolicyDecisions {
    /// The responding node's decisions, oldest first.
    pub decisions: Vec<RecordedDecision>,
}

/// The response to `GET /v1/audit`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Audit {
    /// The entries, newest first.
    pub entries: Vec<AuditEntry>,
}

/// The response to `PUT /v1/blobs`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Stored {
    /// The blob's digest, which identifies it.
    pub sha256: Digest,
    /// The blob's length, bytes.
    pub size: u64,
}

/// A request to apply a built-in or stored policy: `POST /v1/policies/{slot}` with a JSON body.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ApplyPolicy {
    /// The name of a built-in policy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub builtin: Option<String>,
    /// A component that the cluster holds as a blob.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub digest: Option<Digest>,
    /// The policy's display name. A built-in policy has its own.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// Apply even if a live member is not ready.
    pub force: bool,
    /// Apply even if the component embeds a language runtime and is slow.
    pub allow_slow: bool,
    /// The rollout plan. The default activates at once and monitors for a minute.
    pub plan: Plan,
    /// The policy's configuration: a string of JSON in the policy's own schema, or empty for none.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub config: String,
}

/// The response to `GET /v1/policies/{slot}/trial`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CanaryReport {
    /// Statistics per policy version, ordered by epoch.
    pub arms: Vec<VersionStatsView>,
}

/// Statistics of the calls that one policy version routed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct VersionStatsView {
    /// The version.
    pub epoch: PolicyEpoch,
    /// Choices that the version made itself, including shadow choices.
    #[serde(default)]
    pub choices: u64,
    /// Finished calls. After 100,000 calls on a node, older calls count half.
    pub calls: u64,
    /// Finished calls that failed or timed out.
    pub errors: u64,
    /// Policy failures that the native fallback had to cover.
    pub traps: u64,
    /// Decisions in which the other version would have chosen another agent.
    pub differed: u64,
    /// Median latency, microseconds; `None` without calls.
    pub p50_us: Option<u64>,
    /// 99th percentile latency, microseconds; `None` without calls.
    pub p99_us: Option<u64>,
}

impl VersionStatsView {
    /// Summarises the statistics of one epoch.
    pub fn new(epoch: PolicyEpoch, stats: &VersionStats) -> Self {
        let VersionStats { choices, calls, errors, traps, differed, ref latencies, .. } = *stats;
        let (p50_us, p99_us) = (latencies.percentile(500_000), latencies.percentile(990_000));
        Self { epoch, choices, calls, errors, traps, differed, p50_us, p99_us }
    }
}

/// The response to `GET /v1/kv/{key}`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct KvGetResponse {
    /// The key.
    #[serde(flatten)]
    pub record: KvRecord,
    /// The revision of the read. A watch that starts here misses no change.
    pub as_of: Revision,
    /// Whether the read skipped the leader and may be stale.
    pub stale: bool,
}

/// The response to `GET /v1/kv?prefix=`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct KvPage {
    /// The keys.
    #[serde(flatten)]
    pub page: RangePage,
    /// Whether the read skipped the leader and may be stale.
    pub stale: bool,
}

/// A batch of independent key operations: `POST /v1/kv:batch`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct KvBatch {
    /// At most `KV_OPERATIONS_MAX`.
    #[schemars(length(min = 1, max = KV_OPERATIONS_MAX))]
    pub ops: Vec<Op>,
}

/// The outcome of one operation in a batch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum KvOutcome {
    /// The operation succeeded.
    Done(OpResult),
    /// The operation failed.
    Problem(Problem),
}

/// The response to [`KvBatch`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct KvOutcomes {
    /// One outcome per operation, in request order.
    pub results: Vec<KvOutcome>,
}

/// The response to `POST /v1/kv:txn`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TxnResponse {
    /// Whether all conditions held.
    pub held: bool,
    /// One result per operation of the branch that ran.
    pub results: Vec<OpResult>,
}

/// A request for a lease: `POST /v1/leases`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Grant {
    /// The partition key of the keys and locks that will be attached.
    #[schemars(regex(pattern = "^[^/]+$"))]
    pub segment: String,
    /// The lease expires this long after its last keepalive, milliseconds.
    #[schemars(range(min = LEASE_MS_MIN, max = LEASE_MS_MAX))]
    pub ttl_ms: u64,
}

/// A page of a namespace's leases.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct KvLeases {
    /// The leases.
    pub leases: Vec<LeaseInfo>,
    /// The cursor for the next page, if there may be one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<LeaseId>,
}

impl KvLeases {
    /// Builds the page for a request with this `limit`.
    pub fn page(leases: Vec<LeaseInfo>, limit: u32) -> Self {
        let full = u32::try_from(leases.len()).is_ok_and(|count| count >= limit);
        let cursor = leases.last().filter(|_last| full).map(|info| info.lease);
        Self { leases, cursor }
    }
}

/// A request to take a lock or win an election: `POST /v1/locks/{name}`, `/v1/elections/{name}`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Acquire {
    /// The lease that will hold the lock.
    pub lease: LeaseId,
    /// Time to wait before leaving the queue, milliseconds.
    #[serde(default)]
    pub wait_ms: u64,
    /// The value to publish while holding the lock.
    #[serde(default)]
    pub value: Value,
}

/// An update of an election leader's value: `PUT /v1/elections/{name}`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Proclaim {
    /// The leader's lease.
    pub lease: LeaseId,
    /// The new value.
    pub value: Value,
}

/// The state of a lock or an election at one revision.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LockResponse {
    /// The lock or the election.
    #[serde(flatten)]
    pub lock: LockInfo,
    /// The revision of the read. A watch that starts here misses no change.
    pub as_of: Revision,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn registration_without_namespace_uses_the_default() {
        #[derive(Serialize)]
        struct Body {
            name: String,
            capabilities: Vec<String>,
            slots: u32,
        }
        let body = Body { name: "w".to_owned(), capabilities: Vec::new(), slots: 1 };
        let register: Register = crate::cbor::decode(&crate::cbor::encode(&body), 256)
            .expect("other fields have defaults");
        assert_eq!((&*register.namespace, &*register.name), (NAMESPACE_DEFAULT, "w"));
    }
}
