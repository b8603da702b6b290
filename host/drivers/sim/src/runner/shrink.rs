//! Minimises a failing seed's fault schedule by delta debugging (Zeller and Hildebrandt, TSE 2002):
//! drops ever smaller chunks of faults for as long as the same invariant is still violated.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use crate::config::Plan;
use crate::invariant::{Invariant, Violation};
use crate::runner::{draw_faults, run_seed};

/// A minimised fault schedule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Shrunk {
    /// The invariant that both the full and the minimised schedule violate.
    pub invariant: Invariant,
    /// The number of faults in the full schedule.
    pub faults: usize,
    /// The index and description of each remaining fault.
    pub remaining: Vec<(usize, String)>,
    /// The number of runs that the search took.
    pub runs: u64,
    /// The command that replays the seed with only the remaining faults.
    pub command: String,
}

/// Minimises a seed's schedule for up to `wall` of real time. Returns `None` if the seed passes.
pub fn shrink(seed: u64, plan: &Plan, wall: Duration) -> Option<Shrunk> {
    let started = Instant::now();
    let all = draw_faults(seed, plan);
    let only = |kept: &BTreeSet<usize>| Plan { only: Some(kept.clone()), ..plan.clone() };
    let first = run_seed(seed, plan).violations.first().cloned()?;
    let mut runs = 1;
    let mut still = |kept: &BTreeSet<usize>| {
        runs += 1;
        let violations = run_seed(seed, &only(kept)).violations;
        violations.iter().any(|violation: &Violation| violation.invariant == first.invariant)
    };
    let chosen = |number: &usize| plan.only.as_ref().is_none_or(|only| only.contains(number));
    let mut kept: BTreeSet<usize> = (0..all.len()).filter(chosen).collect();
    // Faults after the violation did not cause it, unless it was only detected at the end.
    let early = |number: &usize| all.get(*number).is_some_and(|fault| fault.at <= first.at);
    let before: BTreeSet<usize> = kept.iter().copied().filter(early).collect();
    if before.len() < kept.len() && still(&before) {
        kept = before;
    }
    let mut part = kept.len().div_ceil(2);
    while part > 0 && started.elapsed() < wall {
        let mut fewer = false;
        let parts: Vec<Vec<usize>> =
            kept.iter().copied().collect::<Vec<_>>().chunks(part).map(<[_]>::to_vec).collect();
        for part in parts {
            let without: BTreeSet<usize> =
                kept.iter().copied().filter(|number| !part.contains(number)).collect();
            if started.elapsed() < wall && still(&without) {
                (kept, fewer) = (without, true);
            }
        }
        part = if fewer { part.min(kept.len()) } else { part / 2 };
    }
    let describe = |number: &usize| Some((*number, all.get(*number)?.to_string()));
    Some(Shrunk {
        invariant: first.invariant,
        faults: all.len(),
        command: only(&kept).command(seed),
        remaining: kept.iter().filter_map(describe).collect(),
        runs,
    })
}
