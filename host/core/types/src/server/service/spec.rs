//! The rules of every request, in one exhaustive table. A new request does not compile until it has
//! a row.

use super::{Request, SessionRequest, WorkflowRequest};
use crate::access::{AccessChange, Role};
use crate::deployment::DeploymentRequest;
use crate::doctor::FEATURE_LEVEL_DOCTOR as DOCTOR;
use crate::feature_level::FEATURE_LEVEL_COMPACTION as COMPACTION;
use crate::feature_level::{
    FEATURE_LEVEL_ACCESS as ACCESS, FEATURE_LEVEL_APPENDS as APPENDS,
    FEATURE_LEVEL_BACKUPS as BACKUPS, FEATURE_LEVEL_CALL_TOKENS as CALL_TOKENS,
    FEATURE_LEVEL_FAILURE_HANDLING as FAILURES, FEATURE_LEVEL_IDEMPOTENCY as IDEMPOTENCY,
    FEATURE_LEVEL_LONG_LABELS as LONG_LABELS, FEATURE_LEVEL_PAUSES as PAUSES,
    FEATURE_LEVEL_POLICY_RULES as POLICY_RULES, FEATURE_LEVEL_QUEUES as QUEUES,
    FEATURE_LEVEL_QUOTAS as QUOTAS, FEATURE_LEVEL_REPLAY as REPLAY,
    FEATURE_LEVEL_RESTRICTIONS as RESTRICTIONS, FEATURE_LEVEL_ROTATION as ROTATION,
    FEATURE_LEVEL_ROUTING as ROUTING, FEATURE_LEVEL_SECRETS as SECRETS,
    FEATURE_LEVEL_SESSION_PACKS as SESSION_PACKS, FEATURE_LEVEL_SESSIONS as SESSIONS,
    FEATURE_LEVEL_SETUP as SETUP, FEATURE_LEVEL_STREAMS as STREAMS, FEATURE_LEVEL_SWARMS as SWARMS,
    FEATURE_LEVEL_TASK_SEARCH as TASK_SEARCH, FEATURE_LEVEL_TICKETS as TICKETS,
    FEATURE_LEVEL_TREE_REMOVAL as TREE_REMOVAL, FEATURE_LEVEL_WORKERS as WORKERS,
    FEATURE_LEVEL_WORKFLOWS as WORKFLOWS,
};
use crate::member::{MemberRequest, NodeRequest};
use crate::plugin::RegistryChange;
use crate::policy_slot::{SlotRequest, is_scoped};
use crate::queue::QueueRequest;
use crate::quota::QuotaRequest;
use crate::schedule::ScheduleRequest;
use crate::secret::SecretRequest;
use crate::swarm::SwarmRequest;
use crate::worker::{AttemptEnd, FEATURE_LEVEL_HANDLERS as HANDLERS, WorkerRequest};
use OpKind::{Command, Other, Read, Status};
use WorkerNodeRead::{OwnCopy, Server, ServerOrCopy};

/// The rules of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OpSpec {
    /// The subject of the sentence "… requires a higher feature level".
    pub name: &'static str,
    /// The feature level below which a client's request is rejected, because some member could not
    /// decode it. Reads that the receiving node serves itself have level 1.
    pub level: u32,
    /// The least role on whose behalf the API sends the request. `None` if only nodes send it.
    pub role: Option<Role>,
    /// Whether the request can cause an audit entry, which then names its actor.
    pub audited: bool,
    /// The way in which worker nodes and idempotency keys treat the request.
    pub kind: OpKind,
}

/// The kinds of requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpKind {
    /// Reports on nodes. A worker node answers even before it has received the cluster's state.
    Status,
    /// Reads the replicated state.
    Read(WorkerNodeRead),
    /// Is exactly one log command, which carries the idempotency key. A worker node forwards it.
    Command,
    /// Any other request. An idempotency key is claimed before it and recorded after it, and a
    /// worker node routes it as a server does.
    Other,
}

/// The source from which a worker node answers a read. It copies the system group, but no shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WorkerNodeRead {
    /// Its own copy, which has everything.
    OwnCopy,
    /// A server. A stale read uses the copy while no server is reachable, and then lacks the counts
    /// from the shards.
    ServerOrCopy,
    /// A server, because the answer is in the shards or needs the cluster secret.
    Server,
}

const VIEWER: Option<Role> = Some(Role::Viewer);
const WORKER: Option<Role> = Some(Role::Worker);
const OPERATOR: Option<Role> = Some(Role::Operator);
const ADMIN: Option<Role> = Some(Role::Admin);
const NODE: Option<Role> = None;

const AUDITED: bool = true;
const UNAUDITED: bool = false;

const fn op(
    name: &'static str,
    level: u32,
    role: Option<Role>,
    audited: bool,
    kind: OpKind,
) -> OpSpec {
    OpSpec { name, level, role, audited, kind }
}

const fn read(name: &'static str, source: WorkerNodeRead) -> OpSpec {
    op(name, 1, VIEWER, UNAUDITED, Read(source))
}

impl Request {
    /// The rules of this request.
    #[rustfmt::skip]
    pub fn spec(&self) -> OpSpec {
        match self {
            Self::Keyed(_key, inner) => {
                let inner = inner.spec();
                OpSpec { level: inner.level.max(IDEMPOTENCY), kind: Other, ..inner }
            }
            Self::As(_actor, inner) => OpSpec { level: ACCESS, kind: Other, ..inner.spec() },
            Self::ClaimKey(_) | Self::RecordKey(..) =>
                op("an idempotency key", IDEMPOTENCY, WORKER, UNAUDITED, Other),
            Self::ReadBarrier(_) => read("a read barrier", OwnCopy),
            Self::Erase(..) => op("a compaction", COMPACTION, NODE, UNAUDITED, Command),

            // Sessions and events.
            Self::Submit(batch) if batch.iter().any(|one| one.spec.session.is_some()) =>
                op("a session", SESSIONS, WORKER, UNAUDITED, Other),
            Self::Worker(WorkerRequest::Finish { attempts, .. }) if attempts.iter().any(AttemptEnd::appends) =>
                op("appending to a list", APPENDS, WORKER, UNAUDITED, Other),
            Self::Worker(WorkerRequest::Finish { attempts, .. }) if attempts.iter().any(|end| end.effects.is_some()) =>
                op("a result with state or events", SESSIONS, WORKER, UNAUDITED, Other),
            Self::Session(
                SessionRequest::List(..)
                | SessionRequest::Get(..)
                | SessionRequest::State(..)
                | SessionRequest::TurnState(..),
            ) => op("a session", SESSIONS, VIEWER, UNAUDITED, Read(Server)),
            Self::Session(SessionRequest::Configure(..)) => op("a session", SESSIONS, WORKER, UNAUDITED, Command),
            Self::Session(SessionRequest::Remove { .. }) =>
                op("removing a session", SESSIONS, OPERATOR, UNAUDITED, Command),
            Self::Session(SessionRequest::Current(..)) => op("a session", SESSION_PACKS, VIEWER, UNAUDITED, Read(Server)),
            Self::Session(SessionRequest::Search(..)) =>
                op("searching sessions", PAUSES, VIEWER, UNAUDITED, Read(Server)),
            Self::Session(SessionRequest::Stop { is_operator: false, .. }) =>
                op("stopping a turn", PAUSES, WORKER, UNAUDITED, Command),
            Self::Session(SessionRequest::Stop { is_operator: true, .. }) =>
                op("stopping a turn that does not pause", PAUSES, OPERATOR, UNAUDITED, Command),
            Self::Session(SessionRequest::SignTicket(claims)) if claims.stops_any_turn =>
                op("a ticket that stops any turn", TICKETS, OPERATOR, UNAUDITED, Read(Server)),
            Self::Session(SessionRequest::SignTicket(_)) => op("a ticket", TICKETS, WORKER, UNAUDITED, Read(Server)),
            Self::Session(SessionRequest::Publish(_)) => op("an event", SESSIONS, WORKER, UNAUDITED, Other),
            Self::Session(SessionRequest::Events(_)) => op("reading events", SESSIONS, VIEWER, UNAUDITED, Other),
            Self::Subscribe(..) => op("a subscription", STREAMS, VIEWER, UNAUDITED, Other),
            Self::Session(SessionRequest::Deliver(..)) =>
                op("delivering a shard's messages", SESSIONS, NODE, UNAUDITED, Other),

            // Tasks.
            Self::Submit(batch) if batch.iter().any(|one| one.delay_ms > 0) =>
                op("a task with a delay", QUEUES, WORKER, UNAUDITED, Other),
            Self::Submit(_) => op("submitting tasks", 1, WORKER, UNAUDITED, Other),
            Self::Task(..) | Self::Tasks(..) | Self::RoutingHistory(..) | Self::Explain(..) =>
                read("reading tasks", Server),
            Self::Progress(_) => op("reading progress", 1, VIEWER, UNAUDITED, Other),
            Self::Cancel(_) => op("cancelling a task", 1, OPERATOR, UNAUDITED, Command),
            Self::Renew(..) => op("renewing a lease", 1, WORKER, UNAUDITED, Other),
            Self::Complete(..) | Self::Fail(..) => op("a result", 1, WORKER, UNAUDITED, Command),
            Self::Attest(..) => op("a signed result", 1, NODE, UNAUDITED, Command),
            Self::ReleaseTask(..) => op("returning a task", 1, NODE, UNAUDITED, Other),
            Self::RetryTasks(selector) | Self::RemoveTasks(selector) if selector.level() == QUEUES =>
                op("selecting tasks by label or capability", QUEUES, OPERATOR, UNAUDITED, Command),
            Self::RetryTasks(_) => op("retrying tasks", FAILURES, OPERATOR, UNAUDITED, Command),
            Self::RemoveTasks(_) => op("removing tasks", FAILURES, OPERATOR, UNAUDITED, Command),

            // Workflows.
            Self::Workflow(WorkflowRequest::Write(write)) if write.level() == PAUSES =>
                op("a save or this note in a journal", PAUSES, WORKER, UNAUDITED, Command),
            Self::Workflow(WorkflowRequest::RetryPaused(_)) =>
                op("retrying paused runs", PAUSES, OPERATOR, UNAUDITED, Command),
            Self::Workflow(WorkflowRequest::Search(search, _)) if search.paused.is_some() =>
                op("listing paused runs", PAUSES, VIEWER, UNAUDITED, Read(Server)),
            Self::Workflow(WorkflowRequest::Write(write)) if write.level() == REPLAY =>
                op("an event, a send or a note in a journal", REPLAY, WORKER, UNAUDITED, Command),
            Self::Workflow(WorkflowRequest::RetryFrom(..)) =>
                op("retrying from a step", REPLAY, OPERATOR, UNAUDITED, Command),
            Self::Workflow(WorkflowRequest::Links(..)) =>
                op("finding a task's descendants", TREE_REMOVAL, VIEWER, UNAUDITED, Read(Server)),
            Self::Workflow(WorkflowRequest::RemoveSubtrees(_)) =>
                op("removing a tree of tasks", TREE_REMOVAL, OPERATOR, UNAUDITED, Command),
            Self::Workflow(WorkflowRequest::SkipTime(..)) =>
                op("skipping time", REPLAY, ADMIN, UNAUDITED, Command),
            Self::Workflow(WorkflowRequest::Write(_) | WorkflowRequest::Signal(_)) =>
                op("a workflow", WORKFLOWS, WORKER, UNAUDITED, Command),
            Self::Workflow(WorkflowRequest::SubmitGraph(_)) =>
                op("a graph of tasks", WORKFLOWS, WORKER, UNAUDITED, Other),
            Self::Workflow(WorkflowRequest::Cancel { .. }) =>
                op("cancelling by filter or gracefully", WORKFLOWS, OPERATOR, UNAUDITED, Command),
            Self::Workflow(
                WorkflowRequest::Journal { .. }
                | WorkflowRequest::Tree { .. }
                | WorkflowRequest::Fields(_)
                | WorkflowRequest::Roots(..),
            ) => op("a workflow", WORKFLOWS, VIEWER, UNAUDITED, Read(Server)),
            Self::Workflow(WorkflowRequest::Search(..)) =>
                op("listing tasks by their wait or key", TASK_SEARCH, VIEWER, UNAUDITED, Read(Server)),

            // Queues and schedules.
            Self::Queue(QueueRequest::Tasks(..) | QueueRequest::List(..) | QueueRequest::Get(..)) =>
                read("reading queues", Server),
            Self::Queue(QueueRequest::SetPaused(..)) =>
                op("pausing a queue", QUEUES, OPERATOR, UNAUDITED, Other),
            Self::Queue(QueueRequest::SetPausedIn(..)) =>
                op("pausing a queue", QUEUES, NODE, UNAUDITED, Other),
            Self::Schedule(ScheduleRequest::List(..) | ScheduleRequest::Get(..)) =>
                op("a schedule", QUEUES, VIEWER, UNAUDITED, Read(Server)),
            Self::Schedule(
                ScheduleRequest::Add(_) | ScheduleRequest::SetPaused(..) | ScheduleRequest::Remove(_),
            ) => op("a schedule", QUEUES, OPERATOR, UNAUDITED, Command),
            Self::Schedule(ScheduleRequest::Replace(_)) =>
                op("replacing a schedule", SETUP, OPERATOR, UNAUDITED, Command),

            // Quotas.
            Self::Quota(QuotaRequest::List(..)) => op("a quota", QUOTAS, VIEWER, UNAUDITED, Read(Server)),
            Self::Quota(QuotaRequest::Change(change)) => op("a quota", change.level(), OPERATOR, UNAUDITED, Other),
            Self::Quota(QuotaRequest::ChangeIn(_, change)) => op("a quota", change.level(), NODE, UNAUDITED, Other),

            // The setup.
            Self::Namespaces(..) => op("listing namespaces", SETUP, VIEWER, UNAUDITED, Read(Server)),
            Self::SlotPolicies(..) => op("reading a policy's configuration", SETUP, VIEWER, UNAUDITED, Read(Server)),

            // Agents.
            Self::Agents(..) | Self::AgentDetails(..) | Self::FindAgents(..) | Self::Agent(..) =>
                read("reading agents", ServerOrCopy),
            Self::Register(_) | Self::Deregister(..) =>
                op("a registration", 1, WORKER, UNAUDITED, Command),
            Self::AgentRouting(_) => read("reading agents", OwnCopy),
            Self::RegisterAgent(registration) if crate::routing::has_long_label(&registration.profile.labels) =>
                op("a label of more than 128 bytes", LONG_LABELS, WORKER, UNAUDITED, Command),
            Self::RegisterAgent(registration) if registration.profile.streamed_bodies =>
                op("a worker that takes streamed bodies", STREAMS, WORKER, UNAUDITED, Command),
            Self::RegisterAgent(registration) if registration.profile.describes_runs() =>
                op("a worker with a version or a handler that pauses", PAUSES, WORKER, UNAUDITED, Command),
            Self::RegisterAgent(registration) if !registration.profile.is_default() =>
                op("an agent with labels, a weight or pass-through", ROUTING, WORKER, UNAUDITED, Command),
            Self::RegisterAgent(registration) =>
                op("a standby agent", registration.level(), WORKER, UNAUDITED, Command),
            Self::Promote(..) => op("a standby agent", FAILURES, OPERATOR, AUDITED, Command),
            Self::Retire { .. } | Self::SetCapabilities { .. } | Self::AuditDenial { .. } =>
                op("a report on a hosted agent", 1, NODE, UNAUDITED, Other),
            Self::SetLiveness(_) => op("an agent's liveness", FAILURES, NODE, UNAUDITED, Other),
            Self::Deployment(DeploymentRequest::List(..) | DeploymentRequest::Get(..)) =>
                read("reading deployments", OwnCopy),
            Self::Deployment(DeploymentRequest::Logs(..)) =>
                op("reading the logs of agents", WORKERS, VIEWER, UNAUDITED, Other),
            Self::Deployment(read @ DeploymentRequest::KeptVersions(..)) =>
                op("reading the versions of a deployment", read.level(), VIEWER, UNAUDITED, Other),
            Self::Deployment(check @ DeploymentRequest::Check(..)) =>
                op("checking a component", check.level(), OPERATOR, UNAUDITED, Other),
            Self::Deployment(report @ DeploymentRequest::ReportVersions(_)) =>
                op("a deployment from source", report.level(), NODE, UNAUDITED, Other),
            Self::Deployment(DeploymentRequest::Report(..)) =>
                op("this deployment", WORKERS, NODE, AUDITED, Command),
            Self::Deployment(
                change @ (DeploymentRequest::Deploy(..)
                | DeploymentRequest::Scale(..)
                | DeploymentRequest::Undeploy(_)),
            ) => op("this deployment", change.level(), OPERATOR, AUDITED, Command),
            Self::ChangeSwarm(_) => op("a swarm", SWARMS, WORKER, UNAUDITED, Command),
            Self::Swarm(SwarmRequest::Send(_), _) =>
                op("a broadcast or a direct call", 1, WORKER, UNAUDITED, Other),
            Self::Swarm(
                SwarmRequest::List(_)
                | SwarmRequest::Members(..)
                | SwarmRequest::Leader(..)
                | SwarmRequest::AwaitLeader(..),
                _,
            ) => read("reading swarms", OwnCopy),

            // Secrets.
            Self::Secret(SecretRequest::Encrypt(..)) =>
                op("a secret", SECRETS, OPERATOR, UNAUDITED, Other),
            Self::Secret(SecretRequest::Set(..) | SecretRequest::Remove(_)) =>
                op("a secret", SECRETS, OPERATOR, AUDITED, Command),
            Self::Secret(SecretRequest::List(..)) =>
                op("a secret", SECRETS, VIEWER, UNAUDITED, Read(Server)),
            Self::Secret(SecretRequest::Fetch(_)) => op("a secret", SECRETS, NODE, UNAUDITED, Other),
            Self::Secret(SecretRequest::Rotate(_)) =>
                op("rotating the cluster secret", ROTATION, ADMIN, AUDITED, Command),
            Self::Secret(SecretRequest::Reencrypt) =>
                op("re-encrypting secrets", ROTATION, NODE, UNAUDITED, Other),

            // External workers.
            Self::Heartbeat(..) | Self::Take { .. } =>
                op("a heartbeat or a poll", 1, WORKER, UNAUDITED, Other),
            Self::Worker(
                WorkerRequest::Poll(_)
                | WorkerRequest::Finish { .. }
                | WorkerRequest::Reply(_)
                | WorkerRequest::EndWait(_),
            ) => op("a worker's exchange or reply", WORKERS, WORKER, UNAUDITED, Other),
            Self::Worker(
                WorkerRequest::Progress(..)
                | WorkerRequest::TaskOutput(..)
                | WorkerRequest::CallOutput { .. }
                | WorkerRequest::DeferCall { .. },
            ) => op("a worker's progress, output or deferral", HANDLERS, WORKER, UNAUDITED, Other),
            Self::Worker(WorkerRequest::CallResponse { .. }) =>
                op("a response to an HTTP request", ROUTING, WORKER, UNAUDITED, Other),
            Self::Worker(WorkerRequest::ReadBody { .. }) => op("a streamed body", STREAMS, WORKER, UNAUDITED, Other),
            // Older nodes pass the gossip record on without reading it.
            Self::Worker(WorkerRequest::Metrics(..)) => op("reporting metrics", 1, WORKER, UNAUDITED, Other),
            Self::Worker(WorkerRequest::DeferTask(_)) =>
                op("a worker's progress, output or deferral", HANDLERS, WORKER, UNAUDITED, Command),
            Self::Worker(WorkerRequest::PauseTask(_)) => op("pausing a run", PAUSES, WORKER, UNAUDITED, Command),
            Self::Worker(WorkerRequest::ReadOutput(..)) =>
                op("a worker's progress, output or deferral", HANDLERS, VIEWER, UNAUDITED, Other),

            // Keys.
            Self::KvRead(..) => read("reading keys", Server),
            Self::Kv(_) | Self::KeepAlive(_) => op("writing keys", 1, WORKER, UNAUDITED, Other),
            Self::AgentKv(..) => op("an agent's durable keys", FAILURES, NODE, UNAUDITED, Other),

            // Policies and plugins.
            Self::Policies(_) => read("reading policies", ServerOrCopy),
            Self::Registry(_) => read("reading the plugin registry", OwnCopy),
            Self::Audit(..) | Self::AuditLog(..) => read("reading the audit log", OwnCopy),
            Self::Decisions(_) | Self::FailureDecisions { .. } | Self::CanaryStats =>
                op("a policy's statistics", 1, VIEWER, UNAUDITED, Other),
            Self::FailureTrial => op("a failure policy", FAILURES, VIEWER, UNAUDITED, Other),
            Self::FailureStats => op("a failure policy", FAILURES, NODE, UNAUDITED, Other),
            Self::PolicyStats | Self::PreparePolicy { .. } =>
                op("a rollout", 1, NODE, UNAUDITED, Other),
            Self::Slot(SlotRequest::Decisions(..)) => op("a policy's statistics", 1, VIEWER, UNAUDITED, Other),
            Self::Slot(SlotRequest::CanaryStats(_)) => op("a scoped policy", ROUTING, VIEWER, UNAUDITED, Other),
            Self::Slot(SlotRequest::Stats(_)) => op("a scoped policy", ROUTING, NODE, UNAUDITED, Other),
            Self::Slot(SlotRequest::Remove(_)) => op("a scoped policy", ROUTING, OPERATOR, AUDITED, Command),
            Self::ApplyPolicy { rules, .. } if !rules.is_default() =>
                op("rejecting on error, or a limit on refused calls", POLICY_RULES, OPERATOR, AUDITED, Other),
            Self::ApplyPolicy { slot, .. } if is_scoped(slot) =>
                op("a scoped policy", ROUTING, OPERATOR, AUDITED, Other),
            Self::ApplyPolicy { .. } | Self::ControlRollout { .. } =>
                op("a rollout", 1, OPERATOR, AUDITED, Other),
            Self::ChangeRegistry(RegistryChange::Trust(_) | RegistryChange::Distrust(_)) =>
                op("a trusted publisher", 1, ADMIN, AUDITED, Other),
            Self::ChangeRegistry(
                RegistryChange::Add(_) | RegistryChange::Remove(..) | RegistryChange::Heed(_),
            ) => op("the plugin registry", 1, OPERATOR, AUDITED, Other),

            // Backups.
            Self::ChangeAccess(AccessChange::CreateBackupToken(_)) =>
                op("a token for backups", BACKUPS, ADMIN, AUDITED, Command),
            Self::RecordBackup(_) => op("recording a backup", BACKUPS, ADMIN, UNAUDITED, Command),

            // Tokens and invitations.
            Self::Access(_) => op("reading tokens", 1, ADMIN, UNAUDITED, Read(OwnCopy)),
            Self::ChangeAccess(AccessChange::CreateCallToken(..)) =>
                op("a token for calls only", CALL_TOKENS, ADMIN, AUDITED, Command),
            Self::ChangeAccess(AccessChange::InviteWorkers(_)) =>
                op("a token or an invitation", WORKERS, ADMIN, AUDITED, Command),
            Self::ChangeAccess(
                AccessChange::CreateToken(_)
                | AccessChange::RevokeToken(_)
                | AccessChange::Invite(_)
                | AccessChange::RevokeInvitation(_),
            ) => op("a token or an invitation", ACCESS, ADMIN, AUDITED, Command),
            Self::ChangeAccess(AccessChange::InviteRestricted(..)) | Self::Nodes(NodeRequest::Restrict(..)) =>
                op("restricting a worker node", RESTRICTIONS, ADMIN, AUDITED, Command),
            Self::Nodes(NodeRequest::Sync) => op("a read barrier", 1, ADMIN, UNAUDITED, Other),

            // Members.
            Self::Members
            | Self::Cluster
            | Self::NodeStatus
            | Self::Examine(None)
            | Self::Nodes(NodeRequest::List) => op("a node's status", 1, VIEWER, UNAUDITED, Status),
            Self::Examine(Some(_)) => op("examining a member", DOCTOR, VIEWER, UNAUDITED, Status),
            Self::Membership(
                MemberRequest::Add(_)
                | MemberRequest::Remove(_)
                | MemberRequest::ForceRemove(_)
                | MemberRequest::Voters(_)
                | MemberRequest::Level(_),
            ) => op("changing members", 1, ADMIN, AUDITED, Other),
            Self::Membership(MemberRequest::Lead(_)) =>
                op("a leader transfer", 1, OPERATOR, AUDITED, Other),
            Self::Membership(MemberRequest::Reserve(_)) =>
                op("reserving voters", 1, NODE, AUDITED, Other),
            Self::GrowVoters(_) | Self::ReserveChosen(_) =>
                op("choosing voters", ACCESS, NODE, UNAUDITED, Other),
            Self::AdmitMember(..) => op("a member with a host name", ACCESS, ADMIN, AUDITED, Other),
            Self::SetAddress(..) => op("a member's address", ACCESS, NODE, UNAUDITED, Other),
            Self::Drain(..) => op("draining a node", ACCESS, OPERATOR, AUDITED, Other),
            Self::Join(..) => op("joining", ACCESS, NODE, UNAUDITED, Other),
            Self::Nodes(NodeRequest::Join(..)) => op("joining", WORKERS, NODE, UNAUDITED, Other),
            Self::Nodes(NodeRequest::Admit(..)) =>
                op("a worker node or a label", WORKERS, ADMIN, AUDITED, Other),
            Self::Nodes(NodeRequest::SetLabels(..)) =>
                op("a worker node or a label", WORKERS, NODE, UNAUDITED, Other),
        }
    }
}
