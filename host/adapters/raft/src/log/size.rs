//! Tracks the size of a group's log, for compaction, and the age of its oldest unsynced write, for
//! detecting a stalled disk.

use std::collections::VecDeque;

use quorate_types::Index;

#[derive(Debug, Default)]
pub(crate) struct EntrySizes {
    /// Index of the first entry; meaningless while the log is empty.
    first: u64,
    /// The running total of bytes before the first entry, and after each entry.
    start: u64,
    ends: VecDeque<u64>,
}

impl EntrySizes {
    /// Records an append, which replaces any entries at `index` or later.
    pub(crate) fn append(&mut self, index: Index, bytes: usize) {
        if self.ends.is_empty() {
            self.first = index.0;
        }
        self.truncate_after(Index(index.0 - 1));
        self.ends.push_back(self.end() + u64::try_from(bytes).unwrap_or(0));
    }

    pub(crate) fn truncate_after(&mut self, last: Index) {
        self.ends.truncate(self.count_upto(last));
    }

    pub(crate) fn purge_upto(&mut self, last: Index) {
        let count = self.count_upto(last);
        self.start = self.total_of(count);
        self.first += u64::try_from(count).unwrap_or(0);
        self.ends.drain(..count);
    }

    pub(crate) fn bytes_after(&self, index: Index) -> u64 {
        self.end() - self.total_of(self.count_upto(index))
    }

    /// The last entry before the longest suffix that fits `bytes_kept`; `None` if all entries fit.
    pub(crate) fn last_beyond(&self, bytes_kept: u64) -> Option<Index> {
        let cut = self.end().checked_sub(bytes_kept).filter(|cut| *cut > self.start)?;
        let before = self.ends.partition_point(|end| *end < cut);
        Some(Index(self.first + u64::try_from(before).ok()?))
    }

    fn count_upto(&self, index: Index) -> usize {
        let count = usize::try_from((index.0 + 1).saturating_sub(self.first));
        count.unwrap_or(usize::MAX).min(self.ends.len())
    }

    /// The running total after the first `count` entries.
    fn total_of(&self, count: usize) -> u64 {
        count.checked_sub(1).map_or(self.start, |last| self.ends[last])
    }

    fn end(&self) -> u64 {
        self.total_of(self.ends.len())
    }
}

/// Writes that wait for the disk, oldest first.
#[derive(Debug)]
pub(crate) struct Unsynced<T> {
    waiting: VecDeque<(u64, T)>,
    next: u64,
}

impl<T> Default for Unsynced<T> {
    fn default() -> Self {
        Self { waiting: VecDeque::new(), next: 0 }
    }
}

impl<T: Copy> Unsynced<T> {
    /// Records a write submitted at `since` and returns its sequence number.
    pub(crate) fn start(&mut self, since: T) -> u64 {
        self.next += 1;
        self.waiting.push_back((self.next, since));
        self.next
    }

    /// Completes write `number` and all earlier ones, since the log syncs in order.
    pub(crate) fn end(&mut self, number: u64) {
        while self.waiting.front().is_some_and(|(first, _since)| *first <= number) {
            self.waiting.pop_front();
        }
    }

    pub(crate) fn oldest(&self) -> Option<T> {
        self.waiting.front().map(|(_number, since)| *since)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_follow_the_log() {
        let mut sizes = EntrySizes::default();
        for (index, bytes) in [(5, 10), (6, 20), (7, 30), (8, 40)] {
            sizes.append(Index(index), bytes);
        }
        let after =
            |sizes: &EntrySizes| [0, 4, 5, 6, 7, 8, 9].map(|at| sizes.bytes_after(Index(at)));
        assert_eq!(after(&sizes), [100, 100, 90, 70, 40, 0, 0]);
        let beyond = |sizes: &EntrySizes| {
            [100, 99, 90, 89, 40, 0].map(|retained| sizes.last_beyond(retained))
        };
        let [none, five] = [None, Some(Index(5))];
        assert_eq!(
            beyond(&sizes),
            [none, five, five, Some(Index(6)), Some(Index(7)), Some(Index(8))]
        );
        sizes.append(Index(7), 1);
        assert_eq!(after(&sizes), [31, 31, 21, 1, 0, 0, 0], "a conflict cuts the tail");
        sizes.truncate_after(Index(6));
        sizes.purge_upto(Index(5));
        assert_eq!(after(&sizes), [20, 20, 20, 0, 0, 0, 0]);
        sizes.purge_upto(Index(9));
        sizes.append(Index(12), 7);
        assert_eq!((sizes.bytes_after(Index(11)), sizes.bytes_after(Index(12))), (7, 0));
    }

    #[test]
    fn tracks_oldest_unsynced_write() {
        let mut unsynced = Unsynced::default();
        let [first, second] = [10, 20].map(|since| unsynced.start(since));
        assert_eq!(unsynced.oldest(), Some(10));
        unsynced.end(first);
        assert_eq!(unsynced.oldest(), Some(20));
        let third = unsynced.start(30);
        unsynced.end(third);
        assert_eq!(unsynced.oldest(), None, "those before it ended with it");
        unsynced.end(second);
        assert_eq!(unsynced.oldest(), None);
    }
}
