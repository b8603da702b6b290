//! The registered agents, with their digest and indexes.

mod index;
mod liveness;
mod registration;
mod standby;
mod swarm_index;

use std::collections::BTreeSet;
use std::sync::Arc;

use imbl::{OrdMap, OrdSet};

use quorate_types::agent::Promoted;
use quorate_types::{AgentId, Faults, Incarnation, Index, RequestError, Time};

pub use self::index::Tag;
pub(crate) use self::index::{AgentIndex, Kind};
pub(super) use self::registration::{check_failure_modes, check_sources};
pub(crate) use self::swarm_index::SwarmIndex;
pub(super) use self::swarm_index::{SwarmKey, key_of, swarms_of};
use super::records::{Agent, Retired};
use crate::limits::GENERATION_GAP;
use crate::set_hash::{RecordHash, SetHash};

#[derive(Clone, Debug, Default)]
pub(crate) struct Agents {
    records: OrdMap<AgentId, Arc<Agent>>,
    /// The last agent id allocated. Ids start at 1.
    last_id: u64,
    /// Derived: agents by namespace and name.
    names: OrdMap<Arc<(String, String)>, AgentId>,
    /// Derived: the agents that are not retired, by their properties.
    index: AgentIndex,
    /// Derived: the primaries that a promotion has fenced.
    fenced: OrdSet<AgentId>,
    /// Derived: the agents that were promoted, by the index of their latest promotion.
    promoted: OrdSet<(Index, AgentId)>,
    /// Derived: the roles that may need a promotion, because they changed since they were checked.
    unchecked_roles: OrdSet<(String, String)>,
    swarms: SwarmIndex,
    /// Derived: the retired agents, longest retired first.
    retired: OrdSet<(Time, AgentId)>,
    /// Derived: the agents that are down but not retired, longest silent first.
    down: OrdSet<(Time, AgentId)>,
    /// Derived: the agents of each role, by namespace and role name.
    roles: OrdMap<(String, String), OrdSet<AgentId>>,
    sum: SetHash,
    /// The limit on the number of records.
    records_max: usize,
    faults: Faults,
}

fn name_of(agent: &Agent) -> (String, String) {
    (agent.spec.namespace.clone(), agent.spec.name.clone())
}

fn hash(agent: &Agent) -> RecordHash {
    RecordHash::of("agent", agent)
}

/// Reads.
impl Agents {
    pub(super) fn new(faults: &Faults, records_max: usize) -> Self {
        Self { records_max, faults: faults.clone(), ..Self::default() }
    }

    pub(super) const fn faults(&self) -> &Faults {
        &self.faults
    }

    pub(crate) const fn records(&self) -> &OrdMap<AgentId, Arc<Agent>> {
        &self.records
    }

    pub(crate) fn get(&self, id: AgentId) -> Option<&Arc<Agent>> {
        self.records.get(&id)
    }

    fn find(&self, id: AgentId) -> Result<&Arc<Agent>, RequestError> {
        self.get(id).ok_or_else(|| RequestError::NotFound(format!("agent {id}")))
    }

    pub(crate) fn named(&self, namespace: &str, name: &str) -> Option<&Arc<Agent>> {
        self.records.get(self.names.get(&(namespace.to_owned(), name.to_owned()))?)
    }

    /// The agents that are not retired and have all `tags`, ordered by id.
    pub(crate) fn with_tags(&self, tags: &[Tag<'_>]) -> impl Iterator<Item = &Agent> + use<'_> {
        let ids = self.index.find(tags, None, AgentId(0));
        ids.filter_map(|id| self.get(id).map(Arc::as_ref))
    }

    pub(crate) const fn index(&self) -> &AgentIndex {
        &self.index
    }

    pub(crate) const fn swarms(&self) -> &SwarmIndex {
        &self.swarms
    }

    /// The primaries that a promotion has fenced.
    pub(crate) const fn fenced(&self) -> &OrdSet<AgentId> {
        &self.fenced
    }

    pub(crate) fn has_roles(&self) -> bool {
        !self.roles.is_empty()
    }

    /// Each agent's latest promotion, if it came after the entry at `index`, oldest first.
    pub(crate) fn promotions_after(&self, index: Index) -> impl Iterator<Item = &Promoted> {
        let later = self.promoted.range((Index(index.0 + 1), AgentId(0))..);
        later.filter_map(|(_index, id)| self.get(*id)?.promotion())
    }

    pub(super) const fn last_id(&self) -> u64 {
        self.last_id
    }

    pub(super) const fn sum(&self) -> SetHash {
        self.sum
    }

    pub(super) fn recompute_sum(&self) -> SetHash {
        self.records.values().map(|agent| hash(agent)).collect()
    }

    #[cfg(test)]
    pub(crate) fn name_count(&self) -> usize {
        self.names.len()
    }

    #[cfg(test)]
    pub(crate) fn assert_same_indexes(&self, other: &Self) {
        assert_eq!(self.index, other.index);
        assert_eq!(self.fenced, other.fenced);
        assert_eq!(self.promoted, other.promoted);
        assert_eq!(self.roles, other.roles);
        assert_eq!(self.swarms, other.swarms);
    }
}

/// Writers that keep the records, their digest and their indexes consistent.
impl Agents {
    /// Replaces the list of an agent's swarms.
    pub(super) fn set_swarms(&mut self, agent: &Agent, swarms: BTreeSet<String>) {
        let mut agent = agent.clone();
        agent.options.swarms = swarms;
        self.store(agent);
    }

    /// Retires every agent, and advances the incarnations and the next id.
    pub(super) fn reset_generation(&mut self, now: Time, reason: &str) {
        self.last_id += GENERATION_GAP;

        for agent in self.records.clone().values() {
            let retired_now = || Retired { at: now, reason: reason.to_owned() };
            let retired = Some(agent.retired.clone().unwrap_or_else(retired_now));
            let incarnation = Incarnation(agent.incarnation.0 + GENERATION_GAP);
            self.store(Agent { incarnation, retired, ..Agent::clone(agent) });
        }
    }

    pub(super) const fn restore_last_id(&mut self, last_id: u64) {
        self.last_id = last_id;
    }

    pub(super) fn restore(&mut self, agent: Agent) {
        self.store(agent);
    }

    fn store(&mut self, agent: Agent) {
        self.sum.add(hash(&agent));
        let agent = Arc::new(agent);
        let before = self.records.insert(agent.id, Arc::clone(&agent));
        self.index.update(agent.id, before.as_deref(), Some(&agent));
        if let Some(before) = before {
            self.sum.remove(hash(&before));
            self.unindex(&before);
        } else {
            self.names.insert(Arc::new(name_of(&agent)), agent.id);
        }
        self.retired.extend(agent.retired.as_ref().map(|retired| (retired.at, agent.id)));
        self.fenced.extend(agent.is_fenced().then_some(agent.id));
        self.promoted.extend(agent.promotion().map(|promoted| (promoted.index, agent.id)));
        self.swarms.insert(&agent);
        if let (Some(seen), None) = (agent.down, &agent.retired) {
            self.down.insert((seen, agent.id));
        }
        if let Some(role) = agent.role_key() {
            self.unchecked_roles.insert(role.clone());
            self.roles.entry(role).or_default().insert(agent.id);
        }
    }

    fn remove(&mut self, id: AgentId) -> Option<Arc<Agent>> {
        let agent = self.records.remove(&id)?;
        self.sum.remove(hash(&agent));
        self.index.update(id, Some(&agent), None);
        self.unindex(&agent);
        self.names.remove(&name_of(&agent));
        Some(agent)
    }

    fn unindex(&mut self, agent: &Agent) {
        self.swarms.remove(agent);
        if let Some(retired) = &agent.retired {
            self.retired.remove(&(retired.at, agent.id));
            self.fenced.remove(&agent.id);
        }
        if let Some(promoted) = agent.promotion() {
            self.promoted.remove(&(promoted.index, agent.id));
        }
        if let Some(seen) = agent.down {
            self.down.remove(&(seen, agent.id));
        }
        if let Some(role) = agent.role_key()
            && let Some(members) = self.roles.get_mut(&role)
        {
            members.remove(&agent.id);
            if members.is_empty() {
                self.roles.remove(&role);
            }
            self.unchecked_roles.insert(role);
        }
    }
}
