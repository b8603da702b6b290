//! Injected bugs, which prove that the test harness detects real ones. They are passed to
//! constructors as a value, with no Cargo feature or environment variable. The `quorate` binary
//! always passes `Faults::none()`.

/// The set of injected bugs that a component runs with.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Faults(Bugs);

/// One switch per bug. Each field's comment names the crate that implements the bug.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Bugs {
    /// storage: a vote is acknowledged before it is durable.
    pub vote_acked_early: bool,
    /// storage: an append is acknowledged before its fsync.
    pub append_acked_early: bool,
    /// storage: recovery drops the last durable entry.
    pub recovery_drops_last: bool,
    /// storage: a vote is never persisted.
    pub vote_dropped: bool,
    /// storage: the latest vote is not rewritten before its segment is recycled.
    pub vote_not_carried: bool,
    /// storage: every group's vote is written as the system group's.
    pub groups_mixed: bool,
    /// storage: truncation removes one entry too many on disk.
    pub truncated_too_far: bool,
    /// storage: truncation removes entries in memory but not on disk.
    pub truncated_too_little: bool,
    /// storage: recovery treats data that may only be in the page cache as durable.
    pub cache_trusted: bool,
    /// storage: recovery reads on into stale data in a recycled segment.
    pub recycled_as_new: bool,
    /// storage: a node with a wiped disk is readmitted under its old id.
    pub wiped_returns: bool,
    /// sim's network, in place of transport: a disconnected peer is redialled much too late.
    pub redialled_late: bool,
    /// sim's disk, in place of storage: the log is never synced.
    pub log_unsynced: bool,
    /// sim's disk, in place of storage: a snapshot is renamed before it is synced.
    pub snapshot_unsynced: bool,
    /// sim's disk, in place of storage: a blob is renamed before it is synced.
    pub blob_unsynced: bool,
    /// sim's disk, in place of storage: directories are never synced.
    pub names_unsynced: bool,
    /// raft: a snapshot omits the membership.
    pub snapshot_forgets_members: bool,
    /// raft: a read does not confirm leadership with a quorum.
    pub read_unconfirmed: bool,
    /// raft: the last two commands of a batch are applied in reverse order.
    pub apply_swapped: bool,
    /// raft: applying a command replaces its timestamp with this node's clock.
    pub clock_in_apply: bool,
    /// raft: the first command after each start is applied twice.
    pub applied_twice: bool,
    /// raft: recovery treats the whole log as committed.
    pub uncommitted_applied: bool,
    /// raft: a removed voter keeps its vote.
    pub removed_voter_kept: bool,
    /// raft: a restarted leader appends an entry in its old term.
    pub leader_restore: bool,
    /// bft-runtime: this validator shows the given Byzantine behaviour.
    pub byzantine: Option<ByzantineBehaviour>,
    /// node: the results of its agents' tasks are falsified.
    pub forges_results: bool,
    /// ledger: the node acts as an older binary that supports feature levels up to this one.
    pub feature_level_known: Option<u32>,
    /// ledger: the n-th completion (from 1) is acknowledged and forgotten.
    pub completion_dropped: Option<u64>,
    /// ledger: the n-th completion (from 1) happens twice.
    pub completion_doubled: Option<u64>,
    /// ledger: a task whose lease is lost is not queued again.
    pub requeue_lost: bool,
    /// ledger: a replica whose node is down or removed is not replaced.
    pub replica_not_replaced: bool,
    /// ledger: any token ends a lease.
    pub fence_ignored: bool,
    /// ledger: every lease of a shard has the same token.
    pub token_reused: bool,
    /// ledger: tasks are assigned under any balancer epoch, even one not yet adopted.
    pub epoch_ignored: bool,
    /// ledger: a cancelled task keeps running.
    pub cancel_forgotten: bool,
    /// ledger: a deferred attempt counts as a failure.
    pub deferral_counted: bool,
    /// ledger: any token writes to the journal of a leased task.
    pub journal_unfenced: bool,
    /// ledger: a repeated step replaces the recorded one.
    pub step_overwritten: bool,
    /// ledger: a repeated child entry creates another child.
    pub child_doubled: bool,
    /// ledger: the end of a child does not wake its parent.
    pub wake_lost: bool,
    /// ledger: sleeps and timeouts end up to a second early.
    pub timer_early: bool,
    /// ledger: a signal is accepted after its timeout.
    pub timeout_ignored: bool,
    /// ledger: a session's turn does not wait for the one before it.
    pub turns_overlap: bool,
    /// ledger: a completion with a stale token still changes its session's state.
    pub state_unfenced: bool,
    /// ledger: a repeated delivery from another shard's outbox creates its turns again.
    pub send_doubled: bool,
    /// ledger: readers are not told to drop the events of a lost attempt.
    pub drop_omitted: bool,
    /// ledger: the events outside steps are not counted, so a replay emits them again.
    pub events_uncounted: bool,
    /// ledger: attached children outlive their parent.
    pub children_orphaned: bool,
    /// ledger: a quota on a queue or a namespace does not limit its running tasks.
    pub running_unlimited: bool,
    /// ledger: starts do not use up a quota's rate.
    pub rate_uncharged: bool,
    /// ledger: the later tasks of an ordered key may overtake its first.
    pub order_ignored: bool,
    /// ledger: tasks are offered in order of arrival, whatever their keys' shares.
    pub fairness_ignored: bool,
    /// ledger: a task's idempotency key is forgotten when the task is archived.
    pub archived_key_dropped: bool,
    /// ledger: a pack omits its tasks' routing history.
    pub pack_incomplete: bool,
    /// ledger: a pack's filter covers only its first task.
    pub pack_filter_incomplete: bool,
    /// ledger: a stub replaces a session's state that has changed since its pack was written.
    pub newer_value_replaced: bool,
    /// ledger: the packs of sessions do not count as referenced.
    pub used_pack_freed: bool,
    /// ledger: the state digest is not updated when a task changes.
    pub digest_stale: bool,
    /// ledger: restoring a snapshot loses the tasks' idempotency keys.
    pub keys_not_restored: bool,
    /// ledger: a conditional write ignores the expected version.
    pub version_ignored: bool,
    /// ledger: the leader expires a key-value lease after half its TTL.
    pub lease_halved: bool,
    /// ledger: a lock or election is granted even while it is held.
    pub lock_stolen: bool,
    /// ledger: a repeated request with an idempotency key is applied again.
    pub key_forgotten: bool,
    /// ledger: civil time stays ahead when the clocks come back.
    pub clock_not_set_back: bool,
    /// ledger: waiting tasks are offered in order of arrival, whatever their priority.
    pub priority_ignored: bool,
    /// ledger: a promotion does not fence the previous primary.
    pub primary_unfenced: bool,
    /// ledger: a watch receives only the last of several changes.
    pub changes_skipped: bool,
    /// ledger: a watch on a compacted revision continues without an error.
    pub compaction_unreported: bool,
    /// ledger: a node that has announced its stop stays drained after its restart.
    pub stopping_mark_kept: bool,
    /// ledger: a workflow whose result or state exceeds a cap fails.
    pub capped_workflow_failed: bool,
    /// ledger: a run that pauses on failure becomes a dead letter once its attempts are used up.
    pub pausing_run_abandoned: bool,
    /// ledger: a cancel ends a run whose first step has been reported, without its compensation.
    pub compensation_skipped: bool,
    /// ledger: a retry from an earlier step lets a step run again that may run only once.
    pub start_forgotten: bool,
    /// ledger: the saves of a turn that does not complete are lost.
    pub saves_dropped: bool,
    /// gossip: a node skips the keys of an anti-entropy page, but records that it has seen them.
    pub gossip_repair_skipped: bool,
    /// kernel: no frames are relayed around a cut link.
    pub link_not_relayed: bool,
    /// kernel: the initial raise of the feature level waits for a server that is lost.
    pub raise_needs_every_server: bool,
    /// kernel: the requests and frames of a restricted worker node are not checked.
    pub restriction_ignored: bool,
    /// kernel: an arbiter checks an idempotency key against its replicas, but does not reserve it.
    pub key_not_reserved: bool,
    /// runtime: an upload is acknowledged with two copies, whatever the number of voters.
    pub two_blob_copies: bool,
    /// runtime: the voters change before the new ones have the blobs.
    pub votes_without_blobs: bool,
    /// runtime: a compaction deletes the uploads that no record refers to yet.
    pub compaction_takes_uploads: bool,
    /// storage: erasing the log leaves its recycled segments.
    pub recycled_segments_kept: bool,
}

impl Faults {
    /// Returns the injected bugs. Every read goes through here, so a search for `injected()` finds
    /// all code that implements a bug.
    pub const fn injected(&self) -> &Bugs {
        &self.0
    }

    /// Returns the bugs for a test harness to switch on.
    pub const fn inject(&mut self) -> &mut Bugs {
        &mut self.0
    }

    /// Returns the set after `change` has switched bugs on.
    pub fn with(mut self, change: impl FnOnce(&mut Bugs)) -> Self {
        change(&mut self.0);
        self
    }

    /// Whether the set has a bug of the simulated disk or network, which a real node would ignore.
    pub const fn needs_simulator(&self) -> bool {
        let Bugs { log_unsynced, snapshot_unsynced, blob_unsynced, names_unsynced, .. } = self.0;
        self.0.redialled_late
            || log_unsynced
            || snapshot_unsynced
            || blob_unsynced
            || names_unsynced
    }

    /// The empty set, as used in production.
    pub fn none() -> Self {
        Self::default()
    }
}

/// A way in which a Byzantine validator misbehaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ByzantineBehaviour {
    /// Sends conflicting messages to different validators.
    Equivocator,
    /// Sends nothing.
    Silent,
    /// Sends messages to only half of the validators.
    Selective,
    /// Sends invalid signatures.
    Forger,
    /// Votes in the name of other validators.
    Impersonator,
    /// Resends its earlier messages repeatedly.
    Replayer,
    /// Sends its messages too late.
    Late,
    /// Sends content that does not match the proposed digest.
    Misdigest,
    /// Proposes batches above the size limit.
    Oversize,
    /// Sends its proposals to only one validator.
    Withholder,
    /// Votes in past or far-future rounds.
    Stale,
    /// Adds data to its votes that would invalidate a certificate.
    Spoiler,
    /// Forgets its signed votes at every restart.
    Amnesiac,
    /// Runs twice with one key. Outside the simulator, two processes share the key.
    Twin,
}

impl ByzantineBehaviour {
    /// Every behaviour.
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

    /// The name used on the command line.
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

    /// Looks up a behaviour by name.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|behaviour| behaviour.name() == name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn simulated_disk_and_network_bugs_need_the_simulator() {
        assert!(!Faults::none().needs_simulator());
        assert!(!Faults::none().with(|bugs| bugs.fence_ignored = true).needs_simulator());
        let simulated: [fn(&mut Faults) -> &mut bool; 5] = [
            |faults| &mut faults.inject().redialled_late,
            |faults| &mut faults.inject().log_unsynced,
            |faults| &mut faults.inject().snapshot_unsynced,
            |faults| &mut faults.inject().blob_unsynced,
            |faults| &mut faults.inject().names_unsynced,
        ];
        for (index, field) in simulated.into_iter().enumerate() {
            let mut faults = Faults::none();
            *field(&mut faults) = true;
            assert!(faults.needs_simulator(), "fault {index}");
        }
    }

    #[test]
    fn byzantine_behaviours_round_trip_by_name() {
        for behaviour in ByzantineBehaviour::ALL {
            assert_eq!(ByzantineBehaviour::from_name(behaviour.name()), Some(behaviour));
        }
        assert_eq!(ByzantineBehaviour::from_name("honest"), None);
    }
}
