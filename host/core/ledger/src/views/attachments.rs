//! One server's index of *attachments*: the blobs whose digests the values of records mention.
//!
//! The ledger counts the mentions in inline values. The others are in *containers*, which are blobs
//! themselves. The index lists the containers that its owner has yet to read, and takes the results.
//!
//! Most mentions are checksums, so the index drops those that match no blob. Such a blob may be
//! uploaded later. It then counts as referenced until the pruned containers have been read again.

mod filter;

use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;

use imbl::{OrdMap, OrdSet};

use quorate_types::{Digest, ShardLayout};

use self::filter::DigestFilter;
use super::Views;
use crate::kv::blob_refs::{added_keys, changed_keys};
use crate::maps::count_down;

/// The growth, at about 100 bytes a mention, after which the checksums should be dropped. Only the
/// disk limits the containers, so their checksums could otherwise exhaust the memory.
const UNPRUNED_MAX: usize = 1 << 18;

/// A state, with the mentions in its containers. A clone costs a few reference counts.
#[derive(Clone, Debug)]
pub struct AttachmentIndex {
    views: Views,
    /// The state's containers that are components, which no map of the state lists.
    components: Arc<BTreeSet<Digest>>,
    unread: OrdSet<Digest>,
    /// The mentions of each container that has any.
    by_container: OrdMap<Digest, Arc<[Digest]>>,
    counts: OrdMap<Digest, u64>,
    /// The sum of the counts, now and after the last pruning.
    total: usize,
    pruned_total: usize,
    /// The mentions that pruning has dropped, and their containers.
    dropped: DigestFilter,
    pruned: OrdSet<Digest>,
    /// The digests that pruning never drops: the server's blobs when it last began to read again.
    exact: Arc<BTreeSet<Digest>>,
}

fn has_container(views: &Views, components: &BTreeSet<Digest>, blob: &Digest) -> bool {
    let mut maps = views.ledgers().flat_map(|ledger| ledger.container_maps());
    components.contains(blob) || maps.any(|map| map.contains_key(blob))
}

impl Views {
    /// Whether the log records the digest as the blob of an attachment. Its mentions may have ended.
    pub fn is_recorded_attachment(&self, blob: &Digest) -> bool {
        let ledger = self.group(self.group_of_blob(*blob));
        ledger.is_some_and(|ledger| ledger.shard.attachments().contains(blob))
    }
}

impl AttachmentIndex {
    /// The index of an empty state.
    pub fn new(layout: ShardLayout) -> Self {
        Self {
            views: Views::new(layout),
            components: Arc::default(),
            unread: OrdSet::new(),
            by_container: OrdMap::new(),
            counts: OrdMap::new(),
            total: 0,
            pruned_total: 0,
            dropped: DigestFilter::default(),
            pruned: OrdSet::new(),
            exact: Arc::default(),
        }
    }

    /// The state that the index describes.
    pub const fn views(&self) -> &Views {
        &self.views
    }

    /// Moves to another state. The cost depends on the changes, and on the number of components.
    pub fn follow(&mut self, views: &Views) {
        assert!(self.views.layout() == views.layout(), "the state has other groups");
        let earlier = std::mem::replace(&mut self.views, views.clone());
        let components = Arc::new(BTreeSet::from_iter(views.system().agent_components()));
        let old_components = std::mem::replace(&mut self.components, Arc::clone(&components));

        let old_maps = earlier.ledgers().flat_map(|ledger| ledger.container_maps());
        let new_maps = views.ledgers().flat_map(|ledger| ledger.container_maps());
        let changed = old_maps.zip(new_maps).flat_map(|(old, new)| changed_keys(old, new));
        for container in changed.chain(components.symmetric_difference(&old_components).copied()) {
            if !has_container(views, &components, &container) {
                self.unread.remove(&container);
                self.pruned.remove(&container);
                self.forget(&container);
            } else if !has_container(&earlier, &old_components, &container) {
                self.unread.insert(container);
            }
        }
    }

    /// The next container whose mentions are unknown.
    pub fn next_unread(&self, after: Option<Digest>) -> Option<Digest> {
        let start = after.map_or(Bound::Unbounded, Bound::Excluded);
        self.unread.range((start, Bound::Unbounded)).next().copied()
    }

    /// Takes the mentions of an unread container.
    pub fn insert(&mut self, container: Digest, mentions: BTreeSet<Digest>) {
        if self.unread.remove(&container).is_some() {
            self.remember(container, mentions.into_iter().collect());
        }
    }

    /// Whether the index has grown enough for [`Self::prune`].
    pub const fn needs_pruning(&self) -> bool {
        self.total > self.pruned_total + UNPRUNED_MAX
    }

    /// Drops the containers' mentions that match none of the cluster's blobs, present or lost.
    pub fn prune(&mut self, blobs: &BTreeSet<Digest>) {
        self.counts.clear();
        self.total = 0;
        for (container, mentions) in std::mem::take(&mut self.by_container) {
            let is_blob = |digest: &Digest| {
                blobs.contains(digest)
                    || self.exact.contains(digest)
                    || self.views.is_recorded_attachment(digest)
            };
            let (attached, checksums): (Vec<_>, Vec<_>) =
                mentions.iter().copied().partition(is_blob);
            if !checksums.is_empty() {
                self.dropped.extend(&checksums);
                self.pruned.insert(container);
            }
            self.remember(container, attached.into());
        }
        self.pruned_total = self.total;
    }

    /// Whether any container's mentions are incomplete.
    pub fn is_pruned(&self) -> bool {
        !self.pruned.is_empty()
    }

    /// Whether only a pruned container can tell if the blob is referenced.
    pub fn is_in_doubt(&self, blob: &Digest) -> bool {
        self.may_have_dropped(blob) && !self.is_in_container(blob) && !self.views.refers_to(blob)
    }

    /// Marks the pruned containers as unread. Afterwards, none of `blobs` is ever in doubt.
    pub fn read_again(&mut self, blobs: Arc<BTreeSet<Digest>>) {
        for container in std::mem::take(&mut self.pruned) {
            self.forget(&container);
            self.unread.insert(container);
        }
        self.dropped = DigestFilter::default();
        self.exact = blobs;
    }

    /// Whether any record may refer to the blob, unless it does so only in an unread container.
    pub fn refers_to(&self, blob: &Digest) -> bool {
        self.is_in_container(blob) || self.views.refers_to(blob) || self.may_have_dropped(blob)
    }

    fn may_have_dropped(&self, digest: &Digest) -> bool {
        self.is_pruned() && self.dropped.may_contain(digest) && !self.exact.contains(digest)
    }

    /// Whether a container that has been read mentions the digest.
    pub fn is_in_container(&self, digest: &Digest) -> bool {
        self.counts.contains_key(digest)
    }

    /// Those containers. The search visits every container that mentions anything.
    pub(super) fn containers_of(&self, digest: Digest) -> impl Iterator<Item = Digest> {
        let count = self
            .counts
            .get(&digest)
            .map_or(0, |count| usize::try_from(*count).unwrap_or(usize::MAX));
        let all = self.by_container.iter();
        let found = all.filter(move |(_container, all)| all.binary_search(&digest).is_ok());
        found.map(|(container, _mentions)| *container).take(count)
    }

    /// All mentioned digests. One may be listed more than once.
    pub fn mentions(&self) -> impl Iterator<Item = Digest> {
        self.mention_counts().flat_map(OrdMap::keys).copied()
    }

    /// The mentions that an earlier index of the same groups lacked.
    pub fn mentions_since<'a>(&'a self, earlier: &'a Self) -> impl Iterator<Item = Digest> {
        let pairs = earlier.mention_counts().zip(self.mention_counts());
        pairs.flat_map(|(old, new)| added_keys(old, new))
    }

    fn mention_counts(&self) -> impl Iterator<Item = &OrdMap<Digest, u64>> {
        let inline = self.views.ledgers().flat_map(|ledger| ledger.mention_counts());
        std::iter::once(&self.counts).chain(inline)
    }

    fn remember(&mut self, container: Digest, mentions: Arc<[Digest]>) {
        if mentions.is_empty() {
            return;
        }

        for digest in mentions.iter() {
            *self.counts.entry(*digest).or_default() += 1;
        }
        self.total += mentions.len();
        let replaced = self.by_container.insert(container, mentions);
        assert!(replaced.is_none(), "the mentions of {container} are counted twice");
    }

    fn forget(&mut self, container: &Digest) {
        let Some(mentions) = self.by_container.remove(container) else { return };
        for digest in mentions.iter() {
            count_down(&mut self.counts, digest);
        }
        self.total -= mentions.len();
    }
}
