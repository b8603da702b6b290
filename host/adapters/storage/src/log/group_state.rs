//! The in-memory live state of one group: its unpurged entries, vote and committed mark. The
//! readers' view uses it without locations; the writer's copy also has each item's segment.

use std::collections::VecDeque;
use std::ops::Range;

use bytes::Bytes;
use quorate_types::{Index, Term};

use crate::record::Record;

/// A group's live state. `P` is the location of each item.
#[derive(Clone, Debug)]
pub(super) struct GroupState<P> {
    entries: VecDeque<(Record, P)>,
    purged: Option<(Index, Term, P)>,
    vote: Option<(Bytes, P)>,
    committed: Option<(Bytes, P)>,
}

impl<P> Default for GroupState<P> {
    fn default() -> Self {
        Self { entries: VecDeque::new(), purged: None, vote: None, committed: None }
    }
}

impl<P: Copy> GroupState<P> {
    /// The position of the last entry, or else the last purged position.
    pub(super) fn last(&self) -> Option<(Index, Term)> {
        let last = self.entries.back().map(|(record, _)| (record.index, record.term));
        last.or_else(|| self.purged())
    }

    pub(super) fn purged(&self) -> Option<(Index, Term)> {
        self.purged.map(|(index, term, _)| (index, term))
    }

    pub(super) fn vote(&self) -> Option<&Bytes> {
        self.vote.as_ref().map(|(vote, _)| vote)
    }

    pub(super) fn committed(&self) -> Option<&Bytes> {
        self.committed.as_ref().map(|(mark, _)| mark)
    }

    pub(super) fn entries(&self) -> impl Iterator<Item = (&Record, P)> {
        self.entries.iter().map(|(record, location)| (record, *location))
    }

    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(super) fn largest_body(&self) -> usize {
        let entries = self.entries.iter().map(|(record, _)| record.payload.len());
        let marks = [self.vote(), self.committed()].into_iter().flatten().map(Bytes::len);
        entries.chain(marks).max().unwrap_or(0)
    }

    /// The locations of the purge mark, vote and committed mark.
    pub(super) fn marks(&self) -> (Option<P>, Option<P>, Option<P>) {
        let purged = self.purged.map(|(_, _, location)| location);
        let vote = self.vote.as_ref().map(|(_, location)| *location);
        (purged, vote, self.committed.as_ref().map(|(_, location)| *location))
    }

    pub(super) fn follows(&self, index: Index) -> bool {
        match (self.entries.back(), self.purged) {
            (Some((last, _)), _) => index.0 == last.index.0 + 1,
            (None, Some((purged, ..))) => index > purged,
            (None, None) => index > Index(0),
        }
    }

    pub(super) fn read(&self, range: &Range<Index>) -> Vec<Record> {
        let start = self.rank(range.start);
        let end = self.rank(range.end).max(start);
        self.entries.range(start..end).map(|(record, _)| record.clone()).collect()
    }

    /// Number of entries below `index`.
    fn rank(&self, index: Index) -> usize {
        let first = self.entries.front().map_or(0, |(record, _)| record.index.0);
        let below = usize::try_from(index.0.saturating_sub(first)).unwrap_or(usize::MAX);
        below.min(self.entries.len())
    }

    /// Adds an entry that [`follows`](Self::follows).
    pub(super) fn append(&mut self, record: Record, location: P) {
        assert!(self.follows(record.index), "entries are contiguous");
        self.entries.push_back((record, location));
    }

    pub(super) fn set_location(&mut self, index: Index, location: P) {
        let rank = self.rank(index);
        if let Some((record, at)) = self.entries.get_mut(rank) {
            assert!(record.index == index, "only live entries are relocated");
            *at = location;
        }
    }

    /// Whether truncating after `index` is valid, which it is not below the purged position.
    pub(super) fn can_truncate(&self, index: Index) -> bool {
        self.purged.is_none_or(|(purged, ..)| index >= purged)
    }

    pub(super) fn truncate_after(&mut self, index: Index) {
        let kept = self.rank(Index(index.0.saturating_add(1)));
        self.entries.truncate(kept);
    }

    /// Removes entries up to `index`. A mark below an earlier one changes nothing.
    pub(super) fn purge_upto(&mut self, index: Index, term: Term, location: P) {
        if self.purged.is_some_and(|(purged, ..)| index < purged) {
            return;
        }
        let gone = self.rank(Index(index.0.saturating_add(1)));
        self.entries.drain(..gone);
        self.purged = Some((index, term, location));
    }

    pub(super) fn set_vote(&mut self, vote: Bytes, location: P) {
        self.vote = Some((vote, location));
    }

    pub(super) fn set_committed(&mut self, mark: Bytes, location: P) {
        self.committed = Some((mark, location));
    }

    /// Drops the last entry, for an injected recovery bug.
    pub(super) fn drop_last(&mut self) {
        self.entries.pop_back();
    }

    pub(super) fn map<Q: Copy>(&self, to: impl Fn(P) -> Q) -> GroupState<Q> {
        GroupState {
            entries: self.entries.iter().map(|(record, at)| (record.clone(), to(*at))).collect(),
            purged: self.purged.map(|(index, term, at)| (index, term, to(at))),
            vote: self.vote.as_ref().map(|(vote, at)| (vote.clone(), to(*at))),
            committed: self.committed.as_ref().map(|(mark, at)| (mark.clone(), to(*at))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn state(indices: Range<u64>) -> GroupState<u64> {
        let mut state = GroupState::default();
        for index in indices {
            let payload = Bytes::from(index.to_string());
            state.append(Record { index: Index(index), term: Term(1), payload }, 1);
        }
        state
    }

    fn indices(state: &GroupState<u64>, range: Range<u64>) -> Vec<u64> {
        let range = Index(range.start)..Index(range.end);
        state.read(&range).iter().map(|record| record.index.0).collect()
    }

    #[test]
    fn reads_are_clamped_to_existing_entries() {
        let state = state(5..9);
        assert_eq!(indices(&state, 0..100), [5, 6, 7, 8]);
        assert_eq!(indices(&state, 6..8), [6, 7]);
        assert!(indices(&state, 9..12).is_empty() && indices(&state, 1..5).is_empty());
        #[expect(clippy::reversed_empty_ranges, reason = "callers may pass a reversed range")]
        let reversed = 8..6;
        assert!(indices(&state, reversed).is_empty());
    }

    #[test]
    fn truncate_stops_at_purge_mark() {
        let mut state = state(1..10);
        state.truncate_after(Index(7));
        state.purge_upto(Index(3), Term(1), 2);
        assert_eq!(indices(&state, 0..100), [4, 5, 6, 7]);
        assert!(!state.can_truncate(Index(2)) && state.can_truncate(Index(3)));
        state.truncate_after(Index(3));
        assert_eq!(state.last(), Some((Index(3), Term(1))), "the purge mark is the end");
        assert!(state.follows(Index(4)) && !state.follows(Index(3)));
    }

    #[test]
    fn purge_past_end_empties_log() {
        let mut state = state(1..4);
        state.purge_upto(Index(50), Term(6), 2);
        assert_eq!((state.last(), state.len()), (Some((Index(50), Term(6))), 0));
        state.purge_upto(Index(20), Term(2), 3);
        assert_eq!(state.purged(), Some((Index(50), Term(6))), "an older mark changes nothing");
        assert!(state.follows(Index(51)));
    }
}
