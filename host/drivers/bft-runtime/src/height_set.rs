//! A set of heights, stored as ranges so that a lost file costs no more than a lost entry.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

#[derive(Debug, Default)]
pub(crate) struct HeightSet {
    /// The last height of each range, by its first. Ranges neither overlap nor touch.
    ranges: BTreeMap<u64, u64>,
}

impl HeightSet {
    pub(crate) fn insert(&mut self, heights: RangeInclusive<u64>) {
        if heights.is_empty() {
            return;
        }

        let (mut first, mut last) = heights.into_inner();
        while let Some(other) = self.starting_upto(last + 1)
            && other.end() + 1 >= first
        {
            self.ranges.remove(other.start());
            first = first.min(*other.start());
            last = last.max(*other.end());
        }
        self.ranges.insert(first, last);
    }

    pub(crate) fn remove(&mut self, height: u64) {
        if let Some(range) = self.starting_upto(height)
            && range.contains(&height)
        {
            self.ranges.remove(range.start());
            self.insert(*range.start()..=height - 1);
            self.insert(height + 1..=*range.end());
        }
    }

    pub(crate) fn contains(&self, height: u64) -> bool {
        self.starting_upto(height).is_some_and(|range| range.contains(&height))
    }

    /// The lowest height in the set that is above `height`.
    pub(crate) fn first_after(&self, height: u64) -> Option<u64> {
        let next = height + 1;
        if self.contains(next) {
            return Some(next);
        }
        self.ranges.range(next..).next().map(|(first, _last)| *first)
    }

    pub(crate) fn ranges(&self) -> impl Iterator<Item = RangeInclusive<u64>> {
        self.ranges.iter().map(|(first, last)| *first..=*last)
    }

    /// The last range that starts at or below `height`.
    fn starting_upto(&self, height: u64) -> Option<RangeInclusive<u64>> {
        self.ranges.range(..=height).next_back().map(|(first, last)| *first..=*last)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_merge_and_split() {
        let mut set = HeightSet::default();
        for heights in [1..=1, 5..=6, 3..=3, 12..=12, 4..=9] {
            set.insert(heights);
        }
        assert_eq!(Vec::from_iter(set.ranges()), [1..=1, 3..=9, 12..=12]);

        for height in [1, 3, 6, 10] {
            set.remove(height);
        }
        assert_eq!(Vec::from_iter(set.ranges()), [4..=5, 7..=9, 12..=12]);
        assert_eq!([0, 4, 5, 12].map(|it| set.first_after(it)), [Some(4), Some(5), Some(7), None]);
    }
}
