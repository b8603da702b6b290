//! Saves the state of call-routing policies, so that a restarted node need not relearn it.
//!
//! After every thousand calls, at most once a second, the pools are saved one at a time with their
//! slot assignments, and the node persists the result. After a restart, the pool for the same
//! requirements resumes from that state. Picks that were open at the save are reported as unused.
//!
//! A policy forgets agents that leave its pool, and after a restart agents return one by one. So
//! until the next save, a pool is reopened whenever an agent in its saved state first returns.
//!
//! Task pools start empty, because another node was the leader in the meantime.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quorate_types::{AgentId, Requirements, Time, cbor};

use crate::endpoints::Candidate;
use crate::pool::PoolState;
use crate::pools::{POOLS_MAX, PoolId};

const CALLS_PER_SAVE: u32 = 1000;
/// No save happens this soon after a start, because known agents may still be returning.
const STARTUP_GRACE: Time = Time::from_millis(10_000);
const INTERVAL_MIN: Duration = Duration::from_secs(1);
/// Limit of the average write rate. Each save writes the whole state.
const BYTES_PER_SECOND: usize = 400 << 10;
/// Size limit of the saved state. Pools that do not fit start empty after a restart. Q-learning
/// needs about 400 bytes per agent.
const BYTES_MAX: usize = 4 << 20;

/// An upper bound on the encoded size of a pool's state, apart from its requirements.
fn size(saved: &PoolState) -> usize {
    64 + saved.state.body.len() + 16 * saved.assignments.len() + 5 * saved.open.len()
}

/// A save in progress, which visits one pool at a time.
#[derive(Debug, Default)]
struct SaveRound {
    left: Vec<(Arc<Requirements>, PoolId)>,
    collected: BTreeMap<Arc<Requirements>, PoolState>,
}

/// The saved state of all pools, and the schedule for saving it.
#[derive(Debug, Default)]
pub(crate) struct PolicyStates {
    saved: BTreeMap<Arc<Requirements>, PoolState>,
    finished: u32,
    /// The earliest time of the next save.
    due: Time,
    round: Option<SaveRound>,
    /// Agents in the restored state that have not yet returned.
    awaited: BTreeMap<Arc<Requirements>, BTreeSet<AgentId>>,
}

impl PolicyStates {
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, cbor::DecodeError> {
        let saved = cbor::decode::<Vec<(Requirements, PoolState)>>(bytes, 2 * BYTES_MAX)?;
        let saved = saved.into_iter().map(|(wanted, saved)| (Arc::new(wanted), saved));
        let saved: BTreeMap<_, _> = saved.collect();
        let awaited = saved.iter().map(|(wanted, saved)| {
            let agents = saved.assignments.iter().map(|(agent, _slot)| *agent);
            (Arc::clone(wanted), agents.collect())
        });
        Ok(Self { awaited: awaited.collect(), saved, due: STARTUP_GRACE, ..Self::default() })
    }

    pub(crate) fn count_finished(&mut self) {
        self.finished = self.finished.saturating_add(1);
    }

    pub(crate) fn is_due(&self, now: Time) -> bool {
        self.round.is_none() && self.finished >= CALLS_PER_SAVE && now >= self.due
    }

    pub(crate) fn start_save(&mut self, pools: impl Iterator<Item = (Arc<Requirements>, PoolId)>) {
        self.round = Some(SaveRound { left: pools.collect(), collected: BTreeMap::new() });
    }

    pub(crate) const fn is_saving(&self) -> bool {
        self.round.is_some()
    }

    pub(crate) fn next_to_save(&mut self) -> Option<(Arc<Requirements>, PoolId)> {
        self.round.as_mut()?.left.pop()
    }

    /// Records one pool's state, or `None` if it was closed. Returns whether the save is complete.
    pub(crate) fn record(
        &mut self,
        now: Time,
        saved: Option<(Arc<Requirements>, PoolState)>,
    ) -> bool {
        let Some(round) = &mut self.round else { return false };
        round.collected.extend(saved);
        if !round.left.is_empty() {
            return false;
        }
        let collected = self.round.take().map(|round| round.collected);
        self.save(now, collected.unwrap_or_default());
        true
    }

    /// Stores the state of all open pools, and retains that of closed pools up to `POOLS_MAX`.
    fn save(&mut self, now: Time, open: BTreeMap<Arc<Requirements>, PoolState>) {
        self.finished = 0;
        self.awaited.clear();
        let mut rest = std::mem::replace(&mut self.saved, open);
        rest.retain(|wanted, _saved| !self.saved.contains_key(wanted));
        let capacity = POOLS_MAX.saturating_sub(self.saved.len());
        self.saved.extend(rest.into_iter().take(capacity));
        let bytes: usize = self.saved.values().map(size).sum();
        let seconds = bytes.min(BYTES_MAX).div_ceil(BYTES_PER_SECOND);
        let seconds = u64::try_from(seconds).unwrap_or(u64::MAX);
        self.due = now + INTERVAL_MIN.max(Duration::from_secs(seconds));
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut left = BYTES_MAX;
        let fits = self.saved.iter().filter(|(wanted, saved)| {
            let names = wanted.capabilities.names().iter().chain([&wanted.namespace]);
            let bytes = size(saved) + names.map(|name| name.len() + 2).sum::<usize>();
            let fits = bytes <= left;
            left -= if fits { bytes } else { 0 };
            fits
        });
        cbor::encode(&fits.map(|(wanted, saved)| (&**wanted, saved)).collect::<Vec<_>>())
    }

    pub(crate) fn get(&self, wanted: &Requirements) -> Option<&PoolState> {
        self.saved.get(wanted)
    }

    /// Marks the `eligible` agents as returned. Returns whether any of them was awaited.
    pub(crate) fn mark_returned(&mut self, wanted: &Requirements, eligible: &[Candidate]) -> bool {
        let Some(awaited) = self.awaited.get_mut(wanted) else { return false };
        let before = awaited.len();
        for Candidate { agent, .. } in eligible {
            awaited.remove(agent);
        }
        awaited.len() < before
    }
}
