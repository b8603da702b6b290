//! The command-line names of the injected bugs, and the fields of [`Faults`] that they set.

use quorate_types::Faults;

/// An unknown name of an injected bug.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("unknown injected bug `{name}`; choose one of: {}", names().join(", "))]
pub struct UnknownBug {
    name: String,
}

type Flag = fn(&mut Faults) -> &mut bool;

/// Bugs that are either on or off.
pub(crate) const FLAGS: [(&str, Flag); 36] = [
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
    ("committed-unasked", |faults| &mut faults.uncommitted_applied),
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
    ("usurped-seat", |faults| &mut faults.lock_stolen),
    ("skipped-changes", |faults| &mut faults.changes_skipped),
    ("untold-compaction", |faults| &mut faults.compaction_unreported),
];

type Count = fn(&mut Faults) -> &mut Option<u64>;

/// Bugs that trigger on the n-th occurrence.
pub(crate) const COUNTED: [(&str, Count); 2] = [
    ("drop-completion", |faults| &mut faults.completion_dropped),
    ("double-completion", |faults| &mut faults.completion_doubled),
];

fn names() -> Vec<String> {
    let flags = FLAGS.iter().map(|(name, _)| (*name).to_owned());
    flags.chain(COUNTED.iter().map(|(name, _)| format!("{name}=N"))).collect()
}

/// Enables the bug called `name` in `faults`.
pub fn inject_bug(faults: &mut Faults, name: &str) -> Result<(), UnknownBug> {
    if let Some((_, flag)) = FLAGS.iter().find(|(known, _)| *known == name) {
        *flag(faults) = true;
        return Ok(());
    }
    let counted = name.split_once('=').and_then(|(name, count)| {
        let (_, field) = COUNTED.iter().find(|(known, _)| *known == name)?;
        Some((field, count.parse::<u64>().ok().filter(|count| *count > 0)?))
    });
    let (field, count) = counted.ok_or_else(|| UnknownBug { name: name.to_owned() })?;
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bug_names_round_trip() {
        let counted = ["drop-completion=3", "double-completion=40"];
        let names: Vec<&str> = FLAGS.iter().map(|(name, _)| *name).chain(counted).collect();
        let mut faults = Faults::none();
        for name in &names {
            inject_bug(&mut faults, name).unwrap();
        }
        assert_eq!(enabled_bugs(&faults), names);
        assert_eq!(enabled_bugs(&Faults::none()), [""; 0]);
    }

    #[test]
    fn unknown_bug_names_are_rejected() {
        for name in ["", "late-vote", "drop-completion", "drop-completion=0", "early-vote=1x"] {
            let mut faults = Faults::none();
            let error = UnknownBug { name: name.to_owned() };
            assert_eq!(inject_bug(&mut faults, name), Err(error));
            assert_eq!(faults, Faults::none());
        }
    }
}
