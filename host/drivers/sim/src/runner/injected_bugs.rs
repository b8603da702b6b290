//! Injected bugs that prove the checkers work, with the invariants and seeds that catch them.

use quorate_types::Faults;

use crate::config::Plan;
use crate::config::bug_names::inject_bug;
use crate::invariant::Invariant::{
    self, Adoption, Blob, Child, Conservation, Deployment, Durability, DurableVote, ElectionSafety,
    Fencing, Idempotency, Journal, LeaderCompleteness, Linearizable, Liveness, Lock, LogMatching,
    Membership, OnePrimary, Panic, PolicyEpoch, Priority, ReadYourWrites, Recovery, StateDigest,
    StateMachineSafety, Stopped, Timer, Wakeup, Watch,
};
use crate::runner::batch::{Budget, Failure, run_batch};
use crate::runner::run_seed;

/// One `name seed` pair per line, written by `quorate sim injected-bugs --record`. Any change to
/// the simulated code can alter what a seed does, and the tests then spend time on a search.
const RECORDED: &str = include_str!("../planted.seeds");
/// The path of the recorded seeds, relative to the repository root.
pub const RECORDED_SEEDS_PATH: &str = "host/drivers/sim/src/planted.seeds";

/// An injected bug, and the settings that expose it.
#[derive(Clone, Copy, Debug)]
pub struct Bug {
    /// The name that `--fault` accepts.
    pub name: &'static str,
    /// The bug must violate one of these. Other violations do not count as detecting it.
    pub invariants: &'static [Invariant],
    /// Requests per second, if the seed's own rate does not expose the bug.
    pub rate: Option<u64>,
    /// Simulated seconds of fault injection.
    pub seconds: u64,
    /// The number of voters, if the bug needs more than most seeds draw.
    pub nodes: Option<u64>,
    /// The number of shards, if the bug needs several.
    pub shards: Option<u16>,
    /// The number of worker nodes. Seeds are cheaper without them.
    pub workers: u64,
    /// Whether the bug needs the workflow workload.
    pub workflows: bool,
    /// Whether the bug needs the session workload.
    pub sessions: bool,
    /// Whether the bug needs the quota workload.
    pub quotas: bool,
    /// Whether the bug needs completed tasks to be archived.
    pub archive: bool,
    /// Whether the bug needs the compaction workload.
    pub compaction: bool,
}

impl Bug {
    /// A seed that detects the bug, as last recorded.
    pub fn seed(&self) -> Option<u64> {
        let mut rows = RECORDED.lines().filter_map(|row| row.split_once(' '));
        let (_, seed) = rows.find(|(name, _)| *name == self.name)?;
        seed.trim().parse().ok()
    }

    /// The plan that injects the bug.
    pub fn plan(&self) -> Plan {
        let mut faults = Faults::none();
        // A test checks that every name in the table is known.
        let known = inject_bug(&mut faults, self.name);
        assert!(known.is_ok(), "{known:?}");
        let (rate, seconds, workers) = (self.rate, self.seconds, Some(self.workers));
        let Self { nodes, shards, workflows, sessions, quotas, archive, compaction, .. } = *self;
        Plan {
            faults,
            rate,
            seconds,
            nodes,
            shards,
            workers,
            workflows,
            sessions,
            quotas,
            archive,
            compaction,
            ..Plan::default()
        }
    }
}

/// A seed that detected a bug.
#[derive(Clone, Debug)]
pub struct Detection {
    /// The first of the bug's invariants to be violated.
    pub invariant: Invariant,
    /// The lowest detecting seed among those that ran.
    pub seed: u64,
    /// The command that replays the seed.
    pub command: String,
}

impl Bug {
    /// Finds a seed up to `seeds_max` that detects the bug and passes without it. Tries the
    /// recorded seed first, and searches from 1 only if that no longer works.
    pub fn find_seed(&self, seeds_max: u64, threads: usize) -> Option<Detection> {
        let recorded = self.seed().filter(|seed| *seed <= seeds_max);
        recorded
            .and_then(|seed| self.search(seed, seed, 1))
            .or_else(|| self.search(1, seeds_max, threads))
    }

    fn search(&self, mut first: u64, seeds_max: u64, threads: usize) -> Option<Detection> {
        while first <= seeds_max {
            let found = self.first_detection(first, seeds_max, threads)?;
            if run_seed(found.seed, &self.control()).violations.is_empty() {
                return Some(found);
            }
            first = found.seed + 1;
        }
        None
    }

    fn first_detection(&self, first: u64, seeds_max: u64, threads: usize) -> Option<Detection> {
        let budget = Budget { wall: None, threads };
        let detects = |failure: &&Failure| failure.violates(self.invariants);
        let summary = run_batch(first..seeds_max + 1, &self.plan(), budget, |summary| {
            summary.failed.iter().any(|failure| detects(&failure))
        });
        let failure = summary.failed.into_iter().find(|failure| detects(&failure))?;
        let is_expected = |invariant: &Invariant| self.invariants.contains(invariant);
        let invariant =
            failure.violations.iter().map(|violation| violation.invariant).find(is_expected)?;
        Some(Detection { invariant, seed: failure.seed, command: failure.command })
    }

    /// The same plan without the bug.
    pub fn control(&self) -> Plan {
        Plan { faults: Faults::none(), ..self.plan() }
    }
}

const fn bug(name: &'static str, invariants: &'static [Invariant]) -> Bug {
    Bug {
        name,
        invariants,
        rate: None,
        seconds: 72,
        nodes: None,
        shards: None,
        workers: 0,
        workflows: false,
        sessions: false,
        quotas: false,
        archive: false,
        compaction: false,
    }
}

const fn busy(name: &'static str, invariants: &'static [Invariant]) -> Bug {
    Bug { rate: Some(100), seconds: 30, ..bug(name, invariants) }
}

const fn in_workflows(name: &'static str, invariants: &'static [Invariant]) -> Bug {
    Bug { rate: Some(1), seconds: 30, workflows: true, ..bug(name, invariants) }
}

const fn in_sessions(name: &'static str, invariants: &'static [Invariant]) -> Bug {
    Bug { rate: Some(1), seconds: 6, sessions: true, ..bug(name, invariants) }
}

const fn in_quotas(name: &'static str, invariants: &'static [Invariant]) -> Bug {
    Bug { rate: Some(1), seconds: 15, quotas: true, ..bug(name, invariants) }
}

const fn in_archive(name: &'static str, invariants: &'static [Invariant]) -> Bug {
    Bug { rate: Some(5), seconds: 15, archive: true, ..bug(name, invariants) }
}

const fn in_compaction(name: &'static str, invariants: &'static [Invariant]) -> Bug {
    Bug { rate: Some(1), seconds: 20, compaction: true, ..bug(name, invariants) }
}

/// All injected bugs. The tests check each at its recorded seed.
pub const BUGS: [Bug; 71] = [
    bug("early-vote", &[DurableVote, ElectionSafety]),
    bug("early-append", &[Durability, LeaderCompleteness]),
    bug("lossy-recovery", &[Durability, LeaderCompleteness]),
    busy("leader-restore", &[LogMatching]),
    bug("dropped-vote", &[DurableVote, ElectionSafety]),
    busy("vote-not-carried", &[DurableVote, Recovery]),
    bug("mixed-groups", &[DurableVote, ElectionSafety]),
    bug("truncated-too-far", &[Recovery, Durability, LeaderCompleteness]),
    busy("truncated-too-little", &[LogMatching]),
    busy("recycled-as-new", &[LogMatching, Recovery, Durability, DurableVote]),
    bug("trusted-cache", &[Durability, DurableVote, Recovery, LeaderCompleteness]),
    bug("late-redial", &[Liveness]),
    bug("wiped-node-votes", &[DurableVote, Durability, LeaderCompleteness, ElectionSafety]),
    bug("unsynced-log", &[Durability, DurableVote, Recovery]),
    bug("unsynced-snapshot", &[Recovery, Durability]),
    bug("unsynced-blob", &[Blob]),
    bug("unsynced-names", &[Recovery, Durability, Blob]),
    Bug { nodes: Some(5), rate: Some(20), seconds: 15, ..bug("two-blob-copies", &[Blob]) },
    Bug { rate: Some(10), seconds: 30, ..bug("votes-without-blobs", &[Blob]) },
    bug("snapshot-without-members", &[Liveness, Panic, Stopped]),
    bug("unconfirmed-read", &[ReadYourWrites, Linearizable]),
    bug("swapped-apply", &[StateDigest, Conservation]),
    bug("clock-in-apply", &[StateDigest]),
    bug("applied-twice", &[StateDigest]),
    bug("committed-unasked", &[StateMachineSafety]),
    bug("removed-voter-counts", &[Membership]),
    bug("lost-requeue", &[Liveness, Adoption]),
    bug("ignored-fence", &[Fencing]),
    bug("reused-token", &[Fencing]),
    busy("old-epoch", &[PolicyEpoch]),
    bug("counted-deferral", &[Conservation]),
    bug("forgotten-cancel", &[ReadYourWrites]),
    bug("stale-digest", &[StateDigest, Recovery, Stopped]),
    Bug { rate: Some(40), ..bug("keys-not-restored", &[StateDigest, Idempotency]) },
    bug("ignored-version", &[Linearizable]),
    bug("halved-lease", &[Lock]),
    bug("usurped-seat", &[Lock]),
    bug("skipped-changes", &[Watch]),
    bug("untold-compaction", &[Watch]),
    bug("forgotten-key", &[Idempotency]),
    Bug { seconds: 30, ..bug("clock-stays-ahead", &[Invariant::Clock]) },
    bug("ignored-priority", &[Priority]),
    bug("unfenced-primary", &[OnePrimary]),
    Bug { seconds: 30, ..bug("skipped-gossip-repair", &[Invariant::Gossip]) },
    Bug { workers: 2, seconds: 30, ..bug("unreplaced-replica", &[Deployment]) },
    Bug { workers: 1, seconds: 30, ..bug("unrelayed-link", &[Liveness]) },
    in_workflows("unfenced-journal", &[Fencing]),
    in_workflows("overwritten-step", &[Journal]),
    in_workflows("doubled-child", &[Child]),
    in_workflows("lost-wakeup", &[Wakeup]),
    in_workflows("early-timer", &[Timer]),
    in_workflows("ignored-timeout", &[Journal]),
    in_workflows("orphaned-children", &[Child]),
    in_sessions("overlapping-turns", &[Invariant::TurnOrder]),
    in_sessions("unfenced-state", &[Invariant::SessionState]),
    Bug { shards: Some(2), ..in_sessions("doubled-send", &[Invariant::Delivery]) },
    in_sessions("omitted-drop", &[Invariant::Events]),
    in_sessions("uncounted-events", &[Invariant::Events]),
    in_quotas("unlimited-running", &[Invariant::Quota]),
    in_quotas("uncharged-rate", &[Invariant::Quota]),
    in_quotas("ignored-order", &[Invariant::Quota]),
    in_quotas("ignored-fairness", &[Invariant::Fairness]),
    in_archive("incomplete-pack", &[Invariant::Archive]),
    Bug { workflows: true, ..in_archive("incomplete-filter", &[Invariant::Archive]) },
    in_archive("dropped-archived-key", &[Invariant::Archive, Idempotency]),
    Bug { sessions: true, ..in_compaction("newer-value-replaced", &[Invariant::SessionState]) },
    Bug {
        sessions: true,
        ..in_compaction("used-pack-freed", &[Invariant::Liveness, Invariant::Archive])
    },
    in_compaction("compaction-takes-uploads", &[Blob]),
    in_compaction("recycled-segments-kept", &[Invariant::Erasure]),
    bug("drop-completion=20", &[Conservation, Fencing]),
    bug("double-completion=20", &[Conservation]),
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
