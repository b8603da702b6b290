//! The resume position of an event stream: one log position per group. Nodes deliver each group's
//! events in order but interleave groups freely, so a single number would not be enough.
//!
//! The text form is `group-index.ordinal` for each group in order, joined by `_`; opaque to users.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::base::schema::text_schema;
use crate::id::{GroupId, Index, ParseIdError};

/// An event's position in its group's log: the entry's index and the ordinal within the entry.
pub type EventPosition = (Index, u32);

/// The position of the last seen event in each group that has had one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EventRevision(BTreeMap<GroupId, EventPosition>);

impl EventRevision {
    /// The position of the group's last seen event.
    pub fn at(&self, group: GroupId) -> Option<EventPosition> {
        self.0.get(&group).copied()
    }

    /// Advances the group's position. The position never moves back.
    pub fn advance(&mut self, group: GroupId, position: EventPosition) {
        let seen = self.0.entry(group).or_insert(position);
        *seen = (*seen).max(position);
    }

    /// Each group's position.
    pub fn positions(&self) -> impl Iterator<Item = (GroupId, EventPosition)> {
        self.0.iter().map(|(group, position)| (*group, *position))
    }
}

impl fmt::Display for EventRevision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, (GroupId(group), (index, ordinal))) in self.0.iter().enumerate() {
            let separator = if at == 0 { "" } else { "_" };
            write!(f, "{separator}{group}-{index}.{ordinal}")?;
        }
        Ok(())
    }
}

impl FromStr for EventRevision {
    type Err = ParseIdError;
    fn from_str(text: &str) -> Result<Self, ParseIdError> {
        let position = |part: &str| {
            let (group, position) = part.split_once('-')?;
            let (index, ordinal) = position.split_once('.')?;
            let number = |digits: &str| digits.bytes().all(|byte| byte.is_ascii_digit());
            if ![group, index, ordinal].into_iter().all(number) {
                return None;
            }
            let position = (Index(index.parse().ok()?), ordinal.parse().ok()?);
            Some((GroupId(group.parse().ok()?), position))
        };
        let places: Option<Vec<_>> = text.split('_').map(position).collect();
        let revision = places.map(|places| Self(places.into_iter().collect()));
        // Accept only the canonical form, so that revisions can be compared as text.
        revision
            .filter(|revision| revision.to_string() == text)
            .ok_or_else(|| ParseIdError { kind: "revision", text: text.to_owned() })
    }
}

impl Serialize for EventRevision {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for EventRevision {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
    }
}

text_schema!(
    EventRevision,
    r"^[0-9]+-[0-9]+\.[0-9]+(_[0-9]+-[0-9]+\.[0-9]+)*$",
    "The id of an event, after which a stream can resume."
);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn revision_round_trips_and_rejects_non_canonical_text() {
        let mut revision = EventRevision::default();
        revision.advance(GroupId(2), (Index(u64::MAX), 7));
        revision.advance(GroupId(0), (Index(12), 0));
        revision.advance(GroupId(0), (Index(11), 9));
        assert_eq!(revision.to_string(), "0-12.0_2-18446744073709551615.7");
        let at = [0, 1, 2].map(|group| revision.at(GroupId(group)));
        assert_eq!(at, [Some((Index(12), 0)), None, Some((Index(u64::MAX), 7))]);
        let sent = crate::cbor::encode(&revision);
        assert_eq!(crate::cbor::decode::<EventRevision>(&sent, 64).ok().as_ref(), Some(&revision));
        assert_eq!(revision.to_string().parse(), Ok(revision));
        for other in
            ["", "7", "0-1", "0-1.0_", "1-1.0_0-1.0", "0-01.0", "0-1.0_0-2.0", "é-1.0", "0-+1.0"]
        {
            assert!(other.parse::<EventRevision>().is_err(), "{other}");
        }
    }
}
