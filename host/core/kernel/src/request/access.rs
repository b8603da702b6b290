//! The actor of a request, and requests to join the cluster.

use quorate_ledger::{
    Actor, ClusterCommand, FEATURE_LEVEL_ACCESS, FEATURE_LEVEL_RESTRICTIONS, Ledger, SystemCommand,
};
use quorate_types::access::Joiner;
use quorate_types::service::Consistency;
use quorate_types::{Digest, GroupId, Request, RequestError, Time};

use super::Requests;
use super::pending::{Origin, Pending};
use super::plan::Plan;
use crate::context::Ctx;
use crate::frame::Operation;

impl Pending {
    /// The actor, from the feature level at which every node can decode it.
    fn actor(&self, cx: &Ctx<'_>) -> Option<String> {
        self.actor.clone().filter(|_actor| cx.supports(FEATURE_LEVEL_ACCESS))
    }

    /// The actor and the node to record with the request's command. A worker node is recorded even
    /// if it names no actor, because it cannot be relied on to name one.
    pub(super) fn audited_actor(&self, cx: &Ctx<'_>) -> Option<Actor> {
        let token = self.actor(cx);
        let node = if let Origin::Peer(peer, _id) = self.origin { peer } else { cx.config.node };
        let is_audited = || self.operation.as_request().is_some_and(|it| it.spec().audited);
        let is_recorded = token.is_some() || cx.is_worker_node(node) && is_audited();
        let node = (is_recorded && cx.supports(FEATURE_LEVEL_RESTRICTIONS)).then_some(node);
        (token.is_some() || node.is_some()).then_some(Actor { token, node })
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
}

type Admit = fn(&Ledger, Time, Option<Digest>, Joiner) -> Result<ClusterCommand, RequestError>;

/// Proposes a join, after a read barrier. Any peer can ask to join, so a refusal must not reach the
/// log.
pub(super) fn join(admit: Admit, invitation: Option<Digest>, joiner: Joiner) -> Plan {
    let group = GroupId::SYSTEM;
    let plan = Plan::propose_with(group, move |cx| {
        let command = admit(cx.view.system(), cx.civil_time(group), invitation, joiner)?;
        Ok(SystemCommand::Cluster(command).into())
    });
    plan.after(Consistency::Linearizable, [group])
}
