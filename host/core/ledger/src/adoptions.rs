//! Finds the changes of the system group that a shard has not adopted yet.

use std::collections::BTreeSet;

use imbl::OrdMap;

use quorate_types::AgentId;
use quorate_types::policy_slot::is_scoped;

use crate::command::{AdoptedStatus, AgentAdoption, PolicyAdoption, ShardCommand};
use crate::feeds::{AgentFeed, catch_up};
use crate::ledger::Ledger;
use crate::limits::ADOPTIONS_MAX;
use crate::shard::epochs::{AdoptedAgent, Epochs};
use crate::system::System;
use crate::system::records::Policy;

/// The adoptions of one shard. Each poll compares only the agents that have changed on either side.
#[derive(Debug, Default)]
pub struct Adoptions {
    registered: AgentFeed,
    adopted: OrdMap<AgentId, AdoptedAgent>,
    /// The agents whose two records may differ.
    pending: BTreeSet<AgentId>,
}

impl Adoptions {
    /// Returns the commands that bring `shard` up to date with `system`: usually none, and none if
    /// `system` is older than the last adoption. The shard's leader proposes them until none are
    /// left, which can take several rounds because entries are limited in size.
    pub fn poll(&mut self, system: &Ledger, shard: &Ledger) -> Vec<ShardCommand> {
        let (from, mut commands) = (system.index, Vec::new());
        if from < shard.shard.epochs().adopted_from() {
            return commands;
        }
        self.pending.extend(self.registered.poll(system).iter().map(|change| change.id));
        let system = &system.system;
        let epochs = shard.shard.epochs();
        self.pending.extend(catch_up(&mut self.adopted, epochs.agents(), |id, _before, _after| id));
        let agents = self.pending.iter().filter_map(|agent| adoption(system, epochs, *agent));
        let mut agents: Vec<_> = agents.collect();
        self.pending = agents.iter().map(|adoption| adoption.agent).collect();
        agents.sort_by_key(|adoption| adoption.status == AdoptedStatus::Evicted);
        if agents.len() > ADOPTIONS_MAX || system.agents().has_roles() {
            // A previous primary is fenced no later than its successor is admitted.
            agents.sort_by_key(|adoption| adoption.status == AdoptedStatus::Live);
            agents.truncate(ADOPTIONS_MAX);
        }
        if !agents.is_empty() {
            commands.push(ShardCommand::AdoptAgents { from, agents });
        }

        let scoped = || system.slots().scoped_policies();
        if !scoped().map(|policy| (&policy.slot, policy.epoch)).eq(epochs.scoped_epochs()) {
            let slots = scoped().map(policy_adoption).collect();
            commands.push(ShardCommand::AdoptScopes { from, slots });
        }

        let newer = system.slots().policies().values().filter(|policy| !is_scoped(&policy.slot));
        let newer = newer.filter(|policy| policy.epoch > epochs.adopted_epoch(&policy.slot));
        commands.extend(newer.map(|policy| ShardCommand::AdoptPolicy(policy_adoption(policy))));
        commands
    }
}

impl Ledger {
    /// Returns the commands that bring `shard` up to date with `system`. Scans every agent, unlike
    /// [`Adoptions`], which a leader uses.
    pub fn adoptions(system: &Self, shard: &Self) -> Vec<ShardCommand> {
        Adoptions::default().poll(system, shard)
    }
}

fn policy_adoption(policy: &Policy) -> PolicyAdoption {
    PolicyAdoption { slot: policy.slot.clone(), epoch: policy.epoch, name: policy.name.clone() }
}

/// Returns the adoption that the shard is missing for an agent, if any.
fn adoption(system: &System, epochs: &Epochs, id: AgentId) -> Option<AgentAdoption> {
    let recorded = epochs.agents().get(&id);
    let Some(agent) = system.agents().get(id) else {
        return recorded.map(|recorded| AgentAdoption {
            agent: id,
            incarnation: recorded.incarnation,
            status: AdoptedStatus::Evicted,
            reason: "its agent is no longer of record".to_owned(),
            loss: None,
        });
    };
    let (status, reason) = match &agent.retired {
        Some(retired) => (AdoptedStatus::Retired, retired.reason.as_str()),
        None if agent.is_standby() => (AdoptedStatus::Standby, "its agent became a standby"),
        None => (AdoptedStatus::Live, "its agent registered again"),
    };
    let incarnation = agent.incarnation;
    if recorded.is_some_and(|known| (known.incarnation, known.status()) == (incarnation, status)) {
        return None;
    }
    let (reason, loss) = (reason.to_owned(), agent.ended);
    Some(AgentAdoption { agent: id, incarnation, status, reason, loss })
}
