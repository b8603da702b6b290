//! Vector clocks. The text form lists `NODE.BOOT:COUNTER` for each writer, separated by commas, as
//! in `n1.64f1c2a07b3e51d2:17,n3.64f1c2a1190c7e44:2`.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::base::schema::text_schema;
use crate::id::{NodeId, ParseIdError};
use crate::text::clipped;

/// One run of a node's process. A restarted node has forgotten its counter, so it writes as a new
/// writer. Writers sort by age, oldest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Writer {
    /// The start time of the run, followed by random bits.
    pub boot: u64,
    /// The node.
    pub node: NodeId,
}

/// The identity of one write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Dot {
    /// The writer.
    pub writer: Writer,
    /// The writer's count of its writes to all keys, from 1.
    pub counter: u64,
}

/// A vector clock: the highest counter seen of each writer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Clock(Vec<Dot>);

impl Clock {
    /// The highest dot of each writer, ordered by writer.
    pub fn dots(&self) -> &[Dot] {
        &self.0
    }

    /// The writer's counter, or 0 if the clock does not list the writer.
    pub fn get(&self, writer: Writer) -> u64 {
        self.position(writer).map_or(0, |at| self.0[at].counter)
    }

    /// Whether the clock has seen the write.
    pub fn covers(&self, dot: Dot) -> bool {
        self.get(dot.writer) >= dot.counter
    }

    /// Whether the clock has seen every write that `other` has.
    pub fn dominates(&self, other: &Self) -> bool {
        other.0.iter().all(|dot| self.covers(*dot))
    }

    /// Raises the counter of the dot's writer to that of the dot, unless it is higher already.
    pub fn observe(&mut self, dot: Dot) {
        match self.position(dot.writer) {
            Ok(at) => self.0[at].counter = self.0[at].counter.max(dot.counter),
            Err(_) if dot.counter == 0 => {}
            Err(at) => {
                // Most clocks have one writer, and a node holds one for every key.
                self.0.reserve_exact(usize::from(self.0.is_empty()));
                self.0.insert(at, dot);
            }
        }
    }

    /// Observes every dot of `other`.
    pub fn join(&mut self, other: &Self) {
        other.0.iter().for_each(|dot| self.observe(*dot));
    }

    /// Keeps only the writers whose dot passes `keep`.
    pub fn retain(&mut self, keep: impl FnMut(&Dot) -> bool) {
        self.0.retain(keep);
    }

    fn position(&self, writer: Writer) -> Result<usize, usize> {
        self.0.binary_search_by_key(&writer, |dot| dot.writer)
    }
}

impl FromIterator<Dot> for Clock {
    fn from_iter<I: IntoIterator<Item = Dot>>(dots: I) -> Self {
        Self::from(Vec::from_iter(dots))
    }
}

impl From<Vec<Dot>> for Clock {
    fn from(mut dots: Vec<Dot>) -> Self {
        dots.retain(|dot| dot.counter > 0);
        dots.sort_unstable_by_key(|dot| (dot.writer, std::cmp::Reverse(dot.counter)));
        dots.dedup_by_key(|dot| dot.writer);
        Self(dots)
    }
}

impl fmt::Display for Clock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, Dot { writer, counter }) in self.0.iter().enumerate() {
            let separator = if index == 0 { "" } else { "," };
            write!(f, "{separator}{}.{:x}:{counter}", writer.node, writer.boot)?;
        }
        Ok(())
    }
}

impl FromStr for Clock {
    type Err = ParseIdError;

    fn from_str(text: &str) -> Result<Self, ParseIdError> {
        let dot = |part: &str| {
            let (writer, counter) = part.split_once(':')?;
            let (node, boot) = writer.split_once('.')?;
            let (node, boot) = (node.parse().ok()?, u64::from_str_radix(boot, 16).ok()?);
            Some(Dot { writer: Writer { boot, node }, counter: counter.parse().ok()? })
        };
        text.split_terminator(',').map(dot).collect::<Option<Self>>().ok_or_else(|| ParseIdError {
            kind: "vector clock, as a read of the key returns it",
            text: clipped(text.to_owned(), 128),
        })
    }
}

impl Serialize for Clock {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.to_string())
    }
}

impl<'de> Deserialize<'de> for Clock {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
    }
}

text_schema!(
    Clock,
    r"^(n[0-9]+\.[0-9a-f]+:[0-9]+(,n[0-9]+\.[0-9a-f]+:[0-9]+)*)?$",
    "A vector clock, as a read of the key returns it."
);

#[cfg(test)]
mod tests {
    use super::*;

    fn clock(text: &str) -> Clock {
        text.parse().expect(text)
    }

    #[test]
    fn text_form_is_canonical() {
        assert_eq!(clock("n2.b:3,n1.a:7,n2.b:5,n3.c:0").to_string(), "n1.a:7,n2.b:5");
        assert_eq!(clock(""), Clock::default());
        for malformed in
            ["7", "n1:7", "n1.a", "n1.g:7", "n1.a:-1", ",", "n1.a:99999999999999999999"]
        {
            assert!(malformed.parse::<Clock>().is_err(), "{malformed}");
        }
    }

    #[test]
    fn join_dominates_two_concurrent_clocks() {
        let (mut left, right) = (clock("n1.a:2,n2.b:1"), clock("n2.b:4,n1.c:1"));
        assert!(!left.dominates(&right) && !right.dominates(&left));
        left.join(&right);
        assert_eq!(left, clock("n1.a:2,n2.b:4,n1.c:1"));
        assert!(left.dominates(&right));
    }
}
