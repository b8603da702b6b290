//! Registration, upgrade and restart of hosted agents.
//!
//! An agent registers once its version is compiled, its component is trusted, and the agent before
//! it in its supervision group is registered. A new version keeps the agent's incarnation, and
//! only reports its new capabilities.
//!
//! Retirement reasons and denials go into the log, so their wording is replicated state.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_ledger::{Agent, REPLICA_STOPPED};
use quorate_types::agent::{AgentOptions, Registration};
use quorate_types::deployment::{DeploymentRequest, SourceVersion};
use quorate_types::error::stored;
use quorate_types::plugin::SignatureStatus;
use quorate_types::{AgentSpec, CapabilitySet, Digest, Reply, Request, Time};

use super::HostedAgents;
use super::supervision::{CrashCause, Restart, Supervision};
use crate::agents::{RETRY_DELAY, permanent};
use crate::context::{Ctx, INTERNAL_TIMEOUT};
use crate::frame::{OpResult, Operation, OperationError, Response, unexpected};
use crate::io::{KernelConfig, WorkResult};
use crate::message::{Purpose, Target, ToCluster};

const TRUST_CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// The pause before a replica whose registration was rejected tries again.
const REJECTION_DELAY: Duration = Duration::from_secs(2);
const UNSIGNED: &str = "nobody has signed it: `quorate plugin sign FILE --version 1.0.0` does, or \
                        let this node take any with `unsigned = true` under [plugins]";

/// Lifecycle state by agent index.
#[derive(Debug, Default)]
pub(super) struct Lifecycle {
    supervision: Supervision,
    register_at: BTreeMap<usize, Time>,
    /// Agents that crashed too often, and the end of their pause.
    suspended: BTreeMap<usize, Time>,
    /// Untrusted agents, and the reason last logged.
    denied: BTreeMap<usize, String>,
    /// Agents that register once the version in their slot is compiled.
    awaiting_version: BTreeSet<usize>,
    /// Agents that wait for a primary or a release, and the reason last logged.
    waiting: BTreeMap<usize, &'static str>,
    /// Reports that the log has not accepted yet, and when to retry each.
    unreported: Vec<(Time, Operation)>,
}

impl Lifecycle {
    pub(super) fn new(config: &KernelConfig) -> Self {
        let supervision = Supervision::new(config.agents.len(), &config.supervisors);
        Self { supervision, ..Self::default() }
    }

    pub(super) fn poll_timeout(&self) -> Option<Time> {
        self.register_at.values().chain(self.unreported.iter().map(|(at, _)| at)).min().copied()
    }

    pub(super) fn cancel_registrations(&mut self) {
        self.register_at.clear();
    }

    pub(super) fn add(&mut self, index: usize) {
        self.supervision.add(index);
    }

    /// Ends an agent's pause after crashes, and returns whether there was one.
    pub(super) fn resume(&mut self, index: usize) -> bool {
        self.suspended.remove(&index).is_some()
    }

    pub(super) fn remove(&mut self, index: usize) {
        self.supervision.remove(index);
        self.register_at.remove(&index);
        self.suspended.remove(&index);
        self.waiting.remove(&index);
    }
}

impl HostedAgents {
    pub(super) fn register(&mut self, cx: &mut Ctx<'_>, index: usize) {
        if self.node_incarnation.is_some()
            && !self.table.is_registered(index)
            && !self.stopping.contains_key(&index)
            && self.may_start(cx, index)
            && self.has_prerequisites(cx, index)
        {
            self.send_registration(cx, index);
        }
    }

    fn send_registration(&self, cx: &mut Ctx<'_>, index: usize) {
        let Some(node_incarnation) = self.node_incarnation else { return };
        let Some(local) = self.local(cx.config, index) else { return };
        let spec = AgentSpec {
            namespace: local.namespace.clone(),
            name: local.name.clone(),
            node: cx.config.node,
            node_incarnation,
            capabilities: self.versions.capabilities(cx.config, index),
            slots: local.slots,
            hosted: true,
        };
        let options = AgentOptions {
            deployment: local.deployment.clone(),
            swarms: local.swarms.clone(),
            queues: SourceVersion::all_queues(&local.profile.sources),
            ..AgentOptions::default()
        };
        let mut profile = local.profile.clone();
        if profile.sources.is_empty() {
            profile.version = None;
            if let Some(version) = self.plugin_version(cx, index) {
                profile.set_plugin_version(version);
            }
        }
        // A deployment may serve fewer capabilities than its source has handlers for.
        for names in [&mut profile.pausing].into_iter().chain(&mut profile.failing) {
            names.retain(|name| spec.capabilities.names().contains(name));
        }

        let standby_for = local.standby_for.clone();
        let plugin = Some(local.plugin.clone());
        let request =
            Request::RegisterAgent(Registration { spec, standby_for, plugin, options, profile });
        cx.request(Purpose::RegisterAgent(index), Target::SYSTEM, request, INTERNAL_TIMEOUT);
    }

    /// Returns false if the cluster lacks something that the agent needs, and arranges another
    /// attempt.
    fn has_prerequisites(&mut self, cx: &Ctx<'_>, index: usize) -> bool {
        let Some(local) = self.local(cx.config, index) else { return false };
        let named = |name| cx.view.system().agent_named(&local.namespace, name);
        // A stored record can lack the plugin, which names the primary's keys, until its node restarts.
        let is_complete =
            |one: &Agent| !one.spec.hosted || one.plugin.is_some() || one.retired.is_some();
        let is_known = |primary| {
            named(primary).is_some_and(is_complete)
                || named(&local.name).is_some_and(|own| own.role.is_some())
        };
        let reason = if local.release.is_some() && self.versions.current(index) == Digest::default()
        {
            "the cluster does not store this version of its plugin; run: quorate plugin push FILE"
        } else if !local.standby_for.as_deref().is_none_or(is_known) {
            "no agent with its primary's name is registered in its namespace"
        } else {
            self.lifecycle.waiting.remove(&index);
            return true;
        };
        let (agent, primary) = (local.name.clone(), local.standby_for.clone());
        if self.lifecycle.waiting.insert(index, reason) != Some(reason) {
            tracing::warn!(agent, primary, reason, "an agent waits to register");
        }
        self.lifecycle.register_at.insert(index, cx.now.mono + RETRY_DELAY);
        false
    }

    /// Whether an agent may register now. If not, arranges another attempt for when it may.
    fn may_start(&mut self, cx: &mut Ctx<'_>, index: usize) -> bool {
        let lifecycle = &mut self.lifecycle;
        if let Some(until) = lifecycle.suspended.get(&index).filter(|until| **until > cx.now.mono) {
            lifecycle.register_at.insert(index, *until);
            return false;
        }
        lifecycle.suspended.remove(&index);
        if lifecycle.supervision.predecessor(index).is_some_and(|at| !self.table.is_registered(at))
        {
            return false;
        }
        if self.versions.desired(cx, index) != self.versions.current(index) {
            lifecycle.awaiting_version.insert(index);
            self.sync_versions(cx);
            return false;
        }
        let Some(reason) = self.distrust_reason(cx, index) else {
            self.lifecycle.denied.remove(&index);
            return true;
        };
        if self.lifecycle.denied.get(&index) != Some(&reason) {
            let agent = self.name_of(cx.config, index);
            tracing::error!(agent, reason, "not starting an untrusted agent from the config file");
            cx.report_denial(&agent, reason.clone());
            self.lifecycle.denied.insert(index, reason);
        }
        self.lifecycle.register_at.insert(index, cx.now.mono + TRUST_CHECK_INTERVAL);
        false
    }

    /// The reason not to run the component from the config file, if that is the current version.
    fn distrust_reason(&self, cx: &Ctx<'_>, index: usize) -> Option<String> {
        if self.versions.current(index) != Digest::default() {
            return None;
        }
        match &cx.config.agents.get(index)?.signature {
            SignatureStatus::NotRequired => None,
            SignatureStatus::Signed(manifest) => {
                cx.view.system().trust().check_publisher(manifest).err()
            }
            SignatureStatus::Missing => Some(UNSIGNED.to_owned()),
        }
    }

    pub(in crate::agents) fn on_registered(
        &mut self,
        cx: &mut Ctx<'_>,
        index: usize,
        sent: &Operation,
        result: OpResult,
    ) {
        let registration = result.and_then(|response| {
            if let Response::Api(reply) = &response
                && let Reply::Registered(agent, incarnation) = **reply
            {
                return Ok((agent, incarnation));
            }
            Err(OperationError::Refused(unexpected(&response)))
        });
        let (agent, incarnation) = match registration {
            Ok(registration) => registration,
            Err(error) => return self.on_registration_failed(cx, index, &error),
        };
        let Some(weight) = self.local(cx.config, index).map(|local| local.weight) else {
            // The replica was removed while its registration was in flight.
            let reason = REPLICA_STOPPED.to_owned();
            return cx.report(Request::Retire { agent, incarnation, reason });
        };
        // Replies to concurrent registrations may arrive in either order.
        if self.table.registration(index).is_none_or(|known| known < (agent, incarnation)) {
            self.table.register(index, agent, incarnation);
        }
        cx.post(ToCluster::PublishWeight(agent, weight));
        // The version may have changed while the registration was in flight.
        if let Some(Request::RegisterAgent(Registration { spec, .. })) = sent.as_request() {
            self.report_capabilities(cx, index, &spec.capabilities);
            self.register(cx, index);
        }
        self.sync_agent(cx, index);
        self.start_leases_of(cx, index);
        for next in self.lifecycle.supervision.group_of(index) {
            if self.lifecycle.supervision.predecessor(next) == Some(index) {
                self.register(cx, next);
            }
        }
    }

    fn on_registration_failed(&mut self, cx: &Ctx<'_>, index: usize, error: &OperationError) {
        let Some(local) = self.local(cx.config, index) else { return };
        let (agent, is_replica) = (&local.name, local.deployment.is_some());
        let delay = if let Some(reason) = permanent(error) {
            if is_replica && stored::is_not_placed(&reason.to_string()) {
                tracing::debug!(agent, "a replica was moved or removed before it registered");
            } else {
                // The spec is invalid, or another incarnation of this node or of the agent won.
                tracing::error!(agent, %reason, "agent registration was rejected");
            }
            is_replica.then_some(REJECTION_DELAY)
        } else {
            tracing::debug!(agent, ?error, "agent registration failed; retrying");
            Some(RETRY_DELAY)
        };
        if let Some(delay) = delay {
            self.lifecycle.register_at.insert(index, cx.now.mono + delay);
        }
    }

    /// Follows the ledger's record of one registered agent.
    pub(super) fn sync_agent(&mut self, cx: &mut Ctx<'_>, index: usize) {
        let Some((agent, known)) = self.table.registration(index) else { return };
        let (Some(own), Some(record)) = (self.node_incarnation, cx.view.agent(agent)) else {
            return;
        };
        let (spec, incarnation) = (&record.spec, record.incarnation);
        let is_ours = spec.hosted && spec.node == cx.config.node && spec.node_incarnation == own;
        let is_live = is_ours && record.retired.is_none();
        if is_live && incarnation > known {
            // A resent registration can commit twice, with a new incarnation each time, and the
            // response that arrives may be the first.
            tracing::info!(%agent, %incarnation, "a hosted agent was registered more than once");
            self.table.register(index, agent, incarnation);
            self.start_leases_of(cx, index);
        } else if !is_live && incarnation >= known && index >= cx.config.agents.len() {
            // A replica that was deregistered returns, unless its placement has ended by then.
            self.table.unregister(index);
            self.lifecycle.register_at.insert(index, cx.now.mono + RETRY_DELAY);
        }
        self.sync_role(cx, index);
    }

    /// Brings a fenced primary back as the standby.
    fn sync_role(&mut self, cx: &mut Ctx<'_>, index: usize) {
        let Some((agent, incarnation)) = self.table.registration(index) else { return };
        let record = cx.view.agent(agent).filter(|record| record.incarnation == incarnation);

        let is_replaced = record.is_some_and(|it| it.retired.is_some() && it.is_standby());
        if is_replaced && self.table.unregister(index).is_some() {
            tracing::info!(%agent, "a hosted agent was replaced; registering it as the standby");
            self.register(cx, index);
        }
    }

    /// Switches each agent to the version in its slot, or starts to fetch that version.
    pub(crate) fn sync_versions(&mut self, cx: &mut Ctx<'_>) {
        for index in 0..cx.config.agents.len() {
            let desired = self.versions.desired(cx, index);
            if desired == self.versions.current(index) {
                if self.lifecycle.awaiting_version.remove(&index) {
                    self.register(cx, index);
                }
                continue;
            }
            let Some(previous) = self.versions.switch(cx.config, index, desired) else {
                self.versions.fetch(cx, index, desired);
                continue;
            };
            self.lifecycle.awaiting_version.remove(&index);
            tracing::info!(agent = index, version = %desired.short(), "agent version activated");
            match self.distrust_reason(cx, index) {
                // The slot was rolled back to an untrusted component from the config file.
                Some(reason) => self.retire(cx, index, reason),
                None => self.report_capabilities(cx, index, &previous),
            }
            // The new version may fix the crashes, so the group's suspension ends.
            for member in self.lifecycle.supervision.group_of(index) {
                self.lifecycle.suspended.remove(&member);
                self.register(cx, member);
            }
        }
        self.versions.cancel_obsolete_fetches(cx);
    }

    /// Reports a result to the agent's supervisor, which may restart the agent or its group.
    pub(super) fn supervise(
        &mut self,
        cx: &mut Ctx<'_>,
        index: usize,
        cause: CrashCause,
        result: &WorkResult,
    ) {
        // Results of a retired incarnation do not count against the next.
        if !self.table.is_registered(index) {
            return;
        }
        let supervision = &mut self.lifecycle.supervision;
        let message = match result {
            Ok(_output) => return supervision.on_success(index),
            Err(fault) if !fault.crashed => return,
            Err(fault) => &fault.message,
        };
        let Some(Restart { agents, pause }) = supervision.on_crash(cx.now.mono, index, cause)
        else {
            return;
        };
        let next = format!("it comes back in {} s, or with another version", pause.as_secs());
        let name = self.name_of(cx.config, index);
        for agent in agents {
            let reason = if agent == index {
                format!("it crashed again and again, the last time with: {message}; {next}")
            } else {
                format!("`{name}` of its group crashed again and again; {next}")
            };
            self.retire(cx, agent, reason);
            self.lifecycle.suspended.insert(agent, cx.now.mono + pause);
            self.lifecycle.register_at.insert(agent, cx.now.mono + pause);
        }
    }

    fn retire(&mut self, cx: &mut Ctx<'_>, index: usize, reason: String) {
        let Some((agent, incarnation)) = self.table.unregister(index) else { return };
        tracing::warn!(%agent, reason, "retiring a hosted agent");
        cx.report(Request::Retire { agent, incarnation, reason });
    }

    /// Updates the log if an agent's capabilities differ from `logged`, or its version has changed.
    pub(super) fn report_capabilities(
        &mut self,
        cx: &mut Ctx<'_>,
        index: usize,
        logged: &CapabilitySet,
    ) {
        let capabilities = self.versions.capabilities(cx.config, index);
        let Some((agent, incarnation)) = self.table.registration(index) else { return };
        if capabilities != *logged {
            cx.report(Request::SetCapabilities { agent, incarnation, capabilities, version: None });
        }
        self.report_plugin_version(cx, index);
    }

    pub(in crate::agents) fn on_reported(
        &mut self,
        cx: &Ctx<'_>,
        sent: Operation,
        result: OpResult,
    ) {
        if let Some(Request::Deployment(DeploymentRequest::ReportVersions(report))) =
            sent.as_request()
            && result.is_ok()
        {
            self.on_versions_reported(report);
        }
        // These requests are made again for as long as their cause lasts.
        if matches!(
            sent.as_request(),
            Some(Request::SetLiveness(_) | Request::Promote(..) | Request::Deployment(_))
        ) {
            return;
        }
        // A permanent error means that the incarnation has already ended or been replaced.
        let retryable = result.is_err_and(|error| permanent(&error).is_none());
        // A plugin's version is reported again at each heartbeat.
        let has_version =
            matches!(sent.as_request(), Some(Request::SetCapabilities { version: Some(_), .. }));
        // Of two concurrent capability reports, the older may have committed last.
        if (retryable && !has_version) || self.stale_report(cx, &sent).is_some() {
            self.lifecycle.unreported.push((cx.now.mono + RETRY_DELAY, sent));
        }
    }

    /// The agent and the capabilities in a report, if the agent's capabilities have changed since.
    fn stale_report(&self, cx: &Ctx<'_>, report: &Operation) -> Option<(usize, CapabilitySet)> {
        let Request::SetCapabilities { agent, incarnation, capabilities, .. } =
            report.as_request()?
        else {
            return None;
        };
        let index = self.table.index_of(*agent, *incarnation)?;
        let is_outdated = *capabilities != self.versions.capabilities(cx.config, index);
        is_outdated.then(|| (index, capabilities.clone()))
    }

    pub(super) fn tick_lifecycle(&mut self, cx: &mut Ctx<'_>) {
        let now = cx.now.mono;
        let due = self.lifecycle.register_at.iter().filter(|(_index, at)| **at <= now);
        for index in due.map(|(index, _at)| *index).collect::<Vec<_>>() {
            self.lifecycle.register_at.remove(&index);
            self.register(cx, index);
            self.sync_role(cx, index);
        }
        let reports: Vec<_> =
            self.lifecycle.unreported.extract_if(.., |(at, _)| *at <= now).collect();
        let is_fetch_due = self.versions.poll_timeout().is_some_and(|at| at <= now);
        for (_at, report) in reports {
            if let Some((index, logged)) = self.stale_report(cx, &report) {
                self.report_capabilities(cx, index, &logged);
                self.register(cx, index);
            } else {
                cx.report(report);
            }
        }
        if is_fetch_due {
            self.sync_versions(cx);
        }
    }

    fn name_of(&self, config: &KernelConfig, index: usize) -> String {
        self.local(config, index).map(|agent| agent.name.clone()).unwrap_or_default()
    }

    #[cfg(test)]
    pub(crate) fn set_supervisor(&mut self, agents: usize, supervisor: crate::io::Supervisor) {
        self.lifecycle.supervision = Supervision::new(agents, &[supervisor]);
    }
}
