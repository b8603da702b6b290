//! The format of a pack: the magic `QPAK`, the version (u16) and the length of the body (u32), and
//! then the body as one LZ4 block. Numbers are big-endian. The blob's digest is the checksum.
//!
//! For each task, the body has its id (u64), a length (u32), and that many bytes of CBOR: an array
//! of the task and the list of its workflow records, both encoded as in a snapshot.

use std::collections::BTreeSet;

use bytes::{BufMut, Bytes, BytesMut};

use quorate_types::{Digest, Payload, TaskId, TaskSpec, cbor};

use crate::mentions::{digit_runs, mentions};
use crate::shard::journals::Record;
use crate::shard::spec::SpecCache;
use crate::shard::stored::StoredTask;
use crate::shard::task::Task;

const MAGIC: [u8; 4] = *b"QPAK";
const VERSION: u16 = 1;
/// Keeps a wrong length from exhausting the memory. The largest body that is written has 7 MiB.
const BODY_BYTES_MAX: usize = 64 << 20;

/// A failure to read records from a pack.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PackError {
    /// A newer binary wrote the pack.
    #[error("it has format version {0}; upgrade this node")]
    Version(u16),
    /// The content is not a valid pack.
    #[error("it is malformed: {0}")]
    Malformed(String),
    /// The pack does not have a task that the state lists in it.
    #[error("it lacks task {0}")]
    Lacks(TaskId),
}

pub(in crate::shard) fn malformed(cause: impl ToString) -> PackError {
    PackError::Malformed(cause.to_string())
}

pub(in crate::shard) fn length(bytes: usize) -> u32 {
    u32::try_from(bytes).unwrap_or_else(|_| unreachable!("a pack has a few MiB, not {bytes} bytes"))
}

/// A task with the records of its workflow.
pub(in crate::shard) type Packed = (Task, Vec<Record>);

pub(super) fn write(records: impl Iterator<Item = Packed>) -> Bytes {
    let mut body = BytesMut::new();
    for record in records {
        let encoded = cbor::encode(&record);
        body.put_u64(record.0.id.0);
        body.put_u32(length(encoded.len()));
        body.put_slice(&encoded);
    }
    assert!(body.len() <= BODY_BYTES_MAX, "no node could read a pack of {} bytes", body.len());
    let (version, bytes) = (VERSION.to_be_bytes(), length(body.len()).to_be_bytes());
    [&MAGIC[..], &version, &bytes, &lz4_flex::block::compress(&body)].concat().into()
}

fn body(content: &[u8]) -> Result<Vec<u8>, PackError> {
    let header = content.strip_prefix(&MAGIC).and_then(<[u8]>::split_first_chunk::<6>);
    let (&[v0, v1, bytes @ ..], block) =
        header.ok_or_else(|| malformed("the header is missing"))?;
    let version = u16::from_be_bytes([v0, v1]);
    if version != VERSION {
        return Err(PackError::Version(version));
    }
    let bytes = usize::try_from(u32::from_be_bytes(bytes)).ok().filter(|it| *it <= BODY_BYTES_MAX);
    let bytes = bytes.ok_or_else(|| malformed("the body is too long"))?;
    let body = lz4_flex::block::decompress(block, bytes).map_err(malformed)?;
    if body.len() == bytes { Ok(body) } else { Err(malformed("the body is too short")) }
}

fn split_record(body: &[u8]) -> Option<(TaskId, &[u8], &[u8])> {
    let (id, rest) = body.split_first_chunk()?;
    let (bytes, rest) = rest.split_first_chunk()?;
    let (record, rest) =
        rest.split_at_checked(usize::try_from(u32::from_be_bytes(*bytes)).ok()?)?;
    Some((TaskId(u64::from_be_bytes(*id)), record, rest))
}

/// The tasks in the file whose encoded records pass a test.
pub(super) fn ids(content: &[u8], test: fn(&[u8]) -> bool) -> Result<Vec<TaskId>, PackError> {
    let body = body(content)?;
    let mut rest = body.as_slice();
    let mut tasks = Vec::new();
    while !rest.is_empty() {
        let (id, record, later) =
            split_record(rest).ok_or_else(|| malformed("a record is truncated"))?;
        if test(record) {
            tasks.push(id);
        }
        rest = later;
    }
    Ok(tasks)
}

/// The input, the result and the journal's values.
pub(super) fn values((task, workflow): &Packed) -> impl Iterator<Item = &Payload> {
    let values = workflow.iter().filter_map(|record| match record {
        Record::Entry(entry) => entry.content.value.as_ref(),
        Record::Workflow(_) | Record::Wait(_) => None,
    });
    values.chain([&task.spec.input]).chain(task.result())
}

/// The digests that the inline values in a pack mention.
pub(crate) fn task_pack_mentions(content: &[u8]) -> Result<BTreeSet<Digest>, PackError> {
    // Decoding costs far more than this search, and most records have no digest.
    let tasks = ids(content, |record| digit_runs(record).next().is_some())?;
    let mut found = BTreeSet::new();
    if tasks.is_empty() {
        return Ok(found);
    }

    let (records, _bytes) = read(content, &tasks, &mut SpecCache::default())?;
    for value in records.iter().flat_map(values) {
        if let Payload::Inline(bytes) = value {
            found.extend(mentions(bytes));
        }
    }
    Ok(found)
}

/// Decodes only these tasks, and returns them with their encoded size.
pub(in crate::shard) fn read(
    content: &[u8],
    tasks: &[TaskId],
    specs: &mut SpecCache,
) -> Result<(Vec<Packed>, usize), PackError> {
    let body = body(content)?;
    let (mut wanted, mut rest) = (BTreeSet::from_iter(tasks.iter().copied()), body.as_slice());
    let (mut records, mut bytes) = (Vec::new(), 0);
    while let Some(&first) = wanted.first() {
        if rest.is_empty() {
            return Err(PackError::Lacks(first));
        }
        let (id, record, later) =
            split_record(rest).ok_or_else(|| malformed("a record is truncated"))?;
        rest = later;
        if wanted.remove(&id) {
            let (task, workflow): (StoredTask<'_, TaskSpec>, _) =
                cbor::decode(record, record.len()).map_err(malformed)?;
            let task = Some(task.into_task(specs)).filter(|task| task.id == id);
            records.push((task.ok_or(PackError::Lacks(id))?, workflow));
            bytes += record.len();
        }
    }
    Ok((records, bytes))
}
