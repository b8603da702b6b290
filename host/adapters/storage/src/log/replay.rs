//! Rebuilds each group's state from frames. Relocated entries appear after their successors, so
//! entries are collected in a map and checked for gaps only at the end.
//!
//! The files of some released segments may still exist while others are gone, so an entry may
//! outlive the frame that truncated it. All live data is relocated before a segment is released, so
//! frames in released segments are ignored.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_types::{GroupId, Index, Term};

use super::frame::{Frame, Framing, Kind};
use super::group_state::Tail;
use super::writer::Live;
use super::{LogOptions, OpenError};
use crate::record::Record;

#[derive(Default)]
struct Pieces {
    entries: BTreeMap<Index, (Record, u64)>,
    purged: Option<(Index, Term, u64)>,
    vote: Option<(Bytes, u64)>,
    committed: Option<(Bytes, u64)>,
}

/// The state accumulated from the frames so far.
#[derive(Default)]
pub(super) struct Replay {
    groups: BTreeMap<GroupId, Pieces>,
    released: u64,
    sealed: bool,
    /// Injected bug: also replay stale frames in recycled files.
    takes_stale: bool,
}

impl Replay {
    pub(super) fn new(takes_stale: bool) -> Self {
        Self { takes_stale, ..Self::default() }
    }

    /// With the injected bug, reads a stale frame from the file's use as an earlier segment.
    pub(super) fn earlier_use<'a>(
        &self,
        options: &LogOptions,
        number: u64,
        bytes: &'a [u8],
        at: usize,
    ) -> Option<Frame<'a>> {
        let mut before = (1..number).rev().filter(|_| self.takes_stale);
        before.find_map(|number| Framing::new(options.directory, number).read(bytes, at).ok())
    }

    /// The highest released segment number.
    pub(super) fn released(&self) -> u64 {
        self.released
    }

    /// Whether the latest frame is a close marker.
    pub(super) fn sealed(&self) -> bool {
        self.sealed
    }

    /// Applies the next frame, which comes from segment `number`.
    pub(super) fn apply(&mut self, frame: &Frame<'_>, number: u64) {
        let (index, term) = (frame.head.index, frame.head.term);
        let group = frame.head.group;
        // Copy the body, because a slice would keep the whole segment in memory.
        let body = || Bytes::copy_from_slice(frame.body);
        self.sealed = frame.head.kind == Kind::Seal;
        match frame.head.kind {
            // The segment header was read earlier, and a close marker carries no data.
            Kind::Segment | Kind::Seal => {}
            Kind::Released => self.released = self.released.max(index.0),
            Kind::Entry => {
                let record = Record { index, term, payload: body() };
                self.pieces(group).entries.insert(index, (record, number));
            }
            Kind::Vote => self.pieces(group).vote = Some((body(), number)),
            Kind::Committed => self.pieces(group).committed = Some((body(), number)),
            Kind::Truncate => {
                self.pieces(group).entries.split_off(&next(index));
            }
            Kind::Purge => {
                let pieces = self.pieces(group);
                if pieces.purged.is_none_or(|(purged, ..)| index >= purged) {
                    pieces.entries = pieces.entries.split_off(&next(index));
                    pieces.purged = Some((index, term, number));
                }
            }
        }
    }

    fn pieces(&mut self, group: GroupId) -> &mut Pieces {
        self.groups.entry(group).or_default()
    }

    /// Returns the live state, or an error if a group's entries have a gap.
    pub(super) fn finish(self) -> Result<Live, OpenError> {
        let mut live = Live::new();
        let counts = |place: u64| place > self.released;
        for (group, pieces) in self.groups {
            let mut tail = Tail::default();
            if let Some((index, term, place)) = pieces.purged.filter(|(.., at)| counts(*at)) {
                tail.purge_upto(index, term, place);
            }
            for (record, place) in pieces.entries.into_values().filter(|(_, at)| counts(*at)) {
                if !tail.follows(record.index) {
                    let after = tail.last().map_or(Index(0), |(index, _)| index);
                    return Err(OpenError::Hole { group, after, before: record.index });
                }
                tail.append(record, place);
            }
            if let Some((vote, place)) = pieces.vote.filter(|(_, at)| counts(*at)) {
                tail.set_vote(vote, place);
            }
            if let Some((mark, place)) = pieces.committed.filter(|(_, at)| counts(*at)) {
                tail.set_committed(mark, place);
            }
            live.insert(group, tail);
        }
        Ok(live)
    }
}

fn next(index: Index) -> Index {
    Index(index.0.saturating_add(1))
}
