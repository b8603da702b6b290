//! Injected bugs, which prove that the checkers work, with the invariants and seeds that catch
//! them.

use quorate_types::Faults;

use crate::config::Plan;
use crate::config::bug_names::plant;
use crate::invariant::Law;
use crate::runner::batch::{Budget, Failure, run_many};
use crate::runner::run_seed;

/// One `name seed` pair per line, written by `quorate sim injected-bugs --record`. Any change to the
/// simulated code can alter what a seed does, and the seeds must then be recorded again.
const RECORDED: &str = include_str!("../planted.seeds");
/// The path of the recorded seeds, relative to the repository root.
// RENAME: RECORDED_SEEDS_PATH
pub const RECORD: &str = "host/drivers/sim/src/planted.seeds";

/// An injected bug, and the settings that expose it.
#[derive(Clone, Copy, Debug)]
pub struct Bug {
    /// The name that `--fault` accepts.
    pub name: &'static str,
    /// The bug must violate one of these. Other violations do not count as detecting it.
    // RENAME: invariants
    pub laws: &'static [Law],
    /// Requests per second, if the seed's own rate does not expose the bug.
    pub rate: Option<u64>,
    /// Simulated seconds of fault injection.
    pub seconds: u64,
}

impl Bug {
    /// The lowest seed that detects the bug, as last recorded.
    pub fn seed(&self) -> Option<u64> {
        let mut rows = RECORDED.lines().filter_map(|row| row.split_once(' '));
        let (_, seed) = rows.find(|(name, _)| *name == self.name)?;
        seed.trim().parse().ok()
    }

    /// The plan that injects the bug.
    pub fn plan(&self) -> Plan {
        let mut faults = Faults::none();
        // A test checks that every name in the table is known.
        let known = plant(&mut faults, self.name);
        assert!(known.is_ok(), "{known:?}");
        Plan { faults, rate: self.rate, seconds: self.seconds, ..Plan::default() }
    }
}

/// A seed that detected a bug.
#[derive(Clone, Debug)]
pub struct Detection {
    /// The first of the bug's invariants to be violated.
    // RENAME: invariant
    pub law: Law,
    /// The lowest detecting seed among those that ran.
    pub seed: u64,
    /// The command that replays the seed.
    pub command: String,
}

impl Bug {
    /// Searches seeds 1 to `seeds_max` for one that detects the bug and passes without it.
    // RENAME: find_seed
    pub fn hunt(&self, seeds_max: u64, threads: usize) -> Option<Detection> {
        let mut first = 1;
        while first <= seeds_max {
            let found = self.first_detection(first, seeds_max, threads)?;
            if run_seed(found.seed, &self.control()).complaints.is_empty() {
                return Some(found);
            }
            first = found.seed + 1;
        }
        None
    }

    fn first_detection(&self, first: u64, seeds_max: u64, threads: usize) -> Option<Detection> {
        let budget = Budget { wall: None, threads };
        let detects = |failure: &&Failure| failure.breaks(self.laws);
        let summary = run_many(first..seeds_max + 1, &self.plan(), budget, |summary| {
            summary.failed.iter().any(|failure| detects(&failure))
        });
        let failure = summary.failed.into_iter().find(|failure| detects(&failure))?;
        let is_expected = |invariant: &Law| self.laws.contains(invariant);
        let invariant =
            failure.complaints.iter().map(|violation| violation.law).find(is_expected)?;
        Some(Detection { law: invariant, seed: failure.seed, command: failure.command })
    }

    /// The same plan without the bug.
    pub fn control(&self) -> Plan {
        Plan { faults: Faults::none(), ..self.plan() }
    }
}

const fn bug(name: &'static str, invariants: &'static [Law]) -> Bug {
    Bug { name, laws: invariants, rate: None, seconds: 72 }
}

const fn busy(name: &'static str, invariants: &'static [Law]) -> Bug {
    Bug { name, laws: invariants, rate: Some(100), seconds: 30 }
}

/// All injected bugs. The tests check each at its recorded seed.
pub const BUGS: [Bug; 38] = [
    bug("early-vote", &[Law::DurableVote, Law::ElectionSafety]),
    bug("early-append", &[Law::Durability, Law::LeaderCompleteness]),
    bug("lossy-recovery", &[Law::Durability, Law::LeaderCompleteness]),
    busy("leader-restore", &[Law::LogMatching]),
    bug("dropped-vote", &[Law::DurableVote, Law::ElectionSafety]),
    busy("vote-not-carried", &[Law::DurableVote, Law::Recovery]),
    bug("mixed-groups", &[Law::DurableVote, Law::ElectionSafety]),
    bug("truncated-too-far", &[Law::Recovery, Law::Durability, Law::LeaderCompleteness]),
    busy("truncated-too-little", &[Law::LogMatching]),
    busy("recycled-as-new", &[Law::LogMatching, Law::Recovery, Law::Durability, Law::DurableVote]),
    bug(
        "trusted-cache",
        &[Law::Durability, Law::DurableVote, Law::Recovery, Law::LeaderCompleteness],
    ),
    bug("late-redial", &[Law::Liveness]),
    bug(
        "wiped-node-votes",
        &[Law::DurableVote, Law::Durability, Law::LeaderCompleteness, Law::ElectionSafety],
    ),
    bug("unsynced-log", &[Law::Durability, Law::DurableVote, Law::Recovery]),
    bug("unsynced-snapshot", &[Law::Recovery, Law::Durability]),
    bug("unsynced-blob", &[Law::Blob]),
    bug("unsynced-names", &[Law::Recovery, Law::Durability, Law::Blob]),
    bug("snapshot-without-members", &[Law::Liveness, Law::Panic, Law::Stopped]),
    bug("unconfirmed-read", &[Law::ReadYourWrites, Law::Linearizable]),
    bug("swapped-apply", &[Law::StateDigest, Law::Conservation]),
    bug("clock-in-apply", &[Law::StateDigest]),
    bug("applied-twice", &[Law::StateDigest]),
    bug("committed-unasked", &[Law::StateMachineSafety]),
    bug("removed-voter-counts", &[Law::Membership]),
    bug("lost-requeue", &[Law::Liveness, Law::Adoption]),
    bug("ignored-fence", &[Law::Fencing]),
    bug("reused-token", &[Law::Fencing]),
    busy("old-epoch", &[Law::PolicyEpoch]),
    bug("forgotten-cancel", &[Law::ReadYourWrites]),
    bug("stale-digest", &[Law::StateDigest, Law::Recovery, Law::Stopped]),
    Bug { rate: Some(40), ..bug("keys-not-restored", &[Law::StateDigest, Law::Idempotency]) },
    bug("ignored-version", &[Law::Linearizable]),
    bug("halved-lease", &[Law::Lock]),
    bug("usurped-seat", &[Law::Lock]),
    bug("skipped-changes", &[Law::Watch]),
    bug("untold-compaction", &[Law::Watch]),
    bug("drop-completion=20", &[Law::Conservation, Law::Fencing]),
    bug("double-completion=20", &[Law::Conservation]),
];

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::bug_names::{COUNTED, FLAGS, enabled_bugs};

    #[test]
    fn every_bug_is_in_the_table_once() {
        let mut named: Vec<&str> =
            BUGS.iter().map(|bug| bug.name.split('=').next().unwrap_or_default()).collect();
        let flags = FLAGS.iter().map(|(name, _)| *name);
        let mut known: Vec<&str> = flags.chain(COUNTED.iter().map(|(name, _)| *name)).collect();
        named.sort_unstable();
        known.sort_unstable();
        assert_eq!(named, known);
        assert!(BUGS.iter().all(|bug| enabled_bugs(&bug.plan().faults) == [bug.name]));
        let recorded = RECORDED.lines().filter_map(|row| row.split_once(' '));
        for (name, _) in recorded {
            assert!(BUGS.iter().any(|bug| bug.name == name), "unknown recorded bug {name}");
        }
    }
}
