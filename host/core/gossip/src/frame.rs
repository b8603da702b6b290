//! The frames between nodes.
//!
//! ```text
//! frame   = "gsp1" (push | digest | pull | page)
//! push    = 0 hops list(node) writer after upto entry*
//! digest  = 1 wants-reply unsettled clock
//! pull    = 2 id clock after-path
//! page    = 3 id clock option(clock) option(until-path) entry*
//! entry   = path clock list(sibling)
//! sibling = index-in-clock counter lww expiry value
//! clock   = list(writer counter)
//! writer  = boot node
//! ```
//!
//! Numbers are LEB128, except `boot`, which has eight big-endian bytes. Lists, options, paths and
//! values start with their length. `lww` is the writer's wall clock and `expiry` the remaining time,
//! each in microseconds plus one, or 0 if absent.

use std::time::Duration;

use bytes::Bytes;
use quorate_types::gossip::{CLOCK_WRITERS_MAX, Clock, Dot, VALUE_BYTES_MAX, Writer};
use quorate_types::idempotency::ANSWER_BYTES_MAX;
use quorate_types::limits::{KEY_BYTES_MAX, NAMESPACE_BYTES_MAX};
use quorate_types::time::micros;
use quorate_types::{NodeId, Time};

use crate::entry::{Entry, Sibling};
use crate::knowledge::WRITERS_MAX;
use crate::store::{STEP_KEYS, is_receipt};

const MAGIC: &[u8] = b"gsp1";

/// No writer reaches this counter, so a frame with a higher one is malformed.
pub(crate) const COUNTER_MAX: u64 = 1 << 62;

const PATH_BYTES_MAX: usize = 2 + NAMESPACE_BYTES_MAX + KEY_BYTES_MAX;
const RELAY_MAX: usize = 1024;
const SIBLINGS_MAX: usize = 1 << 15;

/// Whether a frame belongs to gossip keys, which share a lane with other protocols.
pub fn is_frame(frame: &[u8]) -> bool {
    frame.starts_with(MAGIC)
}

/// Entries stay encoded in a frame, so that a relay does not encode them again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Frame<'a> {
    Push(Push<'a>),
    Digest(Digest),
    Pull(Pull<'a>),
    Page(Page<'a>),
}

/// The entries that a writer changed with its counters in `(after, upto]`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Push<'a> {
    /// The hops left after this one.
    pub(crate) hops: u8,
    /// The nodes that the receiver is to reach.
    pub(crate) relay: Vec<NodeId>,
    pub(crate) writer: Writer,
    pub(crate) after: u64,
    pub(crate) upto: u64,
    pub(crate) entries: &'a [u8],
}

/// The writes that the sender has seen.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Digest {
    /// Whether a receiver that has seen more should send its own digest.
    pub(crate) wants_reply: bool,
    /// The version of the writes that the sender holds beyond `seen`, or 0.
    pub(crate) unsettled: u64,
    pub(crate) seen: Clock,
}

/// A request for the entries after a path that a node with the clock `seen` lacks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Pull<'a> {
    pub(crate) id: u64,
    pub(crate) seen: Clock,
    pub(crate) after: &'a str,
}

/// The answer to a pull.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Page<'a> {
    pub(crate) id: u64,
    pub(crate) seen: Clock,
    /// The sender's collected dots, if the requester has not seen them all. The page then lists
    /// every key that has a value.
    pub(crate) collected: Option<Clock>,
    /// The last path that the page covers, unless it is the last page.
    pub(crate) until: Option<&'a str>,
    pub(crate) entries: &'a [u8],
}

impl<'a> Frame<'a> {
    pub(crate) fn encode(&self) -> Bytes {
        let mut out = Encoder(MAGIC.to_vec());
        match self {
            Self::Push(Push { hops, relay, writer, after, upto, entries }) => {
                out.0.reserve(64 + entries.len());
                out.number(0).number((*hops).into()).length(relay.len());
                for node in relay {
                    out.number(node.0);
                }
                out.writer(*writer).number(*after).number(*upto).raw(entries)
            }
            Self::Digest(Digest { wants_reply, unsettled, seen }) => {
                out.number(1).number((*wants_reply).into()).number(*unsettled).clock(seen)
            }
            Self::Pull(Pull { id, seen, after }) => {
                out.number(2).number(*id).clock(seen).bytes(after.as_bytes())
            }
            Self::Page(Page { id, seen, collected, until, entries }) => {
                out.number(3).number(*id).clock(seen).number(collected.is_some().into());
                if let Some(collected) = collected {
                    out.clock(collected);
                }
                out.number(until.is_some().into());
                if let Some(until) = until {
                    out.bytes(until.as_bytes());
                }
                out.raw(entries)
            }
        };
        out.0.into()
    }

    /// Returns `None` for a malformed frame.
    pub(crate) fn decode(frame: &'a [u8]) -> Option<Self> {
        let mut input = Decoder(frame.strip_prefix(MAGIC)?);
        let frame = match input.number()? {
            0 => Self::Push(Push {
                hops: input.number()?.try_into().ok()?,
                relay: input.list(RELAY_MAX, |input| input.number().map(NodeId))?,
                writer: input.writer()?,
                after: input.counter()?,
                upto: input.counter()?,
                entries: std::mem::take(&mut input.0),
            }),
            1 => Self::Digest(Digest {
                wants_reply: input.length(1)? == 1,
                unsettled: input.number()?,
                seen: input.clock(WRITERS_MAX)?,
            }),
            2 => Self::Pull(Pull {
                id: input.number()?,
                seen: input.clock(WRITERS_MAX)?,
                after: input.path()?,
            }),
            3 => Self::Page(Page {
                id: input.number()?,
                seen: input.clock(WRITERS_MAX)?,
                collected: input.list(1, |input| input.clock(2 * WRITERS_MAX))?.pop(),
                until: input.list(1, Decoder::path)?.pop(),
                entries: std::mem::take(&mut input.0),
            }),
            _unknown => return None,
        };
        input.0.is_empty().then_some(frame)
    }
}

/// Decodes the entries of a frame, or returns `None` if any is malformed. Values are copied, so
/// that a stored value does not keep its frame in memory.
pub(crate) fn decode_entries(now: Time, entries: &[u8]) -> Option<Vec<(&str, Entry)>> {
    let (mut input, mut decoded) = (Decoder(entries), Vec::new());
    while !input.0.is_empty() && decoded.len() < STEP_KEYS {
        decoded.push(input.entry(now)?);
    }
    input.0.is_empty().then_some(decoded)
}

#[derive(Debug, Default)]
pub(crate) struct Encoder(pub(crate) Vec<u8>);

impl Encoder {
    fn number(&mut self, number: u64) -> &mut Self {
        // Writing to a vector cannot fail.
        leb128::write::unsigned(&mut self.0, number).ok();
        self
    }

    fn length(&mut self, length: usize) -> &mut Self {
        self.number(length as u64)
    }

    fn raw(&mut self, bytes: &[u8]) -> &mut Self {
        self.0.extend_from_slice(bytes);
        self
    }

    fn bytes(&mut self, bytes: &[u8]) -> &mut Self {
        self.length(bytes.len()).raw(bytes)
    }

    fn writer(&mut self, writer: Writer) -> &mut Self {
        self.raw(&writer.boot.to_be_bytes()).number(writer.node.0)
    }

    fn clock(&mut self, clock: &Clock) -> &mut Self {
        self.length(clock.dots().len());
        for dot in clock.dots() {
            self.writer(dot.writer).number(dot.counter);
        }
        self
    }

    /// Appends an entry. The values that `known` covers are left empty, because the receiver either
    /// holds them or has removed them.
    pub(crate) fn entry(&mut self, now: Time, path: &str, entry: &Entry, known: &Clock) {
        self.bytes(path.as_bytes()).clock(&entry.clock).length(entry.siblings.len());
        for Sibling { dot, value, lww, expires } in &entry.siblings {
            self.length(entry.clock.dots().partition_point(|it| it.writer < dot.writer))
                .number(dot.counter)
                .number(lww.map_or(0, |at| at.0.saturating_add(1)))
                .number(expires.map_or(0, |at| micros(at.since(now)).saturating_add(1)))
                .bytes(if known.covers(*dot) { &[] } else { value });
        }
    }
}

struct Decoder<'a>(&'a [u8]);

impl<'a> Decoder<'a> {
    fn number(&mut self) -> Option<u64> {
        leb128::read::unsigned(&mut self.0).ok()
    }

    fn counter(&mut self) -> Option<u64> {
        self.number().filter(|counter| *counter <= COUNTER_MAX)
    }

    fn length(&mut self, max: usize) -> Option<usize> {
        usize::try_from(self.number()?).ok().filter(|length| *length <= max)
    }

    fn bytes(&mut self, max: usize) -> Option<&'a [u8]> {
        let length = self.length(max)?;
        self.0.split_off(..length)
    }

    fn path(&mut self) -> Option<&'a str> {
        str::from_utf8(self.bytes(PATH_BYTES_MAX)?).ok()
    }

    fn list<T>(
        &mut self,
        max: usize,
        mut item: impl FnMut(&mut Self) -> Option<T>,
    ) -> Option<Vec<T>> {
        let length = self.length(max.min(self.0.len()))?;
        let mut items = Vec::with_capacity(length);
        for _ in 0..length {
            items.push(item(self)?);
        }
        Some(items)
    }

    fn writer(&mut self) -> Option<Writer> {
        let boot = u64::from_be_bytes(self.0.split_off(..8)?.try_into().ok()?);
        Some(Writer { boot, node: NodeId(self.number()?) })
    }

    fn clock(&mut self, writers_max: usize) -> Option<Clock> {
        let dot =
            |input: &mut Self| Some(Dot { writer: input.writer()?, counter: input.counter()? });
        self.list(writers_max, dot).map(Clock::from)
    }

    fn entry(&mut self, now: Time) -> Option<(&'a str, Entry)> {
        let path = self.path().filter(|path| !path.is_empty())?;
        let value_max = if is_receipt(path) { ANSWER_BYTES_MAX } else { VALUE_BYTES_MAX };
        let clock = self.clock(CLOCK_WRITERS_MAX)?;
        let siblings = self.list(SIBLINGS_MAX, |input| {
            let latest = clock.dots().get(input.length(CLOCK_WRITERS_MAX)?)?;
            let counter =
                input.number().filter(|counter| (1..=latest.counter).contains(counter))?;
            Some(Sibling {
                dot: Dot { writer: latest.writer, counter },
                lww: input.number()?.checked_sub(1).map(Time),
                expires: input.number()?.checked_sub(1).map(|us| now + Duration::from_micros(us)),
                value: Bytes::copy_from_slice(input.bytes(value_max)?),
            })
        })?;
        let is_ordered = siblings.is_sorted_by(|one, next| one.dot < next.dot);
        is_ordered.then_some((path, Entry { clock, siblings }))
    }
}
