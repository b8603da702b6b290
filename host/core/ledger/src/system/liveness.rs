//! Agents that are down. A silent worker is marked as down and keeps its incarnation, so its next
//! poll revives it. The record of an agent that stays away is removed.

use std::time::Duration;

use quorate_types::agent::LivenessChange;
use quorate_types::{AgentId, EventKind, Time};

use super::{Agent, System};
use crate::clock::ApplyAt;
use crate::limits::SWEEP_MAX;
use crate::outcome::{Events, Outcome};

impl System {
    pub(super) fn set_liveness(&mut self, at: ApplyAt, changes: &[LivenessChange]) -> Outcome {
        for &LivenessChange { agent, incarnation, silent_ms } in changes {
            let Some(agent) = self.agents.get(&agent) else { continue };
            let is_current = agent.incarnation == incarnation && agent.retired.is_none();
            if is_current && agent.down.is_some() != silent_ms.is_some() {
                let down = silent_ms.map(|ms| at.now - Duration::from_millis(ms));
                self.store_agent(Agent { down, ..Agent::clone(agent) });
            }
        }
        Outcome::Done
    }

    /// The agent that has been down or retired for longest, and since when.
    pub(crate) fn oldest_absence(&self) -> Option<(Time, AgentId)> {
        self.down.get_min().into_iter().chain(self.retired.get_min()).min().copied()
    }

    pub(super) fn remove_agents(
        &mut self,
        at: ApplyAt,
        absent_ms: u64,
        events: &mut Events,
    ) -> Outcome {
        let is_due =
            |(since, _id): &(Time, AgentId)| *since + Duration::from_millis(absent_ms) <= at.now;
        for _bounded in 0..SWEEP_MAX {
            let Some((_since, id)) = self.oldest_absence().filter(is_due) else { break };
            if let Some(agent) = self.remove_agent(id).filter(|agent| agent.retired.is_none()) {
                let (incarnation, reason) =
                    (agent.incarnation, "it was down for too long".to_owned());
                events.push(EventKind::AgentDown { agent: id, incarnation, reason });
            }
        }
        Outcome::Done
    }
}
