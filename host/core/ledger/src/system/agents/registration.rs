//! Registration and retirement of agents.
//!
//! A hosted agent ends with its node's incarnation. An external worker runs elsewhere, so it is only
//! *detached*: it keeps its incarnation and its leases, and moves to a node that hears from it.
//! A worker moves in the same way off a node that is drained or stopping.

use std::sync::Arc;

use quorate_types::agent::{AgentOptions, Registration};
use quorate_types::deployment::{KEPT_VERSIONS_MAX, ReplicaVersions, SourceVersion};
use quorate_types::limits::CAPABILITIES_MAX;
use quorate_types::recovery::Loss;
use quorate_types::routing::AgentProfile;
use quorate_types::run::check_version;
use quorate_types::{AgentId, AgentSpec, EventKind, Incarnation, NodeId, RequestError};

use super::{Agents, Tag};
use crate::command::{AgentMove, RetireAgent, SetCapabilities};
use crate::feature_level::{
    FEATURE_LEVEL_DRAINS, FEATURE_LEVEL_FAILURE_HANDLING, FEATURE_LEVEL_MOVES,
};
use crate::limits::{BUSY_RETRY_MS, check_agent, check_name, clip};
use crate::outcome::{Outcome, StepResult};
use crate::system::context::Ctx;
use crate::system::drains::Drains;
use crate::system::members::MemberList;
use crate::system::nodes::{Hosts, Nodes};
use crate::system::records::{Agent, Node, Retired};

/// Validates the versions that an agent says it serves.
pub(in crate::system) fn check_sources(
    options: &AgentOptions,
    versions: &[SourceVersion],
) -> Result<(), RequestError> {
    let limit = if options.deployment.is_some() { 2 * KEPT_VERSIONS_MAX } else { 0 };
    let is_valid = |version: &SourceVersion| {
        let failing = version.failing.iter().flatten().count();
        let lengths = [
            version.capabilities.names().len(),
            version.pausing.len(),
            failing,
            version.queues.len(),
        ];
        version.name == version.digest.short() && lengths.iter().all(|it| *it <= CAPABILITIES_MAX)
    };
    if versions.len() > limit || !versions.iter().all(is_valid) {
        let reason = "only the replica of a deployment from source can list its versions";
        return Err(RequestError::Invalid(reason.to_owned()));
    }

    for version in versions {
        let names = version.capabilities.names().iter().chain(&version.pausing);
        let names = names.chain(version.failing.iter().flatten());
        names.chain(&version.queues).try_for_each(|name| check_name("a name", name))?;
    }
    Ok(())
}

/// Validates the capabilities that an agent lists as pausing or failing.
pub(in crate::system) fn check_failure_modes(
    spec: &AgentSpec,
    profile: &AgentProfile,
) -> Result<(), RequestError> {
    let is_unknown = |name: &&String| !spec.capabilities.names().contains(name);
    let failing = || profile.failing.iter().flatten();

    let reason = if let Some(name) = profile.pausing.iter().find(is_unknown) {
        format!("`pausing` names `{name}`, which is not among the capabilities")
    } else if let Some(name) = failing().find(is_unknown) {
        format!("`failing` names `{name}`, which is not among the capabilities")
    } else if let Some(name) = failing().find(|name| profile.pausing.contains(*name)) {
        format!("`pausing` and `failing` both name `{name}`")
    } else {
        return Ok(());
    };
    Err(RequestError::Invalid(clip(reason)))
}

/// Returns whether a running hosted agent registered without its plugin's name, before the feature
/// level allowed it. Adding the name does not start a new incarnation.
fn predates_plugin_names(agent: &Agent, spec: &AgentSpec) -> bool {
    let host = |spec: &AgentSpec| (spec.hosted, spec.node, spec.node_incarnation);
    agent.plugin.is_none()
        && agent.retired.is_none()
        && spec.hosted
        && host(&agent.spec) == host(spec)
}

/// The cause of an incarnation's end, if the feature level allows storing it.
fn recordable(loss: Loss, level: u32) -> Option<Loss> {
    (level >= FEATURE_LEVEL_FAILURE_HANDLING).then_some(loss)
}

impl Agent {
    /// Whether the agent has outlived its node's incarnation, and has not moved yet.
    pub(crate) fn is_detached(&self, nodes: &Nodes, level: u32) -> bool {
        let has_ended =
            |node: &Node| node.down.is_some() || node.incarnation != self.spec.node_incarnation;
        level >= FEATURE_LEVEL_MOVES
            && !self.spec.hosted
            && self.retired.is_none()
            && nodes.get(self.spec.node).is_none_or(has_ended)
    }

    /// Whether a move to `node` would take a worker away from a drain.
    pub(crate) fn can_leave_for(&self, node: NodeId, drains: &Drains, level: u32) -> bool {
        level >= FEATURE_LEVEL_DRAINS
            && !self.spec.hosted
            && self.retired.is_none()
            && drains.phase(node) < drains.phase(self.spec.node)
    }
}

impl Agents {
    /// Starts an agent's next incarnation. The caller has validated the registration.
    pub(in crate::system) fn register(
        &mut self,
        cx: &mut Ctx<'_>,
        registration: Registration,
    ) -> StepResult {
        let Registration { spec, standby_for, plugin, options, profile } = registration;
        let before = self.named(&spec.namespace, &spec.name).cloned();
        if let Some(before) = &before
            && standby_for.is_none()
            && plugin.is_some()
            && predates_plugin_names(before, &spec)
        {
            self.store_registered(Agent { plugin, options, profile, ..Agent::clone(before) });
            return Ok(Outcome::Registered(before.id, before.incarnation));
        }

        let role = self.role_for(&spec, before.as_deref(), standby_for)?;
        let (id, incarnation, ended) = if let Some(before) = before {
            let mut ended = before.ended;
            if before.retired.is_none() {
                let reason = "it registered again".to_owned();
                let incarnation = before.incarnation;
                cx.events.push(EventKind::AgentDown { agent: before.id, incarnation, reason });
                // An external worker that never left has restarted, presumably after a crash.
                let loss = if before.spec.hosted { Loss::Released } else { Loss::Worker };
                ended = recordable(loss, cx.level);
            }
            (before.id, Incarnation(before.incarnation.0 + 1), ended)
        } else {
            self.evict_if_full()?;
            self.last_id += 1;
            (AgentId(self.last_id), Incarnation(1), None)
        };

        let name = spec.name.clone();
        cx.events.push(EventKind::AgentUp { agent: id, incarnation, node: spec.node, name });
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
            registered: profile.describes_runs().then_some(cx.at.civil),
            profile,
        });
        Ok(Outcome::Registered(id, incarnation))
    }

    /// Evicts the longest-retired agent if the table is full.
    fn evict_if_full(&mut self) -> Result<(), RequestError> {
        if self.records.len() < self.records_max {
            return Ok(());
        }
        let Some((_at, oldest)) = self.retired.get_min().copied() else {
            let what = "the agent registry".to_owned();
            return Err(RequestError::Busy { what, retry_after_ms: BUSY_RETRY_MS });
        };
        self.remove(oldest);
        Ok(())
    }

    pub(in crate::system) fn move_workers(
        &mut self,
        cx: &mut Ctx<'_>,
        moves: &[AgentMove],
        hosts: Hosts<'_>,
        drains: &Drains,
    ) -> Outcome {
        for &AgentMove { agent: id, incarnation, node } in moves {
            if let Some(agent) = self.get(id).cloned()
                && agent.incarnation == incarnation
                && (agent.is_detached(hosts.nodes, cx.level)
                    || agent.can_leave_for(node, drains, cx.level))
                && hosts.members.allows(node, &agent.spec.namespace)
                && let Some(target) = hosts.nodes.get(node).filter(|target| target.down.is_none())
            {
                let node_incarnation = target.incarnation;
                let spec = AgentSpec { node, node_incarnation, ..agent.spec.clone() };
                let name = spec.name.clone();
                self.store(Agent { spec, ..Agent::clone(&agent) });
                cx.events.push(EventKind::AgentUp { agent: id, incarnation, node, name });
            }
        }
        Outcome::Done
    }

    pub(in crate::system) fn set_capabilities(
        &mut self,
        cx: &mut Ctx<'_>,
        change: SetCapabilities,
    ) -> StepResult {
        let SetCapabilities { agent: id, incarnation, capabilities, version } = change;
        let agent = self.find_live(id, incarnation)?;
        let spec = AgentSpec { capabilities, ..agent.spec.clone() };
        check_agent(&spec)?;
        version.as_deref().map_or(Ok(()), check_version)?;

        let node = spec.node;
        let name = spec.name.clone();
        let mut agent = Agent { spec, ..Agent::clone(agent) };
        // A replica may have changed to a worker's source since the report, and then lists its versions.
        if let Some(version) = version
            && agent.profile.sources.is_empty()
            && agent.profile.version.as_ref() != Some(&version)
        {
            agent.profile.set_plugin_version(version);
            // Paused runs try a version that has come up since they began to fail.
            agent.registered = Some(cx.at.civil);
        }

        self.store(agent.with_inherited());
        cx.events.push(EventKind::AgentUp { agent: id, incarnation, node, name });
        Ok(Outcome::Done)
    }

    /// Changes the versions that a replica serves, without ending its incarnation.
    pub(in crate::system) fn set_versions(
        &mut self,
        cx: &mut Ctx<'_>,
        report: ReplicaVersions,
        with_joined_swarms: impl FnOnce(
            &Self,
            &AgentSpec,
            AgentOptions,
        ) -> Result<AgentOptions, RequestError>,
    ) -> Result<(), RequestError> {
        let ReplicaVersions { agent: id, incarnation, versions, slots, swarms } = report;
        let before = self.find_live(id, incarnation)?;
        check_sources(&before.options, &versions)?;

        let mut agent = Agent::clone(before);
        agent.spec.slots = slots;
        agent.options.queues = SourceVersion::all_queues(&versions);
        // A plugin lists no versions, and keeps the one that it has reported with its capabilities.
        let is_versioned_plugin =
            before.profile.sources.is_empty() && before.profile.checks_replay();
        if !(versions.is_empty() && is_versioned_plugin) {
            agent.profile = AgentProfile::of_sources(versions);
        }
        check_agent(&agent.spec)?;
        if let Some(swarms) = swarms {
            agent.options.swarms = swarms;
            agent.options = with_joined_swarms(self, &agent.spec, agent.options)?;
        }

        // Paused runs try a version that has come up since they began to fail.
        if agent.profile.version != before.profile.version {
            agent.registered = agent.profile.describes_runs().then_some(cx.at.civil);
        }

        let (node, name) = (agent.spec.node, agent.spec.name.clone());
        self.store(agent);
        cx.events.push(EventKind::AgentUp { agent: id, incarnation, node, name });
        Ok(())
    }

    fn find_live(&self, id: AgentId, incarnation: Incarnation) -> Result<&Agent, RequestError> {
        let agent = self.find(id)?;
        if agent.incarnation != incarnation || agent.retired.is_some() {
            return Err(RequestError::Conflict(format!(
                "incarnation {incarnation} of agent {id} has ended; register it again"
            )));
        }
        Ok(agent)
    }

    /// Retires an agent that left or crashed.
    pub(in crate::system) fn retire(
        &mut self,
        cx: &mut Ctx<'_>,
        retire: RetireAgent,
    ) -> StepResult {
        let RetireAgent { agent: id, incarnation, reason } = retire;
        let agent = Arc::clone(self.find(id)?);
        if agent.incarnation != incarnation {
            return Err(RequestError::Conflict(format!(
                "agent {id} is at incarnation {}, not {incarnation}",
                agent.incarnation
            )));
        }

        if agent.retired.is_none() {
            self.end_incarnation(cx, &agent, Loss::Released, clip(reason));
        } else if agent.is_fenced() {
            let retired = Some(Retired { at: cx.at.now, reason: clip(reason) });
            self.store(Agent { retired, ..Agent::clone(&agent) });
        }
        Ok(Outcome::Done)
    }

    /// Retires the agents that end with their node's incarnation.
    pub(in crate::system) fn retire_with_node(
        &mut self,
        cx: &mut Ctx<'_>,
        node: NodeId,
        reason: &str,
    ) {
        let may_move = cx.level >= FEATURE_LEVEL_MOVES;
        let mut ended: Vec<_> = self.with_tags(&[Tag::Node(node)]).cloned().collect();
        ended.retain(|agent| !may_move || agent.spec.hosted || agent.down.is_some());

        for agent in ended {
            self.end_incarnation(cx, &agent, Loss::Node, reason.to_owned());
        }
    }

    /// Retires a node's agents in the namespaces that the node may not use.
    pub(in crate::system) fn retire_disallowed(
        &mut self,
        cx: &mut Ctx<'_>,
        node: NodeId,
        members: &MemberList,
    ) {
        let mut ended: Vec<_> = self.with_tags(&[Tag::Node(node)]).cloned().collect();
        ended.retain(|agent| !members.allows(node, &agent.spec.namespace));

        for agent in ended {
            let reason = "its node was restricted to other namespaces".to_owned();
            self.end_incarnation(cx, &agent, Loss::Released, reason);
        }
    }

    pub(super) fn end_incarnation(
        &mut self,
        cx: &mut Ctx<'_>,
        agent: &Agent,
        loss: Loss,
        reason: String,
    ) {
        let retired = Some(Retired { at: cx.at.now, reason: reason.clone() });
        self.store(Agent { retired, ended: recordable(loss, cx.level), ..agent.clone() });

        let incarnation = agent.incarnation;
        cx.events.push(EventKind::AgentDown { agent: agent.id, incarnation, reason });
    }
}
