//! Selects the pool for a call, and an agent from that pool.

use quorate_policy::{Outcome, Snapshot};
use quorate_types::view::CallSpec;
use quorate_types::{AgentId, CallId, Digest, NodeId, Time, TraceId};

use super::{Attempt, BUSY_WAIT, Call, CallCtx, CallEffect, Calls, Target, negligible_wait};
use crate::endpoints::Candidate;
use crate::failure::{FailureControl, Member};
use crate::policy_loader::{GuardedPolicy, PolicyRef};
use crate::policy_state::PolicyStates;
use crate::pool::{Choice, Pool};
use crate::pools::{CachedPool, PoolId, Pools};

/// Picks leased from a policy at a time. Small, because each load sample voids them.
const PICKS_LEASED: u32 = 8;
/// Agents that a call tries in one round. In a larger pool, so many refusals mean that it is busy.
const REFUSALS_MAX: usize = 128;

impl Calls {
    /// Sends the next attempt and returns true, or else lets the call wait for an agent.
    pub(super) fn route(&mut self, now: Time, id: CallId, cx: &mut CallCtx<'_>) -> bool {
        let Some(call) = self.calls.get_mut(&id) else { return false };
        let (source, seed) = (cx.source, self.seed);
        let instance =
            |policy: &PolicyRef, saved: Option<&Snapshot>| source.open(policy, seed, saved);
        let active = self.pools.versions().active.epoch;
        let pool =
            pool_for(now, (&mut self.pools, &mut self.states), self.node, call, cx, instance);
        let chosen = pool.and_then(|(id, pool)| {
            let (candidate, choice) = call.choose(now, pool, cx.failures)?;
            let record = |choice| self.recorder.decided(now, &call.wanted, pool, choice);
            Some((id, candidate, choice.as_ref().and_then(record), choice))
        });
        let Some((pool, Candidate { agent, incarnation, node, .. }, recorded, choice)) = chosen
        else {
            self.waiting.set(id, now + BUSY_WAIT);
            return false;
        };
        call.attempts += 1;
        call.decided_by = choice.as_ref().map(|choice| choice.epoch);
        let epoch = call.decided_by.unwrap_or(active);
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
        let probe = cx.failures.started(now, agent);
        let target = Target { agent, node, probe, started_at: now, is_delayed };
        let decided = choice.as_ref().map(|choice| choice.decided);
        call.current = Some(Attempt { target, pool, decided, epoch, recorded });
        self.effects.push_back(CallEffect::Dispatch {
            call: id,
            attempt: call.attempts,
            agent,
            incarnation,
            node,
            timeout: call.deadline.since(now),
            spec: Box::new(call.spec.clone()),
        });
        if let Some(choice) = &choice {
            self.version_stats.record_choice(choice);
        }
        true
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
) -> Option<(PoolId, &'a mut Pool)> {
    if call.no_agents_at == Some(registry.membership_revision()) {
        return None;
    }
    let (wanted, mut found) = (&call.wanted, pools.find(&call.wanted));
    if let Some(id) = found
        && let CachedPool { pool, seen: Some((cursor, ejections)), .. } =
            pools.activate(id, open)?
        && *ejections == failures.revision()
        && let Some(samples) = registry.samples_since(wanted, cursor)
    {
        samples.for_each(|(agent, reading)| pool.set_reading(agent, reading));
        // Look up again, because a conditionally returned borrow lasts for the whole function.
        return Some((id, pools.of(id)?));
    }
    let mut eligible: Vec<Candidate> = registry.eligible(wanted).cloned().collect();
    if eligible.is_empty() {
        call.no_agents_at = Some(registry.membership_revision());
        return None;
    }
    if failures.restricts() {
        let members: Vec<Member> = eligible.iter().map(|one| (one.agent, one.node)).collect();
        let excluded = failures.excluded(now, &members);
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
    let CachedPool { pool, seen, .. } = pools.activate(id, open)?;
    *seen = registry.cursor(wanted).map(|cursor| (cursor, failures.revision()));
    pool.set_home(home);
    pool.set(eligible);
    // Keep the slot of an agent with open calls, so that its count is right if it returns.
    pool.retain_agents(|agent, open| open > 0 || registry.contains(agent));
    Some((id, pool))
}

/// Derives a call's affinity key from its key, else its trace, else its ID. One version routes all
/// calls with the same affinity key, and a policy may send them to one agent.
pub(super) fn key_of(id: CallId, spec: &CallSpec) -> u64 {
    if let Some(key) = &spec.key {
        let Digest([a, b, c, d, e, f, g, h, ..]) = Digest::of(key.as_bytes());
        return u64::from_be_bytes([a, b, c, d, e, f, g, h]);
    }
    if spec.trace == TraceId::default() {
        return id.0;
    }
    // Mix both halves, because a client may fix either one and count in the other.
    let half = |bits: u128| u64::try_from(bits & u128::from(u64::MAX)).unwrap_or_default();
    half(spec.trace.0) ^ half(spec.trace.0 >> 64)
}

/// Asks the balancer for an agent that `is_allowed`. Skipped choices are closed as unused.
fn choose_among(pool: &mut Pool, key: u64, is_allowed: impl Fn(AgentId) -> bool) -> Option<Choice> {
    let mut skipped = Vec::new();
    let mut found = None;
    while let Some(choice) =
        pool.choose(Some(key), u64::try_from(skipped.len()).unwrap_or(u64::MAX))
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
    /// Chooses the agent for the next attempt. Also returns the balancer's choice, if it made one.
    fn choose(
        &self,
        now: Time,
        pool: &mut Pool,
        failures: &FailureControl,
    ) -> Option<(Candidate, Option<Choice>)> {
        if self.refused_by.len() >= REFUSALS_MAX {
            return None;
        }
        let avoid = self.avoid.filter(|_agent| pool.table().members().len() > 1);
        let is_allowed = |agent| Some(agent) != avoid && !self.refused_by.contains(&agent);
        let probe = |agent| {
            let candidate = pool.table().at(pool.table().slot_of(agent)?)?;
            (is_allowed(agent) && failures.is_probing(now, agent)).then(|| candidate.clone())
        };
        // A balancer may shun a half-open agent for its past errors, so the host sends the probes.
        if failures.restricts()
            && self.failures == 0
            && self.spec.key.is_none()
            && let Some(probed) = failures.ejected().find_map(probe)
        {
            return Some((probed, None));
        }
        pool.pace(PICKS_LEASED);
        match choose_among(pool, self.key, is_allowed) {
            Some(choice) => Some((choice.candidate.clone(), Some(choice))),
            // The balancer insists on the agent that just failed.
            None if avoid.is_some() => {
                let other = pool.table().rows().find(|(one, _open)| is_allowed(one.agent));
                other.map(|(one, _open)| (one.clone(), None))
            }
            None => None,
        }
    }

    pub(super) fn timeout_reason(&self) -> String {
        let wanted = &self.wanted;
        match self.attempts {
            0 => format!(
                "no reachable agent that takes calls has {wanted} (an external worker must register \
                 with `calls`); check `quorate agent ls`"
            ),
            attempts => format!("no reply after {attempts} attempt(s) on agents with {wanted}"),
        }
    }
}
