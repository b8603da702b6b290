//! Routes and executes an external worker's requests.

use std::time::Duration;

use quorate_ledger::ShardCommand;
use quorate_types::worker::{Deferral, WorkerCallId, WorkerRequest};
use quorate_types::{GroupId, RequestError};

use super::Requests;
use crate::context::Ctx;
use crate::frame::OperationError;
use crate::message::{CallReport, OutputRequest, PendingId, Target, ToAgents, ToLeader};

pub(super) fn target_of(cx: &Ctx<'_>, request: &WorkerRequest) -> Result<Target, RequestError> {
    let own = cx.config.node;
    match request {
        WorkerRequest::Poll(_) | WorkerRequest::EndWait(_) => Ok(Target::Node(own)),
        WorkerRequest::Reply(replies) => {
            replies.first().map_or(Ok(Target::Node(own)), |(call, _result)| holder_of(cx, *call))
        }
        WorkerRequest::CallOutput { call, .. } | WorkerRequest::DeferCall { call, .. } => {
            holder_of(cx, *call)
        }
        WorkerRequest::Progress(task, ..)
        | WorkerRequest::TaskOutput(task, ..)
        | WorkerRequest::ReadOutput(task, _)
        | WorkerRequest::DeferTask(Deferral { task, .. }) => {
            let group = cx.config.layout.group_of_task(*task);
            group.map(Target::Leader).ok_or_else(|| RequestError::NotFound(format!("task {task}")))
        }
        WorkerRequest::Finish { attempts, .. } => {
            let mut groups = attempts.iter().map(|end| cx.config.layout.group_of_task(end.task));
            match groups.next().flatten() {
                Some(first) if groups.all(|group| group == Some(first)) => {
                    Ok(Target::Leader(first))
                }
                Some(_) | None => {
                    Err(RequestError::Across("a batch of results needs one shard".to_owned()))
                }
            }
        }
    }
}

fn holder_of(cx: &Ctx<'_>, call: WorkerCallId) -> Result<Target, RequestError> {
    let node = cx.view.node(call.node).map(|_node| Target::Node(call.node));
    node.ok_or_else(|| RequestError::NotFound(format!("call {call}")))
}

impl Requests {
    pub(super) fn execute_worker(
        &mut self,
        cx: &mut Ctx<'_>,
        id: PendingId,
        group: Option<GroupId>,
        request: WorkerRequest,
    ) {
        match (request, group) {
            (WorkerRequest::Poll(_), _) => self.prepare_poll(cx, id, None),
            (WorkerRequest::EndWait(agent), _) => self.end_wait(cx, id, agent),
            (WorkerRequest::Reply(replies), _) => cx.post(ToAgents::Replies(id, replies)),
            (WorkerRequest::CallOutput { call, part, is_last }, _) => {
                cx.post(ToAgents::CallReport(id, call, CallReport::Output { part, is_last }));
            }
            (WorkerRequest::DeferCall { call, delay_ms, reason }, _) => {
                let delay = Duration::from_millis(delay_ms);
                cx.post(ToAgents::CallReport(id, call, CallReport::Defer { delay, reason }));
            }
            // Only a leader serves the other requests.
            (_, None) => self.finish(cx, id, Err(OperationError::NotLeader(None))),
            (WorkerRequest::Progress(task, token, progress), Some(_group)) => {
                cx.post(ToLeader::Output(id, task, OutputRequest::SetProgress(token, progress)));
            }
            (WorkerRequest::TaskOutput(task, token, part), Some(_group)) => {
                cx.post(ToLeader::Output(id, task, OutputRequest::Write(token, part)));
            }
            (WorkerRequest::ReadOutput(task, position), Some(_group)) => {
                cx.post(ToLeader::Output(id, task, OutputRequest::Read(position)));
            }
            (WorkerRequest::DeferTask(deferral), Some(group)) => {
                self.propose(cx, id, group, ShardCommand::Defer(deferral));
            }
            (WorkerRequest::Finish { namespace, attempts }, Some(group)) => {
                cx.post(ToLeader::FinishAttempts((id, group), namespace, attempts));
            }
        }
    }
}
