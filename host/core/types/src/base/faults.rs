//! Planted faults: bugs that the harness must find. A value given at
//! construction, `Faults::none()` in `quorate`; no feature, no variable.

/// Which bugs to have. Each field names the room that obeys it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Faults {
    /// storage: a vote is acknowledged before it is durable.
    pub vote_acked_early: bool,
    /// storage: an append is acknowledged before its fsync.
    pub append_acked_early: bool,
    /// storage: recovery drops the last durable entry.
    pub recovery_drops_last: bool,
    /// storage: a vote is kept in memory alone.
    pub vote_dropped: bool,
    /// storage: the newest vote is not written again before its segment is used anew.
    pub vote_not_carried: bool,
    /// storage: every group's vote is written as the system group's.
    pub groups_mixed: bool,
    /// storage: one entry more than was asked is cut off on the disk.
    pub truncated_too_far: bool,
    /// storage: entries are cut off in memory, and stay on the disk.
    pub truncated_too_little: bool,
    /// storage: a start takes for durable what only the kernel may have.
    pub cache_trusted: bool,
    /// storage: a start goes on into what an earlier use of a segment has left in it.
    pub recycled_as_new: bool,
    /// storage: a node whose disk was emptied is taken back under its old id.
    pub wiped_returns: bool,
    /// sim's wire, in place of transport: who was cut off is dialled again much too late.
    pub redialled_late: bool,
    /// sim's disk, in place of storage: the log is never synced.
    pub log_unsynced: bool,
    /// sim's disk, in place of storage: a snapshot is renamed before it is synced.
    pub snapshot_unsynced: bool,
    /// sim's disk, in place of storage: a blob is renamed before it is synced.
    pub blob_unsynced: bool,
    /// sim's disk, in place of storage: directories are never synced.
    pub names_unsynced: bool,
    /// raft: a snapshot is without its membership.
    pub snapshot_forgets_members: bool,
    /// raft: a read asks no quorum whether this node still leads.
    pub read_unconfirmed: bool,
    /// raft: the last two commands of a batch are applied in each other's place.
    pub apply_swapped: bool,
    /// raft: a command is stamped anew, by this node's clock, when it is applied.
    pub clock_in_apply: bool,
    /// raft: the first command of each life is applied twice.
    pub applied_twice: bool,
    /// raft: a start takes all that is in the log for committed.
    pub committed_unasked: bool,
    /// raft: who is to lose its vote keeps it.
    pub removed_voter_kept: bool,
    /// raft: openraft's `enable_leader_restore` is on.
    pub leader_restore: bool,
    /// council: what its members hear from this one are lies of this kind.
    pub character: Option<Character>,
    /// node: its agents' tasks have other results than they found.
    pub forges: bool,
    /// ledger: it is an older program, which knows feature levels up to this one.
    pub feature_level_known: Option<u32>,
    /// ledger: the n-th completion (from 1) is acknowledged and forgotten.
    pub completion_dropped: Option<u64>,
    /// ledger: the n-th completion (from 1) happens twice.
    pub completion_doubled: Option<u64>,
    /// ledger: a task whose lease is lost is not queued again.
    pub requeue_lost: bool,
    /// ledger: any token ends a lease.
    pub fence_ignored: bool,
    /// ledger: every lease of a shard has the same token.
    pub token_reused: bool,
    /// ledger: tasks are assigned under whatever epoch of the balancer, adopted or not.
    pub epoch_ignored: bool,
    /// ledger: a task that is cancelled goes on.
    pub cancel_forgotten: bool,
    /// ledger: the digest does not follow a task that changes.
    pub digest_stale: bool,
    /// ledger: a restored state does not know the idempotency keys of its tasks.
    pub keys_not_restored: bool,
    /// ledger: what expects a version of a key gets its way with any.
    pub version_ignored: bool,
    /// ledger: a leader hears that a lease of keys lasts half as long as was granted.
    pub lease_halved: bool,
    /// ledger: whoever asks for a lock or election has it at once.
    pub seat_usurped: bool,
    /// ledger: of several changes a watch is shown the last.
    pub changes_skipped: bool,
    /// ledger: a watch that is past what is kept goes on with what is left.
    pub compaction_untold: bool,
}

impl Faults {
    /// Whether it has one that only the simulator's own disk or wire obeys: a real node
    /// would run as if it had none.
    pub const fn needs_simulator(&self) -> bool {
        self.redialled_late
            || self.log_unsynced
            || self.snapshot_unsynced
            || self.blob_unsynced
            || self.names_unsynced
    }

    /// None: what ships.
    pub fn none() -> Self {
        Self::default()
    }
}

/// How a member of a council lies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Character {
    /// It says one thing to some and another to others.
    Equivocator,
    /// It says nothing.
    Silent,
    /// It speaks to half of the members.
    Selective,
    /// Its signatures are worth nothing.
    Forger,
    /// It votes in the name of others.
    Impersonator,
    /// It says what it said before, again and again.
    Replayer,
    /// It speaks when it is too late.
    Late,
    /// It proposes one thing and sends another.
    Misdigest,
    /// It proposes more than may be.
    Oversize,
    /// It leads, and tells one member alone.
    Withholder,
    /// It votes in rounds that are over, or far away.
    Stale,
    /// It puts into its votes what makes certificates worthless.
    Spoiler,
    /// It forgets all that it has said whenever it starts.
    Amnesiac,
    /// It runs twice with one key. As a process it is two, to which somebody gave the same key.
    Twin,
}

impl Character {
    /// All of them.
    pub const ALL: [Self; 14] = [
        Self::Equivocator,
        Self::Silent,
        Self::Selective,
        Self::Forger,
        Self::Impersonator,
        Self::Replayer,
        Self::Late,
        Self::Misdigest,
        Self::Oversize,
        Self::Withholder,
        Self::Stale,
        Self::Spoiler,
        Self::Amnesiac,
        Self::Twin,
    ];

    /// What it is called.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Equivocator => "equivocator",
            Self::Silent => "silent",
            Self::Selective => "selective",
            Self::Forger => "forger",
            Self::Impersonator => "impersonator",
            Self::Replayer => "replayer",
            Self::Late => "late",
            Self::Misdigest => "misdigest",
            Self::Oversize => "oversize",
            Self::Withholder => "withholder",
            Self::Stale => "stale",
            Self::Spoiler => "spoiler",
            Self::Amnesiac => "amnesiac",
            Self::Twin => "twin",
        }
    }

    /// The one of this name.
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|one| one.name() == name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn faults_of_the_simulators_own_parts_need_it() {
        assert!(!Faults::none().needs_simulator());
        assert!(!Faults { fence_ignored: true, ..Faults::none() }.needs_simulator());
        let theirs: [fn(&mut Faults) -> &mut bool; 5] = [
            |faults| &mut faults.redialled_late,
            |faults| &mut faults.log_unsynced,
            |faults| &mut faults.snapshot_unsynced,
            |faults| &mut faults.blob_unsynced,
            |faults| &mut faults.names_unsynced,
        ];
        for (at, part) in theirs.into_iter().enumerate() {
            let mut faults = Faults::none();
            *part(&mut faults) = true;
            assert!(faults.needs_simulator(), "fault {at}");
        }
    }

    #[test]
    fn each_liar_is_found_by_a_name_of_its_own() {
        for one in Character::ALL {
            assert_eq!(Character::named(one.name()), Some(one));
        }
        assert_eq!(Character::named("honest"), None);
    }
}
