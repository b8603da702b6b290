//! The rules of every request, in one exhaustive table. A new request does not compile until it has
//! a row.

use super::{Request, SessionRequest, WorkflowRequest};
use crate::access::{AccessChange, Role};
use crate::deployment::DeploymentRequest;
use crate::feature_level::FEATURE_LEVEL_SAFE_RUNS;
use crate::member::{MemberRequest, NodeRequest};
use crate::plugin::RegistryChange;
use crate::policy_slot::SlotRequest;
use crate::queue::QueueRequest;
use crate::quota::QuotaRequest;
use crate::schedule::ScheduleRequest;
use crate::secret::SecretRequest;
use crate::swarm::SwarmRequest;
use crate::worker::WorkerRequest;
use OpKind::{Command, Other, Read, Status};
use WorkerNodeRead::{OwnCopy, Server, ServerOrCopy};

/// The rules of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OpSpec {
    /// The subject of an error about the request, such as "… requires a higher feature level".
    pub name: &'static str,
    /// The feature level below which a client's request is rejected, because some member could not
    /// decode it. `None` if every cluster that serves has the request.
    pub level: Option<u32>,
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

const fn op(name: &'static str, role: Option<Role>, audited: bool, kind: OpKind) -> OpSpec {
    OpSpec { name, level: None, role, audited, kind }
}

const fn read(name: &'static str, source: WorkerNodeRead) -> OpSpec {
    op(name, VIEWER, UNAUDITED, Read(source))
}

impl OpSpec {
    /// Requires a feature level, if the request uses a field that the level has added.
    const fn needs(self, level: u32, uses_field: bool) -> Self {
        if uses_field { Self { level: Some(level), ..self } } else { self }
    }
}

impl Request {
    /// The rules of this request.
    #[rustfmt::skip]
    pub fn spec(&self) -> OpSpec {
        match self {
            Self::Keyed(_, inner) | Self::As(_, inner) => OpSpec { kind: Other, ..inner.spec() },
            Self::ClaimKey(_) | Self::RecordKey(..) =>
                op("an idempotency key", WORKER, UNAUDITED, Other),
            Self::ReadBarrier(_) => read("a read barrier", OwnCopy),
            Self::Erase(..) => op("a compaction", NODE, UNAUDITED, Command),
            Self::ChangeBlobRights(..) => OpSpec {
                level: Some(FEATURE_LEVEL_SAFE_RUNS),
                ..op("recording the owner of a blob", NODE, UNAUDITED, Command)
            },

            // Sessions and events.
            Self::Session(
                SessionRequest::List(..)
                | SessionRequest::Get(..)
                | SessionRequest::State(..)
                | SessionRequest::TurnState(..),
            ) => op("a session", VIEWER, UNAUDITED, Read(Server)),
            Self::Session(SessionRequest::Configure(..)) => op("a session", WORKER, UNAUDITED, Command),
            Self::Session(SessionRequest::Remove { .. }) =>
                op("removing a session", OPERATOR, UNAUDITED, Command),
            Self::Session(SessionRequest::Current(..)) => op("a session", VIEWER, UNAUDITED, Read(Server)),
            Self::Session(SessionRequest::Search(..)) =>
                op("searching sessions", VIEWER, UNAUDITED, Read(Server)),
            Self::Session(SessionRequest::Stop { is_operator: false, .. }) =>
                op("stopping a turn", WORKER, UNAUDITED, Command),
            Self::Session(SessionRequest::Stop { is_operator: true, .. }) =>
                op("stopping a turn that does not pause", OPERATOR, UNAUDITED, Command),
            Self::Session(SessionRequest::SignTicket(claims)) if claims.stops_any_turn =>
                op("a ticket that stops any turn", OPERATOR, UNAUDITED, Read(Server)),
            Self::Session(SessionRequest::SignTicket(_)) => op("a ticket", WORKER, UNAUDITED, Read(Server)),
            Self::Session(SessionRequest::Publish(_)) => op("an event", WORKER, UNAUDITED, Other),
            Self::Subscribe(..) => op("a subscription", VIEWER, UNAUDITED, Other),
            Self::Session(SessionRequest::Deliver(..)) =>
                op("delivering a shard's messages", NODE, UNAUDITED, Other),

            // Tasks.
            Self::Submit(_) => op("submitting tasks", WORKER, UNAUDITED, Other),
            Self::Task(..) | Self::Tasks(..) | Self::RoutingHistory(..) | Self::Explain(..) =>
                read("reading tasks", Server),
            Self::Progress(_) => op("reading progress", VIEWER, UNAUDITED, Other),
            Self::Cancel(_) => op("cancelling a task", OPERATOR, UNAUDITED, Command),
            Self::Renew(..) => op("renewing a lease", WORKER, UNAUDITED, Other),
            Self::Complete(..) | Self::Fail(..) => op("a result", WORKER, UNAUDITED, Command),
            Self::Attest(..) => op("a signed result", NODE, UNAUDITED, Command),
            Self::ReleaseTask(..) => op("returning a task", NODE, UNAUDITED, Other),
            Self::RetryTasks(_) => op("retrying tasks", OPERATOR, UNAUDITED, Command),
            Self::RemoveTasks(_) => op("removing tasks", OPERATOR, UNAUDITED, Command),

            // Workflows.
            Self::Workflow(WorkflowRequest::RetryPaused(_)) =>
                op("retrying paused runs", OPERATOR, UNAUDITED, Command),
            Self::Workflow(WorkflowRequest::RetryFrom(..)) =>
                op("retrying from a step", OPERATOR, UNAUDITED, Command),
            Self::Workflow(WorkflowRequest::SupplyResult(..)) => OpSpec {
                level: Some(FEATURE_LEVEL_SAFE_RUNS),
                ..op("supplying the result of a step", OPERATOR, UNAUDITED, Command)
            },
            Self::Workflow(WorkflowRequest::Links(..)) =>
                op("finding a task's descendants", VIEWER, UNAUDITED, Read(Server)),
            Self::Workflow(WorkflowRequest::RemoveSubtrees(_)) =>
                op("removing a tree of tasks", OPERATOR, UNAUDITED, Command),
            Self::Workflow(WorkflowRequest::SkipTime(..)) =>
                op("skipping time", ADMIN, UNAUDITED, Command),
            Self::Workflow(WorkflowRequest::Write(write)) =>
                op("this write to a journal", WORKER, UNAUDITED, Command)
                    .needs(FEATURE_LEVEL_SAFE_RUNS, write.needs_safe_runs()),
            Self::Workflow(WorkflowRequest::Signal(_)) =>
                op("a workflow", WORKER, UNAUDITED, Command),
            Self::Workflow(WorkflowRequest::CancelAndCompensate(_)) => OpSpec {
                level: Some(FEATURE_LEVEL_SAFE_RUNS),
                ..op("cancelling without a time limit", OPERATOR, UNAUDITED, Command)
            },
            Self::Workflow(WorkflowRequest::SubmitGraph(_)) =>
                op("a graph of tasks", WORKER, UNAUDITED, Other),
            Self::Workflow(WorkflowRequest::Cancel { .. }) =>
                op("cancelling by filter or gracefully", OPERATOR, UNAUDITED, Command),
            Self::Workflow(
                WorkflowRequest::Journal { .. }
                | WorkflowRequest::Tree { .. }
                | WorkflowRequest::Fields(_)
                | WorkflowRequest::Roots(..),
            ) => op("a workflow", VIEWER, UNAUDITED, Read(Server)),
            Self::Workflow(WorkflowRequest::Search(..)) =>
                op("searching tasks", VIEWER, UNAUDITED, Read(Server)),

            // Queues and schedules.
            Self::Queue(QueueRequest::Tasks(..) | QueueRequest::List(..) | QueueRequest::Get(..)) =>
                read("reading queues", Server),
            Self::Queue(QueueRequest::SetPaused(..)) =>
                op("pausing a queue", OPERATOR, UNAUDITED, Other),
            Self::Queue(QueueRequest::SetPausedIn(..)) =>
                op("pausing a queue", NODE, UNAUDITED, Other),
            Self::Schedule(ScheduleRequest::List(..) | ScheduleRequest::Get(..)) =>
                op("a schedule", VIEWER, UNAUDITED, Read(Server)),
            Self::Schedule(
                ScheduleRequest::Add(_) | ScheduleRequest::SetPaused(..) | ScheduleRequest::Remove(_),
            ) => op("a schedule", OPERATOR, UNAUDITED, Command),
            Self::Schedule(ScheduleRequest::Replace(_)) =>
                op("replacing a schedule", OPERATOR, UNAUDITED, Command),

            // Quotas.
            Self::Quota(QuotaRequest::List(..)) => op("a quota", VIEWER, UNAUDITED, Read(Server)),
            Self::Quota(QuotaRequest::Change(_)) => op("a quota", OPERATOR, UNAUDITED, Other),
            Self::Quota(QuotaRequest::ChangeIn(..)) => op("a quota", NODE, UNAUDITED, Other),

            // The setup.
            Self::Namespaces(..) => op("listing namespaces", VIEWER, UNAUDITED, Read(Server)),
            Self::SlotPolicies(..) => op("reading a policy's configuration", VIEWER, UNAUDITED, Read(Server)),

            // Agents.
            Self::Agents(..) | Self::AgentDetails(..) | Self::FindAgents(..) | Self::Agent(..) =>
                read("reading agents", ServerOrCopy),
            Self::RegisterAgent(registration) =>
                op("this registration", WORKER, UNAUDITED, Command)
                    .needs(FEATURE_LEVEL_SAFE_RUNS, registration.profile.checks_replay()),
            Self::Register(_) | Self::Deregister(..) =>
                op("a registration", WORKER, UNAUDITED, Command),
            Self::AgentRouting(_) => read("reading agents", OwnCopy),
            Self::Promote(..) => op("a standby agent", OPERATOR, AUDITED, Command),
            Self::Retire { .. } | Self::SetCapabilities { .. } | Self::AuditDenial { .. } =>
                op("a report on a hosted agent", NODE, UNAUDITED, Other),
            Self::SetLiveness(_) => op("an agent's liveness", NODE, UNAUDITED, Other),
            Self::Deployment(DeploymentRequest::List(..) | DeploymentRequest::Get(..)) =>
                read("reading deployments", OwnCopy),
            Self::Deployment(DeploymentRequest::Logs(..)) =>
                op("reading the logs of agents", VIEWER, UNAUDITED, Other),
            Self::Deployment(DeploymentRequest::KeptVersions(..)) =>
                op("reading the versions of a deployment", VIEWER, UNAUDITED, Other),
            Self::Deployment(DeploymentRequest::Deploy(.., spec)) if spec.has_tcp_or_public() =>
                op("`--tcp` or `--http public`", OPERATOR, AUDITED, Command).needs(FEATURE_LEVEL_SAFE_RUNS, true),
            Self::Deployment(DeploymentRequest::Check(.., spec)) if spec.has_tcp_or_public() =>
                op("`--tcp` or `--http public`", OPERATOR, UNAUDITED, Other).needs(FEATURE_LEVEL_SAFE_RUNS, true),
            Self::Deployment(DeploymentRequest::Check(..)) =>
                op("checking a component", OPERATOR, UNAUDITED, Other),
            Self::Deployment(DeploymentRequest::ReportVersions(report)) =>
                op("this deployment from source", NODE, UNAUDITED, Other)
                    .needs(FEATURE_LEVEL_SAFE_RUNS, report.checks_replay()),
            Self::Deployment(DeploymentRequest::Report(..)) =>
                op("this deployment", NODE, AUDITED, Command),
            Self::Deployment(
                DeploymentRequest::Deploy(..) | DeploymentRequest::Scale(..) | DeploymentRequest::Undeploy(_),
            ) => op("this deployment", OPERATOR, AUDITED, Command),
            Self::Deployment(DeploymentRequest::RollBack(_)) =>
                op("rolling back a deployment", OPERATOR, AUDITED, Command).needs(FEATURE_LEVEL_SAFE_RUNS, true),
            Self::ChangeSwarm(_) => op("a swarm", WORKER, UNAUDITED, Command),
            Self::Swarm(SwarmRequest::Send(_), _) =>
                op("a broadcast or a direct call", WORKER, UNAUDITED, Other),
            Self::Swarm(
                SwarmRequest::List(_)
                | SwarmRequest::Members(..)
                | SwarmRequest::Leader(..)
                | SwarmRequest::AwaitLeader(..),
                _,
            ) => read("reading swarms", OwnCopy),

            // Secrets.
            Self::Secret(SecretRequest::Encrypt(..)) => op("a secret", OPERATOR, UNAUDITED, Other),
            Self::Secret(SecretRequest::Set(..) | SecretRequest::Remove(_)) =>
                op("a secret", OPERATOR, AUDITED, Command),
            Self::Secret(SecretRequest::List(..)) =>
                op("a secret", VIEWER, UNAUDITED, Read(Server)),
            Self::Secret(SecretRequest::Fetch(_)) => op("a secret", NODE, UNAUDITED, Other),
            Self::Secret(SecretRequest::Rotate(_)) =>
                op("rotating the cluster secret", ADMIN, AUDITED, Command),
            Self::Secret(SecretRequest::Reencrypt) =>
                op("re-encrypting secrets", NODE, UNAUDITED, Other),

            // External workers.
            Self::Heartbeat(..) | Self::Take { .. } =>
                op("a heartbeat or a poll", WORKER, UNAUDITED, Other),
            Self::Worker(
                WorkerRequest::Poll(_)
                | WorkerRequest::Finish { .. }
                | WorkerRequest::Reply(_)
                | WorkerRequest::EndWait(_),
            ) => op("a worker's exchange or reply", WORKER, UNAUDITED, Other),
            Self::Worker(
                WorkerRequest::Progress(..)
                | WorkerRequest::TaskOutput(..)
                | WorkerRequest::CallOutput { .. }
                | WorkerRequest::DeferCall { .. },
            ) => op("a worker's progress, output or deferral", WORKER, UNAUDITED, Other),
            Self::Worker(WorkerRequest::CallResponse { .. }) =>
                op("a response to an HTTP request", WORKER, UNAUDITED, Other),
            Self::Worker(WorkerRequest::ReadBody { .. }) => op("a streamed body", WORKER, UNAUDITED, Other),
            Self::Worker(WorkerRequest::Metrics(..)) => op("reporting metrics", WORKER, UNAUDITED, Other),
            Self::Worker(WorkerRequest::DeferTask(_)) =>
                op("a worker's progress, output or deferral", WORKER, UNAUDITED, Command),
            Self::Worker(WorkerRequest::PauseTask(_)) => op("pausing a run", WORKER, UNAUDITED, Command),

            // Keys.
            Self::KvRead(..) => read("reading keys", Server),
            Self::Kv(_) | Self::KeepAlive(_) => op("writing keys", WORKER, UNAUDITED, Other),
            Self::AgentKv(..) => op("an agent's durable keys", NODE, UNAUDITED, Other),

            // Policies and plugins.
            Self::Policies(_) => read("reading policies", ServerOrCopy),
            Self::Registry(_) => read("reading the plugin registry", OwnCopy),
            Self::Audit(..) | Self::AuditLog(..) => read("reading the audit log", OwnCopy),
            Self::Decisions(_) | Self::FailureDecisions { .. } | Self::CanaryStats =>
                op("a policy's statistics", VIEWER, UNAUDITED, Other),
            Self::FailureTrial => op("a failure policy", VIEWER, UNAUDITED, Other),
            Self::FailureStats => op("a failure policy", NODE, UNAUDITED, Other),
            Self::PolicyStats | Self::PreparePolicy { .. } =>
                op("a rollout", NODE, UNAUDITED, Other),
            Self::Slot(SlotRequest::Decisions(..)) => op("a policy's statistics", VIEWER, UNAUDITED, Other),
            Self::Slot(SlotRequest::CanaryStats(_)) => op("a scoped policy", VIEWER, UNAUDITED, Other),
            Self::Slot(SlotRequest::Stats(_)) => op("a scoped policy", NODE, UNAUDITED, Other),
            Self::Slot(SlotRequest::Remove(_)) => op("a scoped policy", OPERATOR, AUDITED, Command),
            Self::ApplyPolicy { .. } | Self::ControlRollout { .. } =>
                op("a rollout", OPERATOR, AUDITED, Other),
            Self::ChangeRegistry(RegistryChange::Trust(_) | RegistryChange::Distrust(_)) =>
                op("a trusted publisher", ADMIN, AUDITED, Other),
            Self::ChangeRegistry(
                RegistryChange::Add(_) | RegistryChange::Remove(..) | RegistryChange::Heed(_),
            ) => op("the plugin registry", OPERATOR, AUDITED, Other),

            // Backups.
            Self::ChangeAccess(AccessChange::CreateBackupToken(_)) =>
                op("a token for backups", ADMIN, AUDITED, Command),
            Self::RecordBackup(_) => op("recording a backup", ADMIN, UNAUDITED, Command),

            // Tokens and invitations.
            Self::Access(_) => op("reading tokens", ADMIN, UNAUDITED, Read(OwnCopy)),
            Self::ChangeAccess(AccessChange::CreateCallToken(..)) =>
                op("a token for calls only", ADMIN, AUDITED, Command),
            Self::ChangeAccess(AccessChange::InviteWorkers(_)) =>
                op("a token or an invitation", ADMIN, AUDITED, Command),
            Self::ChangeAccess(
                AccessChange::CreateToken(_)
                | AccessChange::RevokeToken(_)
                | AccessChange::Invite(_)
                | AccessChange::RevokeInvitation(_),
            ) => op("a token or an invitation", ADMIN, AUDITED, Command),
            Self::ChangeAccess(AccessChange::InviteRestricted(..)) | Self::Nodes(NodeRequest::Restrict(..)) =>
                op("restricting a worker node", ADMIN, AUDITED, Command),
            Self::Nodes(NodeRequest::Sync) => op("a read barrier", ADMIN, UNAUDITED, Other),

            // Members.
            Self::Members
            | Self::Cluster
            | Self::NodeStatus
            | Self::Examine(None)
            | Self::Nodes(NodeRequest::List) => op("a node's status", VIEWER, UNAUDITED, Status),
            Self::Examine(Some(_)) => op("examining a member", VIEWER, UNAUDITED, Status),
            Self::Membership(
                MemberRequest::Add(_)
                | MemberRequest::Remove(_)
                | MemberRequest::ForceRemove(_)
                | MemberRequest::Voters(_)
                | MemberRequest::Level(_),
            ) => op("changing members", ADMIN, AUDITED, Other),
            Self::Membership(MemberRequest::Lead(_)) =>
                op("a leader transfer", OPERATOR, AUDITED, Other),
            Self::Membership(MemberRequest::Reserve(_)) =>
                op("reserving voters", NODE, AUDITED, Other),
            Self::GrowVoters(_) | Self::ReserveChosen(_) =>
                op("choosing voters", NODE, UNAUDITED, Other),
            Self::AdmitMember(..) => op("a member with a host name", ADMIN, AUDITED, Other),
            Self::SetAddress(..) => op("a member's address", NODE, UNAUDITED, Other),
            Self::Drain(..) => op("draining a node", OPERATOR, AUDITED, Other),
            Self::Join(..) => op("joining", NODE, UNAUDITED, Other),
            Self::Nodes(NodeRequest::Join(..)) => op("joining", NODE, UNAUDITED, Other),
            Self::Nodes(NodeRequest::Admit(..) | NodeRequest::AdmitRestricted(..)) =>
                op("a worker node or a label", ADMIN, AUDITED, Other),
            Self::Nodes(NodeRequest::SetLabels(..)) =>
                op("a worker node or a label", NODE, UNAUDITED, Other),
        }
    }
}
