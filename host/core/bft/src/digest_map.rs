//! A hash map keyed by digest, without iteration.
//!
//! Each round does hundreds of lookups among tens of thousands of digests, where a tree is several
//! times slower. Without iteration, the hash order cannot make members or runs differ.

#![expect(clippy::disallowed_types, reason = "the hash order is never observed")]

use std::collections::HashMap;
use std::collections::hash_map::Entry;

use foldhash::fast::RandomState;
use quorate_types::Digest;

#[derive(Debug)]
pub(crate) struct DigestMap<V>(HashMap<Digest, V, RandomState>);

impl<V> Default for DigestMap<V> {
    fn default() -> Self {
        Self(HashMap::default())
    }
}

impl<V> DigestMap<V> {
    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn contains(&self, digest: &Digest) -> bool {
        self.0.contains_key(digest)
    }

    pub(crate) fn get(&self, digest: &Digest) -> Option<&V> {
        self.0.get(digest)
    }

    /// Inserts `value` unless the digest is present. Returns whether it was inserted.
    pub(crate) fn add(&mut self, digest: Digest, value: V) -> bool {
        let Entry::Vacant(entry) = self.0.entry(digest) else { return false };
        entry.insert(value);
        true
    }

    pub(crate) fn remove(&mut self, digest: &Digest) -> Option<V> {
        self.0.remove(digest)
    }
}

impl DigestMap<()> {
    pub(crate) fn add_all(&mut self, digests: &[Digest]) {
        self.0.extend(digests.iter().map(|digest| (*digest, ())));
    }
}
