//! Failure handling on one node: asks the failure policy, and enforces the guard rails.
//!
//! The policy decides, and the [`FailureControl`] carries out the decisions that concern more than
//! one attempt: ejection, isolation and promotion. The owner of the attempt, a call's routing node
//! or a task's shard leader, carries out the retry. Successes are only counted here, and reach the
//! policy in batches.

mod instances;
mod outliers;
mod records;
mod scoped;

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use quorate_policy::Snapshot;
use quorate_policy::failure::guard::{Next, Verdict};
use quorate_policy::failure::{Action, Cause, DEFAULT, Failure, HeartbeatStats, Work};
use quorate_types::replay::FailureDecision;
use quorate_types::{AgentId, CallId, NodeId, PolicyEpoch, TaskId, Time};

use self::instances::Instances;
use self::outliers::Outliers;
use self::records::Records;
pub use self::scoped::Failures;
use crate::policy_loader::{PolicyRef, PolicySource};
use crate::version_stats::StatsByVersion;
use crate::versions::Versions;

/// An agent and its node. A pool lists the live agents that can do some work, busy or not.
pub type Member = (AgentId, NodeId);

/// The work that an attempt belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Subject {
    /// A call that this node routes.
    Call(CallId),
    /// A task of a shard that this node leads.
    Task(TaskId),
}

/// A failed attempt of a call or task.
#[derive(Clone, Copy)]
pub struct FailedAttempt<'a> {
    /// The call or task.
    pub subject: Subject,
    /// The agent that was tried.
    pub agent: AgentId,
    /// The agent's node.
    pub node: NodeId,
    /// The cause of the failure.
    pub cause: Cause,
    /// The time at which the attempt was sent to the agent.
    pub started_at: Time,
    /// The attempt number, from 1.
    pub attempt: u32,
    /// The attempt limit.
    pub attempts_max: u32,
    /// The time until the deadline, if the work has one.
    pub left: Option<Duration>,
    /// Whether the work is safe to run twice.
    pub repeatable: bool,
    /// Whether the attempt was a probe, as [`FailureControl::started`] returned.
    pub probe: bool,
    /// Lists the agents that can do this work. Only an ejection or an isolation needs them.
    pub pool: &'a dyn Fn() -> Vec<Member>,
}

/// The part of a decision that the owner of the attempt must carry out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Planned {
    /// Whether to retry, and when.
    pub next: Next,
    /// The part of the retry delay during which an attempt in flight may still succeed.
    pub wait_ms: u32,
    /// The name of the version that decided.
    pub policy: String,
    /// The epoch of that version.
    pub epoch: PolicyEpoch,
    /// Whether the version's native fallback answered.
    pub fallback: bool,
    /// The plan as the policy returned it, before the guard rails.
    pub actions: Vec<Action>,
    /// The decision in words.
    pub summary: String,
}

/// A change that other subsystems must act on or report.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FailureEvent {
    /// The policy ejected an agent.
    BreakerOpened {
        /// The agent.
        agent: AgentId,
        /// The time until the first probe.
        duration_ms: u32,
        /// The name of the version that decided.
        policy: String,
        /// The epoch of that version.
        epoch: PolicyEpoch,
    },
    /// An ejected agent now gets probes.
    BreakerHalfOpen {
        /// The agent.
        agent: AgentId,
    },
    /// An ejected agent gets work as usual again.
    BreakerClosed {
        /// The agent.
        agent: AgentId,
    },
    /// The policy stopped sending work to a node's agents.
    NodeIsolated {
        /// The node.
        node: NodeId,
        /// The length of the isolation.
        duration_ms: u32,
        /// The name of the version that decided.
        policy: String,
        /// The epoch of that version.
        epoch: PolicyEpoch,
    },
    /// A node's isolation ended.
    NodeRestored {
        /// The node.
        node: NodeId,
    },
    /// The policy asks to replace an agent with its standby. The agent may have none.
    Promote {
        /// The primary.
        agent: AgentId,
        /// The name of the version that decided.
        policy: String,
        /// The epoch of that version.
        epoch: PolicyEpoch,
    },
    /// A version trapped, or a guard rail overruled it. The rate of these events is limited.
    PolicyFault {
        /// The version's name.
        policy: String,
        /// The version's epoch.
        epoch: PolicyEpoch,
        /// The fault, in words.
        reason: String,
    },
}

/// The handler's counters since the node started, and its gauges.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FailureCounts {
    /// Failed attempts that the policy decided on.
    pub decisions: u64,
    /// Questions that the native fallback answered because the component had failed.
    pub faults: u64,
    /// Answers that a guard rail changed, except refused ejections of the default policy.
    pub overruled: u64,
    /// Ejections.
    pub breakers_opened: u64,
    /// Attempts sent as probes.
    pub probes: u64,
    /// Agents whose breaker is open or half-open now.
    pub breakers_open: u64,
    /// Nodes that are isolated now.
    pub nodes_isolated: u64,
}

/// The failure policy of one node, with the circuit breakers that it controls.
pub struct FailureControl {
    instances: Instances,
    outliers: Outliers,
    records: Records,
}

impl std::fmt::Debug for FailureControl {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("FailureControl").field("active", self.active()).finish_non_exhaustive()
    }
}

impl FailureControl {
    /// Creates a handler that decides with `policy`.
    pub fn new(policy: PolicyRef, seed: u64, source: &dyn PolicySource) -> Self {
        let instances = Instances::new(policy, seed, source);
        Self { instances, outliers: Outliers::default(), records: Records::default() }
    }

    /// The active version.
    pub fn active(&self) -> &PolicyRef {
        self.instances.active()
    }

    /// Switches to `versions`. A new version starts from the active one's state if it can read it.
    /// Ejections and isolations stay in force.
    pub fn set_versions(&mut self, now: Time, versions: &Versions, source: &dyn PolicySource) {
        self.instances.set_versions(now, versions, source);
    }

    /// Reopens the active version, because its component has arrived to replace the fallback.
    pub fn reopen(&mut self, now: Time, source: &dyn PolicySource) {
        self.instances.reopen(now, source);
    }

    /// Ends the ejections and isolations that were decided by a version that `is_withdrawn`.
    pub fn revoke(&mut self, is_withdrawn: impl Fn(PolicyEpoch) -> bool) {
        self.outliers.release(|_agent, epoch| is_withdrawn(epoch));
    }

    /// Closes the half-open breakers of agents that are gone, which no probe would ever close. An
    /// open breaker stays, because its agent may be restarting.
    pub fn retain_agents(&mut self, now: Time, is_present: impl Fn(AgentId) -> bool) {
        let is_gone = |agent: &AgentId| self.is_probing(now, *agent) && !is_present(*agent);
        let gone: BTreeSet<AgentId> = self.ejected().filter(is_gone).collect();
        self.outliers.release(|agent, _epoch| agent.is_some_and(|agent| gone.contains(&agent)));
    }

    /// Returns the active version's state, to test a successor with.
    pub fn save(&mut self, now: Time) -> Option<Snapshot> {
        self.instances.save(now)
    }

    /// Decides what follows a failed attempt, and ejects, isolates or promotes as the policy says.
    pub fn plan(&mut self, now: Time, failed: &FailedAttempt<'_>) -> Planned {
        let (work, key) = match failed.subject {
            Subject::Call(call) => (Work::Call, call.0),
            Subject::Task(task) => (Work::Task, task.0),
        };
        let left_ms = failed.left.and_then(|left| u32::try_from(left.as_millis()).ok());
        let failure = Failure {
            now_ms: now.as_millis(),
            agent: failed.agent.0,
            node: failed.node.0,
            work,
            cause: failed.cause,
            attempt: failed.attempt,
            attempts_max: failed.attempts_max,
            left_ms: left_ms.unwrap_or(u32::MAX),
            repeatable: failed.repeatable,
            probe: failed.probe,
        };
        let (mut answer, shadow) = self.instances.plan(now, key, &failure);
        let refused = self.outliers.enforce(now, failed, &mut answer.decision, &answer.by);
        // The default policy does not see the pool, and relies on the host to keep enough agents.
        let fault = answer.decision.overruled.or(refused.filter(|_| answer.by.name != DEFAULT));
        if let Some(reason) = fault {
            self.instances.report_overruled(now, answer.by.epoch, reason);
        }
        answer.decision.overruled = answer.decision.overruled.or(refused);
        self.records.add(now, failed, answer, shadow.as_ref())
    }

    /// Assesses silent nodes or agents. Returns one verdict for each, in input order.
    pub fn assess(&mut self, now: Time, peers: &[HeartbeatStats]) -> Vec<Verdict> {
        if peers.is_empty() { Vec::new() } else { self.instances.assess(now, peers) }
    }

    /// Notes that an attempt was sent to `agent`. Returns whether the attempt is a probe, which
    /// must then end with `succeeded`, `plan` or `unused`.
    pub fn started(&mut self, now: Time, agent: AgentId) -> bool {
        self.outliers.started(now, agent)
    }

    /// Notes that an attempt succeeded. The policy hears of it with the next batch.
    pub fn succeeded(&mut self, now: Time, agent: AgentId, probe: bool) {
        self.instances.succeeded(now, agent, probe);
        if probe {
            self.outliers.probe_ended(now, agent, true);
        }
    }

    /// Notes that an attempt ended without showing whether its agent works.
    pub fn unused(&mut self, now: Time, agent: AgentId, probe: bool) {
        if probe {
            self.outliers.probe_ended(now, agent, false);
        }
    }

    /// Counts a finished call for the version that decides on its failures, during a rollout.
    pub(crate) fn call_ended(&mut self, call: CallId, took: Duration, succeeded: bool) {
        self.instances.call_ended(call.0, took, succeeded);
    }

    /// Whether any agent is ejected or any node is isolated.
    pub fn restricts(&self) -> bool {
        self.outliers.restricts()
    }

    /// The members of `pool` that get no new work now: at most half of them, and never the last.
    pub fn excluded(&self, now: Time, pool: &[Member]) -> BTreeSet<AgentId> {
        self.outliers.excluded(now, pool)
    }

    /// A number that increases whenever the result of `excluded` may change.
    pub const fn revision(&self) -> u64 {
        self.outliers.revision()
    }

    /// Whether the agent's breaker is half-open.
    pub fn is_probing(&self, now: Time, agent: AgentId) -> bool {
        self.outliers.is_probing(now, agent)
    }

    /// Whether the agent's breaker is open or half-open, or its node is isolated.
    pub fn is_ejected(&self, now: Time, agent: AgentId, node: NodeId) -> bool {
        self.outliers.is_ejected(now, (agent, node))
    }

    /// The agents whose breaker is open or half-open.
    pub fn ejected(&self) -> impl Iterator<Item = AgentId> {
        self.outliers.ejected()
    }

    /// The time at which `tick` must next be called.
    pub fn poll_timeout(&self) -> Option<Time> {
        self.instances.poll_timeout().into_iter().chain(self.outliers.poll_timeout()).min()
    }

    /// Reports due successes to the policy, and ends the ejections whose time is up.
    pub fn tick(&mut self, now: Time) {
        self.instances.tick(now);
        self.outliers.tick(now);
    }

    /// Returns the next event. Call until it returns `None`, in every step.
    pub fn poll_event(&mut self) -> Option<FailureEvent> {
        self.outliers.events.pop_front().or_else(|| self.instances.events.pop_front())
    }

    /// Statistics for each version in use.
    pub const fn version_stats(&self) -> &StatsByVersion {
        &self.instances.stats
    }

    /// Returns the last `limit` decisions, oldest first.
    pub fn decisions(&self, now: Time, limit: usize) -> Vec<FailureDecision> {
        self.records.newest(now, limit)
    }

    /// The current counters and gauges.
    pub fn counts(&self) -> FailureCounts {
        let Instances { decisions, faults, overruled, .. } = self.instances;
        FailureCounts { decisions, faults, overruled, ..self.outliers.counts() }
    }
}

/// Events of the current step. The kernel drains them in each step, which bounds them.
type Events = VecDeque<FailureEvent>;

#[cfg(test)]
pub(crate) mod tests;
