//! Selects the pool for a call, and an agent from that pool.

use bytes::Bytes;
use quorate_policy::{Outcome, Slot, Snapshot};
use quorate_types::passthrough::Passthrough;
use quorate_types::replay::WorkKind;
use quorate_types::routing::{PREFIX_BYTES_MAX, hash_key};
use quorate_types::time::micros;
use quorate_types::view::CallSpec;
use quorate_types::{AgentId, CallId, NodeId, PolicyEpoch, RequestError, Time, TraceId};

use super::backlog::{Obstacle, PoolQueue};
use super::selection::{Selection, Selector};
use super::{Attempt, Call, CallCtx, CallEffect, Calls, Target, negligible_wait};
use crate::endpoints::Candidate;
use crate::failure::Member;
use crate::policy_loader::{GuardedPolicy, PolicyRef};
use crate::policy_state::PolicyStates;
use crate::pool::Pool;
use crate::pools::{CachedPool, Pools};
use crate::router::{NoPick, NoPickReason};
use crate::scopes::ScopeId;
use crate::version_stats::StatsByVersion;
use crate::work::WorkItem;

/// Picks leased from a policy at a time. Small, because each load sample voids them.
pub(super) const PICKS_LEASED: u32 = 8;
/// Agents that a call tries in one round. In a larger pool, so many refusals mean that it is busy.
pub(super) const REFUSALS_MAX: usize = 128;
/// The priority that policies see for a call: the default of tasks.
const PRIORITY: u8 = 5;

/// The parts of a call that only its policy reads, and that are not sent to the agent.
#[derive(Debug, Default)]
pub(super) struct RoutingInputs {
    pub(super) key: Option<u64>,
    cost: Option<u32>,
    caller: Option<String>,
    labels: Vec<(Box<str>, Box<str>)>,
}

impl RoutingInputs {
    pub(super) fn take_from(spec: &mut CallSpec) -> Self {
        let key = spec.key.take().as_deref().map(hash_key);
        let Some(hints) = spec.hints.take() else { return Self { key, ..Self::default() } };
        let labels = hints.labels.into_iter().map(|(name, value)| (name.into(), value.into()));
        Self { key, cost: hints.cost, caller: hints.caller, labels: labels.collect() }
    }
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
            call.busy.clear();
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
        let Some(call) = self.calls.get_mut(&id).filter(|call| !call.is_parsing) else {
            return Ok(());
        };
        if self.pools.is_loading(now, &call.wanted, cx.source) {
            return Err(Obstacle::PolicyLoading);
        }

        let (source, seed) = (cx.source, self.seed);
        let instance =
            |policy: &PolicyRef, saved: Option<&Snapshot>| source.open(policy, seed, saved);
        let found =
            pool_for(now, (&mut self.pools, &mut self.states), self.node, call, cx, instance);
        let &mut CachedPool { id: pool_id, scope, ref mut pool, ref departures, .. } =
            found.ok_or(Obstacle::NoAgents)?;

        // Without its fields, the policy would reject the request for good, or route it wrongly.
        if call.lacks_body_for(now, pool) {
            let what = "the node's memory for large requests".to_owned();
            self.finish(now, id, Err(RequestError::Busy { what, retry_after_ms: 1_000 }), cx);
            return Ok(());
        }
        if let Some(unparsed) = call.parse_for(pool) {
            call.is_parsing = true;
            self.backlog.remove(&call.wanted, id);
            self.start_parsing(id, unparsed);
            return Ok(());
        }
        if let Some(rejection) = call.decode_failure_for(now, pool) {
            self.reject(now, id, rejection, cx);
            return Ok(());
        }

        let queue = self.backlog.get(&call.wanted);
        let mut busy = queue.map(PoolQueue::full_agents).unwrap_or_default();
        busy.extend(&call.busy);
        busy.extend(departures.agents());
        let are_all_full = busy.len() >= pool.table().members().len()
            && pool.table().rows().all(|(one, _open)| busy.contains(&one.agent));
        // A policy that rejects must see each call, or it could not shed load.
        let may_be_rejected = || {
            queue.is_none_or(|queue| !queue.contains(id))
                && pool.inputs_for(&call.work(now, &[])).is_some_and(|it| it.may_reject)
        };
        let refusals = call.busy.len() + call.too_late_for.len();
        if are_all_full && !may_be_rejected() || refusals >= REFUSALS_MAX {
            return Err(Obstacle::AllFull);
        }

        let is_member = |agent: &AgentId| pool.table().candidate(*agent).is_some();
        let resting: Vec<_> = self.rests.agents(now).filter(is_member).collect();
        let failures = cx.failures.of(&call.wanted);
        let selection = Selector { call, pool, failures, now }.select(&busy, &resting);
        let (candidate, choice, decided) = match selection {
            Selection::Chosen(choice) => {
                let decided = choice.decided;
                (choice.candidate.clone(), Some(choice), Some(decided))
            }
            Selection::Overruled(candidate) => {
                let decided = pool.count_own_choice(candidate.agent);
                (candidate, None, decided)
            }
            Selection::Probe(candidate) => (candidate, None, None),
            Selection::AllRefused => {
                self.end_with_refusal(now, id, cx);
                return Ok(());
            }
            Selection::None(answer) => {
                let epoch = pool.epoch_for(&call.work(now, &[]));
                let is_in_time = |one: &Candidate| !call.too_late_for.contains(&one.agent);
                let obstacle = if are_all_full {
                    Some(Obstacle::AllFull)
                } else if busy.is_empty() && call.too_late_for.is_empty() {
                    Some(Obstacle::Declined)
                } else {
                    let has_time = pool.table().rows().any(|(one, _open)| is_in_time(one));
                    has_time.then_some(Obstacle::ChoicesFull)
                };
                return self.on_no_pick(now, id, (scope, epoch), answer, obstacle, cx);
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
        let Candidate { agent, incarnation, node, details, .. } = candidate;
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
        call.current = Some(Attempt {
            target,
            pool: pool_id,
            scope,
            decided,
            epoch,
            recorded,
            server: call.wanted.passthrough.then_some(details.identity),
            was_resting: resting.contains(&agent),
            status: None,
            retry_after_ms: None,
        });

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

    /// Acts on a policy's answer that names no agent. A call that it declines waits with `obstacle`,
    /// which is `None` if no agent has time for the call.
    fn on_no_pick(
        &mut self,
        now: Time,
        id: CallId,
        (scope, epoch): (ScopeId, PolicyEpoch),
        answer: NoPick,
        obstacle: Option<Obstacle>,
        cx: &mut CallCtx<'_>,
    ) -> Result<(), Obstacle> {
        let Some(call) = self.calls.get_mut(&id) else { return Ok(()) };
        let mut unscoped = StatsByVersion::default();
        let stats = self.version_stats.get_mut(scope).unwrap_or(&mut unscoped);
        if answer.failed {
            stats.record_trap(epoch);
        }

        match (answer.reason, obstacle) {
            (NoPickReason::Rejected(rejection), _) => {
                stats.record_answer(epoch, false, false);
                if answer.failed {
                    stats.ended(
                        epoch,
                        call.key,
                        micros(now.since(call.started_at)),
                        Outcome::Error,
                    );
                } else {
                    stats.turned_away(epoch, true);
                }
                self.reject(now, id, *rejection, cx);
                Ok(())
            }
            (NoPickReason::Unavailable, _) => {
                call.decided_by = Some((scope, epoch));
                Err(Obstacle::PolicyLoading)
            }
            (NoPickReason::Declined, Some(Obstacle::Declined)) => {
                if !std::mem::replace(&mut call.was_declined, true) {
                    stats.record_answer(epoch, false, false);
                }
                call.decided_by = Some((scope, epoch));
                Err(Obstacle::Declined)
            }
            (NoPickReason::Declined, Some(obstacle)) => Err(obstacle),
            (NoPickReason::Declined, None) => {
                self.refuse_as_overloaded(now, id, cx);
                Ok(())
            }
        }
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
) -> Option<&'a mut CachedPool> {
    if call.no_agents_at == Some(registry.membership_revision()) {
        return None;
    }
    let (wanted, mut found) = (&call.wanted, pools.find(&call.wanted));
    if let Some(id) = found
        && let CachedPool { pool, departures, seen: Some((cursor, ejections)), .. } =
            pools.activate(id, open)?
        && *ejections == failures.revision()
        && !departures.is_outdated(now)
        && let Some(samples) = registry.samples_since(wanted, cursor)
    {
        samples.for_each(|(agent, reading)| pool.set_reading(agent, reading));
        // Look up again, because a conditionally returned borrow lasts for the whole function.
        return pools.cached(id);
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
    let cached = pools.activate(id, open)?;
    let CachedPool { pool, departures, seen, .. } = cached;
    *seen = registry.cursor(wanted).map(|cursor| (cursor, failures.revision()));
    pool.set_home(home, registry.own_labels());
    if pool.inputs().any(|inputs| inputs.may_reject) {
        let kept = departures.update(now, pool.table(), &eligible);
        eligible.extend(kept);
    } else {
        departures.clear();
    }
    pool.set(eligible);
    // Keep the slot of an agent with open calls, so that its count is right if it returns.
    pool.retain_agents(|agent, open| open > 0 || registry.contains(agent));
    Some(cached)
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

impl Call {
    pub(super) fn work<'a>(&'a self, now: Time, skip: &'a [Slot]) -> WorkItem<'a> {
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
            http: http.map(|http| &http.head),
            caller: self.inputs.caller.as_deref(),
            parsed: &self.parsed,
            input: &self.spec.body[..shown.min(self.spec.body.len())],
            skip,
            now,
        }
    }
}
