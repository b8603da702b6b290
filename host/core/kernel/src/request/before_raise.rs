//! Holds requests until this node has applied the initial raise of the feature level.

use quorate_types::member::MemberRequest;
use quorate_types::service::OpKind;
use quorate_types::{Request, RequestError};

use super::Requests;
use super::pending::Stage;
use crate::context::Ctx;
use crate::frame::Operation;

impl Requests {
    /// Dispatches the requests that have waited, without the delay of their next retry.
    pub(crate) fn release_after_raise(&mut self, cx: &mut Ctx<'_>) {
        let parked =
            self.pending.iter_mut().filter(|(_id, it)| matches!(it.stage, Stage::Parked(_)));
        let parked: Vec<_> = parked.map(|(id, _pending)| id).collect();
        for id in parked {
            self.dispatch(cx, id);
        }
    }
}

/// Whether an operation must wait. Only the raise, its prerequisites and reports on nodes do not.
pub(super) fn must_wait(cx: &Ctx<'_>, operation: &Operation) -> bool {
    if !cx.view.system().needs_initial_raise() {
        return false;
    }

    match operation.as_request() {
        Some(Request::ReadBarrier(_)) => false,
        Some(request) => !is_raise(request) && request.spec().kind != OpKind::Status,
        None => !matches!(operation, Operation::NodeUp { .. } | Operation::Barrier),
    }
}

/// Drops the idempotency key and the actor of an initial raise, because the log may not be able to
/// record them yet. A repeat never raises the level further than the operator has asked.
pub(super) fn without_key(cx: &Ctx<'_>, request: Request) -> Request {
    if !cx.view.system().needs_initial_raise() {
        return request;
    }

    let mut inner = &request;
    while let Request::Keyed(_, wrapped) | Request::As(_, wrapped) = inner {
        inner = wrapped;
    }
    if is_raise(inner) { inner.clone() } else { request }
}

const fn is_raise(request: &Request) -> bool {
    matches!(request, Request::Membership(MemberRequest::Level(_)))
}

/// The error of work that cannot wait for the raise any longer.
pub fn not_raised() -> RequestError {
    RequestError::Unavailable(
        "this node does not serve yet: it knows no leader, or the cluster's feature level is too \
         low; `quorate doctor` gives the reason"
            .to_owned(),
    )
}
