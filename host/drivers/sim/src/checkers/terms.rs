//! Checks that a node's term never decreases across a restart. The term and vote must be on stable
//! storage before the node replies to anyone (Raft paper, figure 2).

use std::collections::BTreeMap;

use quorate_types::{NodeId, Term};

use crate::invariant::{Invariant, Verdict};

#[derive(Default)]
pub(crate) struct Terms(BTreeMap<NodeId, Term>);

impl Terms {
    pub(crate) fn observe(&mut self, node: NodeId, term: Term) {
        let known = self.0.entry(node).or_insert(term);
        *known = term.max(*known);
    }

    pub(crate) fn started(&self, node: NodeId, term: Term) -> Verdict {
        match self.0.get(&node) {
            Some(known) if *known > term => Invariant::DurableVote
                .violated(format!("{node} was in term {known} but restarted in term {term}")),
            Some(_) | None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariant::assert_violates;

    #[test]
    fn detects_term_regression_after_restart() {
        let mut checker = Terms::default();
        assert_eq!(checker.started(NodeId(1), Term(0)), Ok(()));
        checker.observe(NodeId(1), Term(3));
        checker.observe(NodeId(1), Term(2));
        assert_eq!(checker.started(NodeId(1), Term(3)), Ok(()));
        assert_eq!(checker.started(NodeId(2), Term(0)), Ok(()));
        let back = checker.started(NodeId(1), Term(2));
        assert_violates(back, Invariant::DurableVote);
    }
}
