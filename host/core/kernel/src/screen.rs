//! Screens what worker nodes send, before any subsystem sees it.
//!
//! No worker node may send what only a server does. A restricted one may also send nothing about
//! another namespace. It refuses such requests from its own clients, but that is only a courtesy:
//! every receiver checks again, and relies on nothing but the sender's key.

use std::collections::BTreeMap;

use quorate_types::deployment::DeploymentRequest;
use quorate_types::idempotency::KeyOwner;
use quorate_types::restriction::Restriction;
use quorate_types::service::{OpKind, Resource, WorkerNodeRead, WorkflowRequest};
use quorate_types::{AgentId, GroupId, NodeId, Reply, Request, RequestError, Submission};

use crate::context::{Ctx, needs_upgrade};
use crate::frame::swarm::SwarmFrame;
use crate::frame::{
    CallFrame, CallUpdate, ControlFrame, MirrorFrame, OpResult, Operation, RelayFrame, Response,
    VitalsFrame,
};

/// The reason why a worker node's operation does not run.
pub(crate) enum Refusal {
    Denied(RequestError),
    /// This node does not know a resource. Ids are consecutive, so another namespace could get it.
    Unknown(RequestError),
}

/// Checks the work of this node's own client or agent, if this node is restricted.
pub(crate) fn check_own(
    cx: &Ctx<'_>,
    check: impl FnOnce(&Restriction) -> Result<(), String>,
) -> Result<(), RequestError> {
    let Some(restriction) = cx.restriction(cx.config.node) else { return Ok(()) };
    check(restriction)
        .map_err(|reason| cx.view.system().denial(cx.config.node, restriction, &reason))
}

/// Checks a request of this node's own client or agent, and marks it as this node's.
pub(crate) fn own_request(cx: &Ctx<'_>, mut request: Request) -> Result<Request, RequestError> {
    check_own(cx, |restriction| {
        claim(cx.config.node, restriction, &mut request);
        // A listing of all namespaces shows the node's own, as it does for a limited token.
        if let Request::Namespaces(query, _consistency) = &mut request
            && query.only.is_empty()
        {
            query.only.clone_from(&restriction.namespaces);
        }
        restriction.permits(cx.config.node, &request).map(drop)
    })?;
    Ok(request)
}

/// Moves a request's nonces and idempotency key into the ranges that a restricted node may use.
fn claim(node: NodeId, restriction: &Restriction, request: &mut Request) {
    let mark = |Submission { nonce, .. }: &mut Submission| {
        if nonce.0 != node.0 {
            *nonce = (node.0, nonce.0 ^ nonce.1, nonce.2);
        }
    };
    if let Request::Keyed(key, _) | Request::ClaimKey(key) | Request::RecordKey(key, _) = request
        && !restriction.owns(key)
    {
        key.owner = restriction.namespaces.first().map(|namespace| KeyOwner::of(namespace));
    }
    if let Request::Keyed(_, inner) | Request::As(_, inner) = request {
        claim(node, restriction, inner);
    } else if let Request::Submit(batch) = request {
        batch.iter_mut().for_each(mark);
    } else if let Request::Workflow(WorkflowRequest::SubmitGraph(tasks)) = request {
        tasks.iter_mut().for_each(|task| mark(&mut task.submission));
    }
}

/// Checks an operation that a peer has sent, for the leader of `group` if one is given.
pub(crate) fn check_operation(
    cx: &Ctx<'_>,
    from: NodeId,
    group: Option<GroupId>,
    operation: &Operation,
) -> Result<(), Refusal> {
    // The steps of such a request would run in this node's name.
    if matches!((operation.as_request(), group), (Some(Request::Keyed(..)), None))
        && cx.is_worker_node(from)
    {
        let reason = "only the receiving node runs the steps of an idempotency key".to_owned();
        return Err(Refusal::Denied(RequestError::Invalid(reason)));
    }
    let Some(restriction) = cx.restriction(from) else { return Ok(()) };
    let deny = |reason: &str| Refusal::Denied(cx.view.system().denial(from, restriction, reason));
    let resources = match operation {
        Operation::NodeUp { .. } | Operation::Stopping(_) | Operation::Barrier => return Ok(()),
        // Only the node that was sent the attempt gets an answer.
        Operation::CallBody { .. } => return Ok(()),
        Operation::Unused(_) => return Err(deny("it holds no blobs")),
        Operation::ReserveKeys { .. }
        | Operation::ReleaseKeys { .. }
        | Operation::FlushSubmissions => {
            return Err(deny("it leads no shard"));
        }
        Operation::SubmitBatches(_) => unreachable!("batches are expanded on arrival"),
        // This node's state has more than the worker's copy, such as the variables of deployments.
        Operation::Api(request) if is_local_read(request) => {
            return Err(deny("it must answer this request from its own copy"));
        }
        Operation::Api(request) => {
            // A replica halts at an entry above the cluster's level. This node's level may be behind.
            if let Some(level) = request.spec().level.filter(|level| !cx.supports(*level)) {
                return Err(Refusal::Unknown(needs_upgrade("this request", level)));
            }
            restriction.permits(from, request).map_err(|it| deny(&it))?
        }
        Operation::Abort { task, .. } => {
            Vec::from_iter(restriction.is_limited().then_some(Resource::Task(*task)))
        }
    };
    for resource in resources {
        let name = || name_of(resource);
        let namespace = match resource {
            // The id of a purged task is never used again, and its request gets a better answer.
            Resource::Task(task) => match cx.view.namespace_of(task) {
                None if cx.view.was_purged(task) => continue,
                namespace => namespace,
            },
            Resource::Lease(lease) => cx.view.shards().find_map(|it| it.kv_lease_namespace(lease)),
            Resource::OwnAgent(id) if cx.view.agent(id).is_some_and(|it| it.spec.node != from) => {
                return Err(deny(&format!("{} runs on another node", name())));
            }
            Resource::Agent(id) | Resource::OwnAgent(id) => {
                cx.view.agent(id).map(|agent| agent.spec.namespace.as_str())
            }
        };
        if !restriction
            .allows(namespace.ok_or_else(|| Refusal::Unknown(RequestError::NotFound(name())))?)
        {
            return Err(deny(&format!("{} is in another namespace", name())));
        }
    }
    Ok(())
}

fn is_local_read(request: &Request) -> bool {
    if let Request::Keyed(_, inner) | Request::As(_, inner) = request {
        return is_local_read(inner);
    }
    request.spec().kind == OpKind::Read(WorkerNodeRead::OwnCopy)
        && !matches!(request, Request::ReadBarrier(_))
}

fn name_of(resource: Resource) -> String {
    match resource {
        Resource::Task(task) => format!("task {task}"),
        Resource::Lease(lease) => format!("lease {lease}"),
        Resource::Agent(agent) | Resource::OwnAgent(agent) => format!("agent {agent}"),
    }
}

/// Removes from a restricted node's response what would steer the cluster or another namespace.
pub(crate) fn response(cx: &Ctx<'_>, from: NodeId, sent: &Operation, result: &mut OpResult) {
    let (Some(restriction), Ok(Response::Api(reply))) = (cx.restriction(from), result) else {
        return;
    };
    if let Reply::PolicyStats(stats) = &mut **reply {
        *stats = BTreeMap::new();
    } else if let Reply::Node(view) = &mut **reply {
        (view.node, view.groups) = (from, Vec::new());
    } else if let Reply::NodeFacts(facts) = &mut **reply {
        (facts.node, facts.work) = (from, None);
    } else if let Reply::AgentLogs(lines) = &mut **reply
        && let Some(Request::Deployment(DeploymentRequest::Logs(_node, query))) = sent.as_request()
        && !restriction.allows(&query.namespace)
    {
        lines.clear();
    }
}

/// Whether an agent is known to be in one of the restriction's namespaces. The frames about an
/// agent that this node does not know yet are repeated or answered.
pub(crate) fn allows_agent(cx: &Ctx<'_>, restriction: &Restriction, agent: AgentId) -> bool {
    !restriction.is_limited()
        || cx.view.agent(agent).is_some_and(|it| restriction.allows(&it.spec.namespace))
}

/// Returns the part of a peer's control frame that the peer may send.
pub(crate) fn control(cx: &Ctx<'_>, from: NodeId, mut frame: ControlFrame) -> Option<ControlFrame> {
    if matches!(frame, ControlFrame::Pin(_) | ControlFrame::LeaseTimes(_))
        && cx.is_worker_node(from)
    {
        return None;
    }
    let Some(restriction) = cx.restriction(from) else { return Some(frame) };
    let allows = |agent: &AgentId| allows_agent(cx, restriction, *agent);
    match &mut frame {
        // Requests are checked when they execute, and revocations carry a server's signature.
        ControlFrame::Request { .. }
        | ControlFrame::Response { .. }
        | ControlFrame::Revocation(_)
        | ControlFrame::Vitals(VitalsFrame::Probe { .. })
        | ControlFrame::Mirror(MirrorFrame::Ping(_)) => {}
        // The feed checks the namespace of each task that it sends.
        ControlFrame::Mirror(MirrorFrame::Fetch(_)) => {}
        ControlFrame::Alive(agents) => agents.retain(|(agent, _incarnation)| allows(agent)),
        ControlFrame::Seen(sightings) => sightings.retain(|sighting| allows(&sighting.agent)),
        ControlFrame::Started(leases) => leases.retain(|(task, _token)| {
            cx.view.namespace_of(*task).is_some_and(|namespace| restriction.allows(namespace))
        }),
        ControlFrame::Offer { agent, .. } if allows(agent) => {}
        ControlFrame::Offer { .. }
        | ControlFrame::Pin(_)
        | ControlFrame::LeaseTimes(_)
        | ControlFrame::Vitals(VitalsFrame::Answer { .. })
        | ControlFrame::Mirror(MirrorFrame::Part { .. } | MirrorFrame::Pong(..)) => return None,
    }
    Some(frame)
}

/// Returns a peer's call frame if the peer may send it.
pub(crate) fn call(cx: &mut Ctx<'_>, from: NodeId, frame: CallFrame) -> Option<CallFrame> {
    let Some(restriction) = cx.restriction(from) else { return Some(frame) };
    let allows = |agent: AgentId| allows_agent(cx, restriction, agent);
    match &frame {
        CallFrame::Start { call, attempt, agent, spec, .. }
        | CallFrame::CompactStart(call, attempt, agent, _, _, spec) => {
            if !(allows(*agent) && restriction.allows(&spec.namespace)) {
                let (call, attempt, update) = (*call, *attempt, CallUpdate::Unknown);
                cx.send_call(from, CallFrame::Update { call, attempt, update });
                return None;
            }
        }
        // These count only from the node that was asked, or that has made the call.
        CallFrame::Abandon { .. }
        | CallFrame::Read { .. }
        | CallFrame::Streams(_)
        | CallFrame::Update { .. }
        | CallFrame::LastChunk(..)
        | CallFrame::Relay(
            RelayFrame::Hand { .. } | RelayFrame::Taken(_) | RelayFrame::Return(_),
        )
        | CallFrame::Swarm(SwarmFrame::Accepted { .. } | SwarmFrame::Finished(_)) => {}
        CallFrame::Relay(RelayFrame::Pull(pull)) => allows(pull.worker.0).then_some(())?,
        CallFrame::Relay(RelayFrame::Withdraw(_poll, worker)) => allows(worker.0).then_some(())?,
        CallFrame::Swarm(SwarmFrame::Deliver { members, content, .. }) => {
            // The mailboxes refuse a recipient that this node does not know.
            let is_foreign = |agent: AgentId| cx.view.agent(agent).is_some() && !allows(agent);
            if !restriction.allows(&content.namespace) || members.iter().any(|it| is_foreign(it.0))
            {
                return None;
            }
        }
    }
    Some(frame)
}
