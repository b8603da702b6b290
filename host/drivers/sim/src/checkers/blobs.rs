//! Checks that the loss of any minority of the voters' disks would leave every acknowledged blob.
//!
//! The checker looks at the disks themselves, when an upload is acknowledged and when the system
//! group's voters change. A disk that has already been wiped or corrupted is part of that minority,
//! so it counts as a copy. At the end of a run, the blobs are also read back.

use std::collections::{BTreeMap, BTreeSet};

use quorate_types::quorum::majority;
use quorate_types::{Digest, NodeId, RequestError};

use crate::disk::BlobProbe;
use crate::invariant::Invariant::Blob;
use crate::invariant::Verdict;

#[derive(Default)]
pub(crate) struct Blobs {
    /// In the order of their first acknowledgements.
    acknowledged: Vec<Digest>,
    /// Each node's disk, and the number of blobs that were acknowledged before the node existed.
    disks: BTreeMap<NodeId, (BlobProbe, usize)>,
    /// The newest voters that any node has applied.
    voters: BTreeSet<NodeId>,
    has_compactions: bool,
}

impl Blobs {
    pub(crate) fn add_disk(&mut self, node: NodeId, disk: BlobProbe) {
        self.disks.insert(node, (disk, self.acknowledged.len()));
    }

    /// Checks an upload. The leader may have used any of these voter sets.
    pub(crate) fn stored(&mut self, digest: Digest, possible: &[BTreeSet<NodeId>]) -> Verdict {
        if !self.acknowledged.contains(&digest) {
            self.acknowledged.push(digest);
        }
        if possible.iter().any(|voters| self.is_on_majority(&digest, voters)) {
            return Ok(());
        }
        Blob.violated(format!("blob {digest} was acknowledged without a majority of {possible:?}"))
    }

    /// Stops checking a blob, because its owner is about to delete the only reference.
    pub(crate) fn release(&mut self, digest: Digest) {
        let Some(number) = self.acknowledged.iter().position(|it| *it == digest) else { return };
        self.acknowledged.remove(number);
        for (_disk, earlier) in self.disks.values_mut() {
            *earlier -= usize::from(number < *earlier);
        }
    }

    pub(crate) const fn expect_compactions(&mut self) {
        self.has_compactions = true;
    }

    /// A compaction erases a component once later versions have displaced it. The end of the run
    /// still checks the components that the state refers to.
    pub(crate) fn release_component(&mut self, digest: Digest) {
        if self.has_compactions {
            self.release(digest);
        }
    }

    /// Checks all blobs after a compaction. Any of these voter sets may be in effect.
    pub(crate) fn compacted(&self, possible: &[BTreeSet<NodeId>]) -> Verdict {
        for digest in &self.acknowledged {
            let is_durable = possible.iter().any(|voters| self.is_on_majority(digest, voters));
            if !is_durable && !self.disks.values().any(|(disk, _earlier)| disk.has_corrupt(digest))
            {
                return Blob.violated(format!(
                    "a compaction left blob {digest} on no majority of {possible:?}"
                ));
            }
        }
        Ok(())
    }

    /// Checks all blobs if the voters have changed. During joint consensus, these are the new ones.
    pub(crate) fn follow(&mut self, voters: &BTreeSet<NodeId>) -> Verdict {
        if *voters == self.voters {
            return Ok(());
        }
        let old = std::mem::replace(&mut self.voters, voters.clone());

        for (number, digest) in self.acknowledged.iter().enumerate() {
            // A later blob may have been acknowledged while the change was being prepared.
            let lacks = |node: &&NodeId| {
                self.disks.get(node).is_some_and(|(_disk, earlier)| number < *earlier)
                    && !self.counts_as_copy(**node, digest)
            };
            let problem = match voters.difference(&old).find(lacks) {
                Some(added) => format!("{added} became a voter without blob {digest}"),
                None if self.is_on_majority(digest, voters) => continue,
                None => format!("blob {digest} is not on a majority of the new voters {voters:?}"),
            };
            // A change does not wait for the last valid copy of a blob to return.
            if !self.disks.values().any(|(disk, _earlier)| disk.has_corrupt(digest)) {
                return Blob.violated(problem);
            }
        }
        Ok(())
    }

    fn counts_as_copy(&self, node: NodeId, digest: &Digest) -> bool {
        self.disks.get(&node).is_some_and(|(disk, _earlier)| disk.has(digest) || disk.is_tainted())
    }

    fn is_on_majority(&self, digest: &Digest, voters: &BTreeSet<NodeId>) -> bool {
        let copies = voters.iter().filter(|voter| self.counts_as_copy(**voter, digest));
        copies.count() >= majority(voters.len())
    }

    pub(crate) fn acknowledged(&self) -> Vec<Digest> {
        self.acknowledged.clone()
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
    use std::sync::Arc;

    use bytes::Bytes;
    use openraft_rt::AsyncRuntime as _;
    use quorate_types::Faults;

    use super::*;
    use crate::disk::SimDisk;
    use crate::invariant::assert_violates;
    use crate::runtime::SimRuntime;

    fn set<const N: usize>(ids: [u64; N]) -> BTreeSet<NodeId> {
        ids.map(NodeId).into()
    }

    /// Adds a node whose disk has these blobs.
    async fn add(checker: &mut Blobs, node: u64, contents: &[&'static str]) {
        let disk = SimDisk::new(Arc::new(|_kind, _sizes| {}), node, 100, &Faults::none());
        let store = quorate_storage::Blobs::open(disk.clone()).await.expect("opens");
        for content in contents {
            store.put(Digest::of(content.as_bytes()), Bytes::from(*content)).await.expect("stored");
        }
        checker.add_disk(NodeId(node), disk.blob_probe());
    }

    #[test]
    fn detects_too_few_copies_at_an_upload_or_a_change_of_voters() {
        SimRuntime::with_seed(1).block_on(async {
            let mut checker = Blobs::default();
            add(&mut checker, 1, &["a"]).await;
            add(&mut checker, 2, &["a"]).await;
            add(&mut checker, 3, &[]).await;
            assert_eq!(checker.follow(&set([1, 2, 3])), Ok(()));
            assert_eq!(checker.stored(Digest::of(b"a"), &[set([1, 2, 3])]), Ok(()));
            assert_violates(checker.stored(Digest::of(b"a"), &[set([1, 2, 3, 4, 5])]), Blob);

            add(&mut checker, 4, &["a"]).await;
            add(&mut checker, 5, &[]).await;
            assert_eq!(checker.follow(&set([1, 3, 4])), Ok(()));
            assert_violates(checker.follow(&set([1, 4, 5])), Blob);
            assert_violates(checker.follow(&set([3])), Blob);
        });
    }

    #[test]
    fn detects_lost_or_wrong_blob() {
        let checker = Blobs::default();
        let [a, b] = [b"a", b"b"].map(|content| Digest::of(content));
        assert_eq!(checker.read(NodeId(1), a, Ok(a)), Ok(()));
        assert_violates(checker.read(NodeId(1), a, Ok(b)), Blob);
        let gone = Err(RequestError::NotFound("it".to_owned()));
        assert_violates(checker.read(NodeId(1), a, gone), Blob);
    }
}
