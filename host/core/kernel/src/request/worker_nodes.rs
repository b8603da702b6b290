//! The requests that a worker node cannot answer from its copy of the state, and those about
//! worker nodes.
//!
//! Writes need nothing special, because every node sends them to their group's leader.

use quorate_ledger::{ClusterCommand, ClusterMember, Ledger, SystemCommand};
use quorate_types::access::Joiner;
use quorate_types::kv::{AGENT_KEY_PREFIX, KvOperation, Op};
use quorate_types::member::NodeRequest;
use quorate_types::service::{Consistency, OpKind, WorkerNodeRead};
use quorate_types::{GroupId, NodeId, Reply, Request, RequestError, TaskId};

use super::pending::Origin;
use super::plan::Plan;
use super::{Requests, access, keyed};
use crate::context::Ctx;
use crate::frame::{OpResult, reply};
use crate::message::{OutputRequest, PendingId, Target, ToAgents, ToStreams, ToWorkers};

/// Rejects what a starting worker would answer from an empty state.
pub(super) fn check_caught_up(cx: &Ctx<'_>, request: &Request) -> Result<(), RequestError> {
    if !cx.is_worker() || cx.view.member_list().is_seeded() || request.spec().kind == OpKind::Status
    {
        return Ok(());
    }
    Err(RequestError::Unavailable(
        "this worker has not received the cluster's state yet".to_owned(),
    ))
}

/// Checks a worker's writes against the agents' key quotas, which a server checks before it sends
/// a write. An agent writes one key per request.
pub(super) fn check_quota(
    cx: &Ctx<'_>,
    group: GroupId,
    request: &Request,
) -> Result<(), RequestError> {
    let write = if let Request::Kv(requests) = request {
        requests.first().filter(|_first| requests.len() == 1)
    } else if let Request::AgentKv(_agent, _incarnation, write) = request {
        Some(write)
    } else {
        None
    };
    if let (Some(write), Some(ledger)) = (write, cx.view.group(group))
        && let [KvOperation::Op(Op::Put { key, value, .. })] = write.operations.as_slice()
        && key.starts_with(AGENT_KEY_PREFIX)
    {
        return ledger.kv_check_quota(&write.namespace, key, value.0.len());
    }
    Ok(())
}

impl Requests {
    /// Sends a worker's read to a server, unless the worker's copy can answer it. Returns whether
    /// it did. `group` is the group whose leader should answer a linearizable read.
    pub(super) fn forward_read(
        &mut self,
        cx: &mut Ctx<'_>,
        id: PendingId,
        consistency: Consistency,
        group: GroupId,
    ) -> bool {
        let Some(pending) = self.pending.get_mut(id) else { return false };
        let Some(request) = pending.operation.as_request() else { return false };
        let OpKind::Read(source) = request.spec().kind else { return false };
        pending.target = match (consistency, self.upstream) {
            _ if source == WorkerNodeRead::OwnCopy => return false,
            (Consistency::Stale, Some(server)) => Target::Node(server),
            (Consistency::Stale, None) if source == WorkerNodeRead::ServerOrCopy => return false,
            (Consistency::Stale, None) | (Consistency::Linearizable, _) => Target::Leader(group),
        };
        pending.follows_upstream = consistency == Consistency::Stale;
        self.dispatch(cx, id);
        true
    }

    /// Starts the stale reads again, because this worker follows another server or none.
    pub(super) fn set_upstream(&mut self, cx: &mut Ctx<'_>, server: Option<NodeId>) {
        self.upstream = server;
        let reads = self.pending.iter_mut().filter(|(_id, pending)| pending.follows_upstream);
        for id in reads.map(|(id, _pending)| id).collect::<Vec<_>>() {
            self.pending.update(id, |pending| pending.target = Target::Node(cx.config.node));
            self.dispatch(cx, id);
        }
    }

    /// Reads a task's progress at the node of its hosted agent, or else at the shard's leader. A
    /// worker node knows only its own leases, so it asks the leader, which passes the request on.
    pub(super) fn read_progress(&mut self, cx: &mut Ctx<'_>, id: PendingId, task: TaskId) {
        let Some(pending) = self.pending.get_mut(id) else { return };
        let holder = cx.view.lease(task).and_then(|lease| cx.view.agent(lease.agent));
        if holder.is_none_or(|agent| !agent.reports_to_its_node())
            && pending.target.group().is_some()
        {
            return cx.post(ToStreams::Output(id, task, OutputRequest::ReadProgress));
        }
        let holder = holder.map(|agent| agent.spec.node);
        let peer = if let Origin::Peer(peer, _id) = pending.origin { Some(peer) } else { None };
        match (holder, peer, cx.config.layout.group_of_task(task)) {
            (None, None, Some(group)) if cx.is_worker() => {
                pending.target = Target::Leader(group);
                self.dispatch(cx, id);
            }
            (Some(node), _, _) if pending.target.group().is_some() => {
                let step = (id, keyed::Step::Progress);
                self.start_step(cx, step, Target::Node(node), Request::Progress(task));
            }
            _ => cx.post(ToAgents::Progress(id, task)),
        }
    }

    /// Takes the answer of a hosted agent's node. Until a resumed task reports again, the leader
    /// answers with the report from before the wait.
    pub(super) fn on_hosted_progress(&mut self, cx: &mut Ctx<'_>, id: PendingId, result: OpResult) {
        let request = self.pending.get(id).and_then(|pending| pending.operation.as_request());
        match request {
            Some(&Request::Progress(task)) if result == reply(Reply::Progress(None)) => {
                cx.post(ToStreams::Output(id, task, OutputRequest::ReadProgress));
            }
            Some(_) | None => self.finish(cx, id, result),
        }
    }
}

pub(super) fn plan(request: NodeRequest) -> Plan {
    let command = match request {
        NodeRequest::List => return Plan::deliver(ToWorkers::List),
        NodeRequest::Sync => return Plan::deliver(ToWorkers::Sync),
        NodeRequest::Join(invitation, joiner) => {
            return access::join(Ledger::join_worker, invitation, joiner);
        }
        NodeRequest::Admit(id, Joiner { name, peer, address }) => {
            ClusterCommand::AdmitWorker(ClusterMember { id, name, peer, address })
        }
        NodeRequest::AdmitRestricted(id, Joiner { name, peer, address }) => {
            ClusterCommand::AdmitRestricted(ClusterMember { id, name, peer, address })
        }
        NodeRequest::Restrict(node, restriction) => ClusterCommand::Restrict(node, restriction),
        NodeRequest::SetLabels(node, labels) => ClusterCommand::SetLabels(node, labels),
    };
    Plan::propose(GroupId::SYSTEM, SystemCommand::Cluster(command))
}
