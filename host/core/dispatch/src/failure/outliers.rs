//! The agents and nodes that the failure policy has taken out of service on this node.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_policy::failure::breakers::{BreakerState, Breakers};
use quorate_policy::failure::guard::Decision;
use quorate_policy::failure::{Cause, Ejection};
use quorate_types::{AgentId, NodeId, PolicyEpoch, Time};

use super::instances::Author;
use super::{Events, FailedAttempt, FailureCounts, FailureEvent, Member};

const EJECTION_REFUSED: &str = "at most half of a pool is ejected, and never its last agent";
const ISOLATION_REFUSED: &str = "at most half of a pool's nodes are isolated, and never its last";
/// A crash counts as a repetition for this long after an agent's first.
const CRASH_MEMORY: Duration = Duration::from_secs(600);

#[derive(Debug, Default)]
pub(super) struct Outliers {
    agents: Breakers,
    nodes: Breakers,
    /// The version behind each entry of `agents` and of `nodes`, which bound these maps.
    ejected_by: BTreeMap<AgentId, PolicyEpoch>,
    isolated_by: BTreeMap<NodeId, PolicyEpoch>,
    /// The time of each agent's first crash. A new entry evicts those older than [`CRASH_MEMORY`].
    first_crashes: BTreeMap<AgentId, Time>,
    revision: u64,
    opened: u64,
    probes: u64,
    pub(super) events: Events,
}

impl Outliers {
    /// Copies the open breakers and the isolations. A probe's result would not reach the copy.
    pub(super) fn inherited(&self, now: Time) -> Self {
        let mut copy = Self {
            agents: self.agents.clone(),
            nodes: self.nodes.clone(),
            ejected_by: self.ejected_by.clone(),
            isolated_by: self.isolated_by.clone(),
            ..Self::default()
        };
        copy.release(|agent, _epoch| agent.is_some_and(|agent| self.is_probing(now, agent)));
        copy.events.clear();
        copy
    }

    /// Ejects, isolates and promotes as `decision` says. Removes from it what had no effect, and
    /// returns the reason if a guard rail was the cause.
    pub(super) fn enforce(
        &mut self,
        now: Time,
        failed: &FailedAttempt<'_>,
        decision: &mut Decision,
        by: &Author,
    ) -> Option<&'static str> {
        let (&FailedAttempt { agent, node, pool, probe, .. }, epoch) = (failed, by.epoch);
        let (now_ms, mut refused) = (now.as_millis(), None);
        // The failed agent may already have left the pool.
        let ids = |id: fn(&Member) -> u64| {
            let all: BTreeSet<u64> = pool().iter().chain([&(agent, node)]).map(id).collect();
            all.into_iter().collect::<Vec<_>>()
        };
        if probe {
            self.probe_ended(now, agent, false);
        }
        // The policy sees a failure for each attempt that a crash ends, so it is not at fault.
        if self.is_first_crash(now, failed) && !probe {
            decision.eject = None;
        }
        if let Some(ejection) = decision.eject {
            if self.agents.eject(now_ms, agent.0, ejection, &ids(|member| member.0.0)) {
                self.ejected_by.insert(agent, epoch);
                self.opened += 1;
                let (duration_ms, policy) = (ejection.duration_ms, by.name.clone());
                self.changed(FailureEvent::BreakerOpened { agent, duration_ms, policy, epoch });
            } else if self.agents.state(now_ms, agent.0) != BreakerState::Open {
                (decision.eject, refused) = (None, Some(EJECTION_REFUSED));
            }
        }
        // An agent must not stay half-open for good: it would attract work as probes.
        if probe && decision.eject.is_none() && self.is_probing(now, agent) {
            self.release(|other, _epoch| other == Some(agent));
        }
        if let Some(duration_ms) = decision.isolate_ms {
            let isolation = Ejection::timed(duration_ms);
            if self.nodes.eject(now_ms, node.0, isolation, &ids(|member| member.1.0)) {
                self.isolated_by.insert(node, epoch);
                let policy = by.name.clone();
                self.changed(FailureEvent::NodeIsolated { node, duration_ms, policy, epoch });
            } else if self.nodes.state(now_ms, node.0) != BreakerState::Open {
                (decision.isolate_ms, refused) = (None, Some(ISOLATION_REFUSED));
            }
        }
        if decision.promote {
            let event = FailureEvent::Promote { agent, policy: by.name.clone(), epoch };
            if !self.events.contains(&event) {
                self.events.push_back(event);
            }
        }
        refused
    }

    /// Notes a crash. Returns whether the attempt was already running at its agent's first crash.
    fn is_first_crash(&mut self, now: Time, failed: &FailedAttempt<'_>) -> bool {
        if failed.cause != Cause::Crashed {
            return false;
        }
        let is_recent = |at: &Time| now < *at + CRASH_MEMORY;
        if !self.first_crashes.get(&failed.agent).is_some_and(is_recent) {
            self.first_crashes.retain(|_agent, at| is_recent(at));
        }
        failed.started_at < *self.first_crashes.entry(failed.agent).or_insert(now)
    }

    fn changed(&mut self, event: FailureEvent) {
        if let FailureEvent::BreakerClosed { agent } = &event {
            self.ejected_by.remove(agent);
        } else if let FailureEvent::NodeRestored { node } = &event {
            self.isolated_by.remove(node);
        }
        self.revision += 1;
        self.events.push_back(event);
    }

    /// Ends each ejection or isolation for which `ends`, given its agent and author, returns true.
    pub(super) fn release(&mut self, ends: impl Fn(Option<AgentId>, PolicyEpoch) -> bool) {
        for (agent, epoch) in self.ejected_by.clone() {
            if ends(Some(agent), epoch) {
                self.agents.forget(agent.0);
                self.changed(FailureEvent::BreakerClosed { agent });
            }
        }
        for (node, epoch) in self.isolated_by.clone() {
            if ends(None, epoch) {
                self.nodes.forget(node.0);
                self.changed(FailureEvent::NodeRestored { node });
            }
        }
    }

    pub(super) fn started(&mut self, now: Time, agent: AgentId) -> bool {
        let is_probe = self.agents.started(now.as_millis(), agent.0);
        self.probes += u64::from(is_probe);
        self.revision += u64::from(is_probe);
        is_probe
    }

    pub(super) fn probe_ended(&mut self, now: Time, agent: AgentId, succeeded: bool) {
        self.revision += 1;
        if self.agents.probe_ended(now.as_millis(), agent.0, succeeded) {
            self.changed(FailureEvent::BreakerClosed { agent });
        }
    }

    pub(super) fn restricts(&self) -> bool {
        !self.agents.is_empty() || !self.nodes.is_empty()
    }

    pub(super) const fn revision(&self) -> u64 {
        self.revision
    }

    /// Ejected agents and those of isolated nodes share one limit: half of the pool.
    pub(super) fn excluded(&self, now: Time, pool: &[Member]) -> BTreeSet<AgentId> {
        let ids: Vec<u64> = pool.iter().map(|(agent, _node)| agent.0).collect();
        let ejected = self.agents.excluded(now.as_millis(), &ids);
        let mut excluded: BTreeSet<AgentId> = ejected.into_iter().map(AgentId).collect();
        for (agent, node) in pool {
            if excluded.len() < pool.len() / 2 && self.is_isolated(now, *node) {
                excluded.insert(*agent);
            }
        }
        excluded
    }

    fn is_isolated(&self, now: Time, node: NodeId) -> bool {
        self.nodes.state(now.as_millis(), node.0) == BreakerState::Open
    }

    pub(super) fn is_probing(&self, now: Time, agent: AgentId) -> bool {
        self.agents.state(now.as_millis(), agent.0) == BreakerState::HalfOpen
    }

    pub(super) fn is_ejected(&self, now: Time, (agent, node): Member) -> bool {
        self.agents.state(now.as_millis(), agent.0) != BreakerState::Closed
            || self.is_isolated(now, node)
    }

    pub(super) fn ejected(&self) -> impl Iterator<Item = AgentId> {
        self.ejected_by.keys().copied()
    }

    pub(super) fn poll_timeout(&self) -> Option<Time> {
        let due = self.agents.next_change_ms().into_iter().chain(self.nodes.next_change_ms());
        due.min().map(Time::from_millis)
    }

    pub(super) fn tick(&mut self, now: Time) {
        for (agent, state) in self.agents.expire(now.as_millis()) {
            let agent = AgentId(agent);
            self.changed(if state == BreakerState::Closed {
                FailureEvent::BreakerClosed { agent }
            } else {
                FailureEvent::BreakerHalfOpen { agent }
            });
        }
        for (node, _closed) in self.nodes.expire(now.as_millis()) {
            self.changed(FailureEvent::NodeRestored { node: NodeId(node) });
        }
    }

    pub(super) fn counts(&self) -> FailureCounts {
        let count = |entries: usize| u64::try_from(entries).unwrap_or(u64::MAX);
        FailureCounts {
            breakers_opened: self.opened,
            probes: self.probes,
            breakers_open: count(self.ejected_by.len()),
            nodes_isolated: count(self.isolated_by.len()),
            ..FailureCounts::default()
        }
    }
}
