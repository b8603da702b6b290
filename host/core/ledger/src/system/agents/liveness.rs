//! Agents that are down. A silent worker is marked as down and keeps its incarnation, so its next
//! poll revives it. The record of an agent that stays away is removed.

use std::time::Duration;

use quorate_types::agent::LivenessChange;
use quorate_types::{AgentId, EventKind, Time};

use super::Agents;
use crate::limits::SWEEP_MAX;
use crate::outcome::Outcome;
use crate::system::context::Ctx;
use crate::system::records::Agent;

impl Agents {
    pub(in crate::system) fn set_liveness(
        &mut self,
        now: Time,
        changes: &[LivenessChange],
    ) -> Outcome {
        for &LivenessChange { agent, incarnation, silent_ms } in changes {
            let Some(agent) = self.get(agent) else { continue };
            let is_current = agent.incarnation == incarnation && agent.retired.is_none();
            if is_current && agent.down.is_some() != silent_ms.is_some() {
                let down = silent_ms.map(|ms| now - Duration::from_millis(ms));
                self.store(Agent { down, ..Agent::clone(agent) });
            }
        }
        Outcome::Done
    }

    /// Marks an agent as down from `now` on. It gets no new work, and keeps its leases.
    pub(in crate::system) fn mark_down(&mut self, id: AgentId, now: Time) {
        if let Some(agent) = self.get(id).filter(|agent| agent.retired.is_none()) {
            self.store(Agent { down: Some(now), ..Agent::clone(agent) });
        }
    }

    /// The agent that has been down or retired for longest, and since when.
    pub(crate) fn oldest_absence(&self) -> Option<(Time, AgentId)> {
        self.down.get_min().into_iter().chain(self.retired.get_min()).min().copied()
    }

    pub(in crate::system) fn remove_absent(&mut self, cx: &mut Ctx<'_>, absent_ms: u64) -> Outcome {
        let now = cx.at.now;
        let is_due =
            |(since, _id): &(Time, AgentId)| *since + Duration::from_millis(absent_ms) <= now;

        for _bounded in 0..SWEEP_MAX {
            let Some((_since, id)) = self.oldest_absence().filter(is_due) else { break };
            if let Some(agent) = self.remove(id).filter(|agent| agent.retired.is_none()) {
                let incarnation = agent.incarnation;
                let reason = "it was down for too long".to_owned();
                cx.events.push(EventKind::AgentDown { agent: id, incarnation, reason });
            }
        }
        Outcome::Done
    }
}
