//! Raises the feature level of a cluster whose time an older binary has left in the future.
//!
//! Below feature level 17, civil time cannot go back, and such a cluster refuses deadlines and
//! starts delayed tasks early. That is worse than losing the way back to the older binary, so the
//! system group's leader raises the level by itself once every member supports it.

use std::ops::Range;
use std::time::Duration;

use quorate_ledger::FEATURE_LEVEL_CLOCK;
use quorate_types::member::{MemberRequest, NewLevel};
use quorate_types::{GroupId, Request, Time};

use super::Cluster;
use crate::context::Ctx;
use crate::frame::OpResult;
use crate::message::{Purpose, Target};

/// A smaller error is not worth a raise. After a larger one the clocks are as likely to be wrong as
/// the log, as with a dead clock battery, so an operator has to decide.
const REPAIRED: Range<Duration> = Duration::from_secs(60)..Duration::from_secs(365 * 86_400);
/// For this long after its start, a node is not ready until the repair is done.
const GRACE_PERIOD: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_secs(1);
const RAISE_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(super) struct ClockRepair {
    is_awaited: bool,
    is_in_flight: bool,
    retry_at: Time,
    has_warned: bool,
}

impl ClockRepair {
    pub(super) fn on_raised(&mut self, cx: &Ctx<'_>, result: &OpResult) {
        (self.is_in_flight, self.retry_at) = (false, cx.now.mono + RETRY_DELAY);
        if let Err(error) = result {
            tracing::debug!(?error, "cannot raise the feature level to correct the time yet");
        }
    }
}

impl Cluster {
    pub(crate) const fn awaits_clock_repair(&self) -> bool {
        self.clock_repair.is_awaited
    }

    pub(crate) fn tick_clock_repair(&mut self, cx: &mut Ctx<'_>) {
        let (repair, is_starting) =
            (&mut self.clock_repair, cx.now.mono < Time::ZERO + GRACE_PERIOD);
        repair.is_awaited = false;
        let is_raised = cx.supports(FEATURE_LEVEL_CLOCK);
        if is_raised && !is_starting || cx.view.system().supported_level() < FEATURE_LEVEL_CLOCK {
            return;
        }
        let times = cx.config.layout.groups().filter_map(|group| cx.view.group(group));
        let latest = times.map(|ledger| ledger.civil_time()).max().unwrap_or_default();
        let ahead = latest.since(cx.cluster_time());
        if ahead < REPAIRED.start || !cx.state.clock.is_agreed() {
            return;
        }
        repair.is_awaited = is_starting && (is_raised || ahead < REPAIRED.end);
        if is_raised || !cx.state.leads(GroupId::SYSTEM) {
            return;
        }
        if !std::mem::replace(&mut repair.has_warned, true) {
            tracing::warn!(
                ahead_s = ahead.as_secs(),
                "the cluster's time is ahead of the voters' clocks, and is corrected from feature \
                 level {FEATURE_LEVEL_CLOCK}; if this lasts, upgrade all nodes and run: quorate \
                 cluster feature-level raise"
            );
        }
        if ahead < REPAIRED.end && !repair.is_in_flight && repair.retry_at <= cx.now.mono {
            repair.is_in_flight = true;
            let level = MemberRequest::Level(NewLevel { to: Some(FEATURE_LEVEL_CLOCK) });
            let request = Request::Membership(level);
            cx.request(Purpose::RaiseForClock, Target::SYSTEM, request, RAISE_TIMEOUT);
        }
    }
}
