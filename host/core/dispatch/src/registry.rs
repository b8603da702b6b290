//! The live index of agents that can take calls, by namespace and capability. The kernel fills it
//! by joining the ledger's agents with reachability from membership and load from gossip.
//!
//! Every change to an agent is noted in the list of each of its capabilities. A pool therefore
//! follows one list, with a [`Cursor`], and never sees the changes to unrelated agents.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use quorate_types::member::Labels;
use quorate_types::{AgentId, CapabilitySet, LoadSample, Requirements};

use crate::endpoints::Candidate;

/// The key of the list of all agents in a namespace. No capability has an empty name.
const ALL: &str = "";

/// An agent that can be given work.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The agent's namespace.
    pub namespace: String,
    /// The agent's capabilities.
    pub capabilities: CapabilitySet,
    /// Whether the agent takes HTTP requests.
    pub passthrough: bool,
    /// Whether the agent gets calls only while no other one is eligible.
    pub is_last_resort: bool,
    /// The agent's routing inputs.
    pub candidate: Candidate,
}

impl Entry {
    fn keys(&self) -> impl Iterator<Item = &str> {
        self.capabilities.names().iter().map(String::as_str).chain([ALL])
    }
}

/// The agents that have one capability.
#[derive(Clone, Debug, Default)]
struct List {
    agents: BTreeSet<AgentId>,
    /// The registry's membership revision at the last change to one of these agents.
    revision: u64,
    /// The latest load samples, at most as many as there are agents. A reader that has missed more
    /// reads all agents instead, which then costs no more.
    recent: VecDeque<(AgentId, LoadSample)>,
    /// The number of samples ever appended.
    samples: usize,
}

/// A pool's position in the changes to its agents.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cursor {
    /// The index of the required capability whose list the pool follows.
    capability: usize,
    revision: u64,
    samples: usize,
}

/// The index of available agents.
#[derive(Clone, Debug, Default)]
pub struct Registry {
    entries: BTreeMap<AgentId, Entry>,
    /// By namespace, then by capability. Empty lists are removed.
    lists: BTreeMap<String, BTreeMap<String, List>>,
    membership_revision: u64,
    /// The labels of the node that holds this index.
    own_labels: Labels,
}

impl Registry {
    /// A number that increases when agents join, leave or change, but not with load samples.
    pub fn membership_revision(&self) -> u64 {
        self.membership_revision
    }

    /// The labels of this node.
    pub const fn own_labels(&self) -> &Labels {
        &self.own_labels
    }

    /// Sets the labels of this node, and makes every pool read its agents again.
    pub fn set_own_labels(&mut self, labels: &Labels) {
        if *labels != self.own_labels {
            self.own_labels.clone_from(labels);
            self.membership_revision += 1;
            let lists = self.lists.values_mut().flat_map(BTreeMap::values_mut);
            lists.for_each(|list| list.revision = self.membership_revision);
        }
    }

    /// Adds an agent, or replaces its entry.
    pub fn insert(&mut self, entry: Entry) {
        let agent = entry.candidate.agent;
        if self.entries.get(&agent) == Some(&entry) {
            return;
        }
        self.remove(agent);
        self.membership_revision += 1;
        let lists = self.lists.entry(entry.namespace.clone()).or_default();
        for key in entry.keys() {
            let list = lists.entry(key.to_owned()).or_default();
            list.agents.insert(agent);
            list.revision = self.membership_revision;
        }
        self.entries.insert(agent, entry);
    }

    /// Removes an agent, if it is in the index.
    pub fn remove(&mut self, agent: AgentId) {
        let Some(entry) = self.entries.remove(&agent) else { return };
        self.membership_revision += 1;
        let Some(lists) = self.lists.get_mut(&entry.namespace) else { return };
        for key in entry.keys() {
            let Some(list) = lists.get_mut(key) else { continue };
            list.agents.remove(&agent);
            list.revision = self.membership_revision;
            if list.agents.is_empty() {
                lists.remove(key);
            }
        }
        if lists.is_empty() {
            self.lists.remove(&entry.namespace);
        }
    }

    /// Updates load samples, ignoring agents that are not in the index.
    pub fn set_readings(&mut self, readings: impl IntoIterator<Item = (AgentId, LoadSample)>) {
        for (agent, reading) in readings {
            let Some(entry) = self.entries.get_mut(&agent) else { continue };
            if std::mem::replace(&mut entry.candidate.reading, reading) == reading {
                continue;
            }
            let Some(lists) = self.lists.get_mut(&entry.namespace) else { continue };
            for key in entry.keys() {
                let Some(list) = lists.get_mut(key) else { continue };
                while list.recent.len() >= list.agents.len().max(1) {
                    list.recent.pop_front();
                }
                list.recent.push_back((agent, reading));
                list.samples = list.samples.wrapping_add(1);
            }
        }
    }

    /// Whether the agent is in the index.
    pub fn contains(&self, agent: AgentId) -> bool {
        self.entries.contains_key(&agent)
    }

    /// An agent's entry.
    pub fn get(&self, agent: AgentId) -> Option<&Entry> {
        self.entries.get(&agent)
    }

    /// The list of the required capability with this index, or of the namespace if there is none.
    fn list(&self, wanted: &Requirements, capability: usize) -> Option<&List> {
        let key = wanted.capabilities.names().get(capability).map_or(ALL, String::as_str);
        self.lists.get(&wanted.namespace)?.get(key)
    }

    /// The shortest list that has every eligible agent, and the index of its capability.
    fn shortest(&self, wanted: &Requirements) -> Option<(usize, &List)> {
        let all =
            (0..wanted.capabilities.names().len().max(1)).map(|at| (at, self.list(wanted, at)));
        let (at, list) = all.min_by_key(|(_at, list)| list.map_or(0, |list| list.agents.len()))?;
        Some((at, list?))
    }

    /// The agents that meet the requirements, sorted by ID.
    pub fn eligible<'a>(
        &'a self,
        wanted: &'a Requirements,
    ) -> impl Iterator<Item = &'a Candidate> + 'a {
        let listed = self.shortest(wanted).into_iter().flat_map(|(_at, list)| &list.agents);
        let entries = listed.filter_map(|agent| self.entries.get(agent));
        let eligible = entries.filter(move |entry| {
            entry.capabilities.covers(&wanted.capabilities)
                && (entry.passthrough || !wanted.passthrough)
                && !wanted.excluded_nodes.contains(&entry.candidate.node)
        });

        let has_others = eligible.clone().any(|entry| !entry.is_last_resort);
        eligible
            .filter(move |entry| !(has_others && entry.is_last_resort))
            .map(|entry| &entry.candidate)
    }

    /// The position of a reader that has just read [`Self::eligible`].
    pub fn cursor(&self, wanted: &Requirements) -> Option<Cursor> {
        let (capability, list) = self.shortest(wanted)?;
        Some(Cursor { capability, revision: list.revision, samples: list.samples })
    }

    /// Advances a cursor, and returns the load samples that it passed, oldest first. Some may be of
    /// agents that are not eligible. Returns `None` if the reader must read the agents again.
    pub fn samples_since(
        &self,
        wanted: &Requirements,
        cursor: &mut Cursor,
    ) -> Option<impl Iterator<Item = (AgentId, LoadSample)> + use<'_>> {
        let list = self.list(wanted, cursor.capability)?;
        let first = list.recent.len().checked_sub(list.samples.wrapping_sub(cursor.samples))?;
        if list.revision != cursor.revision {
            return None;
        }
        cursor.samples = list.samples;
        Some(list.recent.range(first..).copied())
    }

    /// Replaces all entries.
    #[cfg(test)]
    pub(crate) fn set(&mut self, entries: BTreeMap<AgentId, Entry>) {
        let gone = self.entries.keys().filter(|agent| !entries.contains_key(agent));
        gone.copied().collect::<Vec<_>>().into_iter().for_each(|agent| self.remove(agent));
        entries.into_values().for_each(|entry| self.insert(entry));
    }
}
