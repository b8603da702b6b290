//! A Bloom filter of digests, which serve as their own hashes.

use std::sync::Arc;

use quorate_types::Digest;

/// With five million digests, about one lookup in 600 is a false positive.
const BYTES: usize = 8 << 20;

/// An empty filter takes no memory.
#[derive(Clone, Debug, Default)]
pub(super) struct DigestFilter(Arc<Vec<u8>>);

/// Each bit of a digest, as a byte's position and a mask.
fn bits(digest: &Digest) -> impl Iterator<Item = (usize, u8)> {
    digest.0.as_chunks().0.iter().map(|word| {
        let bit = u32::from_be_bytes(*word) as usize % (BYTES * 8);
        (bit / 8, 1 << (bit % 8))
    })
}

impl DigestFilter {
    pub(super) fn extend(&mut self, digests: &[Digest]) {
        let bytes = Arc::make_mut(&mut self.0);
        bytes.resize(BYTES, 0);
        for (at, mask) in digests.iter().flat_map(bits) {
            bytes[at] |= mask;
        }
    }

    pub(super) fn may_contain(&self, digest: &Digest) -> bool {
        !self.0.is_empty() && bits(digest).all(|(at, mask)| self.0[at] & mask != 0)
    }
}
