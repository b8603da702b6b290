//! Executes an operation on its target node. For a request, this interprets its plan.

use quorate_ledger::{ClusterCommand, Command, Ledger, NodeUp, Outcome, SystemCommand};
use quorate_types::idempotency::Idempotency;
use quorate_types::member::NodeRequest;
use quorate_types::service::{Consistency, WorkflowRequest};
use quorate_types::{GroupId, NodeId, Reply, Request, RequestError};

use super::pending::Origin;
use super::plan::{Action, Plan};
use super::plans::plan;
use super::{Requests, blob_gc, kv, worker_nodes};
use crate::context::Ctx;
use crate::frame::{Operation, OperationError, Response, reject, reply};
use crate::io::Effect;
use crate::message::{
    AttemptReport, Message, PendingId, Target, ToCluster, ToLeader, ToPlugins, ToWorkers,
};
use crate::screen::{self, Refusal};

impl Requests {
    pub(super) fn execute(&mut self, cx: &mut Ctx<'_>, id: PendingId) {
        self.screen_and_execute(cx, id, false);
    }

    /// `is_current` says whether the view has everything that was committed before the request.
    fn screen_and_execute(&mut self, cx: &mut Ctx<'_>, id: PendingId, is_current: bool) {
        let Some(pending) = self.pending.get(id) else { return };
        let Origin::Peer(from, _id) = pending.origin else { return self.execute_permitted(cx, id) };
        match screen::check_operation(cx, from, pending.target.group(), &pending.operation) {
            Ok(()) => self.execute_permitted(cx, id),
            Err(Refusal::Unknown(_)) if !is_current => {
                let again = Action::Run(Box::new(|requests, cx, id| {
                    requests.screen_and_execute(cx, id, true);
                }));
                self.reads.enqueue(id, cx.config.layout.groups(), again);
            }
            Err(Refusal::Unknown(error) | Refusal::Denied(error)) => {
                self.finish(cx, id, reject(error))
            }
        }
    }

    fn execute_permitted(&mut self, cx: &mut Ctx<'_>, id: PendingId) {
        let Some(pending) = self.pending.get(id) else { return };
        let group = pending.target.group();
        let from = self.sender_of(cx, id);
        if let (Some(request), Some(group)) = (pending.operation.as_request(), group)
            && cx.view.member_list().is_worker(from)
            && let Err(error) = worker_nodes::check_quota(cx, group, request)
        {
            return self.finish(cx, id, reject(error));
        }
        if let (Some(Request::Submit(batch)), Some(group)) = (pending.operation.as_request(), group)
            && !self.intake.enter(cx.now.mono, (id, pending.deadline), group, batch.len())
        {
            return;
        }
        // KV writes are the hot path, so they skip the clone below.
        if let (Some(Request::Kv(writes)), Some(group)) = (pending.operation.as_request(), group) {
            if cx.is_worker_node(from) && kv::only_group(cx, writes) != Ok(Some(group)) {
                return self.finish(cx, id, reject(misrouted(group)));
            }
            return self.kv.enqueue(group, id);
        }
        match (pending.operation.clone(), group) {
            (Operation::NodeUp { api, shards, boot }, Some(group @ GroupId::SYSTEM)) => {
                if cx.view.member_list().is_worker(from) {
                    cx.post(ToWorkers::Registering(from));
                }
                let member = cx.config.members.get(&from);
                let name = member.map_or_else(|| from.to_string(), |member| member.name.clone());
                let up = NodeUp { node: from, name, api, shards, boot };
                self.propose(cx, id, group, SystemCommand::NodeUp(up));
            }
            (Operation::Stopping(incarnation), Some(group @ GroupId::SYSTEM)) => {
                let mark = ClusterCommand::Stopping(from, incarnation);
                self.propose(cx, id, group, SystemCommand::Cluster(mark));
            }
            (Operation::Stopping(_), _) => self.finish(cx, id, reject(misrouted(GroupId::SYSTEM))),
            (Operation::Barrier, Some(group)) => {
                self.tickets.insert(cx.emit_ticketed(|ticket| Effect::Barrier(ticket, group)), id);
            }
            (Operation::Barrier, None) if cx.is_worker() => cx.post(ToWorkers::CatchUp(id)),
            (Operation::Unused(blobs), _) => {
                self.reads.enqueue(id, cx.config.layout.groups(), blob_gc::confirm(blobs));
            }
            (Operation::Api(request), group) => self.execute_request(cx, id, group, *request),
            (Operation::Abort { task, token, reason, cause }, Some(group))
                if cx.config.layout.group_of_task(task) == Some(group) =>
            {
                let (lease, retry, abort) = ((group, task, token), Some(true), Some(cause));
                let report = AttemptReport { id, key: None, lease, reason, retry, abort };
                cx.post(ToLeader::EndAttempt(report));
            }
            (Operation::NodeUp { .. } | Operation::Abort { .. }, Some(group)) => {
                self.finish(cx, id, reject(misrouted(group)))
            }
            (Operation::SubmitBatches(_), _) => unreachable!("batches are expanded on arrival"),
            (Operation::ReserveKeys { request, shard, keys }, Some(home)) if is_shard(cx, home) => {
                self.arbitrate(id, home, (from, request), shard, keys);
            }
            (Operation::FlushSubmissions, Some(shard)) if is_shard(cx, shard) => {
                self.flush_submissions(cx, id, shard)
            }
            (Operation::ReleaseKeys { request, index }, Some(home)) => {
                self.end_reservation(cx, id, home, (from, request), index)
            }
            (
                Operation::ReserveKeys { .. }
                | Operation::ReleaseKeys { .. }
                | Operation::FlushSubmissions,
                _,
            ) => self.finish(cx, id, reject(misrouted(GroupId::SYSTEM))),
            (Operation::CallBody { call, attempt, offset }, _) => {
                cx.post(Message::ReadCallBody(id, from, (call, attempt), offset));
            }
            (Operation::NodeUp { .. } | Operation::Barrier | Operation::Abort { .. }, None) => {
                self.finish(cx, id, Err(OperationError::NotLeader(None)));
            }
        }
    }

    pub(super) fn propose(
        &mut self,
        cx: &mut Ctx<'_>,
        id: PendingId,
        group: GroupId,
        command: impl Into<Command>,
    ) {
        let actor = self.pending.get(id).and_then(|pending| pending.audited_actor(cx));
        let command = command.into().by(actor).keyed(self.key_of(id));
        self.task_keys.on_proposing(id);
        self.tickets.insert(cx.propose(group, command), id);
    }

    /// The node that sent a request here, or this node.
    pub(super) fn sender_of(&self, cx: &Ctx<'_>, id: PendingId) -> NodeId {
        let origin = self.pending.get(id).map(|pending| pending.origin);
        if let Some(Origin::Peer(peer, _id)) = origin { peer } else { cx.config.node }
    }

    pub(super) fn key_of(&self, id: PendingId) -> Option<Idempotency> {
        let request = self.pending.get(id)?.operation.as_request()?;
        if let Request::Keyed(key, _inner) = request { Some(*key) } else { None }
    }

    /// Executes a request, as the leader of `group` if one is given.
    fn execute_request(
        &mut self,
        cx: &mut Ctx<'_>,
        id: PendingId,
        group: Option<GroupId>,
        request: Request,
    ) {
        match (&request, group) {
            (Request::Keyed(..), None) => return self.start_keyed(cx, id),
            // The holder of the lease may have changed since the request was routed.
            (&Request::Progress(task), _) => return self.read_progress(cx, id, task),
            _ => {}
        }
        let Plan { barrier, action, .. } = match (plan(cx, request), group) {
            (Ok(plan), Some(group)) if belongs_to(&plan, group) => plan,
            (_, Some(group)) => return self.finish(cx, id, reject(misrouted(group))),
            (Ok(Plan { target: Some(Target::Leader(_)), .. }), None) => {
                return self.finish(cx, id, Err(OperationError::NotLeader(None)));
            }
            (Ok(plan), None) => plan,
            (Err(error), None) => return self.finish(cx, id, reject(error)),
        };
        let Some((consistency, groups)) = barrier else { return self.act(cx, id, action, false) };
        let first = groups.first().copied().unwrap_or(GroupId::SYSTEM);
        if cx.is_worker() && self.forward_read(cx, id, consistency, first) {
            return;
        }
        match consistency {
            Consistency::Linearizable if !groups.is_empty() => {
                self.reads.enqueue(id, groups, action)
            }
            Consistency::Linearizable => self.act(cx, id, action, false),
            Consistency::Stale => self.act(cx, id, action, true),
        }
    }

    pub(super) fn act(&mut self, cx: &mut Ctx<'_>, id: PendingId, action: Action, stale: bool) {
        match action {
            Action::Read(read) => self.finish(cx, id, read(cx, stale).map_or_else(reject, reply)),
            Action::Propose(group, build) => match build(cx) {
                Ok(command) => self.propose(cx, id, group, command),
                Err(error) => self.finish(cx, id, reject(error)),
            },
            Action::WithRecords(read, action) => {
                self.act_with_records(cx, id, read, *action, stale)
            }
            Action::EachGroup(groups, part) => self.fan_out_to(cx, id, groups, part),
            Action::Deliver(message) => cx.post(message(id)),
            Action::Run(steps) | Action::Split(steps) => steps(self, cx, id),
        }
    }

    pub(super) fn on_outcome(&mut self, cx: &mut Ctx<'_>, id: PendingId, outcome: Outcome) {
        let request = self.pending.get(id).and_then(|pending| pending.operation.as_request());
        match (request, &outcome) {
            (Some(&Request::Drain(node, true)), Outcome::Done) => {
                return cx.post(ToCluster::AwaitDrain(id, node));
            }
            (Some(Request::Workflow(WorkflowRequest::Write(write))), _) => {
                self.journal_writes.on_outcome(cx.now.mono, write, &outcome);
            }
            // Another node took the id first.
            (
                Some(Request::Join(..) | Request::Nodes(NodeRequest::Join(..))),
                Outcome::Rejected(RequestError::Busy { .. }),
            ) => {
                return self.park(cx, id);
            }
            (_, Outcome::Rejected(error)) if Ledger::is_retry_outdated(error) => {
                return self.park(cx, id);
            }
            _ => {}
        }
        let result = match outcome {
            Outcome::Token(token) => reply(Reply::Token(token)),
            Outcome::Invitation(invitation) => reply(Reply::Invitation(invitation)),
            Outcome::Joined(node) => reply(Reply::Joined(node)),
            Outcome::Done => {
                let error = self.pending.get_mut(id).and_then(|one| one.error_on_commit.take());
                error.map_or_else(|| reply(Reply::Done), reject)
            }
            Outcome::NodeUp(incarnation) => Ok(Response::NodeUp(incarnation)),
            Outcome::Registered(agent, incarnation) => reply(Reply::Registered(agent, incarnation)),
            Outcome::Submitted(mut each) => {
                let refused = self.pending.get(id).into_iter().flat_map(|one| &one.refused_tasks);
                refused.for_each(|(index, error)| each.insert(*index, Err(error.clone())));
                reply(Reply::Submitted(each))
            }
            Outcome::TimeSkipped(ms) => reply(Reply::TimeSkipped(ms)),
            Outcome::Activated(epoch, _) => return cx.post(ToPlugins::Committed(id, Some(epoch))),
            Outcome::Offered(_epoch) => return cx.post(ToPlugins::Committed(id, None)),
            Outcome::Rejected(error) => reject(error),
            // Returning a task succeeds even if its lease had already ended.
            Outcome::Requeued { .. } => reply(Reply::Done),
            Outcome::Recorded(answer) => reply(Reply::Recorded(answer)),
            Outcome::TasksChanged(mut changed) => {
                changed.skipped += self.pending.get(id).map_or(0, |one| one.skipped_tasks);
                reply(Reply::TasksChanged(changed))
            }
            Outcome::JournalWritten(written) => reply(Reply::JournalWritten(written)),
            Outcome::GraphSubmitted(graph) => reply(Reply::GraphSubmitted(graph)),
            Outcome::Promoted(promoted) => reply(Reply::Promoted(promoted)),
            Outcome::Finished(each) => reply(Reply::Reported(each)),
            Outcome::Kv(mut responses) => {
                kv::truncate_values(&mut responses);
                reply(Reply::Kv(responses))
            }
            // No request has these outcomes, unless a worker node has recorded one under its key.
            Outcome::Assigned(_) | Outcome::Swept { .. } | Outcome::Batch(_) => {
                reject(RequestError::Conflict("the idempotency key has another answer".to_owned()))
            }
        };
        self.finish(cx, id, result);
    }
}

/// Whether the leader of `group` may execute a plan. A command in the wrong group's log would halt
/// all of that group's replicas. Reads and the parts of a heartbeat may go to any leader.
fn belongs_to(plan: &Plan, group: GroupId) -> bool {
    match plan.target {
        Some(Target::Leader(leader)) => leader == group,
        Some(Target::Node(_)) | None => !matches!(plan.action, Action::Split(_)),
    }
}

fn is_shard(cx: &Ctx<'_>, group: GroupId) -> bool {
    cx.config.layout.shards().any(|shard| shard == group)
}

fn misrouted(group: GroupId) -> RequestError {
    RequestError::Invalid(format!("the request does not belong to group {group}"))
}
