//! Checks state machine safety, leader completeness and durability: all nodes apply the same entry
//! at each index, every later leader has that entry, and a quorum retains it through any crash.
//!
//! Only the entries that a node applied *from its log* are compared, which are those above its
//! snapshot. Below the snapshot index the log may still hold uncommitted entries from an earlier
//! leader, which are about to be purged (section 7 of the Raft paper lets a follower discard them).
//! Skipping them hides no violation: `states` compares the snapshot's digest with that of every
//! node that reached the index by applying entries, including the node that took the snapshot.
//!
//! For the same reason, a node counts as having every entry that its snapshot covers. A snapshot is
//! durable before it is installed, and restarting without it is a violation.

use std::collections::{BTreeMap, BTreeSet};

use quorate_types::{Index, NodeId, Term};

use super::LogView;
use super::voters::{Voters, voters_in};
use crate::invariant::{Invariant, Verdict};
use crate::trace::bytes_hash;

/// How many of the newest committed entries are looked up in a log.
const NEWEST: usize = 64;

#[derive(Default)]
pub(crate) struct Committed {
    entries: BTreeMap<Index, (Term, u64)>,
    /// The last applied index of each running node.
    applied: BTreeMap<NodeId, Index>,
    /// The index of the newest snapshot known to be on each node's disk.
    covered: BTreeMap<NodeId, Index>,
}

impl Committed {
    pub(crate) fn forget(&mut self, node: NodeId) {
        self.applied.remove(&node);
    }

    pub(crate) fn restored(&mut self, node: NodeId, index: Index) {
        self.applied.insert(node, index);
        let covered = self.covered.entry(node).or_insert(index);
        *covered = index.max(*covered);
    }

    /// Checks a node that has just recovered from its disk and has not received any message yet.
    pub(crate) fn started(&self, node: NodeId) -> Verdict {
        let (Some(covered), applied) = (self.covered.get(&node), self.applied.get(&node)) else {
            return Ok(());
        };
        match applied {
            Some(applied) if applied >= covered => Ok(()),
            Some(_) | None => Invariant::Durability
                .violated(format!("{node} restarted without its snapshot at index {covered}")),
        }
    }

    /// Checks the entries that `node` applied up to `index`, and passes on new voter changes.
    pub(crate) fn observe(
        &mut self,
        node: NodeId,
        index: Index,
        log: &impl LogView,
        voters: &mut Voters,
    ) -> Verdict {
        // An incarnation without a snapshot applies from the start of the log.
        let before = self.applied.insert(node, index).unwrap_or(Index(0));
        for record in log.read(Index(before.0 + 1)..Index(index.0 + 1)) {
            let entry = (record.term, bytes_hash(&record.payload));
            if let (None, Some(sets)) = (self.entries.get(&record.index), voters_in(&record)) {
                voters.applied(record.index, &sets)?;
            }
            let first = *self.entries.entry(record.index).or_insert(entry);
            if first != entry {
                let at = record.index;
                let message = format!("{node} applied a different entry at index {at}");
                return Invariant::StateMachineSafety.violated(message);
            }
        }
        Ok(())
    }

    /// Checks that a leader has the entries committed in earlier terms.
    pub(crate) fn check_leader(&self, node: NodeId, term: Term, log: &impl LogView) -> Verdict {
        for (index, (committed_in, _)) in self.entries.iter().rev().take(NEWEST) {
            if *committed_in < term && !self.has(node, log, *index, *committed_in) {
                return Invariant::LeaderCompleteness.violated(format!(
                    "{node} leads term {term} without entry {index} of term {committed_in}"
                ));
            }
        }
        Ok(())
    }

    /// Checks that a quorum has the entry at `index`. A node that is down is assumed to have it.
    pub(crate) fn check_durable<B: LogView>(
        &self,
        index: Index,
        logs: &BTreeMap<NodeId, B>,
        voters: &Voters,
    ) -> Verdict {
        match self.entries.get(&index) {
            Some((term, _)) => self.check_quorum_has(index, *term, logs, voters),
            None => Ok(()),
        }
    }

    pub(crate) fn check_all_durable<B: LogView>(
        &self,
        logs: &BTreeMap<NodeId, B>,
        voters: &Voters,
    ) -> Verdict {
        let mut newest = self.entries.iter().rev().take(NEWEST);
        newest.try_for_each(|(index, (term, _))| self.check_quorum_has(*index, *term, logs, voters))
    }

    fn check_quorum_has<B: LogView>(
        &self,
        index: Index,
        term: Term,
        logs: &BTreeMap<NodeId, B>,
        voters: &Voters,
    ) -> Verdict {
        let lacks = |(node, log): &(&NodeId, &B)| !self.has(**node, *log, index, term);
        let lacking: BTreeSet<NodeId> =
            logs.iter().filter(lacks).map(|(node, _log)| *node).collect();
        if voters.have_quorum_without(&lacking) {
            return Ok(());
        }
        let message = format!("committed entry {index} is missing on {lacking:?}");
        Invariant::Durability.violated(format!("{message}, so no quorum has it"))
    }

    /// Whether the entry is in the node's log, applied state or snapshot.
    fn has(&self, node: NodeId, log: &impl LogView, index: Index, term: Term) -> bool {
        let reaches = |known: &BTreeMap<NodeId, Index>| known.get(&node) >= Some(&index);
        reaches(&self.applied) || reaches(&self.covered) || holds(log, index, term)
    }
}

fn holds(log: &impl LogView, index: Index, term: Term) -> bool {
    if log.purged().is_some_and(|(purged, _)| purged >= index) {
        return true;
    }
    let found = log.read(index..Index(index.0 + 1));
    found.first().is_some_and(|record| record.term == term)
}

#[cfg(test)]
mod tests {
    use super::super::log_view::tests::{FakeLog, fake_log};
    use super::*;
    use crate::invariant::assert_violates;

    const N1: NodeId = NodeId(1);
    const N2: NodeId = NodeId(2);
    const N3: NodeId = NodeId(3);

    fn three() -> Voters {
        Voters::new([N1, N2, N3].into())
    }

    /// A checker for three nodes, of which the first has applied two entries.
    fn two_applied() -> (Committed, FakeLog) {
        let mut checker = Committed::default();
        let log = fake_log(&[(1, 1, "a"), (2, 1, "b")]);
        assert_eq!(checker.observe(N1, Index(2), &log, &mut three()), Ok(()));
        (checker, log)
    }

    #[test]
    fn detects_different_entry_at_applied_index() {
        let (mut checker, log) = two_applied();
        assert_eq!(checker.observe(N2, Index(2), &log, &mut three()), Ok(()));
        // The first entry of a batch is checked like the last.
        let other = fake_log(&[(1, 1, "x"), (2, 1, "b")]);
        let verdict = checker.observe(N3, Index(2), &other, &mut three());
        assert_violates(verdict, Invariant::StateMachineSafety);
        let later = fake_log(&[(1, 1, "a"), (2, 2, "b")]);
        checker.forget(N3);
        let verdict = checker.observe(N3, Index(2), &later, &mut three());
        assert_violates(verdict, Invariant::StateMachineSafety);
    }

    #[test]
    fn checks_only_entries_above_snapshot() {
        let (mut checker, _log) = two_applied();
        checker.restored(N2, Index(2));
        let stale = fake_log(&[(1, 1, "a"), (2, 0, "left over"), (3, 1, "c")]);
        assert_eq!(checker.observe(N2, Index(3), &stale, &mut three()), Ok(()));
        let other = fake_log(&[(1, 1, "a"), (2, 1, "b"), (3, 1, "x")]);
        let verdict = checker.observe(N1, Index(3), &other, &mut three());
        assert_violates(verdict, Invariant::StateMachineSafety);
    }

    #[test]
    fn detects_leader_missing_committed_entry() {
        let (checker, log) = two_applied();
        assert_eq!(checker.check_leader(N2, Term(2), &log), Ok(()));
        let short = fake_log(&[(1, 1, "a")]);
        assert_violates(checker.check_leader(N2, Term(2), &short), Invariant::LeaderCompleteness);
        let verdict = checker.check_leader(N2, Term(1), &short);
        assert_eq!(verdict, Ok(()), "entries of the leader's own term are exempt");
        let cut = FakeLog { purged: Some((Index(2), Term(1))), ..FakeLog::default() };
        assert_eq!(checker.check_leader(N2, Term(2), &cut), Ok(()));
    }

    #[test]
    fn detects_entry_lost_by_quorum() {
        let (mut checker, log) = two_applied();
        let short = fake_log(&[(1, 1, "a")]);
        let logs = |third: &FakeLog| {
            BTreeMap::from([(N1, log.clone()), (N2, short.clone()), (N3, third.clone())])
        };
        assert_eq!(checker.check_all_durable(&logs(&log), &three()), Ok(()));
        assert_violates(checker.check_all_durable(&logs(&short), &three()), Invariant::Durability);
        let verdict = checker.check_durable(Index(2), &logs(&short), &three());
        assert_violates(verdict, Invariant::Durability);
        assert_eq!(checker.check_durable(Index(1), &logs(&short), &three()), Ok(()));
        checker.restored(N3, Index(2));
        let verdict = checker.check_all_durable(&logs(&short), &three());
        assert_eq!(verdict, Ok(()), "the snapshot covers the entry");
    }

    #[test]
    fn detects_snapshot_lost_in_power_loss() {
        let mut checker = Committed::default();
        checker.restored(N1, Index(7));
        assert_eq!(checker.started(N1), Ok(()));
        checker.forget(N1);
        assert_violates(checker.started(N1), Invariant::Durability);
        checker.restored(N1, Index(6));
        assert_violates(checker.started(N1), Invariant::Durability);
        checker.restored(N1, Index(8));
        assert_eq!((checker.started(N1), checker.started(N2)), (Ok(()), Ok(())));
    }
}
