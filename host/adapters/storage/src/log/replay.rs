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
use super::group_state::GroupState;
use super::writer::LiveGroups;
use super::{LogOptions, OpenError};
use crate::record::Record;

#[derive(Default)]
struct PartialGroup {
    entries: BTreeMap<Index, (Record, u64)>,
    purged: Option<(Index, Term, u64)>,
    vote: Option<(Bytes, u64)>,
    committed: Option<(Bytes, u64)>,
}

#[derive(Default)]
pub(super) struct Replay {
    groups: BTreeMap<GroupId, PartialGroup>,
    released: u64,
    sealed: bool,
    /// Injected bug: also replay stale frames in recycled files.
    accept_stale: bool,
}

impl Replay {
    pub(super) fn new(accept_stale: bool) -> Self {
        Self { accept_stale, ..Self::default() }
    }

    /// With the injected bug, reads a stale frame from the file's use as an earlier segment. New
    /// frames seldom end where an old one starts, so it skips a few bytes to find one.
    pub(super) fn read_stale<'a>(
        &self,
        options: &LogOptions,
        number: u64,
        bytes: &'a [u8],
        at: usize,
    ) -> Option<Frame<'a>> {
        const SKIPPED_BYTES_MAX: usize = 256;
        if !self.accept_stale {
            return None;
        }

        (1..number).rev().find_map(|earlier| {
            let framing = Framing::new(options.directory, earlier);
            (at..at + SKIPPED_BYTES_MAX).find_map(|at| framing.read(bytes, at).ok())
        })
    }

    pub(super) fn released(&self) -> u64 {
        self.released
    }

    pub(super) fn sealed(&self) -> bool {
        self.sealed
    }

    pub(super) fn apply(&mut self, frame: &Frame<'_>, number: u64) {
        let (index, term) = (frame.header.index, frame.header.term);
        let group = frame.header.group;
        // Copy the body, because a slice would keep the whole segment in memory.
        let body = || Bytes::copy_from_slice(frame.body);
        self.sealed = frame.header.kind == Kind::CloseMarker;
        match frame.header.kind {
            // The segment header was read earlier, and a close marker carries no data.
            Kind::Segment | Kind::CloseMarker => {}
            Kind::Released => self.released = self.released.max(index.0),
            Kind::Entry => {
                let record = Record { index, term, payload: body() };
                self.partial(group).entries.insert(index, (record, number));
            }
            Kind::Vote => self.partial(group).vote = Some((body(), number)),
            Kind::Committed => self.partial(group).committed = Some((body(), number)),
            Kind::Truncate => {
                self.partial(group).entries.split_off(&next(index));
            }
            Kind::Purge => {
                let partial = self.partial(group);
                if partial.purged.is_none_or(|(purged, ..)| index >= purged) {
                    partial.entries = partial.entries.split_off(&next(index));
                    partial.purged = Some((index, term, number));
                }
            }
        }
    }

    fn partial(&mut self, group: GroupId) -> &mut PartialGroup {
        self.groups.entry(group).or_default()
    }

    /// Returns the live state, or an error if a group's entries have a gap.
    pub(super) fn finish(self) -> Result<LiveGroups, OpenError> {
        let mut live = LiveGroups::new();
        let is_live = |location: u64| location > self.released;
        for (group, partial) in self.groups {
            let mut state = GroupState::default();
            if let Some((index, term, location)) = partial.purged.filter(|(.., at)| is_live(*at)) {
                state.purge_upto(index, term, location);
            }
            for (record, location) in partial.entries.into_values().filter(|(_, at)| is_live(*at)) {
                if !state.follows(record.index) {
                    let after = state.last().map_or(Index(0), |(index, _)| index);
                    return Err(OpenError::Hole { group, after, before: record.index });
                }
                state.append(record, location);
            }
            if let Some((vote, location)) = partial.vote.filter(|(_, at)| is_live(*at)) {
                state.set_vote(vote, location);
            }
            if let Some((mark, location)) = partial.committed.filter(|(_, at)| is_live(*at)) {
                state.set_committed(mark, location);
            }
            live.insert(group, state);
        }
        Ok(live)
    }
}

fn next(index: Index) -> Index {
    Index(index.0.saturating_add(1))
}
