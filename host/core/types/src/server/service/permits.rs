//! The requests that a restricted worker node may make, in one exhaustive table: those of a `worker`
//! token with the same namespaces, and a node's reports about itself and its own agents.

use super::{Request, SessionRequest, StreamId, Topic, WorkflowRequest};
use crate::access::Role;
use crate::agent::Promote;
use crate::council::CouncilRequest;
use crate::deployment::DeploymentRequest;
use crate::id::{AgentId, NodeId, TaskId};
use crate::idempotency::{Idempotency, KeyOwner};
use crate::kv::{KvRead, LeaseId};
use crate::member::{MemberRequest, NodeRequest};
use crate::policy_slot::SlotRequest;
use crate::queue::{QueueRequest, TaskSearch};
use crate::quota::QuotaRequest;
use crate::restriction::Restriction;
use crate::schedule::ScheduleRequest;
use crate::secret::SecretRequest;
use crate::swarm::{SwarmChange, SwarmRequest};
use crate::task::Submission;
use crate::worker::WorkerRequest;

/// Something that a request names by an id, which does not show whose it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resource {
    /// A task, which must be in one of the node's namespaces.
    Task(TaskId),
    /// An agent, which must be in one of them.
    Agent(AgentId),
    /// A key-value lease, which must be in one of them.
    Lease(LeaseId),
    /// An agent, which must also be registered at the node.
    OwnAgent(AgentId),
}

/// The error completes the sentence "The node is restricted, and …".
type Verdict = Result<(), String>;

impl Restriction {
    /// Checks a request of `member`, which has this restriction. Returns the resources that the
    /// caller must still look up.
    pub fn permits(&self, member: NodeId, request: &Request) -> Result<Vec<Resource>, String> {
        let mut check = Check { restriction: self, member, resources: Vec::new() };
        check.request(request).map(|()| check.resources)
    }

    /// Like [`Self::permits`], for a request to the council.
    pub fn permits_council(&self, request: &CouncilRequest) -> Result<(), String> {
        match request {
            CouncilRequest::Decide(_) => Err(needs("a proposal", Role::Operator)),
            CouncilRequest::Reconfigure(_) => Err(needs("changing the council", Role::Admin)),
            CouncilRequest::Decisions { .. }
            | CouncilRequest::Proof(_)
            | CouncilRequest::Chain
            | CouncilRequest::Status => self.permits_cluster("reading the council"),
        }
    }

    /// Like [`Self::permits`], for anything that names its namespace.
    pub fn permits_namespace(&self, namespace: &str) -> Result<(), String> {
        let reason = || format!("the request is for namespace `{namespace}`");
        self.allows(namespace).then_some(()).ok_or_else(reason)
    }

    fn permits_cluster(&self, what: &str) -> Verdict {
        (!self.is_limited())
            .then_some(())
            .ok_or_else(|| format!("{what} concerns the whole cluster"))
    }

    /// Whether an idempotency key counts against the cap of one of the node's namespaces.
    pub fn owns(&self, key: &Idempotency) -> bool {
        !self.is_limited() || self.namespaces.iter().any(|it| key.owner == Some(KeyOwner::of(it)))
    }
}

fn needs(what: &str, role: Role) -> String {
    format!("{what} needs the role {role}")
}

struct Check<'a> {
    restriction: &'a Restriction,
    member: NodeId,
    resources: Vec<Resource>,
}

impl Check<'_> {
    fn namespace(&self, namespace: &str) -> Verdict {
        self.restriction.permits_namespace(namespace)
    }

    /// A listing of all namespaces is allowed, as it is for a token. It shows only what every
    /// member has in its copy of the system state.
    fn filter(&self, namespace: Option<&str>) -> Verdict {
        namespace.map_or(Ok(()), |namespace| self.namespace(namespace))
    }

    fn own(&self, node: NodeId) -> Verdict {
        (node == self.member).then_some(()).ok_or_else(|| format!("the request is for node {node}"))
    }

    #[expect(clippy::unnecessary_wraps, reason = "every arm of the table has a verdict")]
    fn look_up(&mut self, resources: impl IntoIterator<Item = Resource>) -> Verdict {
        let is_limited = self.restriction.is_limited();
        let matters = |resource: &Resource| is_limited || matches!(resource, Resource::OwnAgent(_));
        self.resources.extend(resources.into_iter().filter(matters));
        Ok(())
    }

    fn key(&self, key: &Idempotency) -> Verdict {
        let reason = || "the idempotency key belongs to another namespace".to_owned();
        self.restriction.owns(key).then_some(()).ok_or_else(reason)
    }

    /// A nonce identifies a task in all namespaces, so the node may not use another node's.
    fn submission(&self, submission: &Submission) -> Verdict {
        self.namespace(&submission.spec.namespace)?;
        let reason = || "the submission has another node's nonce".to_owned();
        (submission.nonce.0 == self.member.0).then_some(()).ok_or_else(reason)
    }

    fn topic(&mut self, topic: &Topic) -> Verdict {
        match topic.stream() {
            StreamId::Session(id) => self.namespace(id.namespace())?,
            StreamId::Task(task) => self.look_up([Resource::Task(task)])?,
        }

        let turn = if let Topic::Events(query) = topic { query.turn } else { None };
        self.look_up(turn.map(Resource::Task))
    }

    #[rustfmt::skip]
    fn request(&mut self, request: &Request) -> Verdict {
        use Resource::{Agent, Lease, OwnAgent, Task};
        let spec = request.spec();
        match request {
            Request::As(_actor, inner) => self.request(inner),
            Request::Keyed(key, inner) => self.request(inner).and_then(|()| self.key(key)),
            // A node hands the role of its own crashed agent to a standby.
            Request::Promote(Promote::Replace(agent, _), _) => self.look_up([OwnAgent(*agent)]),
            // A node may leave the cluster.
            Request::Membership(MemberRequest::Remove(node)) if *node == self.member => Ok(()),
            _ if let Some(role) = spec.role.filter(|role| *role > Role::Worker) => Err(needs(spec.name, role)),

            Request::ClaimKey(key) | Request::RecordKey(key, _) => self.key(key),
            Request::ReadBarrier(_) | Request::Members | Request::Cluster | Request::NodeStatus
            | Request::Nodes(NodeRequest::List) => Ok(()),

            // Tasks and workflows.
            Request::Submit(batch) => batch.iter().try_for_each(|one| self.submission(one)),
            Request::Workflow(WorkflowRequest::SubmitGraph(tasks)) =>
                tasks.iter().try_for_each(|one| self.submission(&one.submission)),
            Request::Task(task, _) | Request::Explain(task, _) | Request::RoutingHistory(task, _)
            | Request::Progress(task) | Request::Renew(task, _) | Request::Complete(task, ..)
            | Request::Attest(task, ..) | Request::Fail(task, ..) | Request::ReleaseTask(task, ..)
            | Request::Workflow(WorkflowRequest::Journal { task, .. } | WorkflowRequest::Tree { task, .. })
            | Request::Worker(
                WorkerRequest::Progress(task, ..) | WorkerRequest::TaskOutput(task, ..),
            ) => self.look_up([Task(*task)]),
            Request::Workflow(WorkflowRequest::Write(write)) => self.look_up([Task(write.task)]),
            Request::Workflow(WorkflowRequest::Signal(signal)) => self.look_up([Task(signal.task)]),
            Request::Workflow(WorkflowRequest::Fields(tasks)) => self.look_up(tasks.iter().copied().map(Task)),
            Request::Worker(WorkerRequest::DeferTask(deferral)) => self.look_up([Task(deferral.task)]),
            Request::Worker(WorkerRequest::PauseTask(pause)) => self.look_up([Task(pause.task)]),
            // The ledger skips the attempts of tasks in other namespaces.
            Request::Worker(WorkerRequest::Finish { namespace: Some(namespace), .. }) => self.namespace(namespace),
            Request::Worker(WorkerRequest::Finish { namespace: None, attempts }) =>
                self.look_up(attempts.iter().map(|attempt| Task(attempt.task))),
            Request::Tasks(filter, _) => self.namespace(&filter.namespace),
            Request::Queue(QueueRequest::Tasks(query, _))
            | Request::Workflow(WorkflowRequest::Roots(query, _) | WorkflowRequest::Search(TaskSearch { query, .. }, _)) =>
                self.namespace(&query.filter.namespace),

            // Sessions and events.
            Request::Session(SessionRequest::List(listing, ..) | SessionRequest::Search(listing, ..)) =>
                self.namespace(&listing.namespace),
            // The ledger refuses a task that is no turn of this session.
            Request::Session(SessionRequest::Stop { session, .. }) => self.namespace(session.namespace()),
            Request::Session(SessionRequest::Get(id, _) | SessionRequest::Current(id, _) | SessionRequest::State(id, ..) | SessionRequest::Configure(id, _)) =>
                self.namespace(id.namespace()),
            Request::Session(SessionRequest::SignTicket(claims)) => self.namespace(claims.session.namespace()),
            Request::Session(SessionRequest::TurnState(task, ..)) => self.look_up([Task(*task)]),
            Request::Session(SessionRequest::Publish(publication)) => self.look_up([Task(publication.task)]),
            Request::Subscribe(_number, topic) => self.topic(topic),

            // Queues, schedules and quotas.
            Request::Queue(QueueRequest::List(listing, _)) | Request::Schedule(ScheduleRequest::List(listing, _)) =>
                self.namespace(&listing.namespace),
            Request::Queue(QueueRequest::Get(name, _)) | Request::Schedule(ScheduleRequest::Get(name, _)) =>
                self.namespace(&name.namespace),
            Request::Quota(QuotaRequest::List(namespace, _)) | Request::Secret(SecretRequest::List(namespace, _)) =>
                self.namespace(namespace),

            // Agents, calls and swarms.
            Request::Register(agent) => self.namespace(&agent.namespace).and_then(|()| self.own(agent.node)),
            Request::RegisterAgent(new) => self.namespace(&new.spec.namespace).and_then(|()| self.own(new.spec.node)),
            Request::Agent(agent, _) | Request::Heartbeat(agent, ..) | Request::Deregister(agent, _)
            | Request::Retire { agent, .. } | Request::Take { agent, .. }
            | Request::Worker(WorkerRequest::EndWait(agent) | WorkerRequest::Metrics(agent, ..))
            | Request::ChangeSwarm(SwarmChange::StepDown(agent, _)) => self.look_up([Agent(*agent)]),
            Request::Worker(WorkerRequest::Poll(poll)) => self.look_up([Agent(poll.agent)]),
            Request::Worker(WorkerRequest::Reply(replies)) => self.look_up(replies.iter().map(|(call, _)| Agent(call.agent))),
            Request::Worker(
                WorkerRequest::CallOutput { call, .. } | WorkerRequest::DeferCall { call, .. } | WorkerRequest::CallResponse { call, .. }
                | WorkerRequest::ReadBody { call, .. },
            ) => self.look_up([Agent(call.agent)]),
            Request::AgentRouting(agents) => self.look_up(agents.iter().copied().map(Agent)),
            // A poll revives its worker. Only the leader marks an agent as down.
            Request::SetLiveness(changes) if changes.iter().all(|change| change.silent_ms.is_none()) =>
                self.look_up(changes.iter().map(|change| Agent(change.agent))),
            Request::FindAgents(query, _) => self.filter(query.namespace.as_deref()),
            Request::Agents(filter, _) | Request::AgentDetails(filter, _) => self.filter(filter.namespace.as_deref()),
            Request::Deployment(DeploymentRequest::List(namespace, _)) | Request::Swarm(SwarmRequest::List(namespace), _) =>
                self.filter(namespace.as_deref()),
            Request::ChangeSwarm(SwarmChange::Join { namespace, .. } | SwarmChange::Leave { namespace, .. })
            | Request::Swarm(
                SwarmRequest::Members(namespace, _) | SwarmRequest::Leader(namespace, _) | SwarmRequest::AwaitLeader(namespace, ..),
                _,
            ) => self.namespace(namespace),
            Request::Swarm(SwarmRequest::Send(message), _) => self.namespace(&message.namespace),
            // The leader also checks that the node has a replica before it decrypts.
            Request::Deployment(DeploymentRequest::Get(name, _)) | Request::Secret(SecretRequest::Fetch(name)) =>
                self.namespace(&name.namespace),
            Request::Deployment(DeploymentRequest::KeptVersions(name)) => self.namespace(&name.namespace),
            Request::Deployment(DeploymentRequest::Logs(_node, query)) => self.namespace(&query.namespace),

            // Keys. The ledger refuses a write with a lease of another namespace.
            Request::Kv(writes) => writes.iter().try_for_each(|write| self.namespace(&write.namespace)),
            Request::KeepAlive(lease) => self.look_up([Lease(*lease)]),
            Request::KvRead(reads, _) => reads.iter().try_for_each(|read| match read {
                KvRead::Lease(lease) => self.look_up([Lease(*lease)]),
                KvRead::Get { namespace, .. } | KvRead::Range { namespace, .. } | KvRead::Leases { namespace, .. }
                | KvRead::Lock { namespace, .. } | KvRead::Locks { namespace, .. } => self.namespace(namespace),
            }),

            // A node's duties.
            Request::SetAddress(node, _address) => self.own(*node),
            Request::SetCapabilities { agent, .. } => self.look_up([OwnAgent(*agent)]),
            Request::AgentKv(agent, _, write) => self.namespace(&write.namespace).and_then(|()| self.look_up([OwnAgent(*agent)])),
            Request::Deployment(DeploymentRequest::ReportVersions(report)) => self.look_up([OwnAgent(report.agent)]),
            Request::Deployment(DeploymentRequest::Report(name, report)) =>
                self.namespace(&name.namespace).and_then(|()| self.own(report.node)),
            Request::AuditDenial { subject, .. } if subject.ends_with(&format!(" at node {}", self.member)) => Ok(()),

            Request::Namespaces(query, _) if !query.only.is_empty() => query.only.iter().try_for_each(|it| self.namespace(it)),

            // A viewer's reads of the whole cluster.
            Request::Namespaces(..) | Request::SlotPolicies(..) => self.restriction.permits_cluster(spec.name),
            Request::Examine(_) | Request::Policies(_) | Request::Registry(_) | Request::Audit(..)
            | Request::AuditLog(..) | Request::Decisions(_) | Request::FailureDecisions { .. }
            | Request::Slot(SlotRequest::Decisions(..) | SlotRequest::CanaryStats(_))
            | Request::CanaryStats | Request::FailureTrial => self.restriction.permits_cluster(spec.name),

            // The work of servers, and requests whose role was refused above.
            Request::Cancel(_) | Request::RetryTasks(_) | Request::RemoveTasks(_)
            | Request::Workflow(WorkflowRequest::Links(..) | WorkflowRequest::RemoveSubtrees(_) | WorkflowRequest::RetryPaused(_))
            | Request::Workflow(WorkflowRequest::CancelAndCompensate(_) | WorkflowRequest::SupplyResult(..))
            | Request::Workflow(WorkflowRequest::Cancel { .. } | WorkflowRequest::RetryFrom(..) | WorkflowRequest::SkipTime(..))
            | Request::Session(SessionRequest::Remove { .. } | SessionRequest::Deliver(..))
            | Request::Queue(QueueRequest::SetPaused(..) | QueueRequest::SetPausedIn(..))
            | Request::Schedule(ScheduleRequest::Add(_) | ScheduleRequest::SetPaused(..) | ScheduleRequest::Remove(_))
            | Request::Schedule(ScheduleRequest::Replace(_))
            | Request::Quota(QuotaRequest::Change(_) | QuotaRequest::ChangeIn(..))
            | Request::SetLiveness(_) | Request::Promote(Promote::Standby(_), _) | Request::AuditDenial { .. }
            | Request::Deployment(DeploymentRequest::Deploy(..) | DeploymentRequest::Check(..) | DeploymentRequest::Scale(..) | DeploymentRequest::Undeploy(_))
            | Request::Deployment(DeploymentRequest::RollBack(_))
            | Request::Secret(SecretRequest::Encrypt(..) | SecretRequest::Set(..) | SecretRequest::Remove(_))
            | Request::Secret(SecretRequest::Rotate(_) | SecretRequest::Reencrypt)
            | Request::ApplyPolicy { .. } | Request::ControlRollout { .. } | Request::PreparePolicy { .. }
            | Request::Slot(SlotRequest::Stats(_) | SlotRequest::Remove(_))
            | Request::PolicyStats | Request::FailureStats | Request::ChangeRegistry(_)
            | Request::RecordBackup(_)
            | Request::ChangeAccess(_) | Request::Access(_) | Request::Membership(_) | Request::Join(..)
            | Request::Erase(..) | Request::ChangeBlobRights(..)
            | Request::AdmitMember(..) | Request::Drain(..) | Request::GrowVoters(_) | Request::ReserveChosen(_)
            | Request::Nodes(
                NodeRequest::Join(..) | NodeRequest::Admit(..) | NodeRequest::SetLabels(..) | NodeRequest::Sync
                | NodeRequest::Restrict(..) | NodeRequest::AdmitRestricted(..),
            ) => Err(format!("{} is not among its duties", spec.name)),
        }
    }
}
