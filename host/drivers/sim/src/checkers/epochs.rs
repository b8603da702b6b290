//! Checks adoption across groups. The system group decides which incarnation of an agent is live.
//! Each shard adopts that decision in its own entry, fenced by the system index it was read at.
//!
//! The checker reads the log entries, keeps its own model of both sides, and verifies that:
//!
//! * a shard adopts what the system group had decided at the index named in the entry, and an older
//!   decision never replaces a newer one;
//! * after an adoption, no other incarnation of the agent holds or receives a lease;
//! * only activated policies are adopted;
//! * the shard's state agrees with the model.

use std::collections::{BTreeMap, BTreeSet};

use quorate_ledger::{
    AdoptedStatus, AgentAdoption, Assignment, Command, Ledger, PolicyAdoption, ShardCommand,
};
use quorate_types::{
    AgentId, EventKind, GroupId, Incarnation, Index, PolicyEpoch, TaskId, TaskState,
};

use crate::invariant::{Invariant, Verdict};

/// An agent's newest incarnation, and whether it is live.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct AgentState {
    incarnation: Incarnation,
    live: bool,
}

#[derive(Default)]
struct ShardModel {
    /// The system index of the last adoption.
    from: Index,
    agents: BTreeMap<AgentId, AgentState>,
    /// The agents that are not live yet, but may become so in the same incarnation.
    standbys: BTreeSet<AgentId>,
    leases: BTreeMap<TaskId, (AgentId, Incarnation)>,
    /// Whether anything was adopted since the model was last compared with the state.
    is_new: bool,
}

#[derive(Default)]
pub(crate) struct Epochs {
    /// The system group's decisions about each agent, by log index.
    decided: BTreeMap<AgentId, BTreeMap<Index, AgentState>>,
    /// The newest activated epoch of each slot.
    activated: BTreeMap<String, PolicyEpoch>,
    shards: BTreeMap<GroupId, ShardModel>,
}

impl Epochs {
    /// Checks one entry and its events. Called once per entry, in each group's log order.
    pub(crate) fn observe(
        &mut self,
        group: GroupId,
        index: Index,
        entry: Option<&Command>,
        events: &[EventKind],
    ) -> Verdict {
        if group == GroupId::SYSTEM {
            events.iter().for_each(|event| self.decide(index, event));
        }
        let activated = |slot: &str| self.activated.get(slot).copied().unwrap_or_default();
        let shard = self.shards.entry(group).or_default();
        let mut adopted: &[AgentAdoption] = &[];
        let mut policies: &[PolicyAdoption] = &[];
        let chosen = entry.map(assignments).unwrap_or_default();
        if let Some(Command::Shard(ShardCommand::AdoptAgents { from, agents })) = entry {
            shard.is_new = true;
            if *from >= shard.from {
                adopted = agents;
                shard.from = *from;
                for adoption in agents {
                    shard.adopt(&self.decided, (index, *from), adoption)?;
                }
            }
        } else if let Some(Command::Shard(ShardCommand::AdoptPolicy(policy))) = entry {
            policies = std::slice::from_ref(policy);
        } else if let Some(Command::Shard(ShardCommand::AdoptScopes { from, slots })) = entry {
            shard.from = shard.from.max(*from);
            policies = slots;
        }
        if let Some(policy) = policies.iter().find(|policy| policy.epoch > activated(&policy.slot))
        {
            let (epoch, newest) = (policy.epoch, activated(&policy.slot));
            return Invariant::Adoption.violated(format!(
                "epoch {epoch} was adopted at {index}, but the newest activated is {newest}"
            ));
        }
        events.iter().try_for_each(|event| shard.follow(index, event, &chosen))?;
        adopted.iter().try_for_each(|adoption| shard.is_fenced(index, adoption.agent))
    }

    fn decide(&mut self, index: Index, event: &EventKind) {
        let (agent, incarnation, live) = match event {
            EventKind::AgentUp { agent, incarnation, .. } => (*agent, *incarnation, true),
            EventKind::AgentDown { agent, incarnation, .. } => (*agent, *incarnation, false),
            EventKind::Policy { slot, epoch, step, .. } => {
                if step == "activated" {
                    self.activated.insert(slot.clone(), *epoch);
                }
                return;
            }
            EventKind::Task { .. } => return,
        };
        self.decided.entry(agent).or_default().insert(index, AgentState { incarnation, live });
    }

    pub(crate) fn compare(&mut self, group: GroupId, view: &Ledger) -> Verdict {
        let Some(shard) = self.shards.get_mut(&group).filter(|shard| shard.is_new) else {
            return Ok(());
        };
        shard.is_new = false;
        for (agent, state) in &shard.agents {
            let (expected, got) =
                (state.live.then_some(state.incarnation), view.assignable(*agent));
            if expected != got {
                let at = view.index();
                return Invariant::Adoption.violated(format!(
                    "{agent} is assignable as {got:?} at {at}, but was adopted as {expected:?}"
                ));
            }
        }
        Ok(())
    }
}

/// The assignments in an entry, which may be a batch.
fn assignments(command: &Command) -> Vec<Assignment> {
    if let Command::Shard(ShardCommand::Assign(all) | ShardCommand::AssignIf(_, all)) = command {
        all.clone()
    } else if let Command::Batch(commands) = command {
        commands.iter().flat_map(assignments).collect()
    } else {
        Vec::new()
    }
}

impl ShardModel {
    fn adopt(
        &mut self,
        decided: &BTreeMap<AgentId, BTreeMap<Index, AgentState>>,
        (index, from): (Index, Index),
        adoption: &AgentAdoption,
    ) -> Verdict {
        let (agent, incarnation) = (adoption.agent, adoption.incarnation);
        let history = decided.get(&agent);
        let expected =
            history.and_then(|agents| agents.range(..=from).next_back()).map(|(_, state)| *state);
        let adopted = match adoption.status {
            AdoptedStatus::Live | AdoptedStatus::Standby => {
                Some(AgentState { incarnation, live: true })
            }
            AdoptedStatus::Retired => Some(AgentState { incarnation, live: false }),
            AdoptedStatus::Evicted => None,
        };
        // The record of an agent that has ended may have been removed since.
        let is_removed = adopted.is_none() && expected.is_some_and(|state| !state.live);
        if adopted != expected && !is_removed {
            return Invariant::Adoption.violated(format!(
                "{agent} was adopted at {index} as {adopted:?}, but was {expected:?} at {from}"
            ));
        }
        let Some(state) = adopted else {
            self.agents.remove(&agent);
            return Ok(());
        };
        let is_standby = adoption.status == AdoptedStatus::Standby;
        let was_standby =
            if is_standby { !self.standbys.insert(agent) } else { self.standbys.remove(&agent) };
        let state = AgentState { live: state.live && !is_standby, ..state };
        let before = self.agents.insert(agent, state);
        let regresses = before.is_some_and(|before| {
            let ended = before.incarnation == state.incarnation && !before.live && state.live;
            before.incarnation > state.incarnation || (ended && !was_standby)
        });
        if regresses {
            return Invariant::Adoption
                .violated(format!("{agent} regressed at {index} from {before:?} to {state:?}"));
        }
        Ok(())
    }

    fn follow(&mut self, index: Index, event: &EventKind, chosen: &[Assignment]) -> Verdict {
        let EventKind::Task { task, state, agent, .. } = event else { return Ok(()) };
        let (TaskState::Leased, Some(agent)) = (state, agent) else {
            self.leases.remove(task);
            return Ok(());
        };
        let matches_lease = |one: &&Assignment| one.task == *task && one.agent == *agent;
        let Some(incarnation) = chosen.iter().find(matches_lease).map(|one| one.incarnation) else {
            let message = format!("{task} was leased to {agent} at {index} without an assignment");
            return Invariant::Adoption.violated(message);
        };
        let recorded = self.agents.get(agent).copied();
        if recorded != Some(AgentState { incarnation, live: true }) {
            return Invariant::Adoption.violated(format!(
                "{task} was leased at {index} to {agent} as {incarnation}, not {recorded:?}"
            ));
        }
        self.leases.insert(*task, (*agent, incarnation));
        Ok(())
    }

    /// Checks that no other incarnation of `agent` still holds a lease.
    fn is_fenced(&self, index: Index, agent: AgentId) -> Verdict {
        let covered =
            self.agents.get(&agent).filter(|state| state.live).map(|state| state.incarnation);
        let mut leases = self.leases.iter();
        let stray = leases.find(|(_, (holder, state))| *holder == agent && Some(*state) != covered);
        match stray {
            None => Ok(()),
            Some((task, (_, state))) => Invariant::Adoption.violated(format!(
                "{task} is still leased to {agent} as {state} after {covered:?} was adopted at \
                 {index}"
            )),
        }
    }
}

#[cfg(test)]
#[path = "epochs/tests.rs"]
mod tests;
