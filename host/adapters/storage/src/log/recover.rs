//! Recovery at startup. Segments are read in order and their frames replayed. A torn tail is
//! dropped; any other corruption is an error that gives the location and a remedy. Nothing on disk
//! changes until the whole log has been validated.
//!
//! Recovered data is *made durable before it is trusted*, because after a process kill the last
//! write may exist only in the page cache. A sync alone is not enough: after a failed sync, the
//! kernel marks pages clean that never reached the disk. So recovery repeats the last write.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_types::{Disk, DiskFile, Faults, Open};

use super::frame::{
    ALIGN, FORMAT, Frame, Framing, Kind, NoFrame, SEGMENT_FRAME_BYTES, SegmentBody, format_of,
};
use super::replay::Replay;
use super::segment_writer::{narrow, wide};
use super::segments::{Active, DIR, NEW, SPARE, is_usable, number_of, path_of};
use super::writer::Live;
use super::{LogOptions, OpenError};
use crate::disk_error::{DiskError, failed};

/// A recovered log, ready for writing.
pub(super) struct Found<F> {
    pub(super) live: Live,
    /// The lowest live segment.
    pub(super) first: u64,
    /// The active segment and its end offset, or `None` if nothing was ever written.
    pub(super) active: Option<(Active<F>, u32)>,
    /// Files that can be recycled.
    pub(super) free: Vec<String>,
    /// Bytes of the last write that were dropped.
    pub(super) torn_bytes: u64,
    /// Whether the log was closed cleanly.
    pub(super) sealed: bool,
}

/// A segment that has been replayed.
pub(super) struct Segment<F> {
    file: F,
    size: u32,
    /// End offset of the contiguous valid frames.
    end: usize,
    /// The last write. Everything before it was durable when it started.
    last_write: Bytes,
    /// End offset of the last readable frame, which is past `end` after a torn write.
    readable_to: usize,
}

/// The first frame of each written segment, or the error from reading it.
type Heads = BTreeMap<u64, Result<SegmentBody, OpenError>>;

/// The result of a read-only scan of the log.
pub(super) struct Understood<F> {
    pub(super) live: Live,
    pub(super) first: u64,
    /// The last written segment, if anything was ever written.
    last: Option<(u64, Segment<F>)>,
    /// Segments without live data.
    dead: Vec<u64>,
    pub(super) sealed: bool,
}

impl<F> Understood<F> {
    /// Bytes that a torn write left readable past the end of the log.
    pub(super) fn torn_bytes(&self) -> u64 {
        let torn = self.last.as_ref().map_or(0, |(_, segment)| segment.readable_to - segment.end);
        u64::from(narrow(torn))
    }
}

/// Reads and validates the log without changing it.
pub(super) async fn understand<D: Disk>(
    disk: &D,
    options: &LogOptions,
    faults: &Faults,
) -> Result<Understood<D::File>, OpenError> {
    let names = disk.list(DIR).await.map_err(failed("list", DIR))?;
    let files: BTreeSet<u64> = names.iter().filter_map(|name| number_of(name)).collect();
    let heads = read_heads(disk, options, &files).await?;
    let written: BTreeSet<u64> = heads.keys().copied().collect();
    let told = heads.values().flatten().map(|body| body.first).max();
    let told = told.unwrap_or(1);
    let mut replay = Replay::new(faults.recycled_as_new);
    let last = read_segments(disk, options, told, heads, &mut replay).await?;
    let first = told.max(replay.released() + 1);
    let sealed = replay.sealed();
    let live = replay.finish()?;
    let dead = written.range(..first).copied().collect();
    Ok(Understood { live, first, last, dead, sealed })
}

/// Scans the log and prepares it for writing.
pub(super) async fn recover<D: Disk>(
    disk: &D,
    options: &LogOptions,
    faults: &Faults,
) -> Result<Found<D::File>, OpenError> {
    disk.create_dir(DIR).await.map_err(failed("create", DIR))?;
    disk.sync_dir("").await.map_err(failed("sync", "the data directory"))?;
    let Understood { live, first, last, dead, sealed } = understand(disk, options, faults).await?;
    let free = clear_away(disk, options, &dead).await?;
    let Some((number, segment)) = last else {
        return Ok(Found { live, first: 1, active: None, free, torn_bytes: 0, sealed });
    };
    assert!(first <= number, "the active segment is never released");
    let torn_bytes = make_sure(&segment, number, faults).await?;
    let active = Active { file: segment.file, number, size: segment.size };
    let active = Some((active, narrow(segment.end)));
    Ok(Found { live, first, active, free, torn_bytes, sealed })
}

/// Reads the first frame of every written segment. Only the newest file may be unwritten, and then
/// its predecessor must exist. Any other mismatch means corrupt or swapped files.
async fn read_heads<D: Disk>(
    disk: &D,
    options: &LogOptions,
    files: &BTreeSet<u64>,
) -> Result<Heads, OpenError> {
    let mut heads = Heads::new();
    let newest = files.last().copied().unwrap_or(0);
    for &number in files {
        let path = path_of(number);
        let file = disk.open(&path, Open::Existing).await.map_err(failed("open", &path))?;
        let start = file.read_at(0, SEGMENT_FRAME_BYTES).await.map_err(failed("read", &path))?;
        let framing = Framing::new(options.directory, number);
        let head = match framing.read(&start, 0) {
            Ok(frame) => segment_body(&frame, &path),
            Err(NoFrame::Unknown { kind, version }) => {
                Err(OpenError::Unknown { file: path, offset: 0, kind, version })
            }
            Err(NoFrame::Unreadable | NoFrame::BadBody) => {
                let size = file.len().await.map_err(failed("read", &path))?;
                let size = usize::try_from(size).unwrap_or(usize::MAX);
                let bytes = file.read_at(0, size).await.map_err(failed("read", &path))?;
                let claimed = Framing::claimed(&start) == Some(number);
                let found = misplaced(options, files, number, &start);
                let is_unwritten = !claimed && behind(&framing, &bytes, 0).1 == 0;
                match found {
                    Some(found) => Err(OpenError::Misplaced { file: path, found }),
                    // The file was activated but never written, or its first write was torn.
                    None if number == newest && is_unwritten => continue,
                    None => Err(damaged(
                        &path,
                        0,
                        "the first frame is corrupt or belongs to another data directory",
                    )),
                }
            }
        };
        heads.insert(number, head);
    }
    if newest > 1 && !heads.contains_key(&newest) && !heads.contains_key(&(newest - 1)) {
        return Err(OpenError::Missing { file: path_of(newest - 1) });
    }
    Ok(heads)
}

/// Returns the number of another segment whose valid first frame is in this file. Ignores normal
/// recycling, which renames a lower number, now absent, to the newest.
fn misplaced(
    options: &LogOptions,
    files: &BTreeSet<u64>,
    number: u64,
    start: &[u8],
) -> Option<u64> {
    let found = Framing::claimed(start).filter(|found| *found != number)?;
    Framing::new(options.directory, found).read(start, 0).ok()?;
    let renamed = found < number && files.last() == Some(&number) && !files.contains(&found);
    (!renamed).then_some(found)
}

fn segment_body(frame: &Frame<'_>, path: &str) -> Result<SegmentBody, OpenError> {
    let found = format_of(frame.body);
    if found != FORMAT {
        return Err(OpenError::Format { file: path.to_owned(), found, known: FORMAT });
    }
    let body = SegmentBody::decode(frame.body).filter(|_| frame.head.kind == Kind::Segment);
    body.ok_or_else(|| damaged(path, 0, "the first frame is not a segment header"))
}

/// Replays every written segment from `first` on and returns the last one. Ignores errors in
/// segments that a later segment marks as released.
async fn read_segments<D: Disk>(
    disk: &D,
    options: &LogOptions,
    first: u64,
    mut heads: Heads,
    replay: &mut Replay,
) -> Result<Option<(u64, Segment<D::File>)>, OpenError> {
    let Some(&newest) = heads.keys().next_back() else {
        return Ok(None);
    };
    let mut problem = None;
    let mut last = None;
    for number in first..=newest {
        let next = heads.get(&(number + 1)).and_then(|next| next.as_ref().ok());
        let next = next.map(|next| wide(next.previous_end));
        let segment = match heads.remove(&number) {
            Some(Ok(head)) => read_segment(disk, options, (number, head), next, replay).await,
            Some(Err(error)) => Err(error),
            None => Err(OpenError::Missing { file: path_of(number) }),
        };
        match segment {
            Ok(segment) => last = Some((number, segment)),
            Err(OpenError::Disk(error)) => return Err(OpenError::Disk(error)),
            Err(error) => problem = Some((number, error)),
        }
    }
    match problem {
        Some((number, error)) if number > replay.released() => Err(error),
        Some(_) | None => Ok(last),
    }
}

/// Replays one segment. `next` is its end offset according to its successor.
async fn read_segment<D: Disk>(
    disk: &D,
    options: &LogOptions,
    (number, head): (u64, SegmentBody),
    next: Option<usize>,
    replay: &mut Replay,
) -> Result<Segment<D::File>, OpenError> {
    let path = path_of(number);
    let file = disk.open(&path, Open::Existing).await.map_err(failed("open", &path))?;
    let bytes = file.read_at(0, wide(head.size)).await.map_err(failed("read", &path))?;
    if bytes.len() < wide(head.size) {
        return Err(damaged(&path, bytes.len(), "the file is truncated"));
    }
    let framing = Framing::new(options.directory, number);
    let (mut end, mut proven) = (0, 0);
    loop {
        let frame = framing.read(&bytes, end);
        match frame.or_else(|none| replay.earlier_use(options, number, &bytes, end).ok_or(none)) {
            Ok(frame) => {
                replay.apply(&frame, number);
                (end, proven) = (frame.end, frame.witness);
            }
            Err(NoFrame::Unknown { kind, version }) => {
                return Err(OpenError::Unknown { file: path, offset: end, kind, version });
            }
            Err(NoFrame::Unreadable | NoFrame::BadBody) => break,
        }
    }
    let (readable_to, durable_to) = match next {
        Some(previous_end) => (end, previous_end),
        None => behind(&framing, &bytes, end),
    };
    if end < durable_to {
        return Err(damaged(&path, end, "a durable frame is unreadable"));
    }
    let last_write = bytes.slice(proven.min(end)..end);
    Ok(Segment { file, size: head.size, end, last_write, readable_to })
}

/// Scans past `end`. Returns the end of the last readable frame, and the offset up to which such
/// frames prove that the segment was durable.
fn behind(framing: &Framing, bytes: &[u8], end: usize) -> (usize, usize) {
    let (mut readable_to, mut witness) = (end, 0);
    for at in (end..bytes.len()).step_by(ALIGN) {
        if let Ok(frame) = framing.read(bytes, at) {
            witness = witness.max(frame.witness);
            readable_to = readable_to.max(frame.end);
        }
    }
    (readable_to, witness)
}

/// Zeroes the torn tail, so that later frames cannot revive it, and makes the recovered frames
/// durable. Returns the number of bytes erased.
async fn make_sure<F: DiskFile>(
    segment: &Segment<F>,
    number: u64,
    faults: &Faults,
) -> Result<u64, DiskError> {
    let path = path_of(number);
    let Segment { end, last_write, readable_to, .. } = segment;
    let torn = readable_to - end;
    let write = async |at: usize, bytes: Bytes| {
        let offset = u64::from(narrow(at));
        segment.file.write_at(offset, bytes).await.map_err(failed("write", &path))
    };
    if torn > 0 {
        write(*end, Bytes::from(vec![0; torn])).await?;
        tracing::warn!(
            file = path,
            offset = end,
            torn,
            "dropped a torn write at the end of the log"
        );
    }
    if !faults.cache_trusted {
        write(end - last_write.len(), last_write.clone()).await?;
    }
    segment.file.sync().await.map_err(failed("sync", &path))?;
    Ok(u64::from(narrow(torn)))
}

/// Removes a partly allocated file and returns the dead segments that can be recycled. An activated
/// but unwritten file stays until a rename replaces it.
async fn clear_away<D: Disk>(
    disk: &D,
    options: &LogOptions,
    dead: &[u64],
) -> Result<Vec<String>, DiskError> {
    let names = disk.list(DIR).await.map_err(failed("list", DIR))?;
    let mut gone = Vec::new();
    if names.iter().any(|name| NEW.ends_with(name.as_str())) {
        gone.push(NEW.to_owned());
    }
    let mut free = Vec::new();
    let spare = names.iter().any(|name| SPARE.ends_with(name.as_str())).then(|| SPARE.to_owned());
    for path in dead.iter().map(|number| path_of(*number)).chain(spare) {
        if is_usable(disk, &path, options.segment_bytes).await? {
            free.push(path);
        } else {
            gone.push(path);
        }
    }
    for path in gone {
        disk.remove(&path).await.map_err(failed("remove", &path))?;
    }
    disk.sync_dir(DIR).await.map_err(failed("sync", DIR))?;
    Ok(free)
}

fn damaged(path: &str, offset: usize, reason: &'static str) -> OpenError {
    OpenError::Damaged { file: path.to_owned(), offset, reason }
}
