//! Queries on swarms: their members and their leaders.

use std::sync::Arc;

use quorate_types::RequestError;
use quorate_types::swarm::{SwarmLeader, swarm_not_found};

use crate::ledger::Ledger;
use crate::system::records::Agent;
use crate::system::swarms::resolve;

impl Ledger {
    /// The namespace, name and number of members of every swarm, ordered by namespace and name.
    pub fn swarms(&self) -> impl Iterator<Item = (&str, &str, usize)> {
        let all = self.system.agents().swarms().iter();
        all.map(|((namespace, name), members)| (namespace.as_str(), name.as_str(), members.len()))
    }

    /// A swarm's members, ordered by id. Some may be down, lost with their node, or standbys.
    ///
    /// # Errors
    /// `NotFound` if the swarm has no members.
    pub fn swarm_members<'a>(
        &'a self,
        namespace: &str,
        swarm: &str,
    ) -> Result<impl Iterator<Item = &'a Agent> + use<'a>, RequestError> {
        let members = self.system.agents().swarms().members(namespace, swarm);
        let members = members.ok_or_else(|| swarm_not_found(namespace, swarm))?;
        Ok(members.iter().filter_map(|id| self.agent(*id)))
    }

    /// A swarm's leader. `None` if no member is up, or the swarm does not exist.
    pub fn swarm_leader(&self, namespace: &str, swarm: &str) -> Option<&SwarmLeader> {
        self.system.tables().swarms.leader(namespace, swarm)
    }

    /// Whether an agent expects broadcasts and direct calls: it takes calls, or is in a swarm.
    pub fn takes_messages(&self, agent: &Agent) -> bool {
        agent.takes_calls() || !agent.options.swarms.is_empty()
    }

    /// Finds an agent of a namespace by its id or name, or by `id:ID` or `name:NAME`.
    ///
    /// # Errors
    /// `NotFound`, or `Invalid` if the text is one agent's id and another's name.
    pub fn resolve_agent(&self, namespace: &str, agent: &str) -> Result<&Agent, RequestError> {
        resolve(self.system.agents(), namespace, agent).map(Arc::as_ref)
    }
}
