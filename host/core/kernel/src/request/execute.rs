//! Executes a request on its target node: proposes a command, reads the view, or hands the request
//! to the subsystem that owns the state it needs.

use std::iter::once;

use quorate_ledger::{
    ClusterCommand, ClusterMember, Command, FEATURE_LEVEL_CAPABILITIES, NodeUp, Outcome,
    Reservation, RetireAgent, SetCapabilities, ShardCommand, SystemCommand,
};
use quorate_types::access::Joiner;
use quorate_types::deployment::DeploymentRequest::{Get, List};
use quorate_types::idempotency::Idempotency;
use quorate_types::member::{NewVoters, NodeRequest};
use quorate_types::service::Consistency;
use quorate_types::{AgentSpec, GroupId, NodeId, Reply, Request, RequestError};

use super::pending::Origin;
use super::read::task_not_found;
use super::{Requests, kv, route, worker_nodes};
use crate::context::{Ctx, needs_upgrade};
use crate::frame::{ControlFrame, Operation, OperationError, Response, reject, reply};
use crate::io::{Effect, GroupChange};
use crate::message::{
    ApplySpec, AttemptReport, Message, PendingId, PolicySlot, ToAgents, ToCluster, ToLeader,
    ToPlugins, ToWorkers,
};

impl Requests {
    pub(super) fn execute(&mut self, cx: &mut Ctx<'_>, id: PendingId) {
        let Some(pending) = self.pending.get(id) else { return };
        let group = pending.target.group();
        let from = if let Origin::Peer(peer, _) = pending.origin { peer } else { cx.config.node };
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
        if let (Some(Request::Kv(_)), Some(group)) = (pending.operation.as_request(), group) {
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
            (Operation::Barrier, Some(group)) => {
                self.tickets.insert(cx.emit_ticketed(|ticket| Effect::Barrier(ticket, group)), id);
            }
            (Operation::Barrier, None) if cx.is_worker() => cx.post(ToWorkers::CatchUp(id)),
            (Operation::Unused(_), _) => self.reads.enqueue(id, cx.config.layout.groups()),
            (Operation::Api(request), None) => self.execute_api(cx, id, from, None, *request),
            (Operation::Api(request), Some(group)) if route::belongs_to(cx, &request, group) => {
                self.execute_api(cx, id, from, Some(group), *request);
            }
            (Operation::Api(_) | Operation::NodeUp { .. }, Some(group)) => {
                let reason = format!("the request does not belong to group {group}");
                self.finish(cx, id, reject(RequestError::Invalid(reason)));
            }
            (Operation::Abort { task, token, reason, cause }, Some(group)) => {
                let (lease, retry, abort) = ((group, task, token), Some(true), Some(cause));
                let report = AttemptReport { id, key: None, lease, reason, retry, abort };
                cx.post(ToLeader::EndAttempt(report));
            }
            (Operation::Leave, _) => {
                self.tickets.insert(cx.change_group(GroupId::SYSTEM, GroupChange::Leave), id);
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
        let actor = self.pending.get(id).and_then(|pending| pending.actor(cx));
        let command = command.into().by(actor).keyed(self.key_of(id));
        self.tickets.insert(cx.propose(group, command), id);
    }

    fn register(&self, cx: &mut Ctx<'_>, id: PendingId, spec: AgentSpec, command: SystemCommand) {
        let command = Command::from(command).keyed(self.key_of(id));
        cx.post(ToLeader::Register(id, Box::new((spec, command))));
    }

    pub(super) fn key_of(&self, id: PendingId) -> Option<Idempotency> {
        let request = self.pending.get(id)?.operation.as_request()?;
        if let Request::Keyed(key, _inner) = request { Some(*key) } else { None }
    }

    /// Executes a request that node `from` received, as the leader of `group` if one is given.
    fn execute_api(
        &mut self,
        cx: &mut Ctx<'_>,
        id: PendingId,
        from: NodeId,
        group: Option<GroupId>,
        request: Request,
    ) {
        let layout = cx.config.layout;
        match (request, group) {
            (Request::As(..), _) => {
                cx.reject(id, RequestError::Invalid("an actor must be outermost".to_owned()));
            }
            (Request::Swarm(..), _) => {
                let reason = "only the receiving node serves a swarm's messages".to_owned();
                cx.reject(id, RequestError::Invalid(reason));
            }
            (Request::Keyed(..), None) => self.start_keyed(cx, id),
            (Request::Keyed(_key, inner), group) => self.execute_api(cx, id, from, group, *inner),
            // Below their feature level, these requests stay on the receiving node.
            (Request::ClaimKey(_) | Request::RecordKey(..), None) => {
                self.finish(cx, id, reply(Reply::Recorded(None)));
            }

            // Requests that are split by group first.
            (Request::Submit(batch), None) => self.fan_out_tasks(cx, id, batch),
            (Request::Kv(requests), None) => self.fan_out_kv(cx, id, requests),
            (Request::Heartbeat(agent, incarnation, load), None) => {
                self.heartbeat(cx, id, (agent, incarnation), load, false);
            }

            // Requests that any node serves.
            (Request::KvRead(reads, consistency), _) => {
                self.read(cx, id, consistency, reads.iter().flat_map(|read| read.groups(layout)));
            }
            (
                Request::Task(task, consistency)
                | Request::RoutingHistory(task, consistency)
                | Request::Explain(task, consistency),
                _,
            ) => match layout.group_of_task(task) {
                Some(group) => self.read(cx, id, consistency, once(group)),
                None => self.finish(cx, id, task_not_found(task)),
            },
            (Request::Tasks(_, consistency), _) => self.read(cx, id, consistency, layout.shards()),
            (
                Request::Agents(_, consistency)
                | Request::AgentDetails(_, consistency)
                | Request::FindAgents(_, consistency)
                | Request::Agent(_, consistency)
                | Request::Policies(consistency),
                _,
            ) => {
                self.read(cx, id, consistency, layout.groups());
            }
            (
                Request::Registry(consistency)
                | Request::Deployment(List(_, consistency) | Get(_, consistency))
                | Request::Audit(_, consistency)
                | Request::AuditLog(_, consistency)
                | Request::Access(consistency),
                _,
            ) => {
                self.read(cx, id, consistency, once(GroupId::SYSTEM));
            }
            (Request::ReadBarrier(groups), _) => {
                match groups.iter().find(|group| layout.groups().all(|known| known != **group)) {
                    None => self.read(cx, id, Consistency::Linearizable, groups.into_iter()),
                    Some(group) => cx.reject(id, RequestError::NotFound(format!("group {group}"))),
                }
            }
            (Request::Queue(request), group) => self.execute_queue(cx, id, group, request),
            (Request::Schedule(request), group) => self.execute_schedule(cx, id, group, request),
            (Request::Take { .. }, _) => self.prepare_poll(cx, id, None),
            (Request::Worker(request), group) => self.execute_worker(cx, id, group, request),
            (Request::Deployment(request), group) if group.is_some() || !request.is_write() => {
                cx.post(ToAgents::Deployment(id, request));
            }
            (Request::Progress(task), _) => self.read_progress(cx, id, task),
            (Request::Nodes(request), None) if !request.is_write() => {
                self.execute_node_request(cx, id, request)
            }
            (Request::Members, _) => cx.post(ToCluster::ListMembers(id)),
            (Request::NodeStatus, _) => cx.post(Message::NodeStatus(id)),
            (Request::Examine(_), _) => cx.post(Message::Examine(id)),
            (Request::Cluster, _) => cx.post(Message::ClusterStatus(id)),
            (Request::PolicyStats, _) => cx.post(ToPlugins::LocalStats(id, PolicySlot::Balancer)),
            (Request::FailureStats, _) => cx.post(ToPlugins::LocalStats(id, PolicySlot::Failure)),
            (Request::FailureDecisions { limit }, _) => {
                cx.post(Message::ListFailureDecisions(id, limit));
            }
            (Request::Decisions(limit), _) => {
                cx.post(Message::ListDecisions(id, usize::try_from(limit).unwrap_or(usize::MAX)));
            }
            (Request::PreparePolicy { slot, digest, allow_slow, config }, _) => {
                cx.post(ToPlugins::Prepare { id, slot, digest, allow_slow, config });
            }

            // Requests that only a leader serves.
            (_, None) => self.finish(cx, id, Err(OperationError::NotLeader(None))),
            (Request::Submit(batch), Some(group)) => {
                for submission in &batch {
                    let (node, trace) = (cx.config.node, submission.spec.trace);
                    tracing::debug!(%node, %group, %trace, "submission proposed");
                }
                self.propose(cx, id, group, ShardCommand::Submit(batch));
            }
            (Request::Cancel(task), Some(group)) => {
                self.propose(cx, id, group, ShardCommand::Cancel(task));
            }
            (Request::Complete(task, token, result), Some(group)) => {
                self.propose(cx, id, group, ShardCommand::Complete { task, token, result });
            }
            (Request::Attest(task, token, found, signature), Some(group)) => {
                self.propose(cx, id, group, ShardCommand::Attest { task, token, found, signature });
            }
            (Request::Fail(task, token, reason, retry), Some(group)) => {
                let (key, lease, retry) = (self.key_of(id), (group, task, token), Some(retry));
                let report = AttemptReport { id, key, lease, reason, retry, abort: None };
                cx.post(ToLeader::EndAttempt(report));
            }
            (Request::ReleaseTask(task, token, reason), Some(group)) => {
                let agent = cx.view.lease(task).and_then(|lease| cx.view.agent(lease.agent));
                if agent.is_some_and(|agent| agent.spec.node != from) {
                    let reason = format!("task {task} is leased to an agent of another node");
                    return self.finish(cx, id, reject(RequestError::Conflict(reason)));
                }
                let (key, lease, retry) = (None, (group, task, token), None);
                let report = AttemptReport { id, key, lease, reason, retry, abort: None };
                cx.post(ToLeader::EndAttempt(report));
            }
            (Request::RetryTasks(selector), Some(group)) => {
                self.propose(cx, id, group, ShardCommand::RetryTasks(selector));
            }
            (Request::RemoveTasks(selector), Some(group)) => {
                self.propose(cx, id, group, ShardCommand::RemoveTasks(selector));
            }
            (Request::ClaimKey(key), Some(group)) => {
                self.propose(cx, id, group, Command::ClaimKey(key));
            }
            (Request::RecordKey(key, answer), Some(group)) => {
                self.propose(cx, id, group, Command::RecordKey(key, answer));
            }
            (Request::AgentKv(agent, incarnation, request), Some(group)) => {
                self.propose(cx, id, group, ShardCommand::AgentKv { agent, incarnation, request });
            }
            (Request::RegisterAgent(registration), Some(_group)) => {
                let spec = registration.spec.clone();
                self.register(cx, id, spec, SystemCommand::Register(registration));
            }
            (Request::ChangeSwarm(change), _) => cx.propose_for(id, SystemCommand::Swarm(change)),
            (Request::SetLiveness(changes), Some(group)) => {
                self.propose(cx, id, group, SystemCommand::SetLiveness(changes));
            }
            (Request::Promote(promote, reason), Some(group)) => {
                self.propose(cx, id, group, SystemCommand::Promote(promote, reason));
            }
            (Request::Register(spec), Some(_group)) => {
                self.register(cx, id, spec.clone(), SystemCommand::RegisterAgent(spec));
            }
            (Request::Deregister(agent, incarnation), Some(group)) => {
                let retire = RetireAgent { agent, incarnation, reason: "deregistered".to_owned() };
                self.propose(cx, id, group, SystemCommand::RetireAgent(retire));
            }
            (Request::Retire { agent, incarnation, reason }, Some(group)) => {
                let retire = RetireAgent { agent, incarnation, reason };
                self.propose(cx, id, group, SystemCommand::RetireAgent(retire));
            }
            (Request::SetCapabilities { agent, incarnation, capabilities }, Some(group)) => {
                if !cx.supports(FEATURE_LEVEL_CAPABILITIES) {
                    return cx.reject(id, needs_upgrade("changing an agent's capabilities"));
                }
                let change = SetCapabilities { agent, incarnation, capabilities };
                self.propose(cx, id, group, SystemCommand::SetCapabilities(change));
            }
            (Request::AuditDenial { subject, reason }, _) => {
                cx.post(ToPlugins::AuditDenial { id, subject, reason });
            }
            (Request::Kv(_), Some(group)) => self.kv.enqueue(group, id),
            (Request::KeepAlive(lease), Some(group)) => {
                // Also renew before the barrier, which can be slow because it waits for all earlier
                // entries. The client was in time, and a later expiry is harmless.
                cx.post(ToLeader::RenewKvLease(None, lease));
                self.reads.enqueue(id, once(group));
            }
            (Request::Renew(task, token), Some(group)) => {
                cx.post(ToLeader::RenewTask(id, group, task, token));
            }
            (Request::Heartbeat(agent, incarnation, _load), _) => {
                cx.post(Message::Control(ControlFrame::Alive(vec![(agent, incarnation)])));
                self.finish(cx, id, reply(Reply::Done));
            }
            (Request::ChangeAccess(change), _) => {
                cx.propose_for(id, SystemCommand::Cluster(ClusterCommand::ChangeAccess(change)));
            }
            (Request::Join(..), Some(group)) => self.reads.enqueue(id, once(group)),
            (Request::AdmitMember(node, Joiner { name, peer, address }), _) => {
                cx.propose_for(
                    id,
                    SystemCommand::AdmitMember(ClusterMember { id: node, name, peer, address }),
                );
            }
            (Request::SetAddress(node, address), _) => {
                cx.propose_for(
                    id,
                    SystemCommand::Cluster(ClusterCommand::SetAddress(node, address)),
                );
            }
            (Request::ReserveChosen(NewVoters { group, voters }), _) => {
                let command = ClusterCommand::ReserveChosen(Reservation { group, voters });
                cx.propose_for(id, SystemCommand::Cluster(command));
            }
            (Request::Nodes(request), _) => self.execute_node_request(cx, id, request),
            (Request::Drain(node, drain), _) => cx.post(ToCluster::Drain(id, node, drain)),
            (Request::GrowVoters(group), _) => cx.post(ToCluster::GrowVoters(id, group)),
            (Request::Membership(request), Some(group)) => {
                cx.post(ToCluster::Change(id, group, request));
            }
            (Request::ApplyPolicy { slot, name, digest, force, allow_slow, plan, config }, _) => {
                let spec = ApplySpec { slot, name, digest, force, allow_slow, plan, config };
                cx.post(ToPlugins::Apply(id, Box::new(spec)));
            }
            (Request::ControlRollout { slot, epoch, action }, _) => {
                cx.post(ToPlugins::ControlRollout(id, slot, epoch, action));
            }
            (Request::CanaryStats, _) => cx.post(ToPlugins::ClusterStats(id, PolicySlot::Balancer)),
            (Request::FailureTrial, _) => cx.post(ToPlugins::ClusterStats(id, PolicySlot::Failure)),
            (Request::Deployment(request), _) => cx.post(ToAgents::Deployment(id, request)),
            (Request::ChangeRegistry(change), _) => cx.post(ToPlugins::ChangeRegistry(id, change)),
        }
    }

    pub(super) fn on_outcome(&mut self, cx: &mut Ctx<'_>, id: PendingId, outcome: Outcome) {
        let request = self.pending.get(id).and_then(|pending| pending.operation.as_request());
        match (request, &outcome) {
            (Some(&Request::Drain(node, true)), Outcome::Done) => {
                return cx.post(ToCluster::AwaitDrain(id, node));
            }
            // Another node took the id first.
            (
                Some(Request::Join(..) | Request::Nodes(NodeRequest::Join(..))),
                Outcome::Rejected(RequestError::Busy { .. }),
            ) => {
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
            Outcome::Submitted(each) => reply(Reply::Submitted(each)),
            Outcome::Activated(epoch, _) => return cx.post(ToPlugins::Committed(id, Some(epoch))),
            Outcome::Offered(_epoch) => return cx.post(ToPlugins::Committed(id, None)),
            Outcome::Rejected(error) => reject(error),
            // Returning a task succeeds even if its lease had already ended.
            Outcome::Requeued { .. } => reply(Reply::Done),
            Outcome::Recorded(answer) => reply(Reply::Recorded(answer)),
            Outcome::TasksChanged(changed) => reply(Reply::TasksChanged(changed)),
            Outcome::Promoted(promoted) => reply(Reply::Promoted(promoted)),
            Outcome::Finished(each) => reply(Reply::Reported(each)),
            Outcome::Kv(mut responses) => {
                kv::truncate_values(&mut responses);
                reply(Reply::Kv(responses))
            }
            Outcome::Assigned(_) | Outcome::Swept { .. } | Outcome::Batch(_) => {
                unreachable!("leader commands and whole batches are not bound to a request")
            }
        };
        self.finish(cx, id, result);
    }
}
