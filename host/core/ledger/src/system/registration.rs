//! Registration and retirement of nodes and agents. An agent never outlives its node's incarnation.

use quorate_types::{AgentId, AgentSpec, EventKind, Incarnation, NodeId, RequestError};

use super::{Agent, Node, Retired, System, name_of};
use crate::command::{NodeDown, NodeUp, RetireAgent, SetCapabilities};
use crate::entry::ApplyAt;
use crate::limits::{BUSY_RETRY_MS, check_agent, clip};
use crate::outcome::{Events, Outcome, StepResult};
use crate::set_hash::RecordHash;

impl System {
    pub(super) fn node_up(&mut self, at: ApplyAt, up: NodeUp, events: &mut Events) -> StepResult {
        self.check_member(up.node)?;
        let fixed = self.counters.shards;
        if fixed != 0 && fixed != up.shards {
            return Err(RequestError::Conflict(format!(
                "the cluster's shard count is fixed at {fixed}, but node {} is configured with \
                 {}; set `shards = {fixed}` under [cluster] in its config file",
                up.node, up.shards
            )));
        }
        self.counters.shards = up.shards;
        let before = self.nodes.get(&up.node).cloned();
        if let Some(node) = before.iter().find(|node| node.down.is_none() && node.boot == up.boot) {
            return Ok(Outcome::NodeUp(node.incarnation));
        }
        let incarnation = Incarnation(before.map_or(0, |node| node.incarnation.0) + 1);
        let NodeUp { node: id, name, api, shards: _, boot } = up;
        self.store_node(Node { id, incarnation, name, api, boot, down: None });
        self.retire_agents_of(at, id, "its node started again", events);
        Ok(Outcome::NodeUp(incarnation))
    }

    pub(super) fn node_down(
        &mut self,
        at: ApplyAt,
        down: NodeDown,
        events: &mut Events,
    ) -> StepResult {
        let NodeDown { node: id, incarnation, reason } = down;
        let node =
            self.nodes.get(&id).ok_or_else(|| RequestError::NotFound(format!("node {id}")))?;
        if node.incarnation != incarnation {
            let reason =
                format!("node {id} is at incarnation {}, not {incarnation}", node.incarnation);
            return Err(RequestError::Conflict(reason));
        }
        if node.down.is_none() {
            let reason = clip(reason);
            self.store_node(Node { down: Some(reason.clone()), ..Node::clone(node) });
            self.retire_agents_of(at, id, &format!("its node is down: {reason}"), events);
        }
        Ok(Outcome::Done)
    }

    pub(crate) fn retire_agents_of(
        &mut self,
        at: ApplyAt,
        node: NodeId,
        reason: &str,
        events: &mut Events,
    ) {
        let agents = self.live.iter().filter_map(|id| self.agents.get(id));
        let hosted: Vec<_> = agents.filter(|agent| agent.spec.node == node).cloned().collect();
        for agent in hosted {
            self.retire(at, &agent, reason.to_owned(), events);
        }
    }

    fn retire(&mut self, at: ApplyAt, agent: &Agent, reason: String, events: &mut Events) {
        let retired = Some(Retired { at: at.now, reason: reason.clone() });
        self.store_agent(Agent { retired, ..agent.clone() });
        let incarnation = agent.incarnation;
        events.push(EventKind::AgentDown { agent: agent.id, incarnation, reason });
    }

    pub(super) fn register(&mut self, spec: AgentSpec, events: &mut Events) -> StepResult {
        check_agent(&spec)?;
        self.check_node_is_up(&spec)?;
        let name = (spec.namespace.clone(), spec.name.clone());
        let before = self.names.get(&name).and_then(|id| self.agents.get(id)).cloned();
        let (id, incarnation) = if let Some(before) = before {
            if before.retired.is_none() {
                let reason = "it registered again".to_owned();
                let incarnation = before.incarnation;
                events.push(EventKind::AgentDown { agent: before.id, incarnation, reason });
            }
            (before.id, Incarnation(before.incarnation.0 + 1))
        } else {
            self.evict_if_full()?;
            self.counters.agents += 1;
            (AgentId(self.counters.agents), Incarnation(1))
        };
        let name = spec.name.clone();
        events.push(EventKind::AgentUp { agent: id, incarnation, node: spec.node, name });
        self.store_agent(Agent { id, incarnation, spec, retired: None });
        Ok(Outcome::Registered(id, incarnation))
    }

    fn check_node_is_up(&self, spec: &AgentSpec) -> Result<(), RequestError> {
        let id = spec.node;
        let node =
            self.nodes.get(&id).ok_or_else(|| RequestError::NotFound(format!("node {id}")))?;
        if node.incarnation != spec.node_incarnation {
            return Err(RequestError::Conflict(format!(
                "node {id} is at incarnation {}, not {}",
                node.incarnation, spec.node_incarnation
            )));
        }
        match &node.down {
            Some(reason) => Err(RequestError::Conflict(format!(
                "node {id} was declared down in incarnation {}: {reason}; it must register again",
                node.incarnation
            ))),
            None => Ok(()),
        }
    }

    /// Evicts the longest-retired agent if the table is full.
    fn evict_if_full(&mut self) -> Result<(), RequestError> {
        if self.agents.len() < self.limits.agents_max {
            return Ok(());
        }
        let Some((_at, oldest)) = self.retired.get_min().copied() else {
            let what = "the agent registry".to_owned();
            return Err(RequestError::Busy { what, retry_after_ms: BUSY_RETRY_MS });
        };
        if let Some(agent) = self.agents.remove(&oldest) {
            self.sum.remove(RecordHash::of("agent", &*agent));
            self.unindex(&agent);
            self.names.remove(&name_of(&agent));
        }
        Ok(())
    }

    pub(super) fn retire_agent(
        &mut self,
        at: ApplyAt,
        retire: RetireAgent,
        events: &mut Events,
    ) -> StepResult {
        let RetireAgent { agent: id, incarnation, reason } = retire;
        let agent = self.agents.get(&id).cloned();
        let agent = agent.ok_or_else(|| RequestError::NotFound(format!("agent {id}")))?;
        if agent.incarnation != incarnation {
            return Err(RequestError::Conflict(format!(
                "agent {id} is at incarnation {}, not {incarnation}",
                agent.incarnation
            )));
        }
        if agent.retired.is_none() {
            self.retire(at, &agent, clip(reason), events);
        }
        Ok(Outcome::Done)
    }

    pub(super) fn set_capabilities(
        &mut self,
        change: SetCapabilities,
        events: &mut Events,
    ) -> StepResult {
        let SetCapabilities { agent: id, incarnation, capabilities } = change;
        let agent =
            self.agents.get(&id).ok_or_else(|| RequestError::NotFound(format!("agent {id}")))?;
        if agent.incarnation != incarnation || agent.retired.is_some() {
            return Err(RequestError::Conflict(format!(
                "incarnation {incarnation} of agent {id} has ended; register it again"
            )));
        }
        let spec = AgentSpec { capabilities, ..agent.spec.clone() };
        check_agent(&spec)?;
        let (node, name) = (spec.node, spec.name.clone());
        let agent = Agent { spec, ..Agent::clone(agent) };
        self.store_agent(agent);
        events.push(EventKind::AgentUp { agent: id, incarnation, node, name });
        Ok(Outcome::Done)
    }
}
