//! The actor of a request, and requests to join the cluster.

use quorate_ledger::{Actor, ClusterCommand, Ledger, SystemCommand};
use quorate_types::access::Joiner;
use quorate_types::service::Consistency;
use quorate_types::{Digest, GroupId, Request, RequestError, Time};

use super::Requests;
use super::pending::{Origin, Pending};
use super::plan::Plan;
use crate::context::Ctx;
use crate::frame::Operation;

impl Pending {
    /// The actor and the node to record with the request's command. A worker node is recorded even
    /// if it names no actor, because it cannot be relied on to name one.
    pub(super) fn audited_actor(&self, cx: &Ctx<'_>) -> Option<Actor> {
        // The ledger halts at an actor that its level cannot record.
        if cx.view.system().needs_initial_raise() {
            return None;
        }

        let token = self.actor.clone();
        let node = if let Origin::Peer(peer, _id) = self.origin { peer } else { cx.config.node };
        let is_audited = || self.operation.as_request().is_some_and(|it| it.spec().audited);
        let is_recorded = token.is_some() || cx.is_worker_node(node) && is_audited();
        is_recorded.then_some(Actor { token, node: Some(node) })
    }

    /// The operation as it is sent to another node.
    pub(super) fn forwarded(&self) -> Operation {
        match (self.actor.clone(), self.operation.clone()) {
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
        // The ledger's refusal is a conflict, at which the new node would give up.
        if !cx.view.member_list().is_seeded() {
            let reason = "the new cluster's member list is not committed yet";
            return Err(RequestError::Unavailable(reason.to_owned()));
        }

        let command = admit(cx.view.system(), cx.civil_time(group), invitation, joiner)?;
        Ok(SystemCommand::Cluster(command).into())
    });
    plan.after(Consistency::Linearizable, [group])
}
