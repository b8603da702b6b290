//! The policy slots. Activation, fetching and rollout are the same for each, and this file has all
//! that differs between them.

use quorate_dispatch::{PolicyRef, StatsByVersion, Versions};
use quorate_ledger::{Rollout, SlotHistory};
use quorate_policy::Snapshot;
use quorate_types::Request;
use quorate_types::policy_slot::{PolicyKind, PolicyScope, PolicySlotName, SlotRequest};

use super::fetch::Fetch;
use super::rollout::Evaluation;
use crate::context::Ctx;
use crate::message::PolicySlot;
use crate::routing::Routing;

/// This node's state of one policy slot.
#[derive(Debug)]
pub(super) struct SlotState {
    pub(super) id: PolicySlot,
    /// The slot's name in the log.
    pub(super) name: String,
    pub(super) scope: PolicyScope,
    /// In a scoped slot, a version without a component stands for the inherited policy.
    pub(super) versions: Versions,
    pub(super) fetch: Fetch,
    pub(super) evaluation: Evaluation,
}

impl SlotState {
    pub(super) fn new(slot: PolicySlotName) -> Self {
        Self {
            id: PolicySlot { kind: slot.kind, scope: quorate_dispatch::ScopeId::of(&slot.scope) },
            name: slot.to_string(),
            versions: default_policy(slot.kind).into(),
            scope: slot.scope,
            fetch: Fetch::default(),
            evaluation: Evaluation::default(),
        }
    }

    pub(super) fn is_scoped(&self) -> bool {
        self.id != PolicySlot::cluster(self.id.kind)
    }

    pub(super) fn history<'a>(&self, cx: &Ctx<'a>) -> Option<&'a SlotHistory> {
        cx.view.system().slot_history(&self.name)
    }

    pub(super) fn rollout<'a>(&self, cx: &Ctx<'a>) -> Option<&'a Rollout> {
        self.history(cx)?.rollout.as_ref()
    }

    /// The request for another node's statistics.
    pub(super) fn stats_request(&self) -> Request {
        match self.id.kind {
            _ if self.is_scoped() => Request::Slot(SlotRequest::Stats(self.name.clone())),
            PolicyKind::Balancer => Request::PolicyStats,
            PolicyKind::Failure => Request::FailureStats,
        }
    }

    pub(super) fn stats<'a>(
        &self,
        cx: &'a Ctx<'_>,
        routing: &'a Routing,
    ) -> Option<&'a StatsByVersion> {
        match self.id.kind {
            PolicyKind::Balancer => routing.calls().version_stats.get(self.id.scope),
            PolicyKind::Failure => Some(cx.failures.get(self.id.scope)?.version_stats()),
        }
    }

    /// Whether a shadow or canary stage lasts until the version has made a choice. A failure policy
    /// makes none in a healthy cluster, so only its soak period waits for one.
    pub(super) const fn stages_need_a_choice(&self) -> bool {
        matches!(self.id.kind, PolicyKind::Balancer)
    }
}

/// The WIT world that the log records for a slot's components, whichever version they implement.
pub(super) const fn world(kind: PolicyKind) -> &'static str {
    match kind {
        PolicyKind::Balancer => "quorate:balancer/policy@0.1.0",
        PolicyKind::Failure => "quorate:failure/failure-policy@0.1.0",
    }
}

/// The native policy that decides until a component is activated.
pub(super) fn default_policy(kind: PolicyKind) -> PolicyRef {
    let name = match kind {
        PolicyKind::Balancer => quorate_policy::native::DEFAULT,
        PolicyKind::Failure => quorate_policy::failure::DEFAULT,
    };
    PolicyRef { name: name.to_owned(), ..PolicyRef::default() }
}

/// The state of an active version on this node, to test a successor with.
pub(super) fn sample_state(
    slot: PolicySlot,
    cx: &mut Ctx<'_>,
    routing: &mut Routing,
) -> Option<Snapshot> {
    match slot.kind {
        PolicyKind::Balancer => routing.latest_policy_state(slot.scope),
        // A scope's first version must not read the state of the cluster's policy.
        PolicyKind::Failure if cx.failures.get(slot.scope).is_none() => None,
        PolicyKind::Failure => cx.failures.in_scope(slot.scope).save(cx.now.mono),
    }
}
