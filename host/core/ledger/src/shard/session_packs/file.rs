//! The format of a pack of sessions: the magic `QSES` and the version (u16), and then its parts.
//! Numbers are big-endian. The blob's digest is the checksum.
//!
//! A part has three lengths (u32): of its name, of its block, and of its content. The name is a
//! `SessionPart` in CBOR. The block is the content, compressed with LZ4. The content is CBOR: an array
//! of keys with their values, an array of runs of events as a snapshot encodes them, or the bytes of
//! a journal's value. Each part is compressed by itself,
//! so that a read decompresses only its own, and a rewrite none. Only a pack of feature level 28 has
//! names with the span `Key`.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{BufMut, Bytes, BytesMut};

use quorate_types::service::{SessionPart, Span};
use quorate_types::session::SessionId;
use quorate_types::{Digest, TaskId, cbor};

use crate::mentions::{digit_runs, mentions};
use crate::shard::journals::value_checksum;
use crate::shard::packs::{PackError, length, malformed};
use crate::shard::sessions::{Values, key_checksum, values_checksum};
use crate::shard::streams::{Runs, runs_checksum};

const MAGIC: [u8; 4] = *b"QSES";
const VERSION: u16 = 1;
/// Keeps a wrong length from exhausting the memory. The largest content is a turn of about 16 MiB,
/// which only a shard that does not keep events leaves in one part.
const CONTENT_BYTES_MAX: usize = 64 << 20;

pub(crate) enum PartContent {
    State(SessionId, Values),
    Key(SessionId, Values),
    Events(Runs),
    Value(Bytes),
}

impl PartContent {
    pub(crate) fn checksum(&self) -> u64 {
        match self {
            Self::State(session, values) => values_checksum(session, values),
            Self::Key(session, values) => key_checksum(session, values),
            Self::Value(value) => value_checksum(value),
            Self::Events(runs) => runs_checksum(runs),
        }
    }
}

/// One part in a file.
pub(super) struct Record<'a> {
    pub(super) part: SessionPart,
    /// The whole record, as it is in the file.
    pub(super) encoded: &'a [u8],
    block: &'a [u8],
    content_bytes: usize,
}

pub(super) fn new_file() -> BytesMut {
    let mut file = BytesMut::from(&MAGIC[..]);
    file.put_u16(VERSION);
    file
}

/// Adds a part to a file, and returns the bytes that it takes.
pub(super) fn append(file: &mut BytesMut, part: &SessionPart, content: &PartContent) -> u32 {
    let content = match content {
        PartContent::State(_session, values) | PartContent::Key(_session, values) => {
            cbor::encode(values)
        }
        PartContent::Value(value) => cbor::encode(value),
        PartContent::Events(runs) => cbor::encode(runs),
    };
    assert!(content.len() <= CONTENT_BYTES_MAX, "no node could read {} bytes", content.len());
    let name = cbor::encode(part);
    let block = lz4_flex::block::compress(&content);

    let start = file.len();
    for bytes in [name.len(), block.len(), content.len()] {
        file.put_u32(length(bytes));
    }
    file.put_slice(&name);
    file.put_slice(&block);
    length(file.len() - start)
}

pub(crate) fn is_session_pack(file: &[u8]) -> bool {
    file.starts_with(&MAGIC)
}

fn split_length(bytes: &[u8]) -> Option<(usize, &[u8])> {
    let (length, rest) = bytes.split_first_chunk()?;
    Some((usize::try_from(u32::from_be_bytes(*length)).ok()?, rest))
}

fn first_record(records: &[u8]) -> Option<Record<'_>> {
    let (name_bytes, rest) = split_length(records)?;
    let (block_bytes, rest) = split_length(rest)?;
    let (content_bytes, rest) = split_length(rest)?;
    let (name, rest) = rest.split_at_checked(name_bytes)?;
    let (block, rest) = rest.split_at_checked(block_bytes)?;

    let part = cbor::decode(name, name.len()).ok()?;
    Some(Record { part, encoded: &records[..records.len() - rest.len()], block, content_bytes })
}

pub(super) fn records(file: &[u8]) -> Result<Vec<Record<'_>>, PackError> {
    let header = file.strip_prefix(&MAGIC).and_then(<[u8]>::split_first_chunk);
    let (version, mut rest) = header.ok_or_else(|| malformed("the header is missing"))?;
    let version = u16::from_be_bytes(*version);
    if version != VERSION {
        return Err(PackError::Version(version));
    }

    let mut records = Vec::new();
    while !rest.is_empty() {
        let record = first_record(rest).ok_or_else(|| malformed("a part is invalid"))?;
        rest = &rest[record.encoded.len()..];
        records.push(record);
    }
    Ok(records)
}

impl Record<'_> {
    fn decompress(&self) -> Result<Bytes, PackError> {
        if self.content_bytes > CONTENT_BYTES_MAX {
            return Err(malformed("a part is too long"));
        }
        let content = lz4_flex::block::decompress(self.block, self.content_bytes);
        content.map(Bytes::from).map_err(malformed)
    }

    fn decode(&self, content: &[u8]) -> Result<PartContent, PackError> {
        let decoded = match &self.part.span {
            Span::State(id, ..) => cbor::decode(content, content.len())
                .map(|values| PartContent::State(id.clone(), values)),
            Span::Key(span) => cbor::decode(content, content.len())
                .map(|values| PartContent::Key(span.session.clone(), values)),
            Span::Value(..) => cbor::decode(content, content.len()).map(PartContent::Value),
            Span::Events(..) => cbor::decode(content, content.len()).map(PartContent::Events),
        };
        decoded.map_err(malformed)
    }
}

/// Decodes one part. The caller must compare its content with the checksum.
pub(crate) fn read_part(
    file: &[u8],
    session: &SessionId,
    checksum: u64,
) -> Result<PartContent, PackError> {
    let is_wanted = |it: &Record<'_>| {
        let is_own = match &it.part.span {
            Span::State(id, ..) | Span::Events(id, ..) => id == session,
            Span::Key(span) => span.session == *session,
            Span::Value(..) => false,
        };
        is_own && it.part.checksum == checksum
    };
    let record = records(file)?.into_iter().find(is_wanted);
    let record = record.ok_or_else(|| malformed("a part is missing"))?;
    record.decode(&record.decompress()?)
}

/// Decodes and checks all parts of a session's stream that a pack has, by their checksums.
pub(crate) fn read_events(
    file: &[u8],
    session: &SessionId,
) -> Result<BTreeMap<u64, Runs>, PackError> {
    let mut parts = BTreeMap::new();
    for record in records(file)? {
        if matches!(&record.part.span, Span::Events(owner, ..) if owner == session)
            && let PartContent::Events(runs) = record.decode(&record.decompress()?)?
        {
            if runs_checksum(&runs) != record.part.checksum {
                return Err(malformed("a part has another checksum"));
            }
            parts.insert(record.part.checksum, runs);
        }
    }
    Ok(parts)
}

/// Decodes all values of a task's journal that a pack has. The caller must check each of them.
pub(crate) fn read_values(file: &[u8], task: TaskId) -> Result<Values, PackError> {
    let mut values = Values::new();
    for record in records(file)? {
        if let Span::Value(owner, name) = &record.part.span
            && *owner == task
            && let PartContent::Value(value) = record.decode(&record.decompress()?)?
        {
            values.push((name.clone(), value));
        }
    }
    Ok(values)
}

/// The digests that the values and the events in a pack mention.
pub(crate) fn session_pack_mentions(file: &[u8]) -> Result<BTreeSet<Digest>, PackError> {
    let mut found = BTreeSet::new();
    for record in records(file)? {
        let content = record.decompress()?;
        // Decoding costs far more than this search, and most parts have no digest.
        if digit_runs(&content).next().is_none() {
            continue;
        }

        match record.decode(&content)? {
            PartContent::Value(value) => found.extend(mentions(&value)),
            PartContent::State(_session, values) | PartContent::Key(_session, values) => {
                found.extend(values.iter().flat_map(|(_key, value)| mentions(value)));
            }
            PartContent::Events(runs) => {
                found.extend(runs.iter().flat_map(|run| run.data()).flat_map(mentions));
            }
        }
    }
    Ok(found)
}
