//! Tracks the index of the minimum key while individual keys change.
//!
//! In a tournament tree (Knuth, TAOCP 3, 5.4.1), each inner node holds the winner of its two
//! children, and the root holds the minimum. An update replays one path, so a pick costs log n
//! comparisons instead of n.

/// A tournament tree over keys at indexes `0..len`. The lowest index wins ties.
#[derive(Clone, Debug, Default)]
pub struct Tournament {
    keys: Vec<i64>,
    /// `winners[1]` is the root, and node i has children 2i and 2i + 1. Leaves are implicit.
    winners: Vec<usize>,
}

impl Tournament {
    /// Builds a tree over these keys.
    pub fn new(mut keys: Vec<i64>) -> Self {
        let leaves = keys.len().next_power_of_two();
        // Padding loses even to an equal key, because its indexes are higher.
        keys.resize(leaves, i64::MAX);
        let mut tree = Self { keys, winners: vec![0; leaves] };
        for node in (1..leaves).rev() {
            tree.play(node);
        }
        tree
    }

    /// Returns the key at `index`.
    #[inline]
    pub fn key(&self, index: usize) -> i64 {
        self.keys.get(index).copied().unwrap_or(i64::MAX)
    }

    /// Replaces the key at `index`.
    #[inline]
    pub fn set(&mut self, index: usize, key: i64) {
        let Some(old) = self.keys.get_mut(index) else { return };
        *old = key;
        let mut node = (index + self.keys.len()) / 2;
        while node > 0 {
            self.play(node);
            node /= 2;
        }
    }

    /// Returns the index of the minimum key, or 0 if the tree is empty.
    #[inline]
    pub fn lowest(&self) -> usize {
        if self.keys.len() > 1 { self.winners[1] } else { 0 }
    }

    #[inline]
    fn play(&mut self, node: usize) {
        let leaves = self.keys.len();
        let [left, right] = [2 * node, 2 * node + 1]
            .map(|child| if child < leaves { self.winners[child] } else { child - leaves });
        self.winners[node] = if self.keys[left] <= self.keys[right] { left } else { right };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::SplitMix64;

    #[test]
    fn lowest_matches_linear_scan() {
        for len in [0_u32, 1, 2, 3, 7, 8, 9, 100] {
            let mut random = SplitMix64::new(len.into());
            let mut keys: Vec<i64> = (0..len).map(|_| random.below(6).into()).collect();
            let mut tree = Tournament::new(keys.clone());
            for _ in 0..500 {
                let scanned = (0..keys.len()).min_by_key(|index| keys[*index]);
                assert_eq!(tree.lowest(), scanned.unwrap_or(0));
                if len > 0 {
                    let index = random.below(len) as usize;
                    keys[index] = random.below(6).into();
                    tree.set(index, keys[index]);
                    assert_eq!(tree.key(index), keys[index]);
                }
            }
        }
    }
}
