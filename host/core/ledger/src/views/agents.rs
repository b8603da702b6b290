//! The API's views of agents, as far as the ledger knows them. The kernel adds what gossip knows.

use quorate_types::agent::{AgentDetail, AgentStatus};
use quorate_types::kv::AGENT_KEY_PREFIX;
use quorate_types::service::AgentFilter;
use quorate_types::view::AgentView;
use quorate_types::{AgentId, CapabilitySet};

use super::Views;
use crate::system::Agent;

impl Views {
    /// The agents that match the filter and are not retired, without their load.
    pub fn agent_views(&self, filter: &AgentFilter) -> Vec<AgentView> {
        matching(self.agents(), filter).map(|agent| self.agent_view(agent)).collect()
    }

    /// The same agents and the primaries that a promotion has fenced, each with its replicated
    /// status: up, down or standby.
    pub fn agent_details(&self, filter: &AgentFilter) -> Vec<AgentDetail> {
        let members = self.system().system.roles.values().flatten();
        let fenced = members.filter_map(|id| self.agent(*id)).filter(|agent| agent.is_fenced());
        let mut agents: Vec<_> = matching(self.agents().chain(fenced), filter).collect();
        agents.sort_by_key(|agent| agent.id);
        agents.into_iter().map(|agent| self.detail(agent)).collect()
    }

    /// One agent with its replicated status. A retired agent is down.
    pub fn agent_detail(&self, id: AgentId) -> Option<AgentDetail> {
        self.agent(id).map(|agent| self.detail(agent))
    }

    fn agent_view(&self, agent: &Agent) -> AgentView {
        AgentView {
            id: agent.id,
            incarnation: agent.incarnation,
            spec: agent.spec.clone(),
            leases: u32::try_from(self.leases_count(agent.id)).unwrap_or(u32::MAX),
            reading: None,
        }
    }

    fn detail(&self, agent: &Agent) -> AgentDetail {
        let status = match (agent.is_present(), agent.is_standby()) {
            (false, _) => AgentStatus::Down,
            (true, true) => AgentStatus::Standby,
            (true, false) => AgentStatus::Up,
        };
        let primary = self.system().system.peers(agent).find(|peer| !peer.is_standby());
        AgentDetail {
            agent: self.agent_view(agent),
            status,
            last_seen: agent.down.or(agent.retired.as_ref().map(|retired| retired.at)),
            standby_for: primary.map(|primary| primary.spec.name.clone()),
            role: agent.role.as_ref().map(|role| role.name.clone()),
            keys: agent.role.as_ref().map(|role| format!("{AGENT_KEY_PREFIX}{}/", role.keys)),
            reason: agent.retired.as_ref().map(|retired| retired.reason.clone()),
        }
    }
}

fn matching<'a>(
    agents: impl Iterator<Item = &'a Agent>,
    filter: &AgentFilter,
) -> impl Iterator<Item = &'a Agent> {
    let wanted = CapabilitySet::from(filter.capabilities.clone());
    agents.filter(move |agent| {
        filter.namespace.as_ref().is_none_or(|named| *named == agent.spec.namespace)
            && agent.spec.capabilities.covers(&wanted)
    })
}
