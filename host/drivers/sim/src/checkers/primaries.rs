//! Checks that two agents never act as one primary. The workload runs one pair of workers, of which
//! the second only ever registers as the standby of the first. The checker finds both by name, and
//! does not rely on the ledger's record of their role.

use quorate_ledger::Ledger;
use quorate_types::{AgentId, EventKind};

use crate::invariant::{Invariant, Verdict};
use crate::stats::Stats;

/// The names of the first primary and of its standby.
pub(crate) const PAIR: [&str; 2] = ["outside-0", "spare"];

#[derive(Default)]
pub(crate) struct Primaries {
    ids: [Option<AgentId>; 2],
    /// The agent that was last seen as the primary in the system group.
    active: Option<AgentId>,
}

impl Primaries {
    pub(crate) fn observe(&mut self, event: &EventKind) {
        if let EventKind::AgentUp { agent, name, .. } = event
            && let Some(position) = PAIR.iter().position(|known| known == name)
        {
            self.ids[position] = Some(*agent);
        }
    }

    /// Checks a group's state after an entry.
    pub(crate) fn check(&mut self, view: &Ledger, stats: &mut Stats) -> Verdict {
        let [Some(first), Some(second)] = self.ids else { return Ok(()) };
        let is_active = |id| view.agent(id).is_some_and(quorate_ledger::Agent::is_active);
        // In a group with both state machines, the shard adopts a promotion one entry later.
        let in_shard = |id| view.assignable(id).is_some() || view.leases_count(id) > 0;
        if (is_active(first) && is_active(second)) || (in_shard(first) && in_shard(second)) {
            let at = view.index();
            return Invariant::OnePrimary
                .violated(format!("{first} and {second} both act as the primary at {at}"));
        }
        if let Some(active) = [first, second].into_iter().find(|id| is_active(*id)) {
            stats.promotions +=
                u64::from(self.active.replace(active).is_some_and(|was| was != active));
        }
        Ok(())
    }
}
