//! Checks that every node can read acknowledged blobs after all faults are healed.

use std::collections::BTreeSet;

use quorate_types::{Digest, NodeId, RequestError};

use crate::invariant::Invariant::Blob;
use crate::invariant::Verdict;

/// How many acknowledged blobs are read at the end of a run.
const READ_MAX: usize = 12;

#[derive(Default)]
pub(crate) struct Blobs(BTreeSet<Digest>);

impl Blobs {
    pub(crate) fn stored(&mut self, digest: Digest) {
        self.0.insert(digest);
    }

    /// Digests are uniformly distributed, so the first few are a random sample.
    pub(crate) fn sample(&self) -> Vec<Digest> {
        self.0.iter().take(READ_MAX).copied().collect()
    }

    pub(crate) fn read(
        &self,
        node: NodeId,
        of: Digest,
        got: Result<Digest, RequestError>,
    ) -> Verdict {
        match got {
            Ok(digest) if digest == of => Ok(()),
            Ok(_other) => Blob.violated(format!("{node} returned wrong content for blob {of}")),
            Err(error) => Blob.violated(format!("{node} lost acknowledged blob {of}: {error}")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariant::assert_violates;

    #[test]
    fn detects_lost_or_wrong_blob() {
        let (mut checker, a, b) = (Blobs::default(), Digest::of(b"a"), Digest::of(b"b"));
        checker.stored(a);
        assert_eq!(checker.sample(), [a]);
        assert_eq!(checker.read(NodeId(1), a, Ok(a)), Ok(()));
        assert_violates(checker.read(NodeId(1), a, Ok(b)), Blob);
        let gone = Err(RequestError::NotFound("it".to_owned()));
        assert_violates(checker.read(NodeId(1), a, gone), Blob);
    }
}
