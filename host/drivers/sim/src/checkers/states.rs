//! Checks that nodes which applied the same log prefix have the same state digest.

use std::collections::BTreeMap;

use quorate_types::{Digest, Index, NodeId};

use crate::invariant::{Invariant, Verdict};

#[derive(Default)]
pub(crate) struct States(BTreeMap<Index, Digest>);

impl States {
    /// Checks a node's state at `index`, whether applied or restored from a snapshot.
    pub(crate) fn observe(&mut self, node: NodeId, index: Index, digest: Digest) -> Verdict {
        let first = *self.0.entry(index).or_insert(digest);
        if first == digest {
            return Ok(());
        }
        Invariant::StateDigest.violated(format!("the state of {node} diverges at index {index}"))
    }

    /// Checks that the incremental digest equals the recomputed one.
    pub(crate) fn recompute(&self, node: NodeId, stored: Digest, actual: Digest) -> Verdict {
        if stored == actual {
            return Ok(());
        }
        Invariant::StateDigest.violated(format!("the digest of {node} does not match its state"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariant::assert_violates;

    #[test]
    fn detects_two_states_at_one_index() {
        let (mut checker, a, b) = (States::default(), Digest::of(b"a"), Digest::of(b"b"));
        assert_eq!(checker.observe(NodeId(1), Index(1), a), Ok(()));
        assert_eq!(checker.observe(NodeId(1), Index(2), b), Ok(()));
        assert_eq!(checker.observe(NodeId(2), Index(2), b), Ok(()));
        assert_violates(checker.observe(NodeId(2), Index(1), b), Invariant::StateDigest);
        assert_eq!(checker.recompute(NodeId(1), a, a), Ok(()));
        assert_violates(checker.recompute(NodeId(1), a, b), Invariant::StateDigest);
    }
}
