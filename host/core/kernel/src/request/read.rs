//! Answers reads from this node's view, once that is current enough.

use std::iter::once;

use quorate_ledger::Agent;
use quorate_types::member::NodeRequest;
use quorate_types::service::Consistency;
use quorate_types::view::TaskPage;
use quorate_types::{
    AgentId, GroupId, Incarnation, LoadSample, Reply, Request, RequestError, TaskId,
};

use super::{Requests, blob_gc, kv, queues};
use crate::context::{Ctx, registration_ended};
use crate::frame::{OpResult, Operation, reject, reply};
use crate::message::{PendingId, ToAgents, ToCluster, ToLeader, ToPlugins};

impl Requests {
    pub(super) fn read(
        &mut self,
        cx: &mut Ctx<'_>,
        id: PendingId,
        consistency: Consistency,
        groups: impl Iterator<Item = GroupId>,
    ) {
        let mut groups = groups.peekable();
        let first = groups.peek().copied().unwrap_or(GroupId::SYSTEM);
        if cx.is_worker() && self.forward_read(cx, id, consistency, first) {
            return;
        }
        match consistency {
            Consistency::Linearizable if groups.peek().is_some() => self.reads.enqueue(id, groups),
            Consistency::Linearizable => self.answer_read(cx, id, false),
            Consistency::Stale => self.answer_read(cx, id, true),
        }
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "only reads are queued for a read index")]
    pub(super) fn answer_read(&mut self, cx: &mut Ctx<'_>, id: PendingId, stale: bool) {
        let Some(pending) = self.pending.get(id) else { return };
        let request = match &pending.operation {
            Operation::Api(request) => request,
            Operation::Unused(blobs) => return self.finish(cx, id, Ok(blob_gc::unused(cx, blobs))),
            _ => unreachable!("request {id} is not a read"),
        };
        let result = match request.as_ref() {
            Request::Task(task, _) => match cx.view.task(*task) {
                Some(view) => reply(Reply::Task(Box::new(view), stale)),
                None if cx.view.was_purged(*task) => reject(RequestError::NotFound(format!(
                    "task {task} (finished, record expired)"
                ))),
                None => task_not_found(*task),
            },
            Request::Tasks(filter, _) => match cx.view.tasks(filter) {
                Ok(page) => reply(Reply::Tasks(TaskPage { stale, ..page })),
                Err(error) => reject(error),
            },
            Request::Queue(request) => queues::read_queues(cx, request, stale),
            Request::Schedule(request) => queues::read_schedules(cx, request, stale),
            Request::RoutingHistory(task, _) => cx
                .view
                .explain(*task)
                .map_or_else(|| task_not_found(*task), |why| reply(Reply::RoutingHistory(why))),
            Request::Explain(task, _) => {
                let now = |shard: &quorate_ledger::Ledger| {
                    shard.time().max(cx.ledger_time(shard.group()))
                };
                match cx.view.explanation(*task, &now) {
                    Some(explanation) => reply(Reply::Explanation(Box::new(explanation))),
                    None => task_not_found(*task),
                }
            }
            Request::FindAgents(query, _) => return cx.post(ToAgents::Find(id, query.clone())),
            Request::AgentDetails(filter, _) => {
                return cx.post(ToAgents::List(id, filter.clone()));
            }
            Request::Agent(agent, _) => return cx.post(ToAgents::Describe(id, *agent)),
            Request::Registry(_) => reply(Reply::Registry(cx.view.system().plugin_registry())),
            Request::Audit(limit, _) => {
                let limit = usize::try_from(*limit).unwrap_or(usize::MAX);
                reply(Reply::Audit(cx.view.system().audit(limit)))
            }
            Request::AuditLog(limit, _) => {
                let limit = usize::try_from(*limit).unwrap_or(usize::MAX);
                reply(Reply::AuditLog(cx.view.system().audit_records(limit)))
            }
            Request::Deployment(read) => return cx.post(ToAgents::Deployment(id, read.clone())),
            Request::Access(_) => reply(Reply::Access(cx.view.system().access_list())),
            Request::Join(invitation, joiner)
            | Request::Nodes(NodeRequest::Join(invitation, joiner)) => {
                let (join, as_worker) =
                    ((*invitation, joiner.clone()), matches!(**request, Request::Nodes(_)));
                return self.propose_join(cx, id, join, as_worker);
            }
            Request::KvRead(reads, _) => reply(kv::read(cx, reads, stale)),
            Request::ReadBarrier(_) => reply(Reply::Done),
            Request::Agents(filter, _) => {
                return cx.post(ToCluster::ListAgents(id, filter.clone()));
            }
            Request::Policies(_) => return cx.post(ToPlugins::ListPolicies(id)),
            Request::KeepAlive(lease) => return cx.post(ToLeader::RenewKvLease(Some(id), *lease)),
            &Request::Heartbeat(agent, incarnation, load) => {
                return self.heartbeat(cx, id, (agent, incarnation), load, true);
            }
            _ => unreachable!("request {id} is not a read"),
        };
        self.finish(cx, id, result);
    }

    /// Validates an external worker's heartbeat and forwards it to all shard leaders.
    pub(super) fn heartbeat(
        &mut self,
        cx: &mut Ctx<'_>,
        id: PendingId,
        (agent, incarnation): (AgentId, Incarnation),
        load: Option<LoadSample>,
        after_barrier: bool,
    ) {
        let has_ended = |record: &Agent| {
            record.incarnation > incarnation
                || record.incarnation == incarnation && record.retired.is_some()
        };
        match cx.view.agent(agent) {
            Some(record) if record.incarnation == incarnation && !has_ended(record) => {
                if let Some(load) = load {
                    cx.post(ToCluster::PublishLoad(agent, load));
                }
                self.fan_out_heartbeat(cx, id, agent, incarnation);
            }
            // This node may not have applied the registration yet.
            record if !after_barrier && !record.is_some_and(has_ended) => {
                self.reads.enqueue(id, once(GroupId::SYSTEM));
            }
            None => self.finish(cx, id, reject(RequestError::NotFound(format!("agent {agent}")))),
            Some(_) => self.finish(cx, id, reject(registration_ended(agent, incarnation))),
        }
    }
}

pub(super) fn task_not_found(task: TaskId) -> OpResult {
    reject(RequestError::NotFound(format!("task {task}")))
}
