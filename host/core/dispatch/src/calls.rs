//! The state machine for in-flight calls. Calls are routed and never logged. Each attempt is sent
//! at most once, and the caller always gets a reply or a typed error by the deadline.
//!
//! Call `start`, `deliver`, `lost_node` and `cancel` as events occur, and `tick` at the time that
//! `poll_timeout` returns. Then drain `poll_effect`.
//!
//! * A node without capacity answers `Busy` before the work starts. The router picks again, and if
//!   all agents are busy, the call waits for `BUSY_WAIT`.
//! * If a node is lost during an attempt, the work may have run. An idempotent call is retried
//!   unless part of its reply was forwarded. Any other call fails with an error that says so.
//! * A full queue can drop a frame without closing its lane. So the end of a reply states the total
//!   length, and a reply with a gap is treated like a lost node.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_policy::{Outcome, Snapshot};
use quorate_types::cbor::DecodeError;
use quorate_types::deadlines::Deadlines;
use quorate_types::time::micros;
use quorate_types::view::{CallEvent, CallSpec};
use quorate_types::{
    AgentId, CallId, Incarnation, NodeId, PolicyEpoch, RequestError, Requirements, Time,
};

use crate::endpoints::Candidate;
use crate::policy_loader::{PolicyRef, PolicySource};
use crate::policy_state::PolicyStates;
use crate::pool::{ChoiceToken, Pool, PoolState};
use crate::pools::{PoolId, Pools};
use crate::recorder::Recorder;
use crate::registry::Registry;
use crate::version_stats::StatsByVersion;
use crate::versions::Versions;

mod routing;

use routing::{choose_excluding, key_of, pool_for};

/// Limit of in-flight calls per node: 10 MiB of 1 KiB bodies. Further callers are told to retry.
const CALLS_MAX: usize = 10_000;
/// Delay before rerouting when every agent is busy or none is available.
const BUSY_WAIT: Duration = Duration::from_millis(5);
/// Picks leased from a policy at a time. Small, because each load sample replaces the table.
const PICKS_LEASED: u32 = 8;

/// The hosting node's response to an attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Delivery {
    /// A part of the reply.
    Chunk(Bytes),
    /// The end of the reply, with its total length in bytes.
    Done(u64),
    /// The agent has no capacity. The work did not start.
    Busy,
    /// The node does not host this agent or incarnation. The work did not start.
    Unknown,
    /// The agent failed.
    Failed(String),
}

/// An action for the kernel to perform for a call.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use]
pub enum CallEffect {
    /// Send this attempt to the node that hosts the agent.
    Dispatch {
        /// The call.
        call: CallId,
        /// The attempt number, from 1.
        attempt: u32,
        /// The chosen agent.
        agent: AgentId,
        /// The agent's incarnation.
        incarnation: Incarnation,
        /// The node that hosts the agent.
        node: NodeId,
        /// Time remaining until the deadline.
        timeout: Duration,
        /// The call itself.
        spec: Box<CallSpec>,
    },
    /// Notify the node that the attempt's reply is no longer needed.
    Abandon {
        /// The call.
        call: CallId,
        /// The attempt number.
        attempt: u32,
        /// The node that received the attempt.
        node: NodeId,
    },
    /// Send an event to the caller.
    Reply {
        /// The call.
        call: CallId,
        /// The event. `Done` and errors are final.
        event: Result<CallEvent, RequestError>,
    },
}

#[derive(Debug)]
struct Attempt {
    agent: AgentId,
    node: NodeId,
    pool: PoolId,
    decided: ChoiceToken,
    started_at: Time,
    epoch: PolicyEpoch,
    /// The decision's number in the recorder, if it was sampled.
    recorded: Option<u64>,
}

#[derive(Debug)]
struct Call {
    spec: CallSpec,
    /// The affinity key, which a policy may use to keep related calls together.
    key: u64,
    wanted: Arc<Requirements>,
    /// The registry's membership revision at which no agent was eligible.
    no_agents_at: Option<u64>,
    deadline: Time,
    attempts: u32,
    current: Option<Attempt>,
    /// Agents that were busy in this round.
    refused_by: BTreeSet<AgentId>,
    forwarded_bytes: u64,
    started_at: Time,
    /// The version that made the latest decision.
    decided_by: Option<PolicyEpoch>,
}

/// The calls of one node.
pub struct Calls {
    calls: BTreeMap<CallId, Call>,
    deadlines: Deadlines<CallId>,
    /// The time at which each waiting call is rerouted.
    waiting: Deadlines<CallId>,
    pools: Pools,
    states: PolicyStates,
    /// Call statistics for each policy version.
    pub version_stats: StatsByVersion,
    /// A sample of recent decisions and their outcomes.
    pub recorder: Recorder,
    seed: u64,
    effects: VecDeque<CallEffect>,
    /// Calls started since the node started.
    pub started: u64,
    /// Retries since the node started.
    pub retried: u64,
}

impl std::fmt::Debug for Calls {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Calls").field("in_flight", &self.calls.len()).finish_non_exhaustive()
    }
}

impl Calls {
    /// Creates an empty call table that routes with `policy`.
    pub fn new(policy: PolicyRef, seed: u64) -> Self {
        Self {
            calls: BTreeMap::new(),
            deadlines: Deadlines::default(),
            waiting: Deadlines::default(),
            pools: Versions::from(policy).into(),
            states: PolicyStates::default(),
            version_stats: StatsByVersion::default(),
            recorder: Recorder::default(),
            seed,
            effects: VecDeque::new(),
            started: 0,
            retried: 0,
        }
    }

    /// Restores the policy state that [`Calls::poll_saved_state`] returned before a restart.
    ///
    /// # Errors
    /// The bytes are not valid saved state. Nothing is restored.
    pub fn restore_state(&mut self, saved: &[u8]) -> Result<(), DecodeError> {
        self.states = PolicyStates::decode(saved)?;
        Ok(())
    }

    /// Returns the encoded policy state when it is due to be persisted. Each call saves at most one
    /// pool, because saving may take as long as opening a policy.
    pub fn poll_saved_state(&mut self, now: Time) -> Option<Vec<u8>> {
        if self.states.is_due(now) {
            self.states.start_save(self.pools.each_mut().map(|(wanted, ..)| Arc::clone(wanted)));
        }
        if !self.states.is_saving() {
            return None;
        }
        let next = self.states.next_to_save();
        let found = self.pools.each_mut().find(|(wanted, ..)| Some(*wanted) == next.as_ref());
        let saved = found.and_then(|(wanted, id, pool)| {
            let attempts = self.calls.values().filter_map(|call| call.current.as_ref());
            let open = attempts.filter(|attempt| attempt.pool == id);
            Some((Arc::clone(wanted), pool.save_state(open.map(|attempt| attempt.decided))?))
        });
        self.states.record(now, saved).then(|| self.states.encode())
    }

    /// Returns the active policy's state from one pool, to warm up a successor. Only one pool is
    /// saved, because saving may take as long as opening a policy.
    pub fn save_active_state(&mut self) -> Option<Snapshot> {
        let (_wanted, _id, pool) = self.pools.each_mut().next()?;
        pool.save_state(std::iter::empty()).map(|saved| saved.state)
    }

    /// Routes new calls with `versions`. In-flight calls finish on the version that routed them.
    pub fn set_versions(&mut self, now: Time, versions: &Versions) {
        self.pools.set_versions(now, versions);
        self.version_stats.retain(versions);
    }

    /// Reopens all pools, because a component has arrived to replace its native fallback. The
    /// fallback's state is incompatible and is dropped.
    pub fn reopen(&mut self) {
        self.pools.clear();
    }

    /// Calls in flight.
    pub fn in_flight(&self) -> usize {
        self.calls.len()
    }

    /// Returns the next effect. Call until it returns `None`.
    pub fn poll_effect(&mut self) -> Option<CallEffect> {
        self.effects.pop_front()
    }

    /// The time at which `tick` must next be called.
    pub fn poll_timeout(&self) -> Option<Time> {
        let due = [self.deadlines.earliest(), self.waiting.earliest(), self.pools.poll_timeout()];
        due.into_iter().flatten().min()
    }

    /// Starts a call.
    pub fn start(
        &mut self,
        now: Time,
        id: CallId,
        spec: CallSpec,
        registry: &Registry,
        source: &dyn PolicySource,
    ) {
        if self.calls.len() >= CALLS_MAX {
            let busy =
                RequestError::Busy { what: "the node's call table".into(), retry_after_ms: 50 };
            self.effects.push_back(CallEffect::Reply { call: id, event: Err(busy) });
            return;
        }
        self.started += 1;
        let deadline = now + Duration::from_millis(spec.deadline_ms);
        let wanted = Arc::new(spec.requirements());
        let call = Call {
            key: key_of(id, &spec),
            spec,
            wanted,
            no_agents_at: None,
            deadline,
            attempts: 0,
            current: None,
            refused_by: BTreeSet::new(),
            forwarded_bytes: 0,
            started_at: now,
            decided_by: None,
        };
        self.deadlines.set(id, deadline);
        self.calls.insert(id, call);
        self.route(now, id, registry, source);
    }

    /// Cancels a call whose caller has gone away.
    pub fn cancel(&mut self, now: Time, id: CallId) {
        self.abandon(now, id, Outcome::Unused);
        self.remove(id);
    }

    /// Handles a response to an attempt. Ignores responses to older attempts and from any node
    /// other than the one that received the attempt.
    pub fn deliver(
        &mut self,
        now: Time,
        from: NodeId,
        (id, attempt): (CallId, u32),
        response: Delivery,
        registry: &Registry,
        source: &dyn PolicySource,
    ) {
        let at_node = |call: &&mut Call| {
            call.attempts == attempt && call.current.as_ref().is_some_and(|at| at.node == from)
        };
        let Some(call) = self.calls.get_mut(&id).filter(at_node) else { return };
        match response {
            Delivery::Chunk(bytes) => {
                call.forwarded_bytes += u64::try_from(bytes.len()).unwrap_or(u64::MAX);
                let event = Ok(CallEvent::Chunk(bytes));
                self.effects.push_back(CallEffect::Reply { call: id, event });
            }
            Delivery::Done(bytes) if bytes != call.forwarded_bytes => {
                if self.close(now, id, Outcome::Error).is_some() {
                    let reason =
                        "part of the reply was lost in transit; the call may have run".to_owned();
                    self.lost_attempt(now, id, reason, registry, source);
                }
            }
            Delivery::Done(_whole) => {
                if let Some((agent, epoch)) = self.close(now, id, Outcome::Ok) {
                    let event = CallEvent::Done { agent, policy_epoch: epoch, attempts: attempt };
                    self.finish(id, Ok(event));
                }
            }
            Delivery::Busy | Delivery::Unknown => {
                if let Some((agent, _epoch)) = self.close(now, id, Outcome::Refused) {
                    if let Some(call) = self.calls.get_mut(&id) {
                        call.refused_by.insert(agent);
                    }
                    self.route(now, id, registry, source);
                }
            }
            Delivery::Failed(reason) => {
                if self.close(now, id, Outcome::Error).is_some() {
                    self.finish(id, Err(RequestError::Agent(reason)));
                }
            }
        }
    }

    /// Ends all attempts on a lost node. They may or may not have run.
    pub fn lost_node(
        &mut self,
        now: Time,
        node: NodeId,
        registry: &Registry,
        source: &dyn PolicySource,
    ) {
        let at_node =
            |call: &Call| call.current.as_ref().is_some_and(|attempt| attempt.node == node);
        let lost: Vec<CallId> =
            self.calls.iter().filter(|(_id, call)| at_node(call)).map(|(id, _call)| *id).collect();
        for id in lost {
            if self.close(now, id, Outcome::Error).is_none() {
                continue;
            }
            let reason = format!("node {node} was lost during the call; it may have run");
            self.lost_attempt(now, id, reason, registry, source);
        }
    }

    /// Handles an attempt that ended without a complete reply. Retries an idempotent call if the
    /// caller has received nothing yet.
    fn lost_attempt(
        &mut self,
        now: Time,
        id: CallId,
        reason: String,
        registry: &Registry,
        source: &dyn PolicySource,
    ) {
        let Some(call) = self.calls.get(&id) else { return };
        if call.forwarded_bytes > 0 || !call.spec.idempotent {
            self.finish(id, Err(RequestError::Unavailable(reason)));
        } else {
            self.retried += 1;
            self.route(now, id, registry, source);
        }
    }

    /// Handles expired timers. Returns whether a pool switched policy, which may have been slow.
    pub fn tick(&mut self, now: Time, registry: &Registry, source: &dyn PolicySource) -> bool {
        let switched = self.pools.tick(now, |policy, saved| source.open(policy, self.seed, saved));
        while let Some(id) = self.deadlines.pop_expired(now) {
            self.abandon(now, id, Outcome::Timeout);
            let reason = self.calls.get(&id).map_or_else(String::new, Call::timeout_reason);
            self.finish(id, Err(RequestError::Timeout(reason)));
        }
        while let Some(id) = self.waiting.pop_expired(now) {
            if let Some(call) = self.calls.get_mut(&id) {
                call.refused_by.clear();
                self.route(now, id, registry, source);
            }
        }
        switched
    }

    fn route(&mut self, now: Time, id: CallId, registry: &Registry, source: &dyn PolicySource) {
        let Some(call) = self.calls.get_mut(&id) else { return };
        let instance =
            |policy: &PolicyRef, saved: Option<&Snapshot>| source.open(policy, self.seed, saved);
        let open =
            |versions: &Versions, eligible: &[Candidate], saved: Option<&PoolState>| match saved {
                Some(saved) => {
                    Pool::restore(versions, PICKS_LEASED, instance, saved, eligible.to_vec())
                }
                None => Pool::new(versions, PICKS_LEASED, instance),
            };
        self.pools.switch_if_outdated(&call.wanted, instance);
        let pool = pool_for((&mut self.pools, &mut self.states), call, registry, open);
        let chosen = pool.and_then(|(id, pool)| {
            let choice = choose_excluding(pool, call.key, &call.refused_by)?;
            Some((id, self.recorder.decided(now, &call.wanted, pool, &choice), choice))
        });
        let Some((pool, recorded, choice)) = chosen else {
            self.waiting.set(id, now + BUSY_WAIT);
            return;
        };
        call.attempts += 1;
        let &Candidate { agent, incarnation, node, .. } = &choice.candidate;
        tracing::debug!(
            trace = %call.spec.trace,
            call = %id,
            attempt = call.attempts,
            %agent,
            %node,
            candidates = choice.candidates,
            policy_epoch = choice.epoch.0,
            fallback = choice.fallback,
            "call routed"
        );
        let (decided, epoch) = (choice.decided, choice.epoch);
        call.decided_by = Some(epoch);
        call.current =
            Some(Attempt { agent, node, pool, decided, started_at: now, epoch, recorded });
        self.effects.push_back(CallEffect::Dispatch {
            call: id,
            attempt: call.attempts,
            agent,
            incarnation,
            node,
            timeout: call.deadline.since(now),
            spec: Box::new(call.spec.clone()),
        });
        self.version_stats.record_choice(&choice);
    }

    fn close(&mut self, now: Time, id: CallId, outcome: Outcome) -> Option<(AgentId, PolicyEpoch)> {
        let call = self.calls.get_mut(&id)?;
        let attempt = call.current.take()?;
        let ran = match outcome {
            Outcome::Refused | Outcome::Unused => false,
            Outcome::Ok | Outcome::Error | Outcome::Timeout => true,
        };
        let took = if ran { now.since(attempt.started_at) } else { Duration::ZERO };
        let took_us = micros(took);
        // If the pool has been closed, no policy is left to observe the outcome.
        if let Some(pool) = self.pools.of(&call.wanted, attempt.pool) {
            pool.close(attempt.decided, took_us, outcome);
        }
        self.recorder.ended(attempt.recorded, took_us, outcome);
        if ran {
            call.decided_by = None;
            self.states.count_finished();
            let total_us = micros(now.since(call.started_at));
            self.version_stats.ended(attempt.epoch, call.key, total_us, outcome);
        }
        Some((attempt.agent, attempt.epoch))
    }

    fn abandon(&mut self, now: Time, id: CallId, outcome: Outcome) {
        let call = self.calls.get(&id);
        let sent = call.and_then(|call| Some((call.attempts, call.current.as_ref()?.node)));
        if let Some((attempt, node)) = sent {
            self.close(now, id, outcome);
            self.effects.push_back(CallEffect::Abandon { call: id, attempt, node });
        } else if let Some(call) = self.calls.get(&id)
            && let Some(epoch) = call.decided_by.filter(|_epoch| outcome == Outcome::Timeout)
        {
            // The chosen agents were busy until the deadline, which counts against the version.
            self.version_stats.ended(epoch, call.key, micros(now.since(call.started_at)), outcome);
        }
    }

    fn finish(&mut self, id: CallId, event: Result<CallEvent, RequestError>) {
        self.effects.push_back(CallEffect::Reply { call: id, event });
        self.remove(id);
    }

    fn remove(&mut self, id: CallId) {
        self.calls.remove(&id);
        self.deadlines.cancel(id);
        self.waiting.cancel(id);
    }
}

#[cfg(test)]
mod tests;
