//! Routes and executes an external worker's batches of results and replies.

use quorate_types::worker::WorkerRequest;
use quorate_types::{GroupId, RequestError};

use super::Requests;
use crate::context::Ctx;
use crate::frame::OperationError;
use crate::message::{PendingId, Target, ToAgents, ToLeader};

pub(super) fn target_of(cx: &Ctx<'_>, request: &WorkerRequest) -> Result<Target, RequestError> {
    let own = cx.config.node;
    match request {
        WorkerRequest::Poll(_) | WorkerRequest::EndWait(_) => Ok(Target::Node(own)),
        WorkerRequest::Reply(replies) => match replies.first() {
            Some((id, _)) if cx.view.node(id.node).is_some() => Ok(Target::Node(id.node)),
            Some((id, _)) => Err(RequestError::NotFound(format!("call {id}"))),
            None => Ok(Target::Node(own)),
        },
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
            (WorkerRequest::Finish { namespace, attempts }, Some(group)) => {
                cx.post(ToLeader::FinishAttempts((id, group), namespace, attempts));
            }
            (WorkerRequest::Finish { .. }, None) => {
                self.finish(cx, id, Err(OperationError::NotLeader(None)));
            }
        }
    }
}
