//! The failure policies of all scopes on one node.
//!
//! Each scope has circuit breakers of its own, so an ejection or an isolation keeps only that
//! scope's work from an agent. One namespace's policy therefore cannot affect another namespace.

use std::collections::VecDeque;

use quorate_types::{AgentId, AgentSpec, Digest, Requirements, Time};

use super::{FailureControl, FailureCounts, FailureEvent};
use crate::policy_loader::PolicySource;
use crate::scopes::{PerScope, ScopeId, ScopedVersions, Scopes};

/// One [`FailureControl`] for the cluster, and one for each scope.
#[derive(Debug)]
pub struct Failures {
    controls: PerScope<FailureControl>,
    scopes: Scopes,
    /// The counters and revisions of the scopes that have ended, so that the sums never decrease.
    ended: FailureCounts,
    ended_revisions: u64,
    /// The last events of those scopes.
    events: VecDeque<FailureEvent>,
}

impl From<FailureControl> for Failures {
    fn from(cluster: FailureControl) -> Self {
        Self {
            controls: PerScope::new(cluster),
            scopes: Scopes::default(),
            ended: FailureCounts::default(),
            ended_revisions: 0,
            events: VecDeque::new(),
        }
    }
}

impl Failures {
    /// The control of the whole cluster, which alone assesses silent nodes and agents.
    pub const fn cluster(&self) -> &FailureControl {
        &self.controls.cluster
    }

    /// Like [`Self::cluster`].
    pub const fn cluster_mut(&mut self) -> &mut FailureControl {
        &mut self.controls.cluster
    }

    /// The scope that serves this work.
    pub fn scope_of(&self, wanted: &Requirements) -> ScopeId {
        self.scopes.id_for(wanted)
    }

    /// The control that serves this work.
    pub fn of(&self, wanted: &Requirements) -> &FailureControl {
        self.get(self.scope_of(wanted)).unwrap_or(self.cluster())
    }

    /// A scope's control, unless the scope has ended.
    pub fn get(&self, scope: ScopeId) -> Option<&FailureControl> {
        self.controls.get(scope)
    }

    /// The control for an attempt that started in this scope, even if the scope has ended.
    pub fn in_scope(&mut self, scope: ScopeId) -> &mut FailureControl {
        self.controls.get_or_cluster(scope)
    }

    /// Opens the policies of new scopes, switches the others, and closes the breakers of those that
    /// have ended.
    pub fn set_scopes(&mut self, now: Time, scopes: &Scopes, seed: u64, source: &dyn PolicySource) {
        if *scopes == self.scopes {
            return;
        }

        // Otherwise even a shadow would return work to the agents that are ejected now.
        let ejections = self.cluster().outliers.inherited(now);
        let update = |ScopedVersions { versions, .. }: &ScopedVersions, control: Option<_>| {
            let open = || FailureControl {
                outliers: ejections.inherited(now),
                ..FailureControl::new(versions.active.clone(), seed, source)
            };
            let mut control = control.unwrap_or_else(open);
            control.set_versions(now, versions, source);
            control
        };
        for mut control in self.controls.sync(scopes, update) {
            control.revoke(|_epoch| true);
            self.events.extend(std::iter::from_fn(|| control.poll_event()));
            self.ended = self.ended.plus(control.counts());
            self.ended_revisions += control.revision();
        }

        // Work may have moved to a scope with other ejections.
        self.ended_revisions += 1;
        self.scopes = scopes.clone();
    }

    /// Reopens the active versions of a component that has arrived to replace its fallback.
    pub fn reopen(&mut self, now: Time, digest: Digest, source: &dyn PolicySource) {
        let users = self.controls.values_mut().filter(|it| it.active().digest == digest);
        users.for_each(|control| control.reopen(now, source));
    }

    /// Closes the half-open breakers that would never get a probe, because the agent is gone or
    /// another scope has all of its work. `active` looks up an agent that is not gone.
    pub fn retain_agents<'a>(
        &mut self,
        now: Time,
        active: impl Fn(AgentId) -> Option<&'a AgentSpec>,
    ) {
        let ids = self.scopes.iter().map(|scope| scope.id);
        for id in ids.chain([ScopeId::CLUSTER]) {
            let serves = |spec| self.scopes.serving(spec).any(|scope| scope == id);
            let is_present = |agent| active(agent).is_some_and(serves);
            self.controls.get_or_cluster(id).retain_agents(now, is_present);
        }
    }

    /// A number that increases whenever the excluded agents of any pool may change.
    pub fn revision(&self) -> u64 {
        self.ended_revisions + self.controls.values().map(FailureControl::revision).sum::<u64>()
    }

    /// Whether the agent's breaker is half-open in any scope.
    pub fn is_probing(&self, now: Time, agent: AgentId) -> bool {
        self.controls.values().any(|control| control.restricts() && control.is_probing(now, agent))
    }

    /// Whether one of the agent's scopes keeps work from it.
    pub fn is_ejected(&self, now: Time, agent: AgentId, spec: &AgentSpec) -> bool {
        let mut controls = self.scopes.serving(spec).filter_map(|scope| self.get(scope));
        controls.any(|control| control.is_ejected(now, agent, spec.node))
    }

    /// The agents whose breaker is open or half-open. An agent appears once for each such scope.
    pub fn ejected(&self) -> impl Iterator<Item = AgentId> {
        self.controls.values().flat_map(FailureControl::ejected)
    }

    /// The time at which `tick` must next be called.
    pub fn poll_timeout(&self) -> Option<Time> {
        self.controls.values().filter_map(FailureControl::poll_timeout).min()
    }

    /// Runs the due timers of every scope.
    pub fn tick(&mut self, now: Time) {
        self.controls.values_mut().for_each(|control| control.tick(now));
    }

    /// Returns the next event. Call until it returns `None`, in every step.
    pub fn poll_event(&mut self) -> Option<FailureEvent> {
        let ended = self.events.pop_front();
        ended.or_else(|| self.controls.values_mut().find_map(FailureControl::poll_event))
    }

    /// The counters and gauges, summed over all scopes.
    pub fn counts(&self) -> FailureCounts {
        self.controls.values().map(FailureControl::counts).fold(self.ended, FailureCounts::plus)
    }
}

impl FailureCounts {
    const fn plus(self, other: Self) -> Self {
        Self {
            decisions: self.decisions + other.decisions,
            faults: self.faults + other.faults,
            overruled: self.overruled + other.overruled,
            breakers_opened: self.breakers_opened + other.breakers_opened,
            probes: self.probes + other.probes,
            breakers_open: self.breakers_open + other.breakers_open,
            nodes_isolated: self.nodes_isolated + other.nodes_isolated,
        }
    }
}
