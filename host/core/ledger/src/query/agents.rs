//! Lookups of agents through the index.

use quorate_types::agent::Promoted;
use quorate_types::{AgentId, Index, Requirements};

use crate::agent_set::{AgentSet, intersection};
use crate::ledger::Ledger;
use crate::system::agents::Tag;
use crate::system::records::Agent;

impl Ledger {
    /// The agents that are not retired and have all `tags`, ordered by id.
    pub fn find_agents(&self, tags: &[Tag<'_>]) -> impl Iterator<Item = &Agent> + use<'_> {
        self.system.agents().with_tags(tags)
    }

    /// Like [`Self::find_agents`], starting at id `from` and skipping the agents in `except`.
    pub fn find_agents_from(
        &self,
        tags: &[Tag<'_>],
        from: AgentId,
        except: &AgentSet,
    ) -> impl Iterator<Item = &Agent> + use<'_> {
        let ids = self.system.agents().index().find(tags, Some(except.clone()), from);
        ids.filter_map(|id| self.agent(id))
    }

    /// Like [`Self::find_agents`], but only the agents in `among`, and at most `limit` of them.
    pub fn find_agents_among(
        &self,
        tags: &[Tag<'_>],
        among: &AgentSet,
        limit: usize,
    ) -> Vec<&Agent> {
        let Some(mut sets) = self.system.agents().index().sets(tags) else { return Vec::new() };
        sets.push(among);
        intersection(sets, None, AgentId(0)).take(limit).filter_map(|id| self.agent(id)).collect()
    }

    /// The active agents that are in the required namespace and have all required capabilities.
    pub fn agents_for(&self, wanted: &Requirements) -> impl Iterator<Item = &Agent> {
        let mut tags = Tag::all_of(Some(&wanted.namespace), &wanted.capabilities);
        tags.push(Tag::Active);
        self.find_agents(&tags).filter(|agent| {
            !wanted.excluded_nodes.contains(&agent.spec.node)
                && agent.profile.can_replay(wanted)
                && !self.is_draining(agent)
        })
    }

    /// Whether an external worker has outlived its node's incarnation, and has not moved yet.
    pub fn is_detached(&self, agent: &Agent) -> bool {
        agent.is_detached(self.system.nodes(), self.feature_level())
    }

    /// Each agent's latest promotion, if it came after the entry at `index`, oldest first.
    pub fn promotions_after(&self, index: Index) -> impl Iterator<Item = &Promoted> {
        self.system.agents().promotions_after(index)
    }
}
