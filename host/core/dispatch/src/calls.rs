//! The state machine for in-flight calls. Calls are routed and never logged. Each attempt is sent
//! at most once, and the caller always gets a reply or a typed error by the deadline.
//!
//! Call `start`, `deliver`, `lost_node` and `cancel` as events occur, and `tick` at the time that
//! `poll_timeout` returns. Then drain `poll_effect`.
//!
//! * A node without capacity answers `Busy` before the work starts. The router picks again, and if
//!   all agents are busy, the call waits in its pool's queue (`backlog`).
//! * A node answers `TooLate` if its agent would not finish in time. If all do, the call is refused.
//! * A proxy can mark a response as a refusal. The call then tries the other agents (`refusals`).
//! * A timeout counts against an agent only if the agent had nearly all of the call's time.
//! * After any other failure the work may have run. The failure policy may retry an idempotent call
//!   unless part of its reply was forwarded. Any other call fails.
//! * A full queue can drop a frame without closing its lane. So the end of a reply states the total
//!   length, and a reply with a gap is treated like a lost node.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use quorate_policy::failure::guard::Next;
use quorate_policy::{Outcome, Snapshot};
use quorate_types::cbor::DecodeError;
use quorate_types::deadlines::Deadlines;
use quorate_types::routing::EndpointIdentity;
use quorate_types::view::{CallEvent, CallSpec};
use quorate_types::{
    AgentId, CallId, Incarnation, NodeId, PolicyEpoch, RequestError, Requirements, Time,
};

use crate::failure::Failures;
use crate::policy_loader::{PolicyRef, PolicySource};
use crate::policy_state::PolicyStates;
use crate::pool::ChoiceToken;
use crate::pools::{PoolId, Pools};
use crate::recorder::Recorder;
use crate::registry::Registry;
use crate::scopes::{PerScope, ScopeId, Scopes};
use crate::traffic::Traffic;
use crate::version_stats::StatsByVersion;
use crate::versions::Versions;
use crate::work::ParsedBody;

mod backlog;
mod body;
mod delivery;
mod ending;
mod parsing;
mod refusals;
mod reply;
mod retries;
mod routing;
mod selection;
mod waiting;

use backlog::{Backlog, Pass};
pub use delivery::Delivery;
pub use parsing::BodyToParse;
use parsing::Decoding;
use refusals::{Refusals, Rests};
use reply::ReplyProgress;
use routing::{RoutingInputs, key_of};
pub use waiting::HTTP_WAIT_MAX;

/// Limit of in-flight calls per node: 10 MiB of 1 KiB bodies. Further callers are told to retry.
const CALLS_MAX: usize = 10_000;
/// The shortest delay before a waiting call is tried again, unless a slot has been freed.
const BUSY_WAIT: Duration = Duration::from_millis(5);
/// The delay that a caller is told when a pool's queue is too long for the call's deadline.
const OVERLOAD_RETRY_MS: u64 = 250;

/// The longest wait of a call with this timeout that is negligible. The failure policy does not hear
/// of the timeout of an attempt that started later.
pub fn negligible_wait(timeout: Duration) -> Duration {
    timeout / 10
}

fn pool_busy(wanted: &Requirements, retry_after_ms: u64) -> RequestError {
    RequestError::Busy { what: format!("the queue of every agent with {wanted}"), retry_after_ms }
}

/// The parts of the node that calls depend on.
pub struct CallCtx<'a> {
    /// The agents that can take calls.
    pub registry: &'a Registry,
    /// The factory for balancers.
    pub source: &'a dyn PolicySource,
    /// The failure policies.
    pub failures: &'a mut Failures,
}

impl std::fmt::Debug for CallCtx<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("CallCtx").finish_non_exhaustive()
    }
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
    /// Tell the node that the caller has read this much of the attempt's HTTP response.
    Acknowledge {
        /// The call.
        call: CallId,
        /// The attempt number.
        attempt: u32,
        /// The node that received the attempt.
        node: NodeId,
        /// The bytes of the body that were read.
        bytes: u64,
    },
    /// Parse a body on another thread, and pass the result to [`Calls::on_parsed`].
    Parse(CallId, BodyToParse),
    /// Send an event to the caller.
    Reply {
        /// The call.
        call: CallId,
        /// The event. `Done` and errors are final.
        event: Result<CallEvent, RequestError>,
    },
}

/// The recipient of an attempt.
#[derive(Clone, Copy, Debug)]
struct Target {
    agent: AgentId,
    node: NodeId,
    /// The scope of the failure policy that knows the attempt.
    failure_scope: ScopeId,
    /// Whether the attempt tests a half-open breaker.
    probe: bool,
    started_at: Time,
    /// Whether the call had used a good part of its time before the agent got it.
    is_delayed: bool,
}

#[derive(Debug)]
struct Attempt {
    target: Target,
    pool: PoolId,
    /// The scope of the balancer.
    scope: ScopeId,
    /// `None` for a probe, which the host sends without asking the balancer.
    decided: Option<ChoiceToken>,
    epoch: PolicyEpoch,
    /// The decision's number in the recorder, if it was sampled.
    recorded: Option<u64>,
    /// The agent's name, if the call is an HTTP request.
    server: Option<Arc<EndpointIdentity>>,
    /// Whether the agent was the last resort.
    was_resting: bool,
    /// The status of the response, and the pause that it asks for.
    status: Option<u16>,
    retry_after_ms: Option<u32>,
}

#[derive(Debug)]
struct Call {
    spec: CallSpec,
    /// Selects the policy version during a rollout, so that one version routes related calls.
    key: u64,
    inputs: RoutingInputs,
    wanted: Arc<Requirements>,
    /// The registry's membership revision at which no agent was eligible.
    no_agents_at: Option<u64>,
    /// Whether the policy has declined every agent since the last attempt.
    was_declined: bool,
    deadline: Time,
    attempts: u32,
    /// Attempts that failed, not counting refusals.
    failures: u32,
    current: Option<Attempt>,
    /// The next step if the current attempt is still silent when the policy's `wait` is over.
    after_wait: Option<Next>,
    /// The agents on which an attempt has failed, in order.
    failed_on: Vec<AgentId>,
    /// Whether the failure policy wants the next attempt on another agent.
    goes_elsewhere: bool,
    refusals: Refusals,
    /// The body, for each policy version that reads it.
    parsed: Vec<ParsedBody>,
    is_parsing: bool,
    /// Agents that were busy in this round.
    busy: BTreeSet<AgentId>,
    /// Agents that would not have finished the call in time. They are not asked again.
    too_late_for: BTreeSet<AgentId>,
    reply: ReplyProgress,
    started_at: Time,
    /// The version that made the latest decision.
    decided_by: Option<(ScopeId, PolicyEpoch)>,
}

/// The calls of one node.
pub struct Calls {
    /// Boxed, because removing the oldest call moves the others in its tree node.
    calls: BTreeMap<CallId, Box<Call>>,
    deadlines: Deadlines<CallId>,
    /// The end of each delay that the failure policy has asked for.
    waiting: Deadlines<CallId>,
    backlog: Backlog,
    decoding: Decoding,
    rests: Rests,
    /// The requirements of the latest call, which the next one usually shares.
    latest: Arc<Requirements>,
    pools: Pools,
    states: PolicyStates,
    /// Call statistics for each policy version.
    pub version_stats: PerScope<StatsByVersion>,
    /// A sample of recent decisions and their outcomes.
    pub recorder: PerScope<Recorder>,
    /// The metrics of HTTP requests.
    pub traffic: Traffic,
    seed: u64,
    /// The node that receives the calls.
    node: Option<NodeId>,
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
            backlog: Backlog::default(),
            decoding: Decoding::default(),
            rests: Rests::default(),
            latest: Arc::default(),
            pools: Versions::from(policy).into(),
            states: PolicyStates::default(),
            version_stats: PerScope::default(),
            recorder: PerScope::default(),
            traffic: Traffic::default(),
            seed,
            node: None,
            effects: VecDeque::new(),
            started: 0,
            retried: 0,
        }
    }

    /// Names the node that receives the calls, so that balancers can prefer its agents.
    #[must_use]
    pub fn on_node(self, node: NodeId) -> Self {
        Self { node: Some(node), ..self }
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
            self.states.start_save(self.pools.each_mut().map(|(key, id, _)| (Arc::clone(key), id)));
        }
        if !self.states.is_saving() {
            return None;
        }
        let saved = self.states.next_to_save().and_then(|(wanted, id)| {
            let attempts = self.calls.values().filter_map(|call| call.current.as_ref());
            let open = attempts.filter(|attempt| attempt.pool == id);
            let open = open.filter_map(|attempt| attempt.decided);
            Some((wanted, self.pools.of(id)?.save_state(open)?))
        });
        self.states.record(now, saved).then(|| self.states.encode())
    }

    /// Returns the state of a scope's policy from one pool, to warm up a successor. Only one pool is
    /// saved, because saving may take as long as opening a policy.
    pub fn save_active_state(&mut self, scope: ScopeId) -> Option<Snapshot> {
        let scopes = self.pools.scopes().clone();
        let mut pools = self.pools.each_mut();
        let (_wanted, _id, pool) = pools.find(|(wanted, ..)| scopes.id_for(wanted) == scope)?;
        pool.save_state(std::iter::empty()).map(|saved| saved.state)
    }

    /// Routes new calls with `versions`. In-flight calls finish on the version that routed them.
    pub fn set_versions(&mut self, now: Time, versions: &Versions) {
        self.pools.set_versions(now, versions);
        self.version_stats.cluster.retain(versions);
    }

    /// Like [`Self::set_versions`], for the scoped policies.
    pub fn set_scopes(&mut self, now: Time, scopes: &Scopes) {
        self.pools.set_scopes(now, scopes);
        self.version_stats.set_scopes(scopes);
        self.recorder.set_scopes(scopes);
    }

    /// Makes calls wait until a time, because the policies may be out of date.
    pub const fn hold_until(&mut self, until: Time) {
        self.pools.hold_until(until);
    }

    /// Reopens the pools of a component that has arrived to replace its native fallback. The
    /// fallback's state is incompatible and is dropped.
    pub fn reopen(&mut self, digest: quorate_types::Digest) {
        self.pools.close_users_of(digest);
    }

    /// Calls in flight.
    pub fn in_flight(&self) -> usize {
        self.calls.len()
    }

    /// The calls that started no later than `until`. One that waits for an agent has its requirements.
    pub fn started_by(&self, until: Time) -> impl Iterator<Item = (CallId, Option<&Requirements>)> {
        let started = self.calls.iter().filter(move |(_id, call)| call.started_at <= until);
        started.map(|(id, call)| (*id, call.current.is_none().then_some(&*call.wanted)))
    }

    /// Returns the next effect. Call until it returns `None`.
    pub fn poll_effect(&mut self) -> Option<CallEffect> {
        self.effects.pop_front()
    }

    /// The time at which `tick` must next be called.
    pub fn poll_timeout(&self) -> Option<Time> {
        let due = [self.deadlines.earliest(), self.waiting.earliest(), self.pools.poll_timeout()];
        due.into_iter().flatten().chain(self.backlog.poll_timeout()).min()
    }

    /// Starts a call.
    pub fn start(&mut self, now: Time, id: CallId, mut spec: CallSpec, cx: &mut CallCtx<'_>) {
        if self.calls.len() >= CALLS_MAX {
            let busy =
                RequestError::Busy { what: "the node's call table".into(), retry_after_ms: 50 };
            self.effects.push_back(CallEffect::Reply { call: id, event: Err(busy) });
            return;
        }
        self.started += 1;
        let timeout = Duration::from_millis(spec.deadline_ms);
        let latest = &self.latest;
        if latest.namespace != spec.namespace
            || latest.capabilities.names() != spec.capabilities
            || latest.passthrough != spec.http.is_some()
        {
            self.latest = Arc::new(spec.requirements());
        }
        let (wanted, deadline) = (Arc::clone(&self.latest), now + timeout);
        if self.backlog.get(&wanted).is_some_and(|queue| queue.is_overloaded(now, timeout)) {
            let busy = pool_busy(&wanted, OVERLOAD_RETRY_MS);
            self.effects.push_back(CallEffect::Reply { call: id, event: Err(busy) });
            return;
        }

        // The calls that came earlier get the first choice.
        self.serve_queue(now, &wanted, Pass::First, cx);

        let inputs = RoutingInputs::take_from(&mut spec);
        let call = Call {
            key: inputs.key.unwrap_or_else(|| key_of(id, &spec)),
            inputs,
            spec,
            wanted,
            no_agents_at: None,
            was_declined: false,
            deadline,
            attempts: 0,
            failures: 0,
            current: None,
            after_wait: None,
            failed_on: Vec::new(),
            goes_elsewhere: false,
            refusals: Refusals::default(),
            parsed: Vec::new(),
            is_parsing: false,
            busy: BTreeSet::new(),
            too_late_for: BTreeSet::new(),
            reply: ReplyProgress::default(),
            started_at: now,
            decided_by: None,
        };
        self.deadlines.set(id, deadline);
        self.calls.insert(id, Box::new(call));
        self.route(now, id, cx).ok();
    }

    /// Cancels a call whose caller has gone away.
    pub fn cancel(&mut self, now: Time, id: CallId, failures: &mut Failures) {
        if let Some(target) = self.abandon(now, id, Outcome::Unused) {
            failures.in_scope(target.failure_scope).unused(now, target.agent, target.probe);
        }
        self.remove(id);
    }

    /// Handles expired timers. Returns whether a pool switched policy, which may have been slow.
    pub fn tick(&mut self, now: Time, cx: &mut CallCtx<'_>) -> bool {
        let switched =
            self.pools.tick(now, |policy, saved| cx.source.open(policy, self.seed, saved));
        while let Some(id) = self.deadlines.pop_expired(now) {
            self.expire(now, id, cx);
        }
        while let Some(id) = self.waiting.pop_expired(now) {
            self.resume(now, id, cx);
        }
        for (pool, pass) in self.backlog.take_due(now) {
            self.serve_queue(now, &pool, pass, cx);
        }
        switched
    }
}

#[cfg(test)]
mod tests;
