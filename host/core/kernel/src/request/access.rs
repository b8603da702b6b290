//! The actor of a request, and requests to join the cluster.

use quorate_ledger::{FEATURE_LEVEL_ACCESS, Ledger, SystemCommand};
use quorate_types::access::Joiner;
use quorate_types::{Digest, GroupId, Request};

use super::Requests;
use super::pending::{Origin, Pending};
use crate::context::Ctx;
use crate::frame::{Operation, reject};
use crate::message::PendingId;

impl Pending {
    /// The actor, from the feature level at which every node can decode it.
    pub(super) fn actor(&self, cx: &Ctx<'_>) -> Option<String> {
        self.actor.clone().filter(|_actor| cx.supports(FEATURE_LEVEL_ACCESS))
    }

    /// The operation as it is sent to another node.
    pub(super) fn forwarded(&self, cx: &Ctx<'_>) -> Operation {
        match (self.actor(cx), self.operation.clone()) {
            (Some(actor), Operation::Api(request)) => Request::As(actor, request).into(),
            (_, operation) => operation,
        }
    }
}

impl Requests {
    /// Separates a new request from its actor. A step of a keyed request inherits the actor.
    pub(super) fn split_actor(
        &self,
        origin: Origin,
        operation: Operation,
    ) -> (Option<String>, Operation) {
        let Operation::Api(request) = operation else { return (None, operation) };
        let (actor, request) = if let Request::As(actor, inner) = *request {
            (Some(actor), inner)
        } else if let Origin::Keyed(parent, _step) = origin {
            (self.pending.get(parent).and_then(|parent| parent.actor.clone()), request)
        } else {
            (None, request)
        };
        (actor.filter(|_actor| request.spec().audited), Operation::Api(request))
    }

    /// Proposes a join, after a read barrier. Any peer can ask to join, so a refusal must not reach
    /// the log.
    pub(super) fn propose_join(
        &mut self,
        cx: &mut Ctx<'_>,
        id: PendingId,
        (invitation, joiner): (Option<Digest>, Joiner),
        as_worker: bool,
    ) {
        let group = GroupId::SYSTEM;
        let join = if as_worker { Ledger::join_worker } else { Ledger::join };
        match join(cx.view.system(), cx.civil_time(group), invitation, joiner) {
            Ok(command) => self.propose(cx, id, group, SystemCommand::Cluster(command)),
            Err(error) => self.finish(cx, id, reject(error)),
        }
    }
}
