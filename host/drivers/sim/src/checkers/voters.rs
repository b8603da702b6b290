//! Checks that voters change by joint consensus, so that consecutive quorums overlap (Ongaro's
//! thesis, 4.3), and that acknowledged changes took effect. Other checkers get quorums here.
//!
//! A configuration takes effect when appended, so a leader may use one that no node has applied. A
//! quorum may therefore come from the last applied configuration or from a later one in any log.

use std::collections::{BTreeMap, BTreeSet};

use quorate_raft::{LogEntry, log_entry};
use quorate_storage::Record;
use quorate_types::quorum::majority;
use quorate_types::{Index, NodeId, Term};

use crate::invariant::{Invariant, Verdict};

/// One voter set, or two during joint consensus.
pub(crate) type Sets = Vec<BTreeSet<NodeId>>;

const SIZE_MAX: usize = 7;

/// The voter sets in a record, if it is a membership entry.
pub(crate) fn voters_in(record: &Record) -> Option<Sets> {
    match log_entry(record.payload.clone()) {
        Ok(LogEntry::Voters(sets)) => {
            Some(sets.into_iter().map(|set| set.into_iter().collect()).collect())
        }
        // Another invariant covers undecodable entries.
        Ok(LogEntry::Command(_) | LogEntry::Blank) | Err(_) => None,
    }
}

pub(crate) struct Voters {
    /// The last configuration that any node applied, and its index.
    current: (Index, Sets),
    /// The configurations seen in any log, by index and term.
    known: BTreeMap<(Index, Term), Sets>,
    /// Every node that was ever a voter. The voters may still elect a node that has just lost its
    /// vote, and openraft lets it lead until a successor is elected.
    all_voters: BTreeSet<NodeId>,
}

impl Voters {
    pub(crate) fn new(initial_voters: BTreeSet<NodeId>) -> Self {
        let all_voters = initial_voters.clone();
        Self { current: (Index(0), vec![initial_voters]), known: BTreeMap::new(), all_voters }
    }

    pub(crate) fn appended(&mut self, at: (Index, Term), sets: Sets) {
        self.all_voters.extend(sets.iter().flatten());
        self.known.insert(at, sets);
    }

    /// Checks a membership entry when the first node applies it.
    pub(crate) fn applied(&mut self, index: Index, sets: &Sets) -> Verdict {
        let before = std::mem::replace(&mut self.current, (index, sets.clone())).1;
        let follows = match (before.as_slice(), sets.as_slice()) {
            ([one], [same]) if one == same => true,
            ([old], [first, second]) => {
                first == old && !second.len().is_multiple_of(2) && second.len() <= SIZE_MAX
            }
            ([_, new], [alone]) => alone == new,
            (_, _) => before == *sets,
        };
        if follows {
            return Ok(());
        }
        Invariant::Membership
            .violated(format!("voters changed from {before:?} to {sets:?} at {index}"))
    }

    /// Checks a node's reply that the voters are exactly `voters`.
    pub(crate) fn acknowledged(&self, voters: &BTreeSet<NodeId>) -> Verdict {
        if self.configs().any(|sets| matches!(sets.as_slice(), [alone] if alone == voters)) {
            return Ok(());
        }
        let now = &self.current.1;
        Invariant::ReadYourWrites
            .violated(format!("acknowledged voters {voters:?}, but found {now:?}"))
    }

    pub(crate) fn check_leader(&self, node: NodeId, term: Term) -> Verdict {
        if self.all_voters.contains(&node) {
            return Ok(());
        }
        let now = &self.current.1;
        Invariant::Membership
            .violated(format!("{node} leads term {term}, but the voters are {now:?}"))
    }

    /// The configurations that may be in effect.
    pub(crate) fn configs(&self) -> impl Iterator<Item = &Sets> {
        let (index, sets) = &self.current;
        let later = self.known.range((Index(index.0 + 1), Term(0))..).map(|(_, sets)| sets);
        std::iter::once(sets).chain(later)
    }

    /// The newer voter set of each configuration that may be in effect, the applied one first.
    pub(crate) fn newest(&self) -> impl Iterator<Item = &BTreeSet<NodeId>> {
        self.configs().filter_map(|sets| sets.last())
    }

    /// Whether some configuration has a quorum outside `lacks`.
    pub(crate) fn have_quorum_without(&self, lacks: &BTreeSet<NodeId>) -> bool {
        let has_majority = |set: &BTreeSet<NodeId>| {
            set.len() - set.intersection(lacks).count() >= majority(set.len())
        };
        self.configs().any(|sets| sets.iter().all(has_majority))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariant::assert_violates;

    fn set<const N: usize>(ids: [u64; N]) -> BTreeSet<NodeId> {
        ids.map(NodeId).into()
    }

    #[test]
    fn voters_change_only_by_joint_consensus() {
        let (three, five) = (set([1, 2, 3]), set([1, 2, 3, 4, 5]));
        let mut checker = Voters::new(three.clone());
        assert_eq!(checker.applied(Index(1), &vec![three.clone()]), Ok(()));
        assert_violates(checker.acknowledged(&five), Invariant::ReadYourWrites);
        assert_eq!(checker.applied(Index(5), &vec![three.clone(), five.clone()]), Ok(()));
        assert_eq!(checker.applied(Index(6), &vec![five.clone()]), Ok(()));
        assert_eq!(checker.acknowledged(&five), Ok(()));
        let at_once = vec![set([3, 4, 5])];
        assert_violates(checker.applied(Index(7), &at_once), Invariant::Membership);
        let even = vec![set([3, 4, 5]), set([1, 2])];
        assert_violates(checker.applied(Index(8), &even), Invariant::Membership);
    }

    #[test]
    fn quorum_needs_both_joint_sets_or_a_later_set() {
        let (three, other) = (set([1, 2, 3]), set([3, 4, 5]));
        let mut checker = Voters::new(three.clone());
        checker.appended((Index(4), Term(1)), vec![three.clone(), other.clone()]);
        assert_eq!(checker.applied(Index(4), &vec![three, other.clone()]), Ok(()));
        assert!(checker.have_quorum_without(&set([1, 5])));
        assert!(!checker.have_quorum_without(&set([1, 2])), "the old set has no quorum");
        checker.appended((Index(9), Term(2)), vec![other]);
        assert!(checker.have_quorum_without(&set([1, 2])), "the later set has a quorum");
        assert!(!checker.have_quorum_without(&set([4, 5])));
        assert_eq!(checker.check_leader(NodeId(4), Term(2)), Ok(()));
        assert_violates(checker.check_leader(NodeId(9), Term(2)), Invariant::Membership);
    }
}
