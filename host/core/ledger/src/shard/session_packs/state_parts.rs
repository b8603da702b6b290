//! Divides the state of a session into parts. This is the leader's policy, and not a replicated rule.
//!
//! A large value gets a key part, and so do the segments of a list. The rest shares a part. A list's
//! new part takes in the latest earlier ones if they are not much larger. So a list that moves after
//! every turn has few parts, and each of its bytes is written only a few times.

use std::collections::BTreeMap;

use bytes::Bytes;

use quorate_types::Digest;
use quorate_types::service::{KeySpan, Span};
use quorate_types::session::SessionId;
use quorate_types::state_list::{is_segment, number, owner};

use super::file::{PartContent, read_part};
use crate::shard::sessions::{KeyStub, Session, Sessions, Values, value_memory};

/// A shared part ends at this size, so that the command which brings it back fits the log.
const SHARED_BYTES: u64 = 1 << 20;
/// A smaller value would take about as much memory as its own stub.
const VALUE_BYTES_MIN: u64 = 512;
/// The end of a list comes back until it has this size, so that small items share a segment.
const SEGMENTS_BYTES_MIN: u64 = 2 << 10;
/// The parts of a list double in size towards its start, because many turns read only its end.
const LATEST_BYTES: u64 = 32 << 10;
const OLDEST_BYTES: u64 = 256 << 10;

type Value<'a> = (&'a str, &'a Bytes);

/// A part of the state that may move.
pub(super) struct StatePart<'a> {
    session: &'a SessionId,
    is_shared: bool,
    values: Vec<Value<'a>>,
    /// The earlier parts that follow the values, the latest first.
    pub(super) merged: Vec<&'a KeyStub>,
}

impl StatePart<'_> {
    pub(super) fn memory(&self) -> u64 {
        memory(&self.values)
    }

    pub(super) fn span(&self) -> Span {
        self.span_with(&self.merged)
    }

    fn span_with(&self, merged: &[&KeyStub]) -> Span {
        let session = self.session.clone();
        let (first, _value) = self.values[0];
        let (last, _value) = self.values[self.values.len() - 1];
        if self.is_shared {
            return Span::State(session, first.to_owned(), last.to_owned());
        }

        let oldest = merged.last().map_or_else(|| number(last), |stub| stub.span.oldest);
        Span::Key(KeySpan { session, key: owner(first).to_owned(), newest: number(first), oldest })
    }

    /// The part ends before the first earlier one that could not be read.
    pub(super) fn content(&self, loaded: Option<&MergedParts>) -> (Span, PartContent) {
        let read = |stub: &&KeyStub| loaded?.0.get(&(self.session.clone(), stub.place.checksum));
        let earlier: Vec<&Values> = self.merged.iter().map_while(read).collect();
        let span = self.span_with(&self.merged[..earlier.len()]);

        let own =
            self.values.iter().map(|(stored, value)| ((*stored).to_owned(), (*value).clone()));
        let values = own.chain(earlier.into_iter().flatten().cloned()).collect();
        let content = if self.is_shared { PartContent::State } else { PartContent::Key };
        (span, content(self.session.clone(), values))
    }
}

fn memory(values: &[Value<'_>]) -> u64 {
    values.iter().map(|(stored, value)| value_memory(stored, value)).sum()
}

/// Takes values from the start until they reach a size.
fn take<'a>(values: &mut &[Value<'a>], bytes_min: u64) -> Vec<Value<'a>> {
    let mut taken = Vec::new();
    let mut bytes = 0;
    while bytes < bytes_min
        && let Some(&(stored, value)) = values.split_off_first()
    {
        bytes += value_memory(stored, value);
        taken.push((stored, value));
    }
    taken
}

/// The shared parts come last, because their ranges may include the values of the others.
pub(super) fn divide<'a>(
    sessions: &'a Sessions,
    session: &'a Session,
    has_key_parts: bool,
) -> Vec<StatePart<'a>> {
    let id = &session.id;
    let values: Vec<Value<'a>> = sessions.inline_values(id).collect();
    let are_adjacent = |(one, _): &Value<'a>, (next, _): &Value<'a>| {
        is_segment(one)
            && owner(one) == owner(next)
            && sessions.key_stubs_after(id, one).next().is_none_or(|(first, _stub)| first > *next)
    };

    let mut parts = Vec::new();
    let mut shared = Vec::new();
    let mut runs = values.chunk_by(are_adjacent).peekable();
    while let Some(run) = runs.next() {
        let bytes: u64 = run.iter().map(|(_stored, value)| value.len() as u64).sum();
        let bytes_min = if is_segment(run[0].0) { SEGMENTS_BYTES_MIN } else { VALUE_BYTES_MIN };

        if has_key_parts && session.cold.is_empty() && bytes >= bytes_min {
            parts.extend(key_parts(sessions, id, run, runs.peek().map(|next| next[0].0)));
        } else {
            shared.extend(run);
        }
    }

    let mut rest = shared.as_slice();
    while !rest.is_empty() {
        let values = take(&mut rest, SHARED_BYTES);
        parts.push(StatePart { session: id, is_shared: true, values, merged: Vec::new() });
    }
    parts
}

/// Divides adjacent values of one key. `next` is the session's next inline value in memory.
fn key_parts<'a>(
    sessions: &'a Sessions,
    id: &'a SessionId,
    mut run: &[Value<'a>],
    next: Option<&str>,
) -> Vec<StatePart<'a>> {
    let (last, _value) = run[run.len() - 1];
    let mut parts = Vec::new();
    let mut bytes_min = LATEST_BYTES;
    while !run.is_empty() {
        let values = take(&mut run, bytes_min);
        parts.push(StatePart { session: id, is_shared: false, values, merged: Vec::new() });
        bytes_min = (2 * bytes_min).min(OLDEST_BYTES);
    }

    let Some(oldest) = parts.last_mut().filter(|_part| is_segment(last)) else { return parts };
    let mut bytes = oldest.memory();
    for (first, stub) in sessions.key_stubs_after(id, last) {
        let is_adjacent = stub.span.key == owner(last) && next.is_none_or(|next| first < next);
        if !is_adjacent || stub.bytes > 2 * bytes || bytes + stub.bytes > OLDEST_BYTES {
            break;
        }
        bytes += stub.bytes;
        oldest.merged.push(stub);
    }
    parts
}

/// A pack with parts that the next packs take in.
#[derive(Clone, Debug)]
pub struct MergedPack {
    /// The pack's blob.
    pub digest: Digest,
    /// Each part's session and checksum.
    parts: Vec<(SessionId, u64)>,
}

impl MergedPack {
    pub(super) fn of_stubs<'a>(stubs: impl Iterator<Item = &'a KeyStub>) -> Vec<Self> {
        let mut packs = BTreeMap::<Digest, Vec<_>>::new();
        for KeyStub { span, place, .. } in stubs {
            packs.entry(place.pack).or_default().push((span.session.clone(), place.checksum));
        }
        packs.into_iter().map(|(digest, parts)| Self { digest, parts }).collect()
    }

    /// Decodes the parts from the pack's content. One that is damaged is left out, and stays as it is.
    pub fn read(&self, content: &[u8]) -> MergedParts {
        let read = |(session, checksum): &(SessionId, u64)| {
            let part = read_part(content, session, *checksum).ok();
            let PartContent::Key(_, values) = part.filter(|it| it.checksum() == *checksum)? else {
                return None;
            };
            Some(((session.clone(), *checksum), values))
        };
        MergedParts(self.parts.iter().filter_map(read).collect())
    }
}

/// The values of parts on disk that the next packs take in, by session and checksum.
#[derive(Clone, Debug, Default)]
pub struct MergedParts(BTreeMap<(SessionId, u64), Values>);

impl MergedParts {
    /// Adds those of another pack.
    pub fn add(&mut self, Self(other): Self) {
        self.0.extend(other);
    }
}
