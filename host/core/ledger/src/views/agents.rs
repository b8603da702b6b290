//! The API's views of agents, as far as the ledger knows them. The kernel adds what gossip knows.

use quorate_types::agent::{AgentDetail, AgentPage, AgentQuery, AgentStatus};
use quorate_types::kv::AGENT_KEY_PREFIX;
use quorate_types::view::AgentView;
use quorate_types::{AgentId, cbor};

use super::Views;
use super::search::PAGE_BYTES_MAX;
use crate::agent_set::AgentSet;
use crate::system::agents::Tag;
use crate::system::records::Agent;

impl Views {
    /// One page of the matching agents, ordered by id: those that are not retired, and the primaries
    /// that a promotion has fenced. A page of large records may be short.
    pub fn agent_page(&self, query: &AgentQuery) -> AgentPage {
        let AgentQuery { namespace, capabilities, callable, after, limit } = query;
        let limit = limit.map_or(usize::MAX, |limit| (limit as usize).max(1));
        let from = after.map_or(AgentId(0), |after| AgentId(after.0.saturating_add(1)));
        let mut tags = Tag::all_of(namespace.as_deref(), capabilities);
        tags.extend(callable.then_some(Tag::Callable));
        let system = self.system();
        let registered = system.find_agents_from(&tags, from, &AgentSet::default());
        let fenced = system.system.agents().fenced().range(from..).filter_map(|id| self.agent(*id));
        let fenced = fenced.filter(|agent| {
            namespace.as_ref().is_none_or(|named| *named == agent.spec.namespace)
                && agent.spec.capabilities.covers(capabilities)
                && (!callable || agent.takes_calls())
        });
        // One more than the limit shows whether another page follows.
        let ahead = limit.saturating_add(1);
        let mut agents: Vec<_> = registered.take(ahead).chain(fenced.take(ahead)).collect();
        agents.sort_by_key(|agent| agent.id);
        let (mut page, mut bytes) = (AgentPage::default(), 0);
        for agent in agents {
            if page.agents.len() == limit || bytes > PAGE_BYTES_MAX {
                page.cursor = page.agents.last().map(|last| last.agent.id);
                break;
            }
            let detail = self.detail(agent);
            bytes += if query.limit.is_some() { cbor::length(&detail) } else { 0 };
            page.agents.push(detail);
        }
        page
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
        let primary = self.system().system.agents().peers(agent).find(|peer| !peer.is_standby());
        let last_seen = agent.down.or(agent.retired.as_ref().map(|retired| retired.at));
        AgentDetail {
            agent: self.agent_view(agent),
            status,
            last_seen: last_seen.map(|at| self.system().display_time(at)),
            standby_for: primary.map(|primary| primary.spec.name.clone()),
            role: agent.role.as_ref().map(|role| role.name.clone()),
            keys: agent.role.as_ref().map(|role| format!("{AGENT_KEY_PREFIX}{}/", role.keys)),
            reason: agent.retired.as_ref().map(|retired| retired.reason.clone()),
            options: agent.options.clone(),
        }
    }
}
