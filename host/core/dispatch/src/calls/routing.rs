//! Selects the pool for a call, and an agent from that pool.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_policy::{Outcome, Slot, Snapshot};
use quorate_types::passthrough::Passthrough;
use quorate_types::replay::WorkKind;
use quorate_types::routing::{PREFIX_BYTES_MAX, hash_key};
use quorate_types::view::CallSpec;
use quorate_types::{AgentId, CallId, NodeId, PolicyEpoch, Time, TraceId};

use super::backlog::{Obstacle, PoolQueue};
use super::{Attempt, Call, CallCtx, CallEffect, Calls, Target, negligible_wait};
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
pub(super) const REFUSALS_MAX: usize = 128;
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
    /// The policy insists on agents that are full.
    ChoicesFull,
}

impl Calls {
    /// Sends the next attempt, or else leaves the call in its pool's queue. Ends the call if no agent
    /// has time for it.
    pub(super) fn route(
        &mut self,
        now: Time,
        id: CallId,
        cx: &mut CallCtx<'_>,
    ) -> Result<(), Obstacle> {
        let sent = self.send_attempt(now, id, cx);
        if let Err(obstacle) = sent
            && let Some(call) = self.calls.get_mut(&id)
        {
            // From here on, the queue knows which agents are full.
            call.refused_by.clear();
            self.backlog.push(now, &call.wanted, (id, call.started_at), obstacle);
        }
        sent
    }

    fn send_attempt(
        &mut self,
        now: Time,
        id: CallId,
        cx: &mut CallCtx<'_>,
    ) -> Result<(), Obstacle> {
        let Some(call) = self.calls.get_mut(&id) else { return Ok(()) };
        if self.pools.is_loading(now, &call.wanted, cx.source) {
            return Err(Obstacle::PolicyLoading);
        }

        let (source, seed) = (cx.source, self.seed);
        let instance =
            |policy: &PolicyRef, saved: Option<&Snapshot>| source.open(policy, seed, saved);
        let found =
            pool_for(now, (&mut self.pools, &mut self.states), self.node, call, cx, instance);
        let (pool_id, scope, pool) = found.ok_or(Obstacle::NoAgents)?;

        let mut full =
            self.backlog.get(&call.wanted).map(PoolQueue::full_agents).unwrap_or_default();
        full.extend(&call.refused_by);
        let are_all_full = full.len() >= pool.table().members().len()
            && pool.table().rows().all(|(one, _open)| full.contains(&one.agent));
        if are_all_full || call.refused_by.len() + call.too_late_for.len() >= REFUSALS_MAX {
            return Err(Obstacle::AllFull);
        }

        full.extend(&call.too_late_for);
        let (candidate, choice) = match call.choose(now, pool, cx.failures.of(&call.wanted), &full)
        {
            Selection::Agent(candidate, choice) => (candidate, choice),
            Selection::Declined(epoch) if full.is_empty() => {
                if !call.was_declined
                    && let Some(stats) = self.version_stats.get_mut(scope)
                {
                    stats.record_answer(epoch, false, false);
                }
                call.was_declined = true;
                call.decided_by = Some((scope, epoch));
                return Err(Obstacle::Declined);
            }
            Selection::Declined(_) | Selection::ChoicesFull => {
                if pool.table().rows().any(|(one, _open)| !call.too_late_for.contains(&one.agent)) {
                    return Err(Obstacle::ChoicesFull);
                }
                self.refuse_as_overloaded(now, id, cx);
                return Ok(());
            }
        };

        let recorded = choice.as_ref().and_then(|choice| {
            self.version_stats.get_mut(scope)?.record_choice(choice);
            self.recorder.get_mut(scope)?.decided(&call.wanted, pool, choice, &call.work(now, &[]))
        });
        call.attempts += 1;
        call.was_declined = false;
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

        self.backlog.on_sent(&call.wanted, id, agent);

        let mut spec = Box::new(call.spec.clone());
        if spec.http.as_deref().and_then(Passthrough::large_body_bytes).is_some() {
            // Clearing a clone would keep the whole body in memory.
            spec.body = Bytes::new();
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
        Ok(())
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
        let large = http.and_then(Passthrough::large_body_bytes);
        let shown = if large.is_some() { PREFIX_BYTES_MAX } else { usize::MAX };
        WorkItem {
            kind: WorkKind::Call,
            key: self.inputs.key,
            rollout_key: Some(self.key),
            cost: self.inputs.cost,
            size: large.unwrap_or(inline),
            priority: PRIORITY,
            attempt: self.attempts + 1,
            labels: &self.inputs.labels,
            fairness_key: None,
            headers: http.map_or(&[], |http| &http.head.headers),
            input: &self.spec.body[..shown.min(self.spec.body.len())],
            skip,
            now,
        }
    }

    /// Chooses the agent for the next attempt, among those that are not `full`.
    fn choose(
        &self,
        now: Time,
        pool: &mut Pool,
        failures: &FailureControl,
        full: &BTreeSet<AgentId>,
    ) -> Selection {
        let avoid = self.avoid.filter(|_agent| pool.table().members().len() > 1);
        pool.pace(PICKS_LEASED);

        // A policy that can decline may have reasons, such as a zone, so the host never overrules it.
        if let Some(epoch) = pool.selective_epoch(&self.work(now, &[])) {
            let choice = self
                .ask(now, pool, full, avoid)
                .or_else(|| avoid.and_then(|_failed| self.ask(now, pool, full, None)));
            let chosen = |choice: Choice| Selection::Agent(choice.candidate.clone(), Some(choice));
            return choice.map_or(Selection::Declined(epoch), chosen);
        }

        let is_allowed = |agent| Some(agent) != avoid && !full.contains(&agent);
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

        if let Some(choice) = self.ask(now, pool, full, avoid) {
            return Selection::Agent(choice.candidate.clone(), Some(choice));
        }
        // The balancer insists on the agent that just failed.
        let other =
            pool.table().rows().find(|(one, _open)| avoid.is_some() && is_allowed(one.agent));
        other.map_or(Selection::ChoicesFull, |(one, _open)| Selection::Agent(one.clone(), None))
    }

    /// Asks the balancer for an agent that is neither full nor `avoid`.
    fn ask(
        &self,
        now: Time,
        pool: &mut Pool,
        full: &BTreeSet<AgentId>,
        avoid: Option<AgentId>,
    ) -> Option<Choice> {
        let table = pool.table();
        let unwanted = full.iter().chain(&avoid);
        let slots = unwanted.filter_map(|agent| table.slot_of(*agent));
        let skip: Vec<Slot> = slots.filter(|slot| table.at(*slot).is_some()).collect();

        let is_allowed = |agent| Some(agent) != avoid && !full.contains(&agent);
        choose_among(pool, &self.work(now, &skip), is_allowed)
    }
}
