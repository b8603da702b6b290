//! The agents that have just left a pool whose policy can reject.
//!
//! A proxy is gone for a moment when it restarts or moves to another node. A policy that saw no
//! server for a model then would reject its requests for good, so the agent stays in the table for
//! a while, and counts as busy.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_types::{AgentId, Time};

use crate::endpoints::{Candidate, Endpoints};

/// As long as an HTTP request waits for a pool without any agent.
const GRACE: Duration = Duration::from_secs(3);

/// The time at which each such agent leaves the table.
#[derive(Debug, Default)]
pub(crate) struct Departures(BTreeMap<AgentId, Time>);

impl Departures {
    pub(crate) fn agents(&self) -> impl Iterator<Item = AgentId> {
        self.0.keys().copied()
    }

    /// Whether the table has an agent whose time is up.
    pub(crate) fn is_outdated(&self, now: Time) -> bool {
        self.0.values().any(|until| *until <= now)
    }

    pub(crate) fn clear(&mut self) {
        self.0.clear();
    }

    /// Returns the agents of `table` that are to stay although they are not `eligible`.
    pub(crate) fn update(
        &mut self,
        now: Time,
        table: &Endpoints,
        eligible: &[Candidate],
    ) -> Vec<Candidate> {
        // A successor has the same name, and so the same identity.
        let mut present: Vec<u64> = eligible.iter().map(|one| one.details.identity.id).collect();
        present.sort_unstable();

        let before = std::mem::take(&mut self.0);
        let mut kept = Vec::new();
        for (candidate, _open) in table.rows() {
            let until = before.get(&candidate.agent).copied().unwrap_or(now + GRACE);
            if now < until && present.binary_search(&candidate.details.identity.id).is_err() {
                self.0.insert(candidate.agent, until);
                kept.push(candidate.clone());
            }
        }
        kept
    }
}
