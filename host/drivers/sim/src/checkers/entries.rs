//! Checks log matching (Raft paper, figure 3): an (index, term) pair always identifies the same
//! entry with the same predecessor on every node, even if the entry never commits.

use std::collections::BTreeMap;

use quorate_types::{Index, NodeId, Term};

use super::LogView;
use super::voters::{Sets, voters_in};
use crate::invariant::{Invariant, Verdict};
use crate::trace::bytes_hash;

/// How many entries are checked again when a log may have been truncated.
const LOOK_BACK: u64 = 64;

#[derive(Clone, Copy, PartialEq, Eq)]
struct Entry {
    hash: u64,
    previous: Option<Term>,
}

#[derive(Default)]
pub(crate) struct Entries {
    known: BTreeMap<(Index, Term), Entry>,
    seen: BTreeMap<NodeId, (Index, Term)>,
    /// The voter changes seen since the last `take_voters`.
    voters: Vec<((Index, Term), Sets)>,
}

impl Entries {
    pub(crate) fn forget(&mut self, node: NodeId) {
        self.seen.remove(&node);
    }

    pub(crate) fn take_voters(&mut self) -> Vec<((Index, Term), Sets)> {
        std::mem::take(&mut self.voters)
    }

    pub(crate) fn observe(&mut self, node: NodeId, log: &impl LogView) -> Verdict {
        let Some(last) = log.last() else { return Ok(()) };
        let seen = self.seen.insert(node, last);
        if seen == Some(last) {
            return Ok(());
        }
        let from = match seen {
            Some((index, term)) if index < last.0 && term == last.1 => index.0,
            Some((index, _)) => index.min(last.0).0.saturating_sub(LOOK_BACK),
            None => 0,
        };
        let mut before: Option<(Index, Term)> = log.purged();
        for record in log.read(Index(from)..Index(last.0.0 + 1)) {
            let is_previous = |(index, _): &(Index, Term)| index.0 + 1 == record.index.0;
            let previous = before.filter(is_previous).map(|(_, term)| term);
            if let Some(before) = previous.filter(|before| *before > record.term) {
                let (index, term) = (record.index, record.term);
                let message =
                    format!("{node} has entry {index} of term {term} after term {before}");
                return Invariant::LogMatching.violated(message);
            }
            before = Some((record.index, record.term));
            let key = (record.index, record.term);
            let entry = Entry { hash: bytes_hash(&record.payload), previous };
            self.voters.extend(voters_in(&record).map(|sets| (key, sets)));
            let first = self.known.entry(key).or_insert(entry);
            let (index, term) = key;
            if first.hash != entry.hash {
                let message = format!("{node} has a different entry {index} of term {term}");
                return Invariant::LogMatching.violated(message);
            }
            match (first.previous, entry.previous) {
                (Some(one), Some(other)) if one != other => {
                    return Invariant::LogMatching.violated(format!(
                        "entry {index} of term {term} follows {other} on {node}, not {one}"
                    ));
                }
                (None, Some(_)) => first.previous = entry.previous,
                (Some(_) | None, _) => {}
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::log_view::tests::fake_log;
    use super::*;
    use crate::invariant::assert_violates;

    #[test]
    fn detects_two_payloads_at_same_index_and_term() {
        let mut checker = Entries::default();
        assert_eq!(checker.observe(NodeId(1), &fake_log(&[(1, 1, "a"), (2, 1, "b")])), Ok(()));
        assert_eq!(checker.observe(NodeId(2), &fake_log(&[(1, 1, "a"), (2, 2, "x")])), Ok(()));
        let other = fake_log(&[(1, 1, "a"), (2, 1, "x")]);
        assert_violates(checker.observe(NodeId(3), &other), Invariant::LogMatching);
    }

    #[test]
    fn detects_entry_with_two_predecessors() {
        let mut checker = Entries::default();
        assert_eq!(checker.observe(NodeId(1), &fake_log(&[(1, 1, "a"), (2, 3, "b")])), Ok(()));
        let other = fake_log(&[(1, 2, "c"), (2, 3, "b")]);
        assert_violates(checker.observe(NodeId(2), &other), Invariant::LogMatching);
    }

    #[test]
    fn detects_decreasing_terms_in_one_log() {
        let left = fake_log(&[(1, 1, "a"), (2, 3, "b"), (3, 2, "old")]);
        assert_violates(Entries::default().observe(NodeId(1), &left), Invariant::LogMatching);
    }

    #[test]
    fn detects_entry_rewritten_in_same_term() {
        let mut checker = Entries::default();
        let first = fake_log(&[(1, 1, "a"), (2, 1, "b"), (3, 1, "c")]);
        assert_eq!(checker.observe(NodeId(1), &first), Ok(()));
        // The log is truncated to its first entry and rewritten in the same term.
        let again = fake_log(&[(1, 1, "a"), (2, 1, "x")]);
        assert_violates(checker.observe(NodeId(1), &again), Invariant::LogMatching);
    }
}
