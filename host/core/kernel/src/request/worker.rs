//! The plans of an external worker's requests.

use std::time::Duration;

use quorate_ledger::ShardCommand;
use quorate_types::query::Consistency;
use quorate_types::worker::{WorkerCallId, WorkerRequest};
use quorate_types::{GroupId, RequestError, TaskId, Token};

use super::plan::{Plan, Planned};
use super::tasks::shard_of;
use crate::context::Ctx;
use crate::message::{
    CallReport, Message, OutputRequest, PendingId, Target, ToAgents, ToLeader, ToStreams,
};

pub(super) fn plan(cx: &Ctx<'_>, request: WorkerRequest) -> Planned {
    let output = |task, token, request| {
        under_lease(cx, task, token, move |id| ToStreams::Output(id, task, request))
    };
    let report = |call, report| {
        Ok(Plan::deliver(move |id| ToAgents::CallReport(id, call, report)).at(holder_of(cx, call)?))
    };
    match request {
        WorkerRequest::Poll(_) => {
            Ok(Plan::run(|requests, cx, id| requests.prepare_poll(cx, id, None)))
        }
        WorkerRequest::EndWait(agent) => {
            Ok(Plan::run(move |requests, cx, id| requests.end_wait(cx, id, agent)))
        }
        WorkerRequest::Reply(replies) => {
            let target = replies.first().map(|(call, _result)| holder_of(cx, *call)).transpose()?;
            Ok(Plan { target, ..Plan::deliver(|id| ToAgents::Replies(id, replies)) })
        }
        WorkerRequest::CallOutput { call, part, is_last } => {
            report(call, CallReport::Output { part, is_last })
        }
        WorkerRequest::CallResponse { call, head, part, is_last } => {
            report(call, CallReport::Response { head, part, is_last })
        }
        WorkerRequest::Metrics(agent, incarnation, metrics) => {
            let worker = (agent, incarnation);
            let plan = Plan::deliver(move |id| Message::MetricsReported(Some(id), worker, metrics));
            // This node may not have applied the registration yet.
            let is_known = cx.view.agent(agent).is_some_and(|it| it.incarnation >= incarnation);
            Ok(if is_known {
                plan
            } else {
                plan.after(Consistency::Linearizable, [GroupId::SYSTEM])
            })
        }
        WorkerRequest::DeferCall { call, delay_ms, reason } => {
            report(call, CallReport::Defer { delay: Duration::from_millis(delay_ms), reason })
        }
        WorkerRequest::Progress(task, token, progress) => {
            output(task, token, OutputRequest::SetProgress(token, progress))
        }
        WorkerRequest::TaskOutput(task, token, part) => {
            output(task, token, OutputRequest::Write(token, part))
        }
        WorkerRequest::ReadBody { call, offset } => report(call, CallReport::ReadBody { offset }),
        WorkerRequest::DeferTask(deferral) => {
            Ok(Plan::propose(shard_of(cx, deferral.task)?, ShardCommand::Defer(deferral)))
        }
        WorkerRequest::PauseTask(pause) => {
            Ok(Plan::propose(shard_of(cx, pause.task)?, ShardCommand::Pause(pause)))
        }
        WorkerRequest::Finish { namespace, attempts } => {
            let mut groups = attempts.iter().map(|end| cx.config.layout.group_of_task(end.task));
            let group = groups.next().flatten().filter(|first| groups.all(|it| it == Some(*first)));
            let across = || RequestError::Across("a batch of results needs one shard".to_owned());
            let group = group.ok_or_else(across)?;
            let finish = move |id| ToLeader::FinishAttempts((id, group), namespace, attempts);
            Ok(Plan::deliver(finish).at(Target::Leader(group)))
        }
    }
}

/// Hands a request of a lease's holder to the task's leader, which answers it from its own view.
///
/// A worker drops its task when it hears that the lease has ended. A leader that is new, or has been
/// replaced, may just not have applied the lease yet, so it catches up before it says so.
pub(super) fn under_lease<M: Into<Message>>(
    cx: &Ctx<'_>,
    task: TaskId,
    token: Token,
    message: impl FnOnce(PendingId) -> M + Send + 'static,
) -> Planned {
    let group = shard_of(cx, task)?;
    let leader = Target::Leader(group);
    if cx.view.lease(task).is_some_and(|lease| lease.token == token) {
        return Ok(Plan::deliver(message).at(leader));
    }

    let plan = Plan::run(move |requests, cx, id| {
        if cx.state.leads(group) {
            cx.post(message(id));
        } else {
            requests.dispatch(cx, id);
        }
    });
    Ok(plan.at(leader).after(Consistency::Linearizable, [group]))
}

fn holder_of(cx: &Ctx<'_>, call: WorkerCallId) -> Result<Target, RequestError> {
    // A worker node that has just restarted does not know its own record yet.
    let is_known = call.node == cx.config.node || cx.view.node(call.node).is_some();
    let node = is_known.then_some(Target::Node(call.node));
    node.ok_or_else(|| RequestError::NotFound(format!("call {call}")))
}
