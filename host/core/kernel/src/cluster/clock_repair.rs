//! Keeps a starting node from serving while the cluster's time is ahead of the clocks.
//!
//! Such a cluster refuses deadlines and starts delayed tasks early, until its leaders have set the
//! time back.

use std::time::Duration;

use quorate_types::Time;

use super::Cluster;
use crate::context::Ctx;

/// A smaller error is not worth a wait.
const AHEAD_MAX: Duration = Duration::from_secs(60);
/// A node waits for at most this long after its start.
const GRACE_PERIOD: Duration = Duration::from_secs(10);

/// The most by which a group's time is ahead of the voters' clocks.
pub(super) fn time_ahead(cx: &Ctx<'_>) -> Duration {
    let ledgers = cx.config.layout.groups().filter_map(|group| cx.view.group(group));
    let latest = ledgers.map(|ledger| ledger.civil_time()).max().unwrap_or_default();
    latest.since(cx.cluster_time())
}

impl Cluster {
    pub(crate) const fn awaits_clock_repair(&self) -> bool {
        self.awaits_clock_repair
    }

    pub(crate) fn tick_clock_repair(&mut self, cx: &Ctx<'_>) {
        let is_starting = cx.now.mono < Time::ZERO + GRACE_PERIOD;
        self.awaits_clock_repair =
            is_starting && cx.state.clock.is_agreed() && time_ahead(cx) >= AHEAD_MAX;
    }
}
