//! The policy slots. Activation, fetching and rollout are the same for each, and this file has all
//! that differs between them.

use quorate_dispatch::{PolicyRef, StatsByVersion};
use quorate_ledger::{SLOT_BALANCER, SLOT_FAILURE, SlotHistory};
use quorate_policy::Snapshot;
use quorate_types::Request;

use crate::context::Ctx;
use crate::message::PolicySlot;
use crate::routing::Routing;

impl PolicySlot {
    pub(super) const ALL: [Self; 2] = [Self::Balancer, Self::Failure];

    pub(super) fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|slot| slot.name() == name)
    }

    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Balancer => SLOT_BALANCER,
            Self::Failure => SLOT_FAILURE,
        }
    }

    /// The WIT world that the log records for the slot's components.
    pub(super) const fn world(self) -> &'static str {
        match self {
            Self::Balancer => "quorate:balancer/policy@0.1.0",
            Self::Failure => "quorate:failure/failure-policy@0.1.0",
        }
    }

    /// The native policy that decides until a component is activated.
    pub(super) fn default_policy(self) -> PolicyRef {
        let name = match self {
            Self::Balancer => quorate_policy::native::DEFAULT,
            Self::Failure => quorate_policy::failure::DEFAULT,
        };
        PolicyRef { name: name.to_owned(), ..PolicyRef::default() }
    }

    pub(super) fn history<'a>(self, cx: &Ctx<'a>) -> Option<&'a SlotHistory> {
        cx.view.system().slot_history(self.name())
    }

    /// The request for another node's statistics.
    pub(super) const fn stats_request(self) -> Request {
        match self {
            Self::Balancer => Request::PolicyStats,
            Self::Failure => Request::FailureStats,
        }
    }

    pub(super) fn stats<'a>(self, cx: &'a Ctx<'_>, routing: &'a Routing) -> &'a StatsByVersion {
        match self {
            Self::Balancer => &routing.calls().version_stats,
            Self::Failure => cx.failures.version_stats(),
        }
    }

    /// The active version's state on this node.
    pub(super) fn state(self, cx: &mut Ctx<'_>, routing: &mut Routing) -> Option<Snapshot> {
        match self {
            Self::Balancer => routing.latest_policy_state(),
            Self::Failure => cx.failures.save(cx.now.mono),
        }
    }

    /// Whether a shadow or canary stage lasts until the version has made a choice. A failure policy
    /// makes none in a healthy cluster, so only its soak period waits for one.
    pub(super) const fn stages_need_a_choice(self) -> bool {
        matches!(self, Self::Balancer)
    }
}
