//! A persistent set of tasks, ordered by a key and then by id. Ids are consecutive, so the set holds
//! them in bitmaps of 64. A backlog then takes under a byte per task, and its tree stays shallow.

use std::ops::RangeInclusive;

use imbl::OrdMap;

use quorate_types::TaskId;

const WIDTH: u64 = 64;

/// The tasks with one key whose ids divided by [`WIDTH`] give `number`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Block<K> {
    key: K,
    number: u64,
    bits: u64,
}

impl<K: Copy> Block<K> {
    pub(super) const fn of(key: K, id: TaskId) -> Self {
        Self { key, number: id.0 / WIDTH, bits: 1 << (id.0 % WIDTH) }
    }

    /// The block's number and its bits.
    pub(super) const fn bitmap(self) -> (u64, u64) {
        (self.number, self.bits)
    }

    pub(super) const fn key(&self) -> K {
        self.key
    }

    pub(super) const fn with_key<T>(self, key: T) -> Block<T> {
        Block { key, number: self.number, bits: self.bits }
    }

    pub(super) fn tasks(self) -> impl Iterator<Item = (K, TaskId)> {
        let Self { key, number, mut bits } = self;
        std::iter::from_fn(move || {
            let lowest = (bits != 0).then(|| u64::from(bits.trailing_zeros()))?;
            bits &= bits - 1;
            Some((key, TaskId(number * WIDTH + lowest)))
        })
    }
}

impl Block<()> {
    pub(super) const fn from_bitmap((number, bits): (u64, u64)) -> Self {
        Self { key: (), number, bits }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TaskSet<K: Ord = ()> {
    /// No bitmap is 0.
    blocks: OrdMap<(K, u64), u64>,
    len: u64,
}

impl<K: Ord> Default for TaskSet<K> {
    fn default() -> Self {
        Self { blocks: OrdMap::new(), len: 0 }
    }
}

impl<K: Ord + Copy> TaskSet<K> {
    pub(crate) const fn len(&self) -> u64 {
        self.len
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub(super) fn insert(&mut self, key: K, id: TaskId) {
        self.insert_block(Block::of(key, id));
    }

    pub(super) fn remove(&mut self, key: K, id: TaskId) {
        self.remove_block(Block::of(key, id));
    }

    pub(super) fn insert_block(&mut self, Block { key, number, bits }: Block<K>) {
        let mut added = bits;
        if let Some(known) = self.blocks.get_mut(&(key, number)) {
            added &= !*known;
            *known |= bits;
        } else {
            self.blocks.insert((key, number), bits);
        }
        self.len += u64::from(added.count_ones());
    }

    pub(super) fn remove_block(&mut self, Block { key, number, bits }: Block<K>) {
        let Some(known) = self.blocks.get_mut(&(key, number)) else { return };
        self.len -= u64::from((*known & bits).count_ones());
        *known &= !bits;
        if *known == 0 {
            self.blocks.remove(&(key, number));
        }
    }

    pub(super) fn blocks(&self) -> impl Iterator<Item = Block<K>> {
        self.blocks.iter().map(|(&(key, number), &bits)| Block { key, number, bits })
    }

    /// The blocks of one key that `ids` touch.
    pub(super) fn blocks_of(
        &self,
        key: K,
        ids: RangeInclusive<TaskId>,
    ) -> impl DoubleEndedIterator<Item = Block<()>> {
        let keys = (key, ids.start().0 / WIDTH)..=(key, ids.end().0 / WIDTH);
        self.blocks.range(keys).map(|(&(_key, number), &bits)| Block { key: (), number, bits })
    }

    /// The tasks of a block that the set has under `key`.
    pub(super) fn intersect(&self, key: K, block: Block<()>) -> Block<()> {
        let known = self.blocks.get(&(key, block.number)).copied().unwrap_or(0);
        Block { bits: block.bits & known, ..block }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (K, TaskId)> {
        self.blocks().flat_map(Block::tasks)
    }
}

impl TaskSet {
    /// The ids after `after`, ascending, among the ids that `narrow` leaves of each block.
    pub(super) fn after(
        &self,
        after: Option<TaskId>,
        narrow: impl Fn(Block<()>) -> Block<()>,
    ) -> impl Iterator<Item = TaskId> {
        let first = ((), after.map_or(0, |id| id.0 / WIDTH));
        let blocks =
            self.blocks.range(first..).map(|(&(key, number), &bits)| Block { key, number, bits });
        let tasks = blocks.map(narrow).flat_map(Block::tasks);
        tasks.map(|((), id)| id).skip_while(move |id| Some(*id) <= after)
    }

    /// The highest id up to `until`, among those that `narrow` leaves. It must leave no block empty.
    pub(super) fn latest(
        &self,
        until: TaskId,
        narrow: impl Fn(Block<()>) -> Block<()>,
    ) -> Option<TaskId> {
        let highest = |number: u64| {
            let (&(key, number), &bits) = self.blocks.get_prev(&((), number))?;
            let ids = narrow(Block { key, number, bits }).tasks().map(|((), id)| id);
            ids.take_while(|id| *id <= until).last()
        };
        let number = until.0 / WIDTH;
        highest(number).or_else(|| highest(number.checked_sub(1)?))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::convert::identity;

    use quorate_types::rng::Rng;

    use super::*;

    #[test]
    fn set_matches_a_model() {
        let (mut set, mut model, mut rng) = (TaskSet::default(), BTreeSet::new(), Rng::new(1));
        for step in 0..4_000 {
            let (id, probe) = (TaskId(rng.below(300)), TaskId(rng.below(400)));
            // The second half only removes, so blocks become sparse and then empty.
            if step < 2_000 && rng.below(2) == 0 {
                set.insert((), id);
                model.insert(id);
            } else {
                set.remove((), id);
                model.remove(&id);
            }
            assert_eq!(usize::try_from(set.len()), Ok(model.len()));
            assert!(set.after(None, identity).eq(model.iter().copied()));
            assert!(
                set.after(Some(probe), identity).eq(model.iter().copied().filter(|id| *id > probe))
            );
            assert_eq!(set.latest(probe, identity), model.range(..=probe).next_back().copied());
            assert!(set.blocks().all(|block| block.bits != 0));
        }
    }
}
