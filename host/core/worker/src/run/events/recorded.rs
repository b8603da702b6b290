//! The events that earlier attempts stored outside steps, which a replay leaves out.
//!
//! A replay normally leaves out as many as are stored. Once a run has changed its version, that could
//! repeat or lose an event. The `$events/` notes then say which events each place had.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_types::workflow::note;
use quorate_types::{Digest, Payload};
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::functions::Mode;
use crate::run::Attempt;
use crate::run::journal::{Addition, Entries};

/// With the longest places and version, a note of this many events stays below 16 KiB.
const NOTE_EVENTS_MAX: usize = 400;

/// An event's place, and the start of its SHA-256 in hexadecimal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Fingerprint(u64, String);

impl Fingerprint {
    pub(super) fn new(place: u64, data: &[u8]) -> Self {
        let Digest([first, second, third, fourth, ..]) = Digest::of(data);
        Self(place, format!("{:08x}", u32::from_be_bytes([first, second, third, fourth])))
    }
}

#[derive(Serialize, Deserialize)]
struct Note {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    version: Option<String>,
    events: Vec<Fingerprint>,
}

/// The stored events of one place that the replay has not repeated.
#[derive(Default)]
struct Unclaimed {
    by_hash: BTreeMap<String, usize>,
    count: usize,
    /// The events that count as some of them, although their content differs.
    stand_ins: Vec<Bytes>,
}

impl Unclaimed {
    fn add(&mut self, hash: String) {
        *self.by_hash.entry(hash).or_default() += 1;
        self.count += 1;
    }

    const fn lacks_stand_in(&self) -> bool {
        self.stand_ins.len() < self.count
    }

    fn claim(&mut self, hash: &str) -> Claim {
        let Some(left @ 1..) = self.by_hash.get_mut(hash) else { return Claim::NoMatch };
        *left -= 1;

        let displaced = if self.lacks_stand_in() { None } else { self.stand_ins.pop() };
        self.count -= 1;
        displaced.map_or(Claim::Stored, Claim::Displaces)
    }
}

/// The result of looking for an event among the stored ones.
pub(super) enum Claim {
    NoMatch,
    Stored,
    /// The event is stored, so this earlier event, which was taken for it, is new after all.
    Displaces(Bytes),
}

/// The way in which an attempt finds the events to leave out.
enum Rule {
    /// The number of stored events, or their notes, are still missing.
    Unknown,
    /// The first events, of which this many are left.
    ByCount(u64),
    /// By hash and then by count, at each place.
    ByPlace(BTreeMap<u64, Unclaimed>),
    /// A checked replay leaves out all, and counts them by place.
    All(BTreeMap<u64, u64>),
}

pub(in crate::run) struct Recorded {
    version: Option<String>,
    /// The number of stored events, including those of this attempt's writes.
    count: Option<u64>,
    /// The notes of earlier attempts, by the number of events before each.
    notes: Option<BTreeMap<u64, Note>>,
    rule: Rule,
}

impl Recorded {
    pub(in crate::run) fn new(attempt: &Attempt<'_>) -> Self {
        let Attempt { is_replay, mode, version, .. } = *attempt;

        let mut recorded = Self {
            version: version.map(str::to_owned),
            count: (!is_replay).then_some(0),
            notes: (!is_replay).then(BTreeMap::new),
            rule: if mode == Mode::Check { Rule::All(BTreeMap::new()) } else { Rule::Unknown },
        };
        recorded.choose_rule();
        recorded
    }

    pub(super) const fn is_known(&self) -> bool {
        !matches!(self.rule, Rule::Unknown)
    }

    pub(super) const fn needs_count(&self) -> bool {
        self.count.is_none()
    }

    pub(in crate::run) const fn needs_notes(&self) -> bool {
        self.notes.is_none()
    }

    /// Only the first number counts, because later ones include this attempt's own events.
    pub(super) fn on_count(&mut self, count: u64) {
        self.count.get_or_insert(count);
        self.choose_rule();
    }

    pub(super) fn on_journal_loaded(&mut self, entries: &Entries) {
        let notes = entries.values().filter_map(|entry| {
            let before = entry.name.strip_prefix(note::EVENTS)?.parse().ok()?;
            let Some(Payload::Inline(value)) = &entry.value else { return None };
            Some((before, serde_json::from_slice(value).ok()?))
        });
        self.notes.get_or_insert_with(|| notes.collect());
        self.choose_rule();
    }

    fn choose_rule(&mut self) {
        let (Rule::Unknown, Some(count), Some(notes)) = (&self.rule, self.count, &self.notes)
        else {
            return;
        };
        let has_other_version = notes.values().any(|note| note.version != self.version);
        if !has_other_version || covered(notes) != Some(count) {
            self.rule = Rule::ByCount(count);
            return;
        }

        let mut places: BTreeMap<u64, Unclaimed> = BTreeMap::new();
        for Fingerprint(place, hash) in notes.values().flat_map(|note| &note.events) {
            places.entry(*place).or_default().add(hash.clone());
        }
        self.rule = Rule::ByPlace(places);
    }

    /// Finds out whether this event is stored. No other event can then claim the stored one.
    pub(super) fn claim(&mut self, place: u64, data: &[u8]) -> Claim {
        match &mut self.rule {
            Rule::Unknown => unreachable!("events are held until the rule is known"),
            Rule::ByCount(0) => Claim::NoMatch,
            Rule::ByCount(left) => {
                *left -= 1;
                Claim::Stored
            }
            Rule::ByPlace(places) => places.get_mut(&place).map_or(Claim::NoMatch, |unclaimed| {
                let Fingerprint(_place, hash) = Fingerprint::new(place, data);
                unclaimed.claim(&hash)
            }),
            Rule::All(emitted) => {
                *emitted.entry(place).or_default() += 1;
                Claim::Stored
            }
        }
    }

    /// Whether a later event may still have the content of a stored one.
    pub(super) fn has_unclaimed(&self, place: u64) -> bool {
        let Rule::ByPlace(places) = &self.rule else { return false };
        places.get(&place).is_some_and(|unclaimed| unclaimed.count > 0)
    }

    /// Takes this event for a stored one with another content. Returns whether any was left.
    pub(super) fn claim_any(&mut self, place: u64, data: &Bytes) -> bool {
        let Rule::ByPlace(places) = &mut self.rule else { return false };
        let Some(unclaimed) = places.get_mut(&place).filter(|it| it.lacks_stand_in()) else {
            return false;
        };
        unclaimed.stand_ins.push(data.clone());
        true
    }

    pub(super) const fn writes_notes(&self) -> bool {
        self.version.is_some() || matches!(self.rule, Rule::ByPlace(_))
    }

    /// Counts the events of a write, and returns their notes.
    ///
    /// The last events of a run that has failed may report that, so a retry need not repeat them. Their
    /// notes have no version, which makes it compare by place.
    pub(super) fn on_storing(
        &mut self,
        fingerprints: &[Fingerprint],
        are_last: bool,
    ) -> Vec<Addition> {
        let Some(count) = &mut self.count else { return Vec::new() };
        let version = self.version.as_ref().filter(|_version| !are_last);

        let mut notes = Vec::new();
        for events in fingerprints.chunks(NOTE_EVENTS_MAX) {
            let value = Note { version: version.cloned(), events: events.to_vec() };
            notes.push(Addition::note(&format!("{}{count}", note::EVENTS), &json!(value)));
            *count += events.len() as u64;
        }
        notes
    }

    /// Describes how a checked replay differs from the `stored` events in number. `latest` is the
    /// version of the run's latest attempt.
    pub(in crate::run) fn mismatch(
        &self,
        stored: u64,
        latest: Option<&str>,
        entries: &Entries,
    ) -> Option<String> {
        let Rule::All(emitted) = &self.rule else { return None };
        let describe = |emitted: u64, stored: u64, at: &str| {
            format!(
                "its events outside steps have changed: it emits {emitted}{at}, and had stored \
                 {stored}"
            )
        };

        let notes = self.notes.as_ref().filter(|notes| covered(notes) == Some(stored));
        let Some(notes) = notes else {
            let total = emitted.values().sum();
            return (total != stored).then(|| describe(total, stored, ""));
        };

        // An earlier version's event may have been removed since, so only the latest one's must recur.
        let latest = latest.or(notes.values().last().and_then(|note| note.version.as_deref()));
        let mut ranges: BTreeMap<_, _> = emitted.keys().map(|place| (*place, (0, 0))).collect();
        for note in notes.values() {
            for Fingerprint(place, _hash) in &note.events {
                let (least, most) = ranges.entry(*place).or_default();
                *least += u64::from(note.version.as_deref() == latest);
                *most += 1;
            }
        }

        ranges.into_iter().find_map(|(place, (least, most))| {
            let count = emitted.get(&place).copied().unwrap_or(0);
            if (least..=most).contains(&count) {
                return None;
            }

            let entry = entries.values().find(|entry| entry.seq == place);
            let at = entry.map_or(" at its start".to_owned(), |it| format!(" after `{}`", it.name));
            Some(describe(count, most, &at))
        })
    }
}

/// The number of events that the notes describe, unless they have a gap or an overlap.
fn covered(notes: &BTreeMap<u64, Note>) -> Option<u64> {
    notes.iter().try_fold(0, |count, (before, note)| {
        (*before == count).then_some(count + note.events.len() as u64)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_event_displaces_the_last_stand_in_only_if_no_other_is_left() {
        let mut unclaimed = Unclaimed::default();
        for hash in ["a", "b", "time"] {
            unclaimed.add(hash.to_owned());
        }
        unclaimed.stand_ins = vec![Bytes::from("later time"), Bytes::from("new")];

        assert!(matches!(unclaimed.claim("a"), Claim::Stored));
        assert!(matches!(unclaimed.claim("b"), Claim::Displaces(data) if data == "new"));
        assert!(matches!(unclaimed.claim("b"), Claim::NoMatch));
        assert!(!unclaimed.lacks_stand_in());
    }
}
