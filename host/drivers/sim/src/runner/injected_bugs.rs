//! Injected bugs, which prove that the checkers work: the invariants that each bug must violate,
//! and the seed that detects it.

use quorate_types::Faults;

use crate::knobs::Plan;
use crate::law::Law;
use crate::many::{Budget, Failure, run_many};
use crate::run::run_seed;

/// An unknown name of an injected bug.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("unknown injected bug `{name}`; choose one of: {}", names().join(", "))]
// RENAME: UnknownBug
pub struct UnknownFault {
    name: String,
}

type Flag = fn(&mut Faults) -> &mut bool;

/// Bugs that are either on or off.
const FLAGS: [(&str, Flag); 36] = [
    ("early-vote", |faults| &mut faults.vote_acked_early),
    ("early-append", |faults| &mut faults.append_acked_early),
    ("lossy-recovery", |faults| &mut faults.recovery_drops_last),
    ("leader-restore", |faults| &mut faults.leader_restore),
    ("dropped-vote", |faults| &mut faults.vote_dropped),
    ("vote-not-carried", |faults| &mut faults.vote_not_carried),
    ("mixed-groups", |faults| &mut faults.groups_mixed),
    ("truncated-too-far", |faults| &mut faults.truncated_too_far),
    ("truncated-too-little", |faults| &mut faults.truncated_too_little),
    ("recycled-as-new", |faults| &mut faults.recycled_as_new),
    ("trusted-cache", |faults| &mut faults.cache_trusted),
    ("late-redial", |faults| &mut faults.redialled_late),
    ("wiped-node-votes", |faults| &mut faults.wiped_returns),
    ("unsynced-log", |faults| &mut faults.log_unsynced),
    ("unsynced-snapshot", |faults| &mut faults.snapshot_unsynced),
    ("unsynced-blob", |faults| &mut faults.blob_unsynced),
    ("unsynced-names", |faults| &mut faults.names_unsynced),
    ("snapshot-without-members", |faults| &mut faults.snapshot_forgets_members),
    ("unconfirmed-read", |faults| &mut faults.read_unconfirmed),
    ("swapped-apply", |faults| &mut faults.apply_swapped),
    ("clock-in-apply", |faults| &mut faults.clock_in_apply),
    ("applied-twice", |faults| &mut faults.applied_twice),
    ("committed-unasked", |faults| &mut faults.committed_unasked),
    ("removed-voter-counts", |faults| &mut faults.removed_voter_kept),
    ("lost-requeue", |faults| &mut faults.requeue_lost),
    ("ignored-fence", |faults| &mut faults.fence_ignored),
    ("reused-token", |faults| &mut faults.token_reused),
    ("old-epoch", |faults| &mut faults.epoch_ignored),
    ("forgotten-cancel", |faults| &mut faults.cancel_forgotten),
    ("stale-digest", |faults| &mut faults.digest_stale),
    ("keys-not-restored", |faults| &mut faults.keys_not_restored),
    ("ignored-version", |faults| &mut faults.version_ignored),
    ("halved-lease", |faults| &mut faults.lease_halved),
    ("usurped-seat", |faults| &mut faults.seat_usurped),
    ("skipped-changes", |faults| &mut faults.changes_skipped),
    ("untold-compaction", |faults| &mut faults.compaction_untold),
];

type Count = fn(&mut Faults) -> &mut Option<u64>;

/// Bugs that trigger on the n-th occurrence.
const COUNTED: [(&str, Count); 2] = [
    ("drop-completion", |faults| &mut faults.completion_dropped),
    ("double-completion", |faults| &mut faults.completion_doubled),
];

fn names() -> Vec<String> {
    let flags = FLAGS.iter().map(|(name, _)| (*name).to_owned());
    flags.chain(COUNTED.iter().map(|(name, _)| format!("{name}=N"))).collect()
}

/// Enables the bug called `name` in `faults`.
// RENAME: inject_bug
pub fn plant(faults: &mut Faults, name: &str) -> Result<(), UnknownFault> {
    if let Some((_, flag)) = FLAGS.iter().find(|(known, _)| *known == name) {
        *flag(faults) = true;
        return Ok(());
    }
    let counted = name.split_once('=').and_then(|(name, count)| {
        let (_, field) = COUNTED.iter().find(|(known, _)| *known == name)?;
        Some((field, count.parse::<u64>().ok().filter(|count| *count > 0)?))
    });
    let (field, count) = counted.ok_or_else(|| UnknownFault { name: name.to_owned() })?;
    *field(faults) = Some(count);
    Ok(())
}

/// The names of the bugs that are enabled in `faults`.
pub fn enabled_bugs(faults: &Faults) -> Vec<String> {
    let mut faults = faults.clone();
    let flags = FLAGS.iter().filter(|(_, flag)| *flag(&mut faults));
    let mut names: Vec<String> = flags.map(|(name, _)| (*name).to_owned()).collect();
    for (name, field) in COUNTED {
        names.extend(field(&mut faults).map(|nth| format!("{name}={nth}")));
    }
    names
}

/// One `name seed` pair per line, written by `quorate sim planted --record`. Any change to the
/// simulated code can alter what a seed does, and the seeds must then be recorded again.
const RECORDED: &str = include_str!("planted.seeds");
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

    #[test]
    fn bug_names_round_trip() {
        let counted = ["drop-completion=3", "double-completion=40"];
        let names: Vec<&str> = FLAGS.iter().map(|(name, _)| *name).chain(counted).collect();
        let mut faults = Faults::none();
        for name in &names {
            plant(&mut faults, name).unwrap();
        }
        assert_eq!(enabled_bugs(&faults), names);
        assert_eq!(enabled_bugs(&Faults::none()), [""; 0]);
    }

    #[test]
    fn unknown_bug_names_are_rejected() {
        for name in ["", "late-vote", "drop-completion", "drop-completion=0", "early-vote=1x"] {
            let mut faults = Faults::none();
            let error = UnknownFault { name: name.to_owned() };
            assert_eq!(plant(&mut faults, name), Err(error));
            assert_eq!(faults, Faults::none());
        }
    }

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
