//! Read-only inspection of a log for operators: its segments, their contents, and the result that
//! recovery would have.

use std::collections::BTreeMap;

use quorate_types::{Disk, DiskFile, Faults, GroupId, Index, OpenMode};

use super::frame::{Framing, Kind, SegmentBody};
use super::group_state::GroupState;
use super::recover::scan;
use super::segment_writer::to_u32;
use super::segments::{DIR, number_of};
use super::writer::LiveGroups;
use super::{LogOptions, OpenError, Recovered, report};
use crate::disk_error::{DiskError, failed};
use crate::record::Record;

/// A report on one segment file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SegmentReport {
    /// The file's path.
    pub file: String,
    /// The segment number.
    pub number: u64,
    /// The file's length, bytes.
    pub bytes: u64,
    /// The segment's role in the log.
    pub state: SegmentState,
    /// End offset of the valid frames.
    pub used: u64,
    /// Number of valid frames.
    pub frames: u64,
    /// The entries of each group: count, lowest index and highest index.
    pub entries: BTreeMap<GroupId, (u64, Index, Index)>,
}

/// A segment's role in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SegmentState {
    /// Recovery replays the segment.
    Live,
    /// All its data was relocated or purged, and the file awaits recycling.
    Free,
    /// The first frame is invalid: the file was activated but never written, or is corrupt.
    Unwritten,
}

/// A report on a whole log.
#[derive(Debug)]
pub struct LogReport {
    /// The segments, in order.
    pub segments: Vec<SegmentReport>,
    /// The result that opening the log would have.
    pub recovered: Result<Recovered, OpenError>,
    live: LiveGroups,
}

impl LogReport {
    /// Inspects the log in `log/` of `disk`.
    pub async fn inspect<D: Disk>(disk: &D, options: &LogOptions) -> Result<Self, DiskError> {
        let (first, live, recovered) = match scan(disk, options, &Faults::none()).await {
            Ok(scanned) => {
                let groups = report(&scanned.live);
                let (torn_bytes, sealed) = (scanned.torn_bytes(), scanned.sealed);
                let recovered = Recovered { groups, torn_bytes, sealed };
                (scanned.first, scanned.live, Ok(recovered))
            }
            Err(OpenError::Disk(error)) => return Err(error),
            Err(error) => (0, LiveGroups::new(), Err(error)),
        };
        let mut segments = Vec::new();
        for name in disk.list(DIR).await.map_err(failed("list", DIR))? {
            if let Some(number) = number_of(&name) {
                segments.push(inspect_segment(disk, options, number, first).await?);
            }
        }
        Ok(Self { segments, recovered, live })
    }

    /// A group's live entries, in order.
    pub fn records(&self, group: GroupId) -> Vec<Record> {
        let everything = Index(0)..Index(u64::MAX);
        let state: Option<&GroupState<u64>> = self.live.get(&group);
        state.map(|state| state.read(&everything)).unwrap_or_default()
    }
}

async fn inspect_segment<D: Disk>(
    disk: &D,
    options: &LogOptions,
    number: u64,
    first: u64,
) -> Result<SegmentReport, DiskError> {
    let file = super::segments::path_of(number);
    let handle = disk.open(&file, OpenMode::Existing).await.map_err(failed("open", &file))?;
    let bytes = handle.len().await.map_err(failed("read", &file))?;
    let length = usize::try_from(bytes).unwrap_or(usize::MAX);
    let content = handle.read_at(0, length).await.map_err(failed("read", &file))?;
    let framing = Framing::new(options.directory, number);
    let mut summary = SegmentReport {
        file,
        number,
        bytes,
        state: SegmentState::Unwritten,
        used: 0,
        frames: 0,
        entries: BTreeMap::new(),
    };
    let mut end = 0;
    while let Ok(frame) = framing.read(&content, end) {
        if end == 0 && SegmentBody::decode(frame.body).is_some() {
            summary.state = if number < first { SegmentState::Free } else { SegmentState::Live };
        }
        if frame.header.kind == Kind::Entry {
            let index = frame.header.index;
            let entries = summary.entries.entry(frame.header.group).or_insert((0, index, index));
            *entries = (entries.0 + 1, entries.1.min(index), entries.2.max(index));
        }
        summary.frames += 1;
        end = frame.end;
    }
    summary.used = u64::from(to_u32(end));
    Ok(summary)
}
