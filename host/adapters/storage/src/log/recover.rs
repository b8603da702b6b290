//! Recovery at startup. Segments are read in order and their frames replayed. A torn tail is
//! dropped; any other corruption is an error that gives the location and a remedy. Nothing on disk
//! changes until the whole log has been validated.
//!
//! Recovered data is *made durable before it is trusted*, because after a process kill the last
//! write may exist only in the page cache. A sync alone is not enough: after a failed sync, the
//! kernel marks pages clean that never reached the disk. So recovery repeats the last write.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_types::{Disk, DiskFile, Faults, OpenMode};

use super::frame::{
    ALIGN, FORMAT, Frame, FrameError, Framing, Kind, SEGMENT_FRAME_BYTES, SegmentBody, format_of,
};
use super::replay::Replay;
use super::segment_writer::{to_u32, to_usize};
use super::segments::{Active, DIR, NEW, SPARE, is_usable, number_of, path_of};
use super::writer::LiveGroups;
use super::{LogOptions, OpenError};
use crate::disk_error::{DiskError, failed};

pub(super) struct RecoveredLog<F> {
    pub(super) live: LiveGroups,
    /// The lowest live segment.
    pub(super) first: u64,
    /// The active segment and its end offset, or `None` if nothing was ever written.
    pub(super) active: Option<(Active<F>, u32)>,
    pub(super) free: Vec<String>,
    pub(super) torn_bytes: u64,
    pub(super) sealed: bool,
}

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
type SegmentHeaders = BTreeMap<u64, Result<SegmentBody, OpenError>>;

pub(super) struct Scan<F> {
    pub(super) live: LiveGroups,
    pub(super) first: u64,
    /// The last written segment, if anything was ever written.
    last: Option<(u64, Segment<F>)>,
    dead: Vec<u64>,
    pub(super) sealed: bool,
}

impl<F> Scan<F> {
    pub(super) fn torn_bytes(&self) -> u64 {
        let torn = self.last.as_ref().map_or(0, |(_, segment)| segment.readable_to - segment.end);
        u64::from(to_u32(torn))
    }
}

/// Reads and validates the log without changing it.
pub(super) async fn scan<D: Disk>(
    disk: &D,
    options: &LogOptions,
    faults: &Faults,
) -> Result<Scan<D::File>, OpenError> {
    let names = disk.list(DIR).await.map_err(failed("list", DIR))?;
    let files: BTreeSet<u64> = names.iter().filter_map(|name| number_of(name)).collect();
    let headers = read_headers(disk, options, &files).await?;
    let written: BTreeSet<u64> = headers.keys().copied().collect();
    let claimed_first = headers.values().flatten().map(|body| body.first).max();
    let claimed_first = claimed_first.unwrap_or(1);
    let mut replay = Replay::new(faults.injected().recycled_as_new);
    let last = read_segments(disk, options, claimed_first, headers, &mut replay).await?;
    let first = claimed_first.max(replay.released() + 1);
    let sealed = replay.sealed();
    let live = replay.finish()?;
    let dead = written.range(..first).copied().collect();
    Ok(Scan { live, first, last, dead, sealed })
}

pub(super) async fn recover<D: Disk>(
    disk: &D,
    options: &LogOptions,
    faults: &Faults,
) -> Result<RecoveredLog<D::File>, OpenError> {
    disk.create_dir(DIR).await.map_err(failed("create", DIR))?;
    disk.sync_dir("").await.map_err(failed("sync", "the data directory"))?;
    let Scan { live, first, last, dead, sealed } = scan(disk, options, faults).await?;
    let free = collect_free_files(disk, options, &dead).await?;
    let Some((number, segment)) = last else {
        return Ok(RecoveredLog { live, first: 1, active: None, free, torn_bytes: 0, sealed });
    };
    assert!(first <= number, "the active segment is never released");
    let torn_bytes = repair_tail(&segment, number, faults).await?;
    let active = Active { file: segment.file, number, size: segment.size };
    let active = Some((active, to_u32(segment.end)));
    Ok(RecoveredLog { live, first, active, free, torn_bytes, sealed })
}

/// Reads the first frame of every written segment. Only the newest file may be unwritten, and then
/// its predecessor must exist. Any other mismatch means corrupt or swapped files.
async fn read_headers<D: Disk>(
    disk: &D,
    options: &LogOptions,
    files: &BTreeSet<u64>,
) -> Result<SegmentHeaders, OpenError> {
    let mut headers = SegmentHeaders::new();
    let newest = files.last().copied().unwrap_or(0);
    for &number in files {
        let path = path_of(number);
        let file = disk.open(&path, OpenMode::Existing).await.map_err(failed("open", &path))?;
        let start = file.read_at(0, SEGMENT_FRAME_BYTES).await.map_err(failed("read", &path))?;
        let framing = Framing::new(options.directory, number);
        let header = match framing.read(&start, 0) {
            Ok(frame) => segment_body(&frame, &path),
            Err(FrameError::Unknown { kind, version }) => {
                Err(OpenError::Unknown { file: path, offset: 0, kind, version })
            }
            Err(FrameError::Unreadable | FrameError::BadBody) => {
                let size = file.len().await.map_err(failed("read", &path))?;
                let size = usize::try_from(size).unwrap_or(usize::MAX);
                let bytes = file.read_at(0, size).await.map_err(failed("read", &path))?;
                let claimed = Framing::claimed(&start) == Some(number);
                let found = misplaced(options, files, number, &start);
                let is_unwritten = !claimed && scan_past(&framing, &bytes, 0).1 == 0;
                match found {
                    Some(found) => Err(OpenError::Misplaced { file: path, found }),
                    // The file was activated but never written, or its first write was torn.
                    None if number == newest && is_unwritten => continue,
                    None => {
                        let why = "the first frame is corrupt or belongs to another data directory";
                        Err(corrupt(&path, 0, why))
                    }
                }
            }
        };
        headers.insert(number, header);
    }
    if newest > 1 && !headers.contains_key(&newest) && !headers.contains_key(&(newest - 1)) {
        return Err(OpenError::Missing { file: path_of(newest - 1) });
    }
    Ok(headers)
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
    let body = SegmentBody::decode(frame.body).filter(|_| frame.header.kind == Kind::Segment);
    body.ok_or_else(|| corrupt(path, 0, "the first frame is not a segment header"))
}

/// Replays every written segment from `first` on and returns the last one. Ignores errors in
/// segments that a later segment marks as released.
async fn read_segments<D: Disk>(
    disk: &D,
    options: &LogOptions,
    first: u64,
    mut headers: SegmentHeaders,
    replay: &mut Replay,
) -> Result<Option<(u64, Segment<D::File>)>, OpenError> {
    let Some(&newest) = headers.keys().next_back() else {
        return Ok(None);
    };
    let mut problem = None;
    let mut last = None;
    for number in first..=newest {
        let next = headers.get(&(number + 1)).and_then(|next| next.as_ref().ok());
        let next = next.map(|next| to_usize(next.previous_end));
        let segment = match headers.remove(&number) {
            Some(Ok(header)) => read_segment(disk, options, (number, header), next, replay).await,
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
    (number, header): (u64, SegmentBody),
    next: Option<usize>,
    replay: &mut Replay,
) -> Result<Segment<D::File>, OpenError> {
    let path = path_of(number);
    let file = disk.open(&path, OpenMode::Existing).await.map_err(failed("open", &path))?;
    let bytes = file.read_at(0, to_usize(header.size)).await.map_err(failed("read", &path))?;
    if bytes.len() < to_usize(header.size) {
        return Err(corrupt(&path, bytes.len(), "the file is truncated"));
    }
    let framing = Framing::new(options.directory, number);
    let (mut end, mut proven) = (0, 0);
    loop {
        let frame = framing.read(&bytes, end);
        match frame.or_else(|none| replay.read_stale(options, number, &bytes, end).ok_or(none)) {
            Ok(frame) => {
                replay.apply(&frame, number);
                (end, proven) = (frame.end, frame.write_start);
            }
            Err(FrameError::Unknown { kind, version }) => {
                return Err(OpenError::Unknown { file: path, offset: end, kind, version });
            }
            Err(FrameError::Unreadable | FrameError::BadBody) => break,
        }
    }
    let (readable_to, durable_to) = match next {
        Some(previous_end) => (end, previous_end),
        None => scan_past(&framing, &bytes, end),
    };
    if end < durable_to {
        return Err(corrupt(&path, end, "a durable frame is unreadable"));
    }
    let last_write = bytes.slice(proven.min(end)..end);
    Ok(Segment { file, size: header.size, end, last_write, readable_to })
}

/// Scans past `end`. Returns the end of the last readable frame, and the offset up to which such
/// frames prove that the segment was durable.
fn scan_past(framing: &Framing, bytes: &[u8], end: usize) -> (usize, usize) {
    let (mut readable_to, mut write_start) = (end, 0);
    for at in (end..bytes.len()).step_by(ALIGN) {
        if let Ok(frame) = framing.read(bytes, at) {
            write_start = write_start.max(frame.write_start);
            readable_to = readable_to.max(frame.end);
        }
    }
    (readable_to, write_start)
}

/// Zeroes the torn tail, so that later frames cannot revive it, and makes the recovered frames
/// durable. Returns the number of bytes erased.
async fn repair_tail<F: DiskFile>(
    segment: &Segment<F>,
    number: u64,
    faults: &Faults,
) -> Result<u64, DiskError> {
    let path = path_of(number);
    let Segment { end, last_write, readable_to, .. } = segment;
    let torn = readable_to - end;
    let write = async |at: usize, bytes: Bytes| {
        let offset = u64::from(to_u32(at));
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
    if !faults.injected().cache_trusted {
        write(end - last_write.len(), last_write.clone()).await?;
    }
    segment.file.sync().await.map_err(failed("sync", &path))?;
    Ok(u64::from(to_u32(torn)))
}

/// Removes a partly allocated file and returns the dead segments that can be recycled. An activated
/// but unwritten file stays until a rename replaces it.
async fn collect_free_files<D: Disk>(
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

fn corrupt(path: &str, offset: usize, reason: &'static str) -> OpenError {
    OpenError::Corrupt { file: path.to_owned(), offset, reason }
}
