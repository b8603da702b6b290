//! Checks election safety: at most one leader per term (Raft paper, figure 3).

use std::collections::BTreeMap;

use quorate_types::{NodeId, Term};

use crate::invariant::{Invariant, Verdict};

#[derive(Default)]
pub(crate) struct Leaders(BTreeMap<Term, NodeId>);

impl Leaders {
    pub(crate) fn observe(&mut self, term: Term, leader: NodeId) -> Verdict {
        let first = *self.0.entry(term).or_insert(leader);
        if first == leader {
            return Ok(());
        }
        Invariant::ElectionSafety.violated(format!("{first} and {leader} both lead term {term}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariant::assert_violates;

    #[test]
    fn detects_two_leaders_in_one_term() {
        let mut checker = Leaders::default();
        assert_eq!(checker.observe(Term(1), NodeId(1)), Ok(()));
        assert_eq!(checker.observe(Term(1), NodeId(1)), Ok(()));
        assert_eq!(checker.observe(Term(2), NodeId(2)), Ok(()));
        let second = checker.observe(Term(1), NodeId(2));
        assert_violates(second, Invariant::ElectionSafety);
    }
}
