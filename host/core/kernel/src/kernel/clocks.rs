//! Keeps the ledger clocks of the groups that this node leads in step with the cluster's time.

use quorate_ledger::{ClockOffset, Command};

use super::Kernel;
use crate::context::NodeState;
use crate::io::Now;

impl Kernel {
    /// Runs before anything reads the time, so that no entry is stamped by a clock that has jumped.
    pub(super) fn update_clocks(&mut self, now: Now) {
        self.subsystems.cluster.combine_vitals(now, &mut self.state);
        let NodeState { ledger_clocks, view, clock, .. } = &mut self.state;
        for (group, ledger_clock) in ledger_clocks {
            if let Some(ledger) = view.group(*group) {
                ledger_clock.follow(now.mono, clock.time(now), ledger);
            }
        }
    }

    /// Sets the civil time of the groups that this node leads to the time that the voters agree on.
    pub(super) fn step_clocks(&mut self, now: Now) {
        if self.state.view.system().needs_initial_raise() || !self.state.clock.is_agreed() {
            return;
        }
        let civil = self.state.clock.time(now);
        let clocks = self.state.ledger_clocks.iter_mut();
        let due = clocks.filter_map(|(group, it)| it.poll_step(now.mono, civil).then_some(*group));
        for group in due.collect::<Vec<_>>() {
            self.run(now, |_s, cx| {
                let step_ms = ClockOffset::between(cx.civil_time(group), civil).0 / 1_000;
                tracing::warn!(%group, step_ms, "setting the group's time to the voters' clocks");
                cx.propose(group, Command::SetClock(civil));
            });
        }
    }
}
