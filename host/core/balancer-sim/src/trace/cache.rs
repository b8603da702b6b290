//! A backend's cache of prompt blocks, which evicts the least recently used.

use std::collections::BTreeMap;

pub(super) struct BlockCache {
    capacity: u64,
    uses: u64,
    /// The number of each block's last use, and the inverse.
    last_use: BTreeMap<u64, u64>,
    by_use: BTreeMap<u64, u64>,
}

impl BlockCache {
    pub(super) const fn new(capacity: u64) -> Self {
        Self { capacity, uses: 0, last_use: BTreeMap::new(), by_use: BTreeMap::new() }
    }

    /// Stores a prompt, and returns the number of its leading blocks that were already cached.
    pub(super) fn admit(&mut self, blocks: &[u64]) -> u64 {
        let hits = blocks.iter().take_while(|block| self.last_use.contains_key(block)).count();

        // A block is useless without those before it, so the end of a prompt is evicted first.
        for block in blocks.iter().rev() {
            self.uses += 1;
            if let Some(earlier) = self.last_use.insert(*block, self.uses) {
                self.by_use.remove(&earlier);
            }
            self.by_use.insert(self.uses, *block);
        }

        while self.by_use.len() as u64 > self.capacity
            && let Some((_use, oldest)) = self.by_use.pop_first()
        {
            self.last_use.remove(&oldest);
        }
        hits as u64
    }
}
