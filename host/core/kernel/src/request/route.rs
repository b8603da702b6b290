//! Chooses the node that executes a request: the leader of the request's group, or the receiving
//! node, which reads its own view or splits the request by group.

use quorate_ledger::{
    FEATURE_LEVEL_ATTESTATION, FEATURE_LEVEL_CAPABILITIES, FEATURE_LEVEL_FAILURE_HANDLING,
    FEATURE_LEVEL_IDEMPOTENCY,
};
use quorate_types::deployment::DeploymentRequest;
use quorate_types::kv::{KvRequest, group_of_lease};
use quorate_types::limits::KV_READS_MAX;
use quorate_types::member::NodeRequest;
use quorate_types::recovery::TaskSelector;
use quorate_types::service::OpKind;
use quorate_types::{GroupId, Request, RequestError};

use super::queues;
use crate::context::{Ctx, needs_upgrade};
use crate::message::Target;

/// Chooses the target of a client's request, and leaves out what older binaries cannot decode.
pub(super) fn admit(cx: &Ctx<'_>, request: &mut Request) -> Result<Target, RequestError> {
    let local = Target::Node(cx.config.node);
    if let Request::Keyed(_key, inner) = request {
        return admit(cx, inner).map(|_target| local);
    }
    if let Request::As(_actor, inner) = request {
        return admit(cx, inner);
    }
    if matches!(request, Request::Join(..) | Request::Nodes(NodeRequest::Join(..)))
        && !cx.supports(request.spec().level)
    {
        // A cluster that has just been created raises its level in a moment, so the node may retry.
        return Err(RequestError::Unavailable(needs_upgrade("joining").to_string()));
    }
    if matches!(request, Request::ClaimKey(_) | Request::RecordKey(..)) {
        return if cx.supports(FEATURE_LEVEL_IDEMPOTENCY) {
            target_of(cx, request)
        } else {
            Ok(local)
        };
    }
    if !cx.supports(FEATURE_LEVEL_FAILURE_HANDLING) {
        if let Request::Submit(batch) = request {
            batch.iter_mut().for_each(|submission| submission.counts_lost = false);
        } else if let Request::RegisterAgent(registration) = request
            && registration.standby_for.is_none()
        {
            *request = Request::Register(registration.spec.clone());
        }
    }
    let spec = request.spec();
    if spec.level > 1 && !cx.supports(spec.level) {
        return Err(needs_upgrade(spec.name));
    }
    target_of(cx, request)
}

pub(super) fn target_of(cx: &Ctx<'_>, request: &Request) -> Result<Target, RequestError> {
    let layout = cx.config.layout;
    let local = Target::Node(cx.config.node);
    Ok(match request {
        Request::Submit(batch)
            if batch.iter().any(|one| one.spec.is_compared())
                && !cx.supports(FEATURE_LEVEL_ATTESTATION) =>
        {
            return Err(needs_upgrade("comparing results"));
        }
        Request::Submit(batch) => {
            let mut groups = batch.iter().map(|one| layout.group_of_submission(one));
            match groups.next() {
                Some(first) if groups.all(|group| group == first) => Target::Leader(first),
                Some(_) | None => local,
            }
        }
        Request::Kv(requests) => {
            requests.iter().try_for_each(KvRequest::check)?;
            let mut groups = requests.iter().map(|request| request.group(layout));
            match groups.next().unwrap_or_default() {
                Some(first) if groups.all(|group| group == Some(first)) => Target::Leader(first),
                Some(_) | None => local,
            }
        }
        Request::KvRead(reads, _) if reads.len() > KV_READS_MAX => {
            let reason =
                format!("{} reads in one request; the limit is {KV_READS_MAX}", reads.len());
            return Err(RequestError::Invalid(reason));
        }
        Request::Membership(request) => match request.group() {
            group if layout.groups().any(|known| known == group) => Target::Leader(group),
            group => return Err(RequestError::NotFound(format!("group {group}"))),
        },
        Request::GrowVoters(group) if layout.groups().any(|known| known == *group) => {
            Target::Leader(*group)
        }
        Request::GrowVoters(group) => return Err(RequestError::NotFound(format!("group {group}"))),
        Request::As(..) => {
            return Err(RequestError::Invalid("an actor must be outermost".to_owned()));
        }
        Request::Queue(request) => queues::queue_target(cx, request)?,
        Request::Schedule(request) => queues::schedule_target(cx, request),
        Request::Worker(request) => super::worker::target_of(cx, request)?,
        Request::Deployment(DeploymentRequest::Logs(node, _query)) => Target::Node(*node),
        Request::Deployment(request) if request.is_write() => Target::SYSTEM,
        Request::Deployment(_) => local,
        Request::Nodes(request) if request.is_write() => Target::SYSTEM,
        Request::Nodes(_) => local,
        Request::Examine(node) => node.map_or(local, Target::Node),
        Request::KeepAlive(lease) => Target::Leader(group_of_lease(layout, *lease)),
        Request::Cancel(task)
        | Request::Renew(task, _)
        | Request::Complete(task, ..)
        | Request::Attest(task, ..)
        | Request::Fail(task, ..)
        | Request::ReleaseTask(task, ..) => match layout.group_of_task(*task) {
            Some(group) => Target::Leader(group),
            None => return Err(RequestError::NotFound(format!("task {task}"))),
        },
        Request::RetryTasks(selector) | Request::RemoveTasks(selector) => {
            match (selector.group(layout), selector) {
                (Some(group), _) => Target::Leader(group),
                (None, TaskSelector::Id(task)) => {
                    return Err(RequestError::NotFound(format!("task {task}")));
                }
                (None, TaskSelector::Matching { .. }) => {
                    return Err(RequestError::Invalid("the cursor names no shard".to_owned()));
                }
            }
        }
        Request::AgentKv(_agent, _incarnation, request) => {
            request.check()?;
            let across = || RequestError::Across("an agent's keys share one shard".to_owned());
            Target::Leader(request.group(layout).ok_or_else(across)?)
        }
        Request::Keyed(_key, inner) if inner.spec().kind == OpKind::Command => {
            target_of(cx, inner)?
        }
        Request::Keyed(..) => local,
        Request::ClaimKey(key) | Request::RecordKey(key, _) => Target::Leader(key.home(layout)),
        Request::ApplyPolicy { config, .. }
            if !config.is_empty() && !cx.supports(FEATURE_LEVEL_CAPABILITIES) =>
        {
            return Err(needs_upgrade("a policy configuration"));
        }
        Request::Register(_)
        | Request::RegisterAgent(_)
        | Request::SetLiveness(_)
        | Request::ChangeSwarm(_)
        | Request::Promote(..)
        | Request::FailureTrial
        | Request::ChangeAccess(_)
        | Request::Join(..)
        | Request::AdmitMember(..)
        | Request::SetAddress(..)
        | Request::Drain(..)
        | Request::ReserveChosen(_)
        | Request::Deregister(..)
        | Request::Retire { .. }
        | Request::SetCapabilities { .. }
        | Request::AuditDenial { .. }
        | Request::ApplyPolicy { .. }
        | Request::ControlRollout { .. }
        | Request::ChangeRegistry(_)
        | Request::CanaryStats => Target::SYSTEM,
        // A hosted agent's node knows the task's progress, and the leader knows a worker's.
        Request::Progress(task) => {
            let agent = cx.view.lease(*task).and_then(|lease| cx.view.agent(lease.agent));
            let hosted = agent.filter(|agent| agent.spec.hosted);
            match (hosted, layout.group_of_task(*task)) {
                (Some(agent), _) => Target::Node(agent.spec.node),
                (None, Some(group)) if agent.is_some() => Target::Leader(group),
                (None, _) => local,
            }
        }
        Request::Task(..)
        | Request::Tasks(..)
        | Request::Agents(..)
        | Request::AgentDetails(..)
        | Request::FindAgents(..)
        | Request::Agent(..)
        | Request::RoutingHistory(..)
        | Request::Explain(..)
        | Request::FailureDecisions { .. }
        | Request::FailureStats
        | Request::Policies(_)
        | Request::Registry(_)
        | Request::Audit(..)
        | Request::AuditLog(..)
        | Request::Access(_)
        | Request::Decisions(_)
        | Request::KvRead(..)
        | Request::ReadBarrier(_)
        | Request::Heartbeat(..)
        | Request::Take { .. }
        | Request::Members
        | Request::Cluster
        | Request::NodeStatus
        | Request::Swarm(..)
        | Request::PolicyStats
        | Request::PreparePolicy { .. } => local,
    })
}

/// Whether the leader of `group` may execute a request. A command in the wrong group's log would
/// halt all of that group's replicas, so a misrouted request must be rejected.
pub(super) fn belongs_to(cx: &Ctx<'_>, request: &Request, group: GroupId) -> bool {
    match target_of(cx, request) {
        Ok(Target::Leader(leader)) => leader == group,
        // Reads and fanned-out heartbeats may go to any group, but a command has exactly one.
        Ok(Target::Node(_)) => {
            !matches!(request, Request::Submit(_) | Request::Kv(_) | Request::Keyed(..))
        }
        Err(_) => false,
    }
}
