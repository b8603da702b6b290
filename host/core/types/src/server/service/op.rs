//! Requests with the types of their replies. On the wire, every reply is a [`Reply`]; this table is
//! the only place that says which variant answers which request.
//!
//! A request that only succeeds or fails needs no row: it converts into `TypedRequest<()>`.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::{Publication, Reply, Request, SessionRequest, StateQuery, WorkflowRequest};
use crate::access::{
    self, AccessChange, AccessList, AuditDetail, InvitationInfo, Joiner, TokenInfo,
};
use crate::agent::{
    AgentDetail, AgentPage, AgentQuery, AgentSpec, Promote, Promoted, Registration,
};
use crate::agent_log::{LogLine, LogQuery};
use crate::deployment::{
    CheckedComponent, DeploymentName, DeploymentRequest, DeploymentSpec, DeploymentView,
    KeptVersion,
};
use crate::doctor::NodeFacts;
use crate::error::RequestError;
use crate::id::{AgentId, Digest, Incarnation, NodeId, PolicyEpoch, TaskId, Token};
use crate::idempotency::Idempotency;
use crate::kv::{KvRead, KvReadResult, KvRequest, KvResponse, LeaseId};
use crate::member::{MemberDetail, NodeRequest};
use crate::plugin::PluginRegistry;
use crate::policy_slot::AppliedPolicy;
use crate::policy_slot::SlotRequest;
use crate::progress::Progress;
use crate::query::{Consistency, TaskFilter};
use crate::queue::{Listing, QueueInfoPage, QueueRequest, ScopedName, TaskQuery, TaskSearch};
use crate::quota::{QuotaList, QuotaRequest};
use crate::recovery::{TaskExplanation, TaskSelector, TasksChanged};
use crate::replay::{DetailedDecision, FailureDecision};
use crate::restriction::Restriction;
use crate::rollout::{Plan, VersionStats};
use crate::routing::AgentRouting;
use crate::schedule::{SchedulePage, ScheduleRequest};
use crate::secret::{EncryptedSecret, SecretRequest, SecretValue, SecretValues, Secrets};
use crate::session::{SessionId, SessionPage, SessionView, StatePage};
use crate::swarm::{Envelope, SwarmDetail, SwarmLeader, SwarmReply, SwarmRequest, SwarmSummary};
use crate::task::Submission;
use crate::task_event::EventsPublished;
use crate::ticket::{SessionTicket, TicketClaims};
use crate::view::{MemberView, NodeView, PolicyView, SkippedTasks, Submitted, TaskPage, TaskView};
use crate::worker::WorkerRequest;
use crate::workflow::{
    GraphSubmitted, GraphTask, JournalPage, JournalWrite, JournalWritten, TaskTree, WorkflowFields,
};

/// A request whose reply has the type `T`.
#[derive(Debug)]
pub struct TypedRequest<T> {
    /// The request, as the kernel takes it.
    pub request: Request,
    /// Unwraps the reply. Only a bug makes this fail.
    pub unwrap_reply: fn(Reply) -> Result<T, RequestError>,
}

/// The error for a reply that does not fit its request.
pub fn unexpected_reply() -> RequestError {
    RequestError::Unavailable("unexpected reply type from the node".to_owned())
}

impl From<Request> for TypedRequest<()> {
    fn from(request: Request) -> Self {
        Self {
            request,
            unwrap_reply: |reply| {
                matches!(reply, Reply::Done).then_some(()).ok_or_else(unexpected_reply)
            },
        }
    }
}

impl<T> TypedRequest<T> {
    /// Wraps the request in one that has the same reply, such as [`Request::Keyed`].
    #[must_use]
    pub fn wrap(self, wrap: impl FnOnce(Box<Request>) -> Request) -> Self {
        Self { request: wrap(Box::new(self.request)), ..self }
    }
}

impl TypedRequest<TaskPage> {
    /// Also accepts a page that skipped tasks.
    pub fn with_skipped(self) -> TypedRequest<(TaskPage, SkippedTasks)> {
        let unwrap_reply = |reply| {
            if let Reply::PartialTasks(page, skipped) = reply {
                Ok((page, skipped))
            } else if let Reply::Tasks(page) = reply {
                Ok((page, SkippedTasks::default()))
            } else {
                Err(unexpected_reply())
            }
        };
        TypedRequest { request: self.request, unwrap_reply }
    }
}

impl TypedRequest<TaskTree> {
    /// Also accepts a tree that skipped tasks.
    pub fn with_skipped(self) -> TypedRequest<(TaskTree, SkippedTasks)> {
        let unwrap_reply = |reply| {
            if let Reply::PartialTree(tree, skipped) = reply {
                Ok((tree, skipped))
            } else if let Reply::Tree(tree) = reply {
                Ok((tree, SkippedTasks::default()))
            } else {
                Err(unexpected_reply())
            }
        };
        TypedRequest { request: self.request, unwrap_reply }
    }
}

/// Declares a constructor per row: `NAME(ARGUMENTS) -> TYPE = REQUEST, REPLY => VALUE;`.
macro_rules! table {
    ($($name:ident($($argument:ident: $type:ty),*) -> $answer:ty =
        $request:expr, $reply:pat => $value:expr;)*) => {$(
        #[doc = concat!("`", stringify!($request), "`")]
        pub fn $name($($argument: $type),*) -> TypedRequest<$answer> {
            let unwrap_reply = |reply| if let $reply = reply { Ok($value) } else { Err(unexpected_reply()) };
            TypedRequest { request: $request, unwrap_reply }
        }
    )*};
}

/// One result per item of the request, in order.
type Each<T> = Vec<Result<T, RequestError>>;

table! {
    claim_key(key: Idempotency) -> Option<Bytes> = Request::ClaimKey(key), Reply::Recorded(it) => it;
    record_key(key: Idempotency, answer: Bytes) -> Option<Bytes> =
        Request::RecordKey(key, answer), Reply::Recorded(it) => it;

    // Tasks, queues and schedules. The flag of a read says whether it may be stale.
    submit(batch: Vec<Submission>) -> Each<Submitted> = Request::Submit(batch), Reply::Submitted(it) => it;
    task(id: TaskId, read: Consistency) -> (TaskView, bool) =
        Request::Task(id, read), Reply::Task(task, stale) => (*task, stale);
    tasks(filter: TaskFilter, read: Consistency) -> TaskPage = Request::Tasks(filter, read), Reply::Tasks(it) => it;
    find_tasks(query: TaskQuery, read: Consistency) -> TaskPage =
        Request::Queue(QueueRequest::Tasks(query, read)), Reply::Tasks(it) => it;
    explain(id: TaskId, read: Consistency) -> TaskExplanation =
        Request::Explain(id, read), Reply::Explanation(it) => *it;
    progress(id: TaskId) -> Option<Progress> = Request::Progress(id), Reply::Progress(it) => it;
    read_body(call: crate::worker::WorkerCallId, offset: u64) -> Bytes =
        Request::Worker(WorkerRequest::ReadBody { call, offset }), Reply::Body(it) => it;
    renew(id: TaskId, token: Token) -> u64 = Request::Renew(id, token), Reply::Renewed(ms) => ms;
    report(results: WorkerRequest) -> Each<()> = Request::Worker(results), Reply::Reported(it) => it;
    retry_tasks(selector: TaskSelector) -> TasksChanged = Request::RetryTasks(selector), Reply::TasksChanged(it) => it;
    remove_tasks(selector: TaskSelector) -> TasksChanged = Request::RemoveTasks(selector), Reply::TasksChanged(it) => it;
    queues(listing: Listing, read: Consistency) -> QueueInfoPage =
        Request::Queue(QueueRequest::List(listing, read)), Reply::Queues(it) => it;
    queue(name: ScopedName, read: Consistency) -> QueueInfoPage =
        Request::Queue(QueueRequest::Get(name, read)), Reply::Queues(it) => it;
    schedules(listing: Listing, read: Consistency) -> SchedulePage =
        Request::Schedule(ScheduleRequest::List(listing, read)), Reply::Schedules(it) => it;
    schedule(name: ScopedName, read: Consistency) -> SchedulePage =
        Request::Schedule(ScheduleRequest::Get(name, read)), Reply::Schedules(it) => it;
    quotas(namespace: String, read: Consistency) -> QuotaList =
        Request::Quota(QuotaRequest::List(namespace, read)), Reply::Quotas(it) => it;
    namespaces(query: crate::namespace::NamespaceQuery, read: Consistency) -> crate::namespace::NamespacePage =
        Request::Namespaces(query, read), Reply::Namespaces(it) => it;
    slot_policies(slot: String, read: Consistency) -> crate::policy_slot::SlotPolicies =
        Request::SlotPolicies(slot, read), Reply::SlotPolicies(it) => *it;

    // Sessions and events.
    sessions(listing: Listing, capability: Option<String>, read: Consistency) -> SessionPage =
        Request::Session(SessionRequest::List(listing, capability, read)), Reply::Sessions(it) => it;
    search_sessions(listing: Listing, capability: Option<String>, text: String, read: Consistency) -> SessionPage =
        Request::Session(SessionRequest::Search(listing, capability, text, read)), Reply::Sessions(it) => it;
    stop_turn(session: SessionId, turn: TaskId, is_operator: bool) -> TasksChanged =
        Request::Session(SessionRequest::Stop { session, turn, is_operator }), Reply::TasksChanged(it) => it;
    session(id: SessionId, read: Consistency) -> SessionView =
        Request::Session(SessionRequest::Get(id, read)), Reply::Session(it) => *it;
    current_turn(id: SessionId, read: Consistency) -> SessionView =
        Request::Session(SessionRequest::Current(id, read)), Reply::Session(it) => *it;
    sign_ticket(claims: TicketClaims) -> SessionTicket =
        Request::Session(SessionRequest::SignTicket(Box::new(claims))), Reply::SessionTicket(it) => it;
    session_state(id: SessionId, query: StateQuery, read: Consistency) -> StatePage =
        Request::Session(SessionRequest::State(id, query, read)), Reply::SessionState(it) => it;
    turn_state(task: TaskId, token: Token, query: StateQuery, read: Consistency) -> StatePage =
        Request::Session(SessionRequest::TurnState(task, token, query, read)), Reply::SessionState(it) => it;
    publish_events(publication: Publication) -> EventsPublished =
        Request::Session(SessionRequest::Publish(publication)), Reply::EventsPublished(it) => it;

    // Workflows.
    retry_from(task: TaskId, entry: String) -> TasksChanged =
        Request::Workflow(WorkflowRequest::RetryFrom(task, entry)), Reply::TasksChanged(it) => it;
    supply_result(task: TaskId, step: String, result: Bytes) -> TasksChanged =
        Request::Workflow(WorkflowRequest::SupplyResult(task, step, result)), Reply::TasksChanged(it) => it;
    retry_paused(selector: TaskSelector) -> TasksChanged =
        Request::Workflow(WorkflowRequest::RetryPaused(selector)), Reply::TasksChanged(it) => it;
    task_links(query: super::LinkQuery, consistency: Consistency) -> super::LinkPage =
        Request::Workflow(WorkflowRequest::Links(query, consistency)), Reply::Links(it) => it;
    remove_subtrees(tasks: Vec<TaskId>) -> TasksChanged =
        Request::Workflow(WorkflowRequest::RemoveSubtrees(tasks)), Reply::TasksChanged(it) => it;
    skip_time(namespace: String, ms: u64) -> u64 =
        Request::Workflow(WorkflowRequest::SkipTime(namespace, ms)), Reply::TimeSkipped(it) => it;
    write_journal(write: JournalWrite) -> JournalWritten =
        Request::Workflow(WorkflowRequest::Write(write)), Reply::JournalWritten(it) => it;
    submit_graph(tasks: Vec<GraphTask>) -> GraphSubmitted =
        Request::Workflow(WorkflowRequest::SubmitGraph(tasks)), Reply::GraphSubmitted(it) => it;
    cancel_tasks(selector: TaskSelector, grace_ms: u64) -> TasksChanged =
        Request::Workflow(WorkflowRequest::Cancel { selector, grace_ms }), Reply::TasksChanged(it) => it;
    cancel_and_compensate(selector: TaskSelector) -> TasksChanged =
        Request::Workflow(WorkflowRequest::CancelAndCompensate(selector)), Reply::TasksChanged(it) => it;
    journal(task: TaskId, after: u64, consistency: Consistency) -> JournalPage =
        Request::Workflow(WorkflowRequest::Journal { task, after, consistency }), Reply::Journal(it) => it;
    tree(task: TaskId, limit: u32, consistency: Consistency) -> TaskTree =
        Request::Workflow(WorkflowRequest::Tree { task, limit, consistency }), Reply::Tree(it) => it;
    workflow_fields(tasks: Vec<TaskId>) -> Vec<WorkflowFields> =
        Request::Workflow(WorkflowRequest::Fields(tasks)), Reply::WorkflowFields(it) => it;
    root_tasks(query: TaskQuery, read: Consistency) -> TaskPage =
        Request::Workflow(WorkflowRequest::Roots(query, read)), Reply::Tasks(it) => it;
    search_tasks(search: TaskSearch, read: Consistency) -> TaskPage =
        Request::Workflow(WorkflowRequest::Search(search, read)), Reply::Tasks(it) => it;

    // Agents and swarms.
    register(spec: AgentSpec) -> (AgentId, Incarnation) =
        Request::Register(spec), Reply::Registered(id, incarnation) => (id, incarnation);
    register_with_options(registration: Registration) -> (AgentId, Incarnation) =
        Request::RegisterAgent(registration), Reply::Registered(id, incarnation) => (id, incarnation);
    agent(id: AgentId, read: Consistency) -> AgentDetail = Request::Agent(id, read), Reply::Agent(it) => *it;
    find_agents(query: AgentQuery, read: Consistency) -> AgentPage =
        Request::FindAgents(query, read), Reply::AgentPage(it) => it;
    promote(standby: Promote, reason: String) -> Promoted = Request::Promote(standby, reason), Reply::Promoted(it) => it;
    deployments(namespace: Option<String>, read: Consistency) -> Vec<DeploymentView> =
        Request::Deployment(DeploymentRequest::List(namespace, read)), Reply::Deployments(it) => it;
    deployment(name: DeploymentName, read: Consistency) -> Vec<DeploymentView> =
        Request::Deployment(DeploymentRequest::Get(name, read)), Reply::Deployments(it) => it;
    check_deployment(name: DeploymentName, digest: crate::Digest, spec: Box<DeploymentSpec>) -> CheckedComponent =
        Request::Deployment(DeploymentRequest::Check(name, digest, spec)), Reply::CheckedComponent(it) => it;
    kept_versions(name: DeploymentName) -> Vec<KeptVersion> =
        Request::Deployment(DeploymentRequest::KeptVersions(name)), Reply::KeptVersions(it) => it;
    agent_logs(node: NodeId, query: LogQuery) -> Vec<LogLine> =
        Request::Deployment(DeploymentRequest::Logs(node, query)), Reply::AgentLogs(it) => it;
    swarms(namespace: Option<String>, read: Consistency) -> Vec<SwarmSummary> =
        Request::Swarm(SwarmRequest::List(namespace), read), Reply::Swarm(SwarmReply::List(it)) => it;
    swarm(namespace: String, name: String, read: Consistency) -> SwarmDetail =
        Request::Swarm(SwarmRequest::Members(namespace, name), read), Reply::Swarm(SwarmReply::Detail(it)) => *it;
    swarm_leader(namespace: String, name: String, read: Consistency) -> Option<SwarmLeader> =
        Request::Swarm(SwarmRequest::Leader(namespace, name), read), Reply::Swarm(SwarmReply::Leader(it)) => it;
    next_swarm_leader(namespace: String, name: String, known: Option<Token>) -> Option<SwarmLeader> =
        Request::Swarm(SwarmRequest::AwaitLeader(namespace, name, known), Consistency::Stale),
        Reply::Swarm(SwarmReply::Leader(it)) => it;
    send(message: Envelope, read: Consistency) -> SwarmReply =
        Request::Swarm(SwarmRequest::Send(Box::new(message)), read), Reply::Swarm(it) => it;

    // Secrets.
    encrypt_secret(name: ScopedName, value: SecretValue) -> EncryptedSecret =
        Request::Secret(SecretRequest::Encrypt(name, value)), Reply::EncryptedSecret(it) => it;
    secrets(namespace: String, read: Consistency) -> Secrets =
        Request::Secret(SecretRequest::List(namespace, read)), Reply::Secrets(it) => it;
    fetch_secrets(deployment: DeploymentName) -> SecretValues =
        Request::Secret(SecretRequest::Fetch(deployment)), Reply::SecretValues(it) => it;

    // Keys.
    kv(writes: Vec<KvRequest>) -> Vec<KvResponse> = Request::Kv(writes), Reply::Kv(it) => it;
    agent_kv(agent: AgentId, incarnation: Incarnation, write: KvRequest) -> Vec<KvResponse> =
        Request::AgentKv(agent, incarnation, write), Reply::Kv(it) => it;
    kv_read(reads: Vec<KvRead>, read: Consistency) -> (Each<KvReadResult>, bool) =
        Request::KvRead(reads, read), Reply::KvRead(found, stale) => (found, stale);
    keep_alive(lease: LeaseId) -> u64 = Request::KeepAlive(lease), Reply::Renewed(ms) => ms;

    // Policies and plugins.
    policies(read: Consistency) -> Vec<PolicyView> = Request::Policies(read), Reply::Policies(it) => it;
    apply_policy(slot: String, policy: AppliedPolicy, force: bool, allow_slow: bool, plan: Plan) -> PolicyView =
        Request::ApplyPolicy {
            slot, name: policy.name, digest: policy.digest, force, allow_slow, plan, config: policy.config, rules: policy.rules,
        }, Reply::Applied(it) => *it;
    decisions(slot: String, limit: u32) -> Vec<DetailedDecision> =
        Request::Slot(SlotRequest::Decisions(slot, limit)), Reply::DetailedDecisions(it) => it;
    failure_decisions(slot: String, limit: u32) -> Vec<FailureDecision> =
        Request::Slot(SlotRequest::Decisions(slot, limit)), Reply::FailureDecisions(it) => it;
    scoped_canary_stats(slot: String) -> BTreeMap<PolicyEpoch, VersionStats> =
        Request::Slot(SlotRequest::CanaryStats(slot)), Reply::PolicyStats(it) => it;
    agent_routing(agents: Vec<AgentId>) -> BTreeMap<AgentId, AgentRouting> =
        Request::AgentRouting(agents), Reply::AgentRouting(it) => it;
    canary_stats() -> BTreeMap<PolicyEpoch, VersionStats> = Request::CanaryStats, Reply::PolicyStats(it) => it;
    failure_canary_stats() -> BTreeMap<PolicyEpoch, VersionStats> = Request::FailureTrial, Reply::PolicyStats(it) => it;
    plugin_registry(read: Consistency) -> PluginRegistry = Request::Registry(read), Reply::Registry(it) => it;
    audit_log(limit: u32, read: Consistency) -> Vec<AuditDetail> = Request::AuditLog(limit, read), Reply::AuditLog(it) => it;

    // Members and access.
    members() -> Vec<MemberView> = Request::Members, Reply::Members(it) => it;
    member_details() -> Vec<MemberDetail> = Request::Nodes(NodeRequest::List), Reply::MemberDetails(it) => it;
    cluster() -> Vec<NodeView> = Request::Cluster, Reply::Cluster(it) => it;
    node_status() -> NodeView = Request::NodeStatus, Reply::Node(it) => it;
    examine(node: Option<NodeId>) -> NodeFacts = Request::Examine(node), Reply::NodeFacts(it) => *it;
    join(invitation: Option<Digest>, joiner: Joiner) -> NodeId = Request::Join(invitation, joiner), Reply::Joined(it) => it;
    access(read: Consistency) -> AccessList = Request::Access(read), Reply::Access(it) => it;
    create_token(token: access::NewToken) -> TokenInfo =
        Request::ChangeAccess(AccessChange::CreateToken(token)), Reply::Token(it) => it;
    create_backup_token(token: access::NewToken) -> TokenInfo =
        Request::ChangeAccess(AccessChange::CreateBackupToken(token)), Reply::Token(it) => it;
    create_call_token(token: access::NewToken, capabilities: std::collections::BTreeSet<String>) -> TokenInfo =
        Request::ChangeAccess(AccessChange::CreateCallToken(token, capabilities)), Reply::Token(it) => it;
    invite_servers(invitation: access::NewInvitation) -> InvitationInfo =
        Request::ChangeAccess(AccessChange::Invite(invitation)), Reply::Invitation(it) => it;
    invite_workers(invitation: access::NewInvitation) -> InvitationInfo =
        Request::ChangeAccess(AccessChange::InviteWorkers(invitation)), Reply::Invitation(it) => it;
    invite_restricted(invitation: access::NewInvitation, restriction: Restriction) -> InvitationInfo =
        Request::ChangeAccess(AccessChange::InviteRestricted(invitation, restriction)), Reply::Invitation(it) => it;
}

/// Leaves the reply wrapped. A poll needs this: its reply is `Leases` or `Work`, depending on
/// whether the worker takes calls.
pub fn untyped(request: Request) -> TypedRequest<Reply> {
    TypedRequest { request, unwrap_reply: Ok }
}
