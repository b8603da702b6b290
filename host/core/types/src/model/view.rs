//! Read-only records that the API returns, and that nodes send to each other.

use std::collections::BTreeMap;

use bytes::Bytes;
use schemars::JsonSchema;
use serde::de::IgnoredAny;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::agent::{AgentSpec, LoadSample, Requirements};
use crate::attestation::Attestation;
use crate::id::{
    AgentId, Digest, GroupId, Incarnation, Index, NodeId, PolicyEpoch, TaskId, Term, Token, TraceId,
};
use crate::passthrough::{Passthrough, ResponseHead};
use crate::rollout::{RolloutView, Step};
use crate::routing::{CallHints, Rejection};
use crate::run::RunView;
use crate::task::{Payload, TaskSpec, TaskState};
use crate::time::Time;
use crate::workflow::{JournalEntry, WorkflowFields};

/// The result of one submission.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Submitted {
    /// The task.
    pub id: TaskId,
    /// Whether a task with this idempotency key already existed.
    pub existed: bool,
}

/// A task's current state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(remote = "Self")]
#[schemars(!remote)]
pub struct TaskView {
    /// The task's id.
    pub id: TaskId,
    /// As submitted.
    pub spec: TaskSpec,
    /// The lifecycle state.
    pub state: TaskState,
    /// Leases granted so far.
    pub attempts: u32,
    /// Failures reported so far.
    pub failures: u32,
    /// The current lease.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub lease: Option<LeaseView>,
    /// The result, once the task has completed.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub result: Option<Payload>,
    /// The latest failure's reason.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub error: Option<String>,
    /// Ledger time of submission.
    pub created: Time,
    /// Ledger time at which the task finished.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub finished: Option<Time>,
    /// The attested results, for a task whose results are compared.
    #[serde(skip_serializing_if = "Vec::is_empty", default)]
    pub found: Vec<Attestation>,
    /// The task's place in a workflow, if a node has read it together with the task's state. Only
    /// nodes exchange this field. The API has its content beside the task, in `WithWorkflow`.
    #[doc(hidden)]
    #[serde(skip_serializing_if = "Option::is_none", default, deserialize_with = "unless_json")]
    #[schemars(skip)]
    pub workflow: Option<WorkflowFields>,
    /// The task's version, pause and cancel. It is read and exchanged like `workflow`.
    #[doc(hidden)]
    #[serde(skip_serializing_if = "Option::is_none", default, deserialize_with = "unless_json")]
    #[schemars(skip)]
    pub run: Option<Box<RunView>>,
}

impl Serialize for TaskView {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if serializer.is_human_readable() && (self.workflow.is_some() || self.run.is_some()) {
            return Self::serialize(
                &Self { workflow: None, run: None, ..self.clone() },
                serializer,
            );
        }
        Self::serialize(self, serializer)
    }
}

impl<'de> Deserialize<'de> for TaskView {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::deserialize(deserializer)
    }
}

fn unless_json<'de, D, T>(deserializer: D) -> Result<Option<T>, D::Error>
where
    D: Deserializer<'de>,
    T: Deserialize<'de>,
{
    if deserializer.is_human_readable() {
        return IgnoredAny::deserialize(deserializer).map(|_ignored| None);
    }
    Option::deserialize(deserializer)
}

impl TaskView {
    /// Whether the task's accepted result differs from this attested one.
    pub fn is_outvoted(&self, finding: &Attestation) -> bool {
        self.result.as_ref().is_some_and(|result| result.digest() != finding.result)
    }
}

/// A task lease.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LeaseView {
    /// The task.
    pub task: TaskId,
    /// The lease holder.
    pub agent: AgentId,
    /// The holder's incarnation.
    pub incarnation: Incarnation,
    /// The fencing token, which must accompany every renewal, completion and failure.
    pub token: Token,
    /// The policy that chose the holder.
    pub policy_epoch: PolicyEpoch,
    /// The lease expires this long after its last renewal, milliseconds.
    pub term_ms: u64,
    /// The attempt number, from 1.
    pub attempt: u32,
}

/// A lease together with its task, as handed to a worker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LeaseGrant {
    /// The lease.
    pub lease: LeaseView,
    /// The task.
    pub spec: TaskSpec,
    /// For a turn, the whole state of its session, unless the worker must read it.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub state: Option<BTreeMap<String, Payload>>,
    /// The task's whole journal, unless the worker must read it.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub journal: Option<Vec<JournalEntry>>,
}

/// One routing decision, for `why`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Decision {
    /// The chosen agent.
    pub agent: AgentId,
    /// The policy epoch that chose.
    pub policy_epoch: PolicyEpoch,
    /// The policy's name.
    pub policy: String,
    /// Whether the native fallback answered because the component could not.
    pub fallback: bool,
    /// The number of eligible agents.
    pub candidates: u32,
    /// The chosen agent's load as the policy saw it.
    pub reading: LoadSample,
    /// The token of the lease that followed.
    pub token: Token,
    /// Ledger time.
    pub at: Time,
    /// The attempt's outcome, once known.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub ended: Option<String>,
}

/// The history of a task's routing, oldest first; bounded to the last 16 attempts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RoutingHistory {
    /// The task.
    pub task: TaskId,
    /// The task's trace id.
    pub trace: TraceId,
    /// The reason why the task is waiting, if it is.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub waits: Option<String>,
    /// The decisions.
    pub decisions: Vec<Decision>,
}

/// A page of tasks, ordered by id.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TaskPage {
    /// The tasks.
    pub tasks: Vec<TaskView>,
    /// The cursor for the next page; absent on the last page.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub cursor: Option<String>,
    /// Tasks by state, over all tasks of the namespace.
    pub counts: BTreeMap<TaskState, u64>,
    /// Whether the read skipped the leader and may be stale.
    pub stale: bool,
}

/// The completed tasks that a listing left out, because the pack with their records is lost.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct SkippedTasks {
    /// The number of tasks. Some may not match the listing's filters.
    pub count: u64,
    /// The ids of the first 100.
    pub ids: Vec<TaskId>,
}

impl SkippedTasks {
    /// Keeps the list small beside the page that it comes with.
    const IDS_MAX: usize = 100;

    /// Whether the listing is complete.
    pub const fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Counts one more task.
    pub fn push(&mut self, id: TaskId) {
        self.count += 1;
        if self.ids.len() < Self::IDS_MAX {
            self.ids.push(id);
        }
    }

    /// Adds the tasks that the next page skipped.
    pub fn merge(&mut self, next: Self) {
        self.count += next.count;
        self.ids.extend(next.ids);
        self.ids.truncate(Self::IDS_MAX);
    }

    /// A sentence for the reader of the listing, unless it is complete.
    pub fn warning(&self) -> Option<String> {
        let first = self.ids.first()?;
        let tasks = match self.count {
            1 => format!("the completed task {first}"),
            count => format!("{count} completed tasks, starting with {first}"),
        };
        Some(format!(
            "skipped {tasks}: no reachable server has a valid copy of the pack; run `quorate doctor`"
        ))
    }
}

/// A registered agent and its load.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AgentView {
    /// The agent's id.
    pub id: AgentId,
    /// The agent's incarnation.
    pub incarnation: Incarnation,
    /// As registered.
    pub spec: AgentSpec,
    /// The number of leases that the agent holds, according to the ledger.
    pub leases: u32,
    /// The latest load sample from gossip, if any.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub reading: Option<LoadSample>,
}

/// A member as this node sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MemberView {
    /// The node.
    pub node: NodeId,
    /// The node's configured name.
    pub name: String,
    /// The node's libp2p peer id.
    pub peer: String,
    /// The address on which the node listens for peers.
    pub address: String,
    /// The HTTP API address that the node advertises. Absent for a restricted worker node.
    pub api: Option<String>,
    /// `alive`, `suspect` or `down`.
    pub status: String,
    /// The node's incarnation.
    pub incarnation: Incarnation,
}

/// One group on one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct GroupView {
    /// The group.
    pub group: GroupId,
    /// The leader, as known to this node.
    pub leader: Option<NodeId>,
    /// The term.
    pub term: Term,
    /// The voters. During joint consensus, both sets.
    pub voters: Vec<NodeId>,
    /// The non-voting members.
    #[serde(default)]
    pub learners: Vec<NodeId>,
    /// Last applied entry.
    pub applied_index: Index,
    /// The state digest at that index. Replicas at the same index have the same digest.
    pub state_digest: Digest,
}

/// One node's status, for `cluster`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodeView {
    /// The node.
    pub node: NodeId,
    /// The node's groups.
    pub groups: Vec<GroupView>,
    /// The feature level that the cluster has agreed on, as this node has applied it.
    #[serde(default = "first_level")]
    pub feature_level: u32,
    /// The highest feature level that this node's binary supports.
    #[serde(default = "first_level")]
    pub knows_level: u32,
    /// Per slot: `ready`, or the reason why this node runs the native fallback instead.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub policies: BTreeMap<String, String>,
}

/// The level of binaries that predate feature levels.
const fn first_level() -> u32 {
    1
}

/// A policy slot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PolicyView {
    /// The slot's name, e.g. `balancer`.
    pub slot: String,
    /// The active policy's name.
    pub name: String,
    /// The component.
    pub digest: Digest,
    /// The active policy's epoch.
    pub epoch: PolicyEpoch,
    /// The log index that activated it; every replica switched there.
    pub index: Index,
    /// The index at which each shard adopted it; no later assignment there carries an older epoch.
    pub adopted: BTreeMap<GroupId, Index>,
    /// Per node: `ready`, or why the native fallback runs there.
    pub nodes: BTreeMap<NodeId, String>,
    /// Assignments made under each epoch so far.
    pub decisions: BTreeMap<PolicyEpoch, u64>,
    /// The rollout in a canary stage or soak period, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rollout: Option<RolloutView>,
    /// The slot's rollout history, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub history: Vec<Step>,
}

/// A call: a request that is routed to an agent and never written to the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CallSpec {
    /// The call's namespace.
    pub namespace: String,
    /// The capabilities that the agent must have.
    pub capabilities: Vec<String>,
    /// Media type of the body.
    pub content_type: String,
    /// At most `CALL_BYTES_MAX`.
    pub body: Bytes,
    /// The timeout, milliseconds. The caller gets a reply or a typed error by then.
    pub deadline_ms: u64,
    /// Whether an attempt that may have run can be repeated when its node dies.
    pub idempotent: bool,
    /// The call's trace id.
    pub trace: TraceId,
    /// The span under which the agent's work is recorded. The node that receives the call sets it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parent: Option<crate::span::SpanId>,
    /// The affinity key. A policy that supports affinity sends calls with equal keys to one agent.
    /// Only the routing node reads the key; it is not forwarded.
    #[serde(skip)]
    pub key: Option<String>,
    /// Set by the mailbox of the agent's own node, so it is never forwarded either.
    #[serde(skip)]
    pub broadcast: Option<crate::swarm::BroadcastInfo>,
    /// The labels and the cost. A client sends them to the routing node, which does not pass them on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hints: Option<Box<CallHints>>,
    /// Set if the call is an HTTP request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub http: Option<Box<Passthrough>>,
}

impl CallSpec {
    /// The conditions that the call's agent must meet.
    pub fn requirements(&self) -> Requirements {
        let passthrough = self.http.is_some();
        Requirements { passthrough, ..Requirements::new(&self.namespace, &self.capabilities) }
    }

    /// Names the token that has sent the call, for the policy.
    pub fn set_caller(&mut self, name: &str) {
        self.hints.get_or_insert_default().caller = Some(name.to_owned());
    }

    /// Whether the body stays on the caller's node, from which the agent reads it.
    pub fn has_streamed_body(&self) -> bool {
        self.http.as_ref().is_some_and(|http| http.head.streamed_bytes.is_some())
    }

    /// The input that the agent gets.
    pub fn input(&self) -> Payload {
        match self.http.as_ref().and_then(|http| http.blob) {
            Some((digest, size)) => Payload::Blob { digest, size },
            None => Payload::Inline(self.body.clone()),
        }
    }
}

/// An item of a call's reply stream.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CallEvent {
    /// A chunk of the reply body.
    Chunk(Bytes),
    /// The end of the reply.
    Done {
        /// The agent.
        agent: AgentId,
        /// The policy epoch that chose the agent.
        policy_epoch: PolicyEpoch,
        /// Attempts made, from 1.
        attempts: u32,
    },
    /// The head of an HTTP response, which precedes its chunks.
    Head {
        /// The status and the headers.
        head: Box<ResponseHead>,
        /// The agent.
        agent: AgentId,
        /// The policy epoch that chose the agent.
        policy_epoch: PolicyEpoch,
        /// Attempts made, from 1.
        attempts: u32,
    },
    /// The policy has rejected an HTTP request. No other event precedes or follows this one.
    Rejected(Rejection),
}

impl CallEvent {
    /// Whether no further event follows.
    pub const fn is_last(&self) -> bool {
        matches!(self, Self::Done { .. } | Self::Rejected(_))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn call_requirements_list_capabilities_and_namespace() {
        let call = CallSpec {
            namespace: "a".to_owned(),
            capabilities: vec!["b".to_owned(), "a".to_owned()],
            content_type: String::new(),
            body: Bytes::new(),
            deadline_ms: 1,
            idempotent: false,
            trace: TraceId::default(),
            parent: None,
            key: None,
            broadcast: None,
            hints: None,
            http: None,
        };
        assert_eq!(call.requirements().to_string(), "[a, b] in namespace `a`");
    }
}
