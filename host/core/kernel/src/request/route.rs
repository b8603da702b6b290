//! Admits a client's request, and chooses the node that executes it.

use quorate_ledger::{
    FEATURE_LEVEL_CAPS, FEATURE_LEVEL_FAILURE_HANDLING, FEATURE_LEVEL_IDEMPOTENCY,
    FEATURE_LEVEL_QUOTAS,
};
use quorate_types::member::NodeRequest;
use quorate_types::worker::{WorkPoll, WorkerRequest};
use quorate_types::{Request, RequestError};

use super::plans::plan;
use super::quotas;
use super::{kv, tasks};
use crate::context::{Ctx, needs_upgrade};
use crate::message::Target;

/// Chooses the target of a client's request, and leaves out what older binaries cannot decode.
pub(super) fn admit(cx: &Ctx<'_>, request: &mut Request) -> Result<Target, RequestError> {
    let local = Target::Node(cx.config.node);
    if let Request::Keyed(key, _) | Request::ClaimKey(key) | Request::RecordKey(key, _) = request
        && !cx.supports(FEATURE_LEVEL_CAPS)
    {
        key.owner = None;
    }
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
    if !cx.supports(FEATURE_LEVEL_QUOTAS) && quotas::is_used_by(request) {
        return Err(needs_upgrade("a fairness key or an overlap rule"));
    }
    let spec = request.spec();
    if spec.level > 1 && !cx.supports(spec.level) {
        return Err(needs_upgrade(spec.name));
    }
    // A take is the poll of the first feature level. From here on, polls have one encoding.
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
        tasks::only_group(cx, batch)?.map(Target::Leader)
    } else if let Request::Worker(WorkerRequest::Poll(_)) = request {
        None
    } else {
        plan(cx, request.clone())?.target
    };
    Ok(target.unwrap_or(Target::Node(cx.config.node)))
}
