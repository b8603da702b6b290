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

use quorate_policy::{Slot, Snapshot};
use quorate_types::{AgentId, Time, Wanted, cbor};
use serde::{Deserialize, Serialize};

use crate::endpoints::Candidate;
use crate::pools::POOLS_MAX;

/// Number of completed calls between saves.
const ENDS: u32 = 1000;
/// No save happens this soon after a start, because known agents may still be returning.
const RETURNED: Time = Time::from_millis(10_000);
/// Minimum interval between saves.
const REST_MIN: Duration = Duration::from_secs(1);
/// Limit of the average write rate. Each save writes the whole state.
const BYTES_PER_SECOND: usize = 400 << 10;
/// Size limit of the saved state. Pools that do not fit start empty after a restart. Q-learning
/// needs about 400 bytes per agent.
const BYTES_MAX: usize = 4 << 20;

/// The saved state of one pool.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Learnt {
    pub(crate) seats: Vec<(AgentId, Slot)>,
    /// Picks that were still open.
    pub(crate) open: Vec<Slot>,
    pub(crate) state: Snapshot,
}

/// A save in progress, which visits one pool at a time.
#[derive(Debug, Default)]
struct Asked {
    left: Vec<Arc<Wanted>>,
    said: BTreeMap<Arc<Wanted>, Learnt>,
}

/// The saved state of all pools, and the schedule for saving it.
#[derive(Debug, Default)]
pub(crate) struct Memory {
    learnt: BTreeMap<Arc<Wanted>, Learnt>,
    ends: u32,
    /// The earliest time of the next save.
    due: Time,
    asked: Option<Asked>,
    /// Agents in the restored state that have not yet returned.
    awaited: BTreeMap<Arc<Wanted>, BTreeSet<AgentId>>,
}

impl Memory {
    /// Decodes the state that was saved before a restart.
    pub(crate) fn read(bytes: &[u8]) -> Result<Self, cbor::DecodeError> {
        let learnt = cbor::decode::<Vec<(Wanted, Learnt)>>(bytes, 2 * BYTES_MAX)?;
        let learnt = learnt.into_iter().map(|(wanted, learnt)| (Arc::new(wanted), learnt));
        let learnt: BTreeMap<_, _> = learnt.collect();
        let awaited = learnt.iter().map(|(wanted, learnt)| {
            let agents = learnt.seats.iter().map(|(agent, _slot)| *agent);
            (Arc::clone(wanted), agents.collect())
        });
        Ok(Self { awaited: awaited.collect(), learnt, due: RETURNED, ..Self::default() })
    }

    pub(crate) fn count_end(&mut self) {
        self.ends = self.ends.saturating_add(1);
    }

    pub(crate) fn is_due(&self, now: Time) -> bool {
        self.asked.is_none() && self.ends >= ENDS && now >= self.due
    }

    /// Starts a save of `pools`.
    pub(crate) fn ask(&mut self, pools: impl Iterator<Item = Arc<Wanted>>) {
        self.asked = Some(Asked { left: pools.collect(), said: BTreeMap::new() });
    }

    pub(crate) const fn asks(&self) -> bool {
        self.asked.is_some()
    }

    /// Returns the next pool to save.
    pub(crate) fn next_asked(&mut self) -> Option<Arc<Wanted>> {
        self.asked.as_mut()?.left.pop()
    }

    /// Records one pool's state, or `None` if it was closed. Returns whether the save is complete.
    pub(crate) fn answered(&mut self, now: Time, learnt: Option<(Arc<Wanted>, Learnt)>) -> bool {
        let Some(asked) = &mut self.asked else { return false };
        asked.said.extend(learnt);
        if !asked.left.is_empty() {
            return false;
        }
        let said = self.asked.take().map(|asked| asked.said);
        self.save(now, said.unwrap_or_default());
        true
    }

    /// Stores the state of all open pools, and retains that of closed pools up to `POOLS_MAX`.
    fn save(&mut self, now: Time, open: BTreeMap<Arc<Wanted>, Learnt>) {
        self.ends = 0;
        self.awaited.clear();
        let mut rest = std::mem::replace(&mut self.learnt, open);
        rest.retain(|wanted, _learnt| !self.learnt.contains_key(wanted));
        let room = POOLS_MAX.saturating_sub(self.learnt.len());
        self.learnt.extend(rest.into_iter().take(room));
        let bytes: usize = self.learnt.values().map(|learnt| learnt.state.body.len()).sum();
        let seconds = bytes.min(BYTES_MAX).div_ceil(BYTES_PER_SECOND);
        let seconds = u64::try_from(seconds).unwrap_or(u64::MAX);
        self.due = now + REST_MIN.max(Duration::from_secs(seconds));
    }

    /// Encodes the state for [`Memory::read`].
    pub(crate) fn write(&self) -> Vec<u8> {
        let mut left = BYTES_MAX;
        let fits = self.learnt.iter().filter(|(_wanted, learnt)| {
            let bytes = learnt.state.body.len();
            let fits = bytes <= left;
            left -= if fits { bytes } else { 0 };
            fits
        });
        cbor::encode(&fits.map(|(wanted, learnt)| (&**wanted, learnt)).collect::<Vec<_>>())
    }

    pub(crate) fn of(&self, wanted: &Wanted) -> Option<&Learnt> {
        self.learnt.get(wanted)
    }

    /// Marks the `able` agents as returned. Returns whether any of them was awaited.
    pub(crate) fn welcome(&mut self, wanted: &Wanted, able: &[Candidate]) -> bool {
        let Some(awaited) = self.awaited.get_mut(wanted) else { return false };
        let before = awaited.len();
        for Candidate { agent, .. } in able {
            awaited.remove(agent);
        }
        awaited.len() < before
    }
}
