//! Registration and retirement of nodes and agents.
//!
//! A hosted agent ends with its node's incarnation. An external worker runs elsewhere, so it is only
//! *detached*: it keeps its incarnation and its leases, and moves to a node that hears from it.

use std::sync::Arc;

use quorate_types::agent::Registration;
use quorate_types::feature_level::{FEATURE_LEVEL_FAILURE_HANDLING, FEATURE_LEVEL_MOVES};
use quorate_types::recovery::Loss;
use quorate_types::{AgentId, AgentSpec, EventKind, Incarnation, NodeId, RequestError};

use super::agent_index::Tag;
use super::{Agent, Node, Retired, System};
use crate::clock::ApplyAt;
use crate::command::{AgentMove, NodeDown, NodeUp, RetireAgent, SetCapabilities};
use crate::limits::{BUSY_RETRY_MS, check_agent, check_name, check_options, clip};
use crate::outcome::{Events, Outcome, StepResult};

/// Returns whether a running hosted agent registered without its plugin's name, before the feature
/// level allowed it. Adding the name does not start a new incarnation.
fn predates_plugin_names(agent: &Agent, spec: &AgentSpec) -> bool {
    let host = |spec: &AgentSpec| (spec.hosted, spec.node, spec.node_incarnation);
    agent.plugin.is_none()
        && agent.retired.is_none()
        && spec.hosted
        && host(&agent.spec) == host(spec)
}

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
        let may_move = self.counters.feature_level >= FEATURE_LEVEL_MOVES;
        let mut ended: Vec<_> = self.find_agents(&[Tag::Node(node)]).cloned().collect();
        ended.retain(|agent| !may_move || agent.spec.hosted || agent.down.is_some());
        for agent in ended {
            self.retire(at, &agent, Loss::Node, reason.to_owned(), events);
        }
    }

    /// Whether the agent has outlived its node's incarnation, and has not moved yet.
    pub(crate) fn is_detached(&self, agent: &Agent) -> bool {
        let has_ended = |node: &Arc<Node>| {
            node.down.is_some() || node.incarnation != agent.spec.node_incarnation
        };
        self.counters.feature_level >= FEATURE_LEVEL_MOVES
            && !agent.spec.hosted
            && agent.retired.is_none()
            && self.nodes.get(&agent.spec.node).is_none_or(has_ended)
    }

    pub(super) fn move_agents(&mut self, moves: &[AgentMove], events: &mut Events) -> Outcome {
        for &AgentMove { agent: id, incarnation, node } in moves {
            if let Some(agent) = self.agents.get(&id).cloned()
                && agent.incarnation == incarnation
                && self.is_detached(&agent)
                && self.member_list.allows(node, &agent.spec.namespace)
                && let Some(target) = self.nodes.get(&node).filter(|target| target.down.is_none())
            {
                let node_incarnation = target.incarnation;
                let spec = AgentSpec { node, node_incarnation, ..agent.spec.clone() };
                let name = spec.name.clone();
                self.store_agent(Agent { spec, ..Agent::clone(&agent) });
                events.push(EventKind::AgentUp { agent: id, incarnation, node, name });
            }
        }
        Outcome::Done
    }

    pub(super) fn retire(
        &mut self,
        at: ApplyAt,
        agent: &Agent,
        loss: Loss,
        reason: String,
        events: &mut Events,
    ) {
        let retired = Some(Retired { at: at.now, reason: reason.clone() });
        self.store_agent(Agent { retired, ended: self.recordable(loss), ..agent.clone() });
        let incarnation = agent.incarnation;
        events.push(EventKind::AgentDown { agent: agent.id, incarnation, reason });
    }

    /// The cause of an incarnation's end, if the feature level allows storing it.
    fn recordable(&self, loss: Loss) -> Option<Loss> {
        (self.counters.feature_level >= FEATURE_LEVEL_FAILURE_HANDLING).then_some(loss)
    }

    pub(super) fn named(&self, namespace: &str, name: &str) -> Option<&Arc<Agent>> {
        self.agents.get(self.names.get(&(namespace.to_owned(), name.to_owned()))?)
    }

    pub(super) fn register(
        &mut self,
        registration: Registration,
        events: &mut Events,
    ) -> StepResult {
        if self.counters.feature_level >= crate::FEATURE_LEVEL_WORKERS {
            self.check_replica(&registration)?;
        }
        let Registration { spec, standby_for, plugin, options } = registration;
        check_agent(&spec)?;
        check_options(&options)?;
        plugin.as_deref().map_or(Ok(()), |plugin| check_name("plugin", plugin))?;
        self.check_node_is_up(&spec)?;
        if !self.member_list.allows(spec.node, &spec.namespace) {
            let (node, namespace) = (spec.node, &spec.namespace);
            return Err(RequestError::Denied(format!(
                "node {node} may not use namespace `{namespace}`"
            )));
        }
        let options = self.with_joined_swarms(&spec, options)?;
        let before = self.named(&spec.namespace, &spec.name).cloned();
        if let Some(before) = &before
            && standby_for.is_none()
            && plugin.is_some()
            && predates_plugin_names(before, &spec)
        {
            self.store_registered(Agent { plugin, options, ..Agent::clone(before) });
            return Ok(Outcome::Registered(before.id, before.incarnation));
        }
        let role = self.role_for(&spec, before.as_deref(), standby_for)?;
        let (id, incarnation, ended) = if let Some(before) = before {
            let mut ended = before.ended;
            if before.retired.is_none() {
                let reason = "it registered again".to_owned();
                let incarnation = before.incarnation;
                events.push(EventKind::AgentDown { agent: before.id, incarnation, reason });
                // An external worker that never left has restarted, presumably after a crash.
                ended =
                    self.recordable(if before.spec.hosted { Loss::Released } else { Loss::Worker });
            }
            (before.id, Incarnation(before.incarnation.0 + 1), ended)
        } else {
            self.evict_if_full()?;
            self.counters.agents += 1;
            (AgentId(self.counters.agents), Incarnation(1), None)
        };
        let name = spec.name.clone();
        events.push(EventKind::AgentUp { agent: id, incarnation, node: spec.node, name });
        self.store_registered(Agent {
            id,
            incarnation,
            spec,
            retired: None,
            down: None,
            role,
            plugin,
            ended,
            options,
        });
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
        self.remove_agent(oldest);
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
            self.retire(at, &agent, Loss::Released, clip(reason), events);
        } else if agent.is_fenced() {
            let retired = Some(Retired { at: at.now, reason: clip(reason) });
            self.store_agent(Agent { retired, ..Agent::clone(&agent) });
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
        self.store_agent(agent.with_inherited());
        events.push(EventKind::AgentUp { agent: id, incarnation, node, name });
        Ok(Outcome::Done)
    }
}
