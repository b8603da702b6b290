//! Errors from opening the log, submitting an operation and writing.

use std::sync::Arc;

use quorate_types::{GroupId, Index};

use crate::data_dir::REJOIN_HINT;
use crate::disk_error::DiskError;

/// A fatal write error. The log accepts nothing more until a restart reads the disk again.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    /// A disk operation failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
}

/// An error from opening the log. The disk is unchanged, unless a disk call failed.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// A disk operation failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// Data that was durable is unreadable.
    #[error(
        "`{file}` is corrupt at byte {offset}: {reason}. On start, the node fetches its log from \
         the other voters. If that is not possible, {REJOIN_HINT}"
    )]
    Corrupt {
        /// The file.
        file: String,
        /// The byte offset.
        offset: usize,
        /// The check that failed.
        reason: &'static str,
    },
    /// A live segment is missing.
    #[error("`{file}` is missing. Restore it. If it is lost, {REJOIN_HINT}")]
    Missing {
        /// The file.
        file: String,
    },
    /// A segment has another segment's file name.
    #[error(
        "`{file}` holds segment {found}: log files were swapped or overwritten. Restore their \
         original names and contents. If that is not possible, {REJOIN_HINT}"
    )]
    Misplaced {
        /// The file.
        file: String,
        /// The number of the segment in the file.
        found: u64,
    },
    /// A group's entries have a gap.
    #[error(
        "the log of group {group} has a gap between entries {after} and {before}: {REJOIN_HINT}"
    )]
    Hole {
        /// The group.
        group: GroupId,
        /// The last index before the gap.
        after: Index,
        /// The first index after the gap.
        before: Index,
    },
    /// The format version is not supported.
    #[error(
        "`{file}` has unsupported log format {found} (expected {known}); use the release that \
         wrote it"
    )]
    Format {
        /// The file.
        file: String,
        /// The file's version.
        found: u32,
        /// The supported version.
        known: u32,
    },
    /// A valid frame was written by a newer release.
    #[error(
        "`{file}` has an unknown frame (kind {kind}, version {version}) at byte {offset}; use the \
         newer release that wrote it"
    )]
    Unknown {
        /// The file.
        file: String,
        /// The byte offset.
        offset: usize,
        /// The frame's kind.
        kind: u8,
        /// The frame's version.
        version: u8,
    },
    /// The configured segment size is too small.
    #[error("segments of {got} bytes are too small: this log needs at least {least}")]
    SegmentBytes {
        /// The configured size.
        got: u32,
        /// The minimum size.
        least: usize,
    },
}

/// The reason why an operation was rejected. It had no effect, and its `done` is not called.
#[derive(Clone, Debug, thiserror::Error)]
pub enum SubmitError {
    /// The queue is full. Wait with [`crate::Log::wait_for_capacity`], or reject the work.
    #[error("the log queue is full ({queued} operations, {queued_bytes} bytes); retry later")]
    Busy {
        /// Number of queued operations.
        queued: usize,
        /// Their total size in bytes.
        queued_bytes: usize,
    },
    /// The disk is full, and the allocated space is reserved for votes and marks. Wait with
    /// [`crate::Log::wait_for_capacity`]: appends resume when there is space.
    #[error("the disk is full: only {left} more bytes can be appended; free disk space")]
    Full {
        /// Bytes that appends may still use.
        left: usize,
    },
    /// A body does not fit in one segment.
    #[error("the record has {got} bytes, but a segment holds at most {limit}")]
    TooLarge {
        /// Bytes given.
        got: usize,
        /// Bytes allowed.
        limit: usize,
    },
    /// The operation is not valid at the current end of the group's log.
    #[error("group {group}: {what} does not follow a log that ends at {last}")]
    OutOfOrder {
        /// The group.
        group: GroupId,
        /// A description of the operation.
        what: String,
        /// The last index of the group's log.
        last: Index,
    },
    /// An earlier write failed.
    #[error("an earlier log write failed; check the disk and restart the node")]
    Failed(#[source] Arc<LogError>),
    /// The log was closed.
    #[error("the log is closed")]
    Closed,
}
