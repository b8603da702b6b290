//! Numbers the saves of a turn, so that a replay never replaces a later save with an earlier one.

use quorate_types::workflow::note;

use super::footprint::{self, ITEM_BYTES};
use super::journal::{Addition, Content, Journal};
use super::turn_state::Changes;

/// The order of a save, which is the same in every attempt.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Number {
    place: u64,
    /// The count of saves at that place, from 1.
    count: u64,
}

impl Number {
    fn of_marker(name: &str) -> Option<Self> {
        note::save_position(name).map(|(place, count)| Self { place, count })
    }
}

#[derive(Default)]
pub(super) struct Saves {
    last: Number,
    /// The latest save of an earlier attempt.
    marker: Number,
    /// The saves that have yet to be compared with the marker.
    requested: Vec<(Number, Changes)>,
    /// The changes of the saves that were skipped. The next one that is written carries them.
    unwritten: Changes,
    /// The number of additions up to the latest save.
    additions: usize,
}

impl Saves {
    pub(super) fn on_loaded(&mut self, journal: &Journal) {
        let markers = journal.entries().keys().filter_map(|name| Number::of_marker(name));
        self.marker = markers.max().unwrap_or_default();
    }

    /// `changes` are those since the previous save.
    pub(super) fn request(&mut self, place: u64, changes: Changes) {
        let count = if self.last.place == place { self.last.count + 1 } else { 1 };
        self.last = Number { place, count };
        self.requested.push((self.last, changes));
    }

    /// Adds the requested saves to the next write, unless the cluster would ignore them.
    pub(super) fn stage(&mut self, journal: &mut Journal) {
        for (number, mut changes) in std::mem::take(&mut self.requested) {
            self.unwritten.append(&mut changes);
            if number < self.marker {
                continue;
            }

            let name = format!("{}{}/{}", note::SAVE, number.place, number.count);
            journal.add(Addition::new(&name, Content::Save(std::mem::take(&mut self.unwritten))));
            self.additions = journal.added();
        }
    }

    pub(super) fn held_bytes(&self) -> usize {
        let all = self.requested.iter().map(|(_number, changes)| changes).chain([&self.unwritten]);
        all.map(|changes| ITEM_BYTES + footprint::of_changes(changes)).sum()
    }

    pub(super) const fn are_committed(&self, journal: &Journal) -> bool {
        journal.committed() >= self.additions
    }
}
