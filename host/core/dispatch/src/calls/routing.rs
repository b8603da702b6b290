//! Selects the pool for a call, and an agent from that pool.

use std::time::Duration;

use quorate_policy::{Outcome, Slot, Snapshot};
use quorate_types::replay::WorkKind;
use quorate_types::routing::hash_key;
use quorate_types::view::CallSpec;
use quorate_types::{
    AgentId, CallId, NodeId, PolicyEpoch, RequestError, Requirements, Time, TraceId,
};

use super::{Attempt, BUSY_WAIT, Call, CallCtx, CallEffect, Calls, Target, negligible_wait};
use crate::endpoints::Candidate;
use crate::failure::{FailureControl, Member};
use crate::policy_loader::{GuardedPolicy, PolicyRef};
use crate::policy_state::PolicyStates;
use crate::pool::{Choice, Pool};
use crate::pools::{CachedPool, PoolId, Pools};
use crate::scopes::ScopeId;
use crate::work::WorkItem;

/// Picks leased from a policy at a time. Small, because each load sample voids them.
const PICKS_LEASED: u32 = 8;
/// Agents that a call tries in one round. In a larger pool, so many refusals mean that it is busy.
const REFUSALS_MAX: usize = 128;
/// The wait of a declined call doubles from `BUSY_WAIT` this often, to 320 ms.
const DECLINE_DOUBLINGS_MAX: u32 = 6;
/// An HTTP request has minutes for its response, but its client expects to hear early that it has
/// not started. It waits this long while there is no agent, which covers a restart.
const HTTP_NO_AGENT_MAX: Duration = Duration::from_secs(3);
/// The longest wait of an HTTP request for an agent that takes it.
pub const HTTP_WAIT_MAX: Duration = Duration::from_secs(60);
/// The priority that policies see for a call: the default of tasks.
const PRIORITY: u8 = 5;

/// The parts of a call that only its policy reads, and that are not sent to the agent.
#[derive(Debug, Default)]
pub(super) struct RoutingInputs {
    pub(super) key: Option<u64>,
    cost: Option<u32>,
    labels: Vec<(Box<str>, Box<str>)>,
}

impl RoutingInputs {
    pub(super) fn take_from(spec: &mut CallSpec) -> Self {
        let key = spec.key.take().as_deref().map(hash_key);
        let Some(hints) = spec.hints.take() else { return Self { key, ..Self::default() } };
        let labels = hints.labels.into_iter().map(|(name, value)| (name.into(), value.into()));
        Self { key, cost: hints.cost, labels: labels.collect() }
    }
}

/// The result of asking a pool for an agent.
#[expect(clippy::large_enum_variant, reason = "a box would cost each call an allocation")]
enum Selection {
    /// The agent, with the balancer's choice unless the host chose.
    Agent(Candidate, Option<Choice>),
    /// The version with this epoch wants none of the agents.
    Declined(PolicyEpoch),
    AllRefused,
}

impl Calls {
    /// Sends the next attempt and returns true, or else lets the call wait for an agent.
    pub(super) fn route(&mut self, now: Time, id: CallId, cx: &mut CallCtx<'_>) -> bool {
        let Some(call) = self.calls.get_mut(&id) else { return false };
        if self.pools.is_loading(now, &call.wanted, cx.source) {
            call.awaits_policy = true;
            return self.wait(now, id, BUSY_WAIT, cx);
        }

        call.awaits_policy = false;
        let (source, seed) = (cx.source, self.seed);
        let instance =
            |policy: &PolicyRef, saved: Option<&Snapshot>| source.open(policy, seed, saved);
        let found =
            pool_for(now, (&mut self.pools, &mut self.states), self.node, call, cx, instance);
        let Some((pool_id, scope, pool)) = found else {
            call.no_agents_since.get_or_insert(now);
            return self.wait(now, id, BUSY_WAIT, cx);
        };

        call.no_agents_since = None;
        let (candidate, choice) = match call.choose(now, pool, cx.failures.of(&call.wanted)) {
            Selection::Agent(candidate, choice) => (candidate, choice),
            Selection::Declined(epoch) if call.refused_by.is_empty() => {
                let delay = BUSY_WAIT * 2_u32.pow(call.declines.min(DECLINE_DOUBLINGS_MAX));
                if let Some(stats) =
                    self.version_stats.get_mut(scope).filter(|_| call.declines == 0)
                {
                    stats.record_answer(epoch, false, false);
                }
                call.declines += 1;
                call.decided_by = Some((scope, epoch));
                return self.wait(now, id, delay, cx);
            }
            Selection::Declined(_) | Selection::AllRefused => {
                return self.wait(now, id, BUSY_WAIT, cx);
            }
        };

        let recorded = choice.as_ref().and_then(|choice| {
            self.version_stats.get_mut(scope)?.record_choice(choice);
            self.recorder.get_mut(scope)?.decided(&call.wanted, pool, choice, &call.work(now, &[]))
        });
        call.attempts += 1;
        call.declines = 0;
        call.decided_by = choice.as_ref().map(|choice| (scope, choice.epoch));
        let epoch = choice.as_ref().map_or(pool.active().epoch, |choice| choice.epoch);
        let Candidate { agent, incarnation, node, .. } = candidate;
        tracing::debug!(
            trace = %call.spec.trace,
            call = %id,
            attempt = call.attempts,
            %agent,
            %node,
            candidates = choice.as_ref().map_or(1, |choice| choice.candidates),
            policy_epoch = epoch.0,
            fallback = choice.as_ref().is_some_and(|choice| choice.fallback),
            "call routed"
        );

        let timeout = call.deadline.since(call.started_at);
        let is_delayed = now.since(call.started_at) > negligible_wait(timeout);
        let failure_scope = cx.failures.scope_of(&call.wanted);
        let probe = cx.failures.in_scope(failure_scope).started(now, agent);
        let target = Target { agent, node, failure_scope, probe, started_at: now, is_delayed };
        let decided = choice.as_ref().map(|choice| choice.decided);
        call.current = Some(Attempt { target, pool: pool_id, scope, decided, epoch, recorded });

        let mut spec = Box::new(call.spec.clone());
        if spec.http.as_ref().is_some_and(|http| http.blob.is_some()) {
            spec.body.clear();
        }
        self.effects.push_back(CallEffect::Dispatch {
            call: id,
            attempt: call.attempts,
            agent,
            incarnation,
            node,
            timeout: call.deadline.since(now),
            spec,
        });
        true
    }

    /// Routes the call again after `delay`, or ends an HTTP request that has waited too long.
    /// Returns false, because no attempt was sent.
    fn wait(&mut self, now: Time, id: CallId, delay: Duration, cx: &mut CallCtx<'_>) -> bool {
        let is_overdue = |call: &Call| {
            call.spec.http.is_some()
                && (call.started_at + HTTP_WAIT_MAX <= now
                    || call.no_agents_since.is_some_and(|since| since + HTTP_NO_AGENT_MAX <= now))
        };
        if let Some(call) = self.calls.get(&id).filter(|call| is_overdue(call)) {
            let error = RequestError::Unavailable(call.wait_reason());
            self.abandon(now, id, Outcome::Timeout);
            self.finish(now, id, Err(error), cx);
        } else {
            self.waiting.set(id, now + delay);
        }
        false
    }
}

/// Returns the call's pool, updated to the current registry and without its ejected agents. A pool
/// is opened only if an agent is eligible, because callers can request arbitrary capabilities.
fn pool_for<'a>(
    now: Time,
    (pools, states): (&'a mut Pools, &mut PolicyStates),
    home: Option<NodeId>,
    call: &mut Call,
    CallCtx { registry, failures, .. }: &CallCtx<'_>,
    open: impl Fn(&PolicyRef, Option<&Snapshot>) -> Box<dyn GuardedPolicy> + Copy,
) -> Option<(PoolId, ScopeId, &'a mut Pool)> {
    if call.no_agents_at == Some(registry.membership_revision()) {
        return None;
    }
    let (wanted, mut found) = (&call.wanted, pools.find(&call.wanted));
    if let Some(id) = found
        && let CachedPool { pool, scope, seen: Some((cursor, ejections)), .. } =
            pools.activate(id, open)?
        && *ejections == failures.revision()
        && let Some(samples) = registry.samples_since(wanted, cursor)
    {
        samples.for_each(|(agent, reading)| pool.set_reading(agent, reading));
        // Look up again, because a conditionally returned borrow lasts for the whole function.
        let scope = *scope;
        return Some((id, scope, pools.of(id)?));
    }
    let mut eligible: Vec<Candidate> = registry.eligible(wanted).cloned().collect();
    if eligible.is_empty() {
        call.no_agents_at = Some(registry.membership_revision());
        return None;
    }
    if failures.of(wanted).restricts() {
        let members: Vec<Member> = eligible.iter().map(|one| (one.agent, one.node)).collect();
        let excluded = failures.of(wanted).excluded(now, &members);
        eligible.retain(|candidate| !excluded.contains(&candidate.agent));
    }
    if states.mark_returned(wanted, &eligible)
        && let Some(id) = found.take()
    {
        pools.close(id);
    }
    let id = found.unwrap_or_else(|| {
        pools.create(wanted, |versions| match states.get(wanted) {
            Some(saved) => Pool::restore(versions, PICKS_LEASED, open, saved, eligible.clone()),
            None => Pool::new(versions, PICKS_LEASED, open),
        })
    });
    let CachedPool { pool, scope, seen, .. } = pools.activate(id, open)?;
    *seen = registry.cursor(wanted).map(|cursor| (cursor, failures.revision()));
    pool.set_home(home, registry.own_labels());
    pool.set(eligible);
    // Keep the slot of an agent with open calls, so that its count is right if it returns.
    pool.retain_agents(|agent, open| open > 0 || registry.contains(agent));
    Some((id, *scope, pool))
}

/// Derives a stand-in for the key of a call without one, from its trace or else its ID.
pub(super) fn key_of(id: CallId, spec: &CallSpec) -> u64 {
    if spec.trace == TraceId::default() {
        return id.0;
    }
    // Mix both halves, because a client may fix either one and count in the other.
    let half = |bits: u128| u64::try_from(bits & u128::from(u64::MAX)).unwrap_or_default();
    half(spec.trace.0) ^ half(spec.trace.0 >> 64)
}

/// Asks the balancer for an agent that `is_allowed`. Skipped choices are closed as unused.
fn choose_among(
    pool: &mut Pool,
    work: &WorkItem<'_>,
    is_allowed: impl Fn(AgentId) -> bool,
) -> Option<Choice> {
    let mut skipped = Vec::new();
    let mut found = None;
    while let Some(choice) = pool.choose_for(work, u64::try_from(skipped.len()).unwrap_or(u64::MAX))
    {
        if is_allowed(choice.candidate.agent) {
            found = Some(choice);
            break;
        }
        let enough = skipped.len() >= 4 * REFUSALS_MAX.min(choice.candidates as usize);
        skipped.push(choice.decided);
        if enough {
            break;
        }
    }
    for decided in skipped {
        pool.close(decided, 0, Outcome::Unused);
    }
    found
}

impl Call {
    fn work<'a>(&'a self, now: Time, skip: &'a [Slot]) -> WorkItem<'a> {
        let http = self.spec.http.as_deref();
        let inline = u64::try_from(self.spec.body.len()).unwrap_or(u64::MAX);
        WorkItem {
            kind: WorkKind::Call,
            key: self.inputs.key,
            rollout_key: Some(self.key),
            cost: self.inputs.cost,
            size: http.and_then(|http| http.blob).map_or(inline, |(_digest, size)| size),
            priority: PRIORITY,
            attempt: self.attempts + 1,
            labels: &self.inputs.labels,
            fairness_key: None,
            headers: http.map_or(&[], |http| &http.head.headers),
            input: &self.spec.body,
            skip,
            now,
        }
    }

    /// Chooses the agent for the next attempt.
    fn choose(&self, now: Time, pool: &mut Pool, failures: &FailureControl) -> Selection {
        if self.refused_by.len() >= REFUSALS_MAX {
            return Selection::AllRefused;
        }
        let avoid = self.avoid.filter(|_agent| pool.table().members().len() > 1);
        pool.pace(PICKS_LEASED);

        // A policy that can decline may have reasons, such as a zone, so the host never overrules it.
        if let Some(epoch) = pool.selective_epoch(&self.work(now, &[])) {
            let choice = self
                .ask(now, pool, avoid)
                .or_else(|| avoid.and_then(|_failed| self.ask(now, pool, None)));
            let chosen = |choice: Choice| Selection::Agent(choice.candidate.clone(), Some(choice));
            return choice.map_or(Selection::Declined(epoch), chosen);
        }

        let is_allowed = |agent| Some(agent) != avoid && !self.refused_by.contains(&agent);
        let probe = |agent| {
            let candidate = pool.table().at(pool.table().slot_of(agent)?)?;
            (is_allowed(agent) && failures.is_probing(now, agent)).then(|| candidate.clone())
        };
        // A balancer may shun a half-open agent for its past errors, so the host sends the probes.
        if failures.restricts()
            && self.failures == 0
            && self.inputs.key.is_none()
            && let Some(probed) = failures.ejected().find_map(probe)
        {
            return Selection::Agent(probed, None);
        }

        if let Some(choice) = self.ask(now, pool, avoid) {
            return Selection::Agent(choice.candidate.clone(), Some(choice));
        }
        // The balancer insists on the agent that just failed.
        let other =
            pool.table().rows().find(|(one, _open)| avoid.is_some() && is_allowed(one.agent));
        other.map_or(Selection::AllRefused, |(one, _open)| Selection::Agent(one.clone(), None))
    }

    /// Asks the balancer for an agent that has not refused the call, and is not `avoid`.
    fn ask(&self, now: Time, pool: &mut Pool, avoid: Option<AgentId>) -> Option<Choice> {
        let table = pool.table();
        let unwanted = self.refused_by.iter().chain(&avoid);
        let slots = unwanted.filter_map(|agent| table.slot_of(*agent));
        let skip: Vec<Slot> = slots.filter(|slot| table.at(*slot).is_some()).collect();

        let is_allowed = |agent| Some(agent) != avoid && !self.refused_by.contains(&agent);
        choose_among(pool, &self.work(now, &skip), is_allowed)
    }

    /// Explains why no attempt is running.
    fn wait_reason(&self) -> String {
        let wanted = &Requirements { passthrough: false, ..Requirements::clone(&self.wanted) };
        if self.awaits_policy {
            format!(
                "this node has not loaded the policy for {wanted} yet; check `quorate policy ls`"
            )
        } else if self.declines > 0 && self.no_agents_since.is_none() {
            format!("the policy declined every agent with {wanted}; check `quorate policy ls`")
        } else if !self.wanted.passthrough {
            format!(
                "no reachable agent that takes calls has {wanted} (an external worker must register \
                 with `calls`); check `quorate agent ls`"
            )
        } else if self.no_agents_since.is_some() {
            format!(
                "no agent with {wanted} takes HTTP requests now; check `quorate agent ls`, and that \
                 the server behind each `quorate agent proxy` runs"
            )
        } else {
            format!("every agent with {wanted} stayed busy, so the request has not started")
        }
    }

    pub(super) fn timeout_reason(&self) -> String {
        match self.attempts {
            0 => self.wait_reason(),
            attempts => {
                format!("no reply after {attempts} attempt(s) on agents with {}", self.wanted)
            }
        }
    }
}
