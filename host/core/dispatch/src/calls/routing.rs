//! Selects the pool for a call, and an agent from that pool.

use std::collections::BTreeSet;

use quorate_policy::Outcome;
use quorate_types::view::CallSpec;
use quorate_types::{AgentId, CallId, Digest, TraceId};

use super::Call;
use crate::endpoints::Candidate;
use crate::policy_state::PolicyStates;
use crate::pool::{Choice, Pool, PoolState};
use crate::pools::{PoolId, Pools};
use crate::registry::Registry;
use crate::versions::Versions;

/// Returns the call's pool, updated to the current registry. A pool is opened only if an agent is
/// eligible, because callers can request arbitrary capabilities.
pub(super) fn pool_for<'a>(
    (pools, states): (&'a mut Pools, &mut PolicyStates),
    call: &mut Call,
    registry: &Registry,
    open: impl FnOnce(&Versions, &[Candidate], Option<&PoolState>) -> Pool,
) -> Option<(PoolId, &'a mut Pool)> {
    if call.no_agents_at == Some(registry.membership_revision()) {
        return None;
    }
    let (wanted, revision) = (&call.wanted, registry.revision());
    // Look up twice, because a conditionally returned borrow lasts for the whole function.
    if pools.current(wanted, revision).is_some() {
        return pools.current(wanted, revision);
    }
    let eligible: Vec<Candidate> = registry.eligible(wanted).cloned().collect();
    if eligible.is_empty() {
        call.no_agents_at = Some(registry.membership_revision());
        return None;
    }
    if states.mark_returned(wanted, &eligible) {
        pools.close(wanted);
    }
    let (id, pool) =
        pools.open(wanted, revision, |versions| open(versions, &eligible, states.get(wanted)));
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

/// Chooses an agent that is not in `refused`. Skipped choices are closed as unused.
pub(super) fn choose_excluding(
    pool: &mut Pool,
    key: u64,
    refused: &BTreeSet<AgentId>,
) -> Option<Choice> {
    let mut skipped = Vec::new();
    let mut found = None;
    while let Some(choice) =
        pool.choose(Some(key), u64::try_from(skipped.len()).unwrap_or(u64::MAX))
    {
        if !refused.contains(&choice.candidate.agent) {
            found = Some(choice);
            break;
        }
        let enough = skipped.len() >= 4 * usize::try_from(choice.candidates).unwrap_or(1);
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
    pub(super) fn timeout_reason(&self) -> String {
        let wanted = &self.wanted;
        match self.attempts {
            0 => format!(
                "no reachable hosted agent has {wanted} (external workers take tasks only); check \
                 `quorate agent list`"
            ),
            attempts => format!("no reply after {attempts} attempt(s) on agents with {wanted}"),
        }
    }
}
