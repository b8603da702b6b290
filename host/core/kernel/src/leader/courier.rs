//! Empties the outbox of a shard that this node leads. Each other shard gets one delivery at a time.
//! A new leader starts from the oldest message again, and the receiver skips the repeats.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_types::service::SessionRequest;
use quorate_types::{GroupId, Request, Time};

use crate::context::Ctx;
use crate::message::{Purpose, Shipment, Target};

/// A delivery that has no answer after this long is sent again.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause after a failure, because a full log refuses a delivery at once.
const RETRY_DELAY: Duration = Duration::from_millis(100);

#[derive(Debug, Default)]
struct Route {
    in_flight: bool,
    retry_at: Option<Time>,
    /// The receiver has committed the messages up to this number.
    delivered: u64,
    /// The removal of the messages up to this number has been proposed.
    removed: u64,
}

#[derive(Debug, Default)]
pub(super) struct Courier {
    routes: BTreeMap<GroupId, Route>,
}

impl Courier {
    pub(super) fn poll_timeout(&self) -> Option<Time> {
        self.routes.values().filter_map(|route| route.retry_at).min()
    }

    /// Starts the deliveries that are due. Returns the removals to propose, by shard and number.
    pub(super) fn poll(&mut self, cx: &mut Ctx<'_>, from: GroupId) -> Vec<(GroupId, u64)> {
        for route in self.routes.values_mut() {
            route.retry_at.take_if(|at| *at <= cx.now.mono);
        }

        let mut removals = Vec::new();
        let Some(shard) = cx.view.group(from) else { return removals };
        for to in shard.recipients() {
            let route = self.routes.entry(to).or_default();
            if route.removed < route.delivered {
                route.removed = route.delivered;
                removals.push((to, route.delivered));
            }
            if route.in_flight || route.retry_at.is_some() {
                continue;
            }

            let delivery = shard.delivery(to, route.delivered);
            let Some(&(through, _)) = delivery.messages.last() else { continue };
            route.in_flight = true;
            let purpose = Purpose::Deliver(Shipment { from, to, through });
            let request = Request::Session(SessionRequest::Deliver(to, delivery));
            cx.request(purpose, Target::Leader(to), request, DELIVERY_TIMEOUT);
        }
        removals
    }

    pub(super) fn on_result(&mut self, now: Time, shipment: Shipment, is_committed: bool) {
        let route = self.routes.entry(shipment.to).or_default();
        route.in_flight = false;
        if is_committed {
            route.delivered = route.delivered.max(shipment.through);
        }
        route.retry_at = Some(if is_committed { now } else { now + RETRY_DELAY });
    }

    pub(super) fn on_removal_failed(&mut self, to: GroupId) {
        self.routes.entry(to).or_default().removed = 0;
    }
}
