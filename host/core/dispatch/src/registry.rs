//! The live index of agents that can take work, by namespace and capability. The kernel fills it by
//! joining the ledger's agents with reachability from membership and load from gossip.

use std::collections::BTreeMap;

use quorate_types::{AgentId, CapabilitySet, LoadSample, Requirements};

use crate::endpoints::Candidate;

/// An agent that can be given work.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The agent's namespace.
    pub namespace: String,
    /// The agent's capabilities.
    pub capabilities: CapabilitySet,
    /// The agent's routing inputs.
    pub candidate: Candidate,
}

/// The index of available agents.
#[derive(Clone, Debug, Default)]
pub struct Registry {
    entries: BTreeMap<AgentId, Entry>,
    revision: u64,
    membership_revision: u64,
}

impl Registry {
    /// A number that increases with every change.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// A number that increases when agents join, leave or change, but not with load samples.
    pub fn membership_revision(&self) -> u64 {
        self.membership_revision
    }

    /// Replaces all entries.
    pub fn set(&mut self, entries: BTreeMap<AgentId, Entry>) {
        if self.entries != entries {
            self.entries = entries;
            self.revision += 1;
            self.membership_revision += 1;
        }
    }

    /// Updates load samples, ignoring agents that are not in the index.
    pub fn set_readings(&mut self, readings: impl IntoIterator<Item = (AgentId, LoadSample)>) {
        let mut changed = false;
        for (agent, reading) in readings {
            if let Some(entry) = self.entries.get_mut(&agent) {
                changed |= entry.candidate.reading != reading;
                entry.candidate.reading = reading;
            }
        }
        self.revision += u64::from(changed);
    }

    /// Whether the agent is in the index.
    pub fn contains(&self, agent: AgentId) -> bool {
        self.entries.contains_key(&agent)
    }

    /// An agent's entry.
    pub fn get(&self, agent: AgentId) -> Option<&Entry> {
        self.entries.get(&agent)
    }

    /// The agents that meet the requirements, sorted by ID.
    pub fn eligible<'a>(
        &'a self,
        wanted: &'a Requirements,
    ) -> impl Iterator<Item = &'a Candidate> + 'a {
        let Requirements { namespace, capabilities, excluded_nodes } = wanted;
        self.entries
            .values()
            .filter(move |entry| {
                entry.namespace == *namespace
                    && entry.capabilities.covers(capabilities)
                    && !excluded_nodes.contains(&entry.candidate.node)
            })
            .map(|entry| &entry.candidate)
    }
}
