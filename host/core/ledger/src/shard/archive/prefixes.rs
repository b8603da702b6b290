//! The index that gives the packs in which a stub may be, by the first four bytes of the stub.
//!
//! It has an entry for every archived task, so its size matters. Sorted arrays take 6 bytes per
//! entry, where a tree takes about 17. With 100 million entries, a change copies 9 KB.

use std::sync::Arc;

use imbl::OrdMap;

/// The second half of a prefix, and then the number of a pack, both big-endian.
type Entry = [u8; 6];

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Prefixes {
    /// Sorted and non-empty, by the first half of the prefix.
    buckets: OrdMap<u16, Arc<[Entry]>>,
}

fn split(prefix: u32, pack: u32) -> (u16, Entry) {
    let ([high, low, a, b], [c, d, e, f]) = (prefix.to_be_bytes(), pack.to_be_bytes());
    (u16::from_be_bytes([high, low]), [a, b, c, d, e, f])
}

impl Prefixes {
    pub(super) fn is_empty(&self) -> bool {
        self.buckets.is_empty()
    }

    fn bucket(&self, number: u16) -> &[Entry] {
        self.buckets.get(&number).map_or(&[], |entries| entries)
    }

    /// The numbers of the packs that have a stub with this prefix.
    pub(super) fn packs(&self, prefix: u32) -> impl Iterator<Item = u32> {
        let (number, first) = split(prefix, 0);
        let entries = self.bucket(number);
        entries[entries.partition_point(|entry| *entry < first)..]
            .iter()
            .take_while(move |entry| entry[..2] == first[..2])
            .map(|&[_, _, a, b, c, d]| u32::from_be_bytes([a, b, c, d]))
    }

    /// Adds or removes an entry.
    pub(super) fn set(&mut self, prefix: u32, pack: u32, present: bool) {
        let (number, entry) = split(prefix, pack);
        let old = self.bucket(number);
        let new = match (old.binary_search(&entry), present) {
            (Err(at), true) => [&old[..at], &[entry], &old[at..]].concat(),
            (Ok(at), false) => [&old[..at], &old[at + 1..]].concat(),
            (Ok(_), true) | (Err(_), false) => return,
        };
        if new.is_empty() {
            self.buckets.remove(&number);
        } else {
            self.buckets.insert(number, new.into());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_every_pack_of_a_prefix_and_no_neighbour() {
        let entries = [(0x0001_0002, 7), (0x0001_0002, 3), (0x0001_0001, 9), (0x0001_0003, 0)];
        let mut index = Prefixes::default();
        for (prefix, pack) in entries.into_iter().chain([(0x0001_0002, 7)]) {
            index.set(prefix, pack, true);
        }
        assert_eq!(Vec::from_iter(index.packs(0x0001_0002)), [3, 7]);
        assert_eq!(index.packs(0x0002_0002).count(), 0);

        for (prefix, pack) in entries.into_iter().chain([(0x0001_0002, 7)]) {
            index.set(prefix, pack, false);
        }
        assert_eq!(index, Prefixes::default());
    }
}
