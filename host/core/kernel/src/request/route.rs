//! Admits a client's request, and chooses the node that executes it.

use std::time::Duration;

use quorate_types::feature_level::FEATURE_LEVEL_SAFE_RUNS;
use quorate_types::worker::{WorkPoll, WorkerRequest};
use quorate_types::{ErrorCode, GroupId, Request, RequestError};

use super::pending::{Origin, Stage};
use super::plan::Action;
use super::plans::plan;
use super::{PENDING_MAX, Requests, TIMEOUT_MAX, busy, kv, tasks};
use crate::context::{Ctx, needs_upgrade};
use crate::io::{ApiRequestId, Effect};
use crate::message::Target;

/// Whether [`admit`] may have refused a request only because this node is behind: it may not know of
/// a higher feature level, or of the new node that holds a worker's call.
pub(super) fn may_be_stale(request: &Request, error: &RequestError) -> bool {
    error.code() == ErrorCode::NeedsUpgrade
        || matches!((request, error), (Request::Worker(_), RequestError::NotFound(_)))
}

impl Requests {
    /// Catches up with the system group, and then admits a client's request or refuses it for good.
    pub(super) fn admit_when_current(
        &mut self,
        cx: &mut Ctx<'_>,
        client: ApiRequestId,
        mut request: Request,
        timeout: Duration,
    ) {
        let origin = Origin::Client(client);
        let local = Target::Node(cx.config.node);
        let barrier = Request::ReadBarrier(vec![GroupId::SYSTEM]).into();
        let id = self.pending.insert(cx.now.mono, origin, local, barrier, timeout.min(TIMEOUT_MAX));
        self.pending.set_stage(id, Stage::Local);
        if self.pending.len() > PENDING_MAX {
            return self.finish(cx, id, busy("the node's request table", 100));
        }

        let again = Action::Run(Box::new(move |requests, cx, id| {
            let left = requests.time_left(cx, id).unwrap_or_default();
            requests.remove(cx, id);
            match admit(cx, &mut request) {
                Ok(target) => requests.start(cx, origin, target, request.into(), left),
                Err(error) => cx.emit(Effect::Respond(client, Err(error))),
            }
        }));
        self.reads.enqueue(id, [GroupId::SYSTEM], again);
    }
}

/// Chooses the target of a client's request.
pub(super) fn admit(cx: &Ctx<'_>, request: &mut Request) -> Result<Target, RequestError> {
    let local = Target::Node(cx.config.node);
    if let Request::Keyed(_key, inner) = request {
        return admit(cx, inner).map(|_target| local);
    }
    if let Request::As(_actor, inner) = request {
        return admit(cx, inner);
    }

    let spec = request.spec();
    if let Some(level) = spec.level.filter(|level| !cx.supports(*level)) {
        return Err(needs_upgrade(spec.name, level));
    }
    // A plugin asks for this at any level, and is better paused without the field than not at all.
    if let Request::Worker(WorkerRequest::PauseTask(pause)) = request {
        pause.until_retry &= cx.supports(FEATURE_LEVEL_SAFE_RUNS);
    }
    // From here on, polls have one encoding.
    if let Request::Take { agent, incarnation, max, wait_ms, holding } = request {
        let poll = WorkPoll::new(*agent, *incarnation, *max, *wait_ms);
        *request =
            Request::Worker(WorkerRequest::Poll(WorkPoll { holding: holding.take(), ..poll }));
    }
    target_of(cx, request)
}

pub(super) fn target_of(cx: &Ctx<'_>, request: &Request) -> Result<Target, RequestError> {
    // Making a plan takes a copy, which the large and frequent requests avoid.
    let target = if let Request::Kv(requests) = request {
        kv::only_group(cx, requests)?.map(Target::Leader)
    } else if let Request::Submit(batch) = request {
        tasks::only_group(cx, batch).map(Target::Leader)
    } else if let Request::Worker(WorkerRequest::Poll(_)) = request {
        None
    } else {
        plan(cx, request.clone())?.target
    };
    Ok(target.unwrap_or(Target::Node(cx.config.node)))
}
