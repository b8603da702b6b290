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
pub(crate) const FLAGS: [(&str, Flag); 69] = [
    ("early-vote", |faults| &mut faults.inject().vote_acked_early),
    ("early-append", |faults| &mut faults.inject().append_acked_early),
    ("lossy-recovery", |faults| &mut faults.inject().recovery_drops_last),
    ("leader-restore", |faults| &mut faults.inject().leader_restore),
    ("dropped-vote", |faults| &mut faults.inject().vote_dropped),
    ("vote-not-carried", |faults| &mut faults.inject().vote_not_carried),
    ("mixed-groups", |faults| &mut faults.inject().groups_mixed),
    ("truncated-too-far", |faults| &mut faults.inject().truncated_too_far),
    ("truncated-too-little", |faults| &mut faults.inject().truncated_too_little),
    ("recycled-as-new", |faults| &mut faults.inject().recycled_as_new),
    ("trusted-cache", |faults| &mut faults.inject().cache_trusted),
    ("late-redial", |faults| &mut faults.inject().redialled_late),
    ("wiped-node-votes", |faults| &mut faults.inject().wiped_returns),
    ("unsynced-log", |faults| &mut faults.inject().log_unsynced),
    ("unsynced-snapshot", |faults| &mut faults.inject().snapshot_unsynced),
    ("unsynced-blob", |faults| &mut faults.inject().blob_unsynced),
    ("two-blob-copies", |faults| &mut faults.inject().two_blob_copies),
    ("votes-without-blobs", |faults| &mut faults.inject().votes_without_blobs),
    ("unsynced-names", |faults| &mut faults.inject().names_unsynced),
    ("snapshot-without-members", |faults| &mut faults.inject().snapshot_forgets_members),
    ("unconfirmed-read", |faults| &mut faults.inject().read_unconfirmed),
    ("swapped-apply", |faults| &mut faults.inject().apply_swapped),
    ("clock-in-apply", |faults| &mut faults.inject().clock_in_apply),
    ("applied-twice", |faults| &mut faults.inject().applied_twice),
    ("committed-unasked", |faults| &mut faults.inject().uncommitted_applied),
    ("removed-voter-counts", |faults| &mut faults.inject().removed_voter_kept),
    ("lost-requeue", |faults| &mut faults.inject().requeue_lost),
    ("ignored-fence", |faults| &mut faults.inject().fence_ignored),
    ("reused-token", |faults| &mut faults.inject().token_reused),
    ("old-epoch", |faults| &mut faults.inject().epoch_ignored),
    ("counted-deferral", |faults| &mut faults.inject().deferral_counted),
    ("forgotten-cancel", |faults| &mut faults.inject().cancel_forgotten),
    ("stale-digest", |faults| &mut faults.inject().digest_stale),
    ("keys-not-restored", |faults| &mut faults.inject().keys_not_restored),
    ("ignored-version", |faults| &mut faults.inject().version_ignored),
    ("halved-lease", |faults| &mut faults.inject().lease_halved),
    ("usurped-seat", |faults| &mut faults.inject().lock_stolen),
    ("skipped-changes", |faults| &mut faults.inject().changes_skipped),
    ("untold-compaction", |faults| &mut faults.inject().compaction_unreported),
    ("forgotten-key", |faults| &mut faults.inject().key_forgotten),
    ("clock-stays-ahead", |faults| &mut faults.inject().clock_not_set_back),
    ("ignored-priority", |faults| &mut faults.inject().priority_ignored),
    ("unfenced-primary", |faults| &mut faults.inject().primary_unfenced),
    ("skipped-gossip-repair", |faults| &mut faults.inject().gossip_repair_skipped),
    ("unreplaced-replica", |faults| &mut faults.inject().replica_not_replaced),
    ("unrelayed-link", |faults| &mut faults.inject().link_not_relayed),
    ("unfenced-journal", |faults| &mut faults.inject().journal_unfenced),
    ("overwritten-step", |faults| &mut faults.inject().step_overwritten),
    ("doubled-child", |faults| &mut faults.inject().child_doubled),
    ("lost-wakeup", |faults| &mut faults.inject().wake_lost),
    ("early-timer", |faults| &mut faults.inject().timer_early),
    ("ignored-timeout", |faults| &mut faults.inject().timeout_ignored),
    ("orphaned-children", |faults| &mut faults.inject().children_orphaned),
    ("overlapping-turns", |faults| &mut faults.inject().turns_overlap),
    ("unfenced-state", |faults| &mut faults.inject().state_unfenced),
    ("doubled-send", |faults| &mut faults.inject().send_doubled),
    ("omitted-drop", |faults| &mut faults.inject().drop_omitted),
    ("uncounted-events", |faults| &mut faults.inject().events_uncounted),
    ("unlimited-running", |faults| &mut faults.inject().running_unlimited),
    ("uncharged-rate", |faults| &mut faults.inject().rate_uncharged),
    ("ignored-order", |faults| &mut faults.inject().order_ignored),
    ("ignored-fairness", |faults| &mut faults.inject().fairness_ignored),
    ("incomplete-pack", |faults| &mut faults.inject().pack_incomplete),
    ("incomplete-filter", |faults| &mut faults.inject().pack_filter_incomplete),
    ("newer-value-replaced", |faults| &mut faults.inject().newer_value_replaced),
    ("used-pack-freed", |faults| &mut faults.inject().used_pack_freed),
    ("dropped-archived-key", |faults| &mut faults.inject().archived_key_dropped),
    ("compaction-takes-uploads", |faults| &mut faults.inject().compaction_takes_uploads),
    ("recycled-segments-kept", |faults| &mut faults.inject().recycled_segments_kept),
];

type Count = fn(&mut Faults) -> &mut Option<u64>;

/// Bugs that trigger on the n-th occurrence.
pub(crate) const COUNTED: [(&str, Count); 2] = [
    ("drop-completion", |faults| &mut faults.inject().completion_dropped),
    ("double-completion", |faults| &mut faults.inject().completion_doubled),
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
