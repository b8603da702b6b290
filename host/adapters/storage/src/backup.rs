//! The backup format: the state of every group at one moment, and the blobs that it refers to, as
//! one byte stream. A reader rejects a stream that is incomplete or corrupt.
//!
//! The stream is the magic `quorback`, the format version (u32), then frames, all little-endian:
//!
//! | bytes | field |
//! |---|---|
//! | 1 | kind |
//! | 4 | length of the payload, at most 1 MiB |
//! | … | payload |
//! | 4 | CRC-32 of the frame's number (u64), kind, length and payload |
//!
//! Frames come in this order: one *header* (CBOR: the origin); for each group, one *group* (CBOR:
//! its ID and log position) and the *parts* of its snapshot; for each blob, one *blob* (CBOR) and
//! its *parts*; one *absent* for each blob that could not be fetched; for each of the council's
//! readable decisions, one *decision* (CBOR: its size) and its *parts*; and one *end*, with the
//! counts and the SHA-256 of every byte before it. Nothing follows the end. A truncated file has no
//! end frame, and a file spliced from two backups has frames with the wrong numbers.
//!
//! Only format 2 has decisions. A backup without them is written in format 1.

mod read;
mod write;

#[cfg(test)]
mod tests;

use quorate_types::{Digest, Generation, GroupId, Index, NodeId, Term, Time};
use serde::{Deserialize, Serialize};

pub use read::{BackupItem, BackupReader};
pub use write::BackupWriter;

/// The newest backup format version. This binary also reads the earlier one.
pub const BACKUP_FORMAT: u32 = 2;

const MAGIC: &[u8; 8] = b"quorback";
/// Size limit of a frame's payload. Snapshots and blobs are split into parts of this size.
const PAYLOAD_BYTES_MAX: usize = 1 << 20;
const FRAME_HEADER_BYTES: usize = 5;
const CHECKSUM_BYTES: usize = 4;

/// Frame kinds. Their numbers are never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FrameType {
    Header,
    Group,
    Blob,
    Absent,
    Part,
    End,
    Decision,
}

impl FrameType {
    const fn number(self) -> u8 {
        match self {
            Self::Header => 1,
            Self::Group => 2,
            Self::Blob => 3,
            Self::Absent => 4,
            Self::Part => 5,
            Self::End => 6,
            Self::Decision => 7,
        }
    }

    fn of(number: u8) -> Option<Self> {
        [Self::Header, Self::Group, Self::Blob, Self::Absent, Self::Part, Self::End, Self::Decision]
            .into_iter()
            .find(|kind| kind.number() == number)
    }
}

/// The origin of a backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BackupHeader {
    /// The cluster's id.
    pub cluster: String,
    /// The cluster generation.
    #[serde(rename = "era")]
    pub generation: Generation,
    /// The number of shards.
    pub shards: u16,
    /// The feature level that the cluster had agreed on.
    pub feature_level: u32,
    /// The node that took the backup.
    pub node: NodeId,
    /// That node's wall-clock time.
    pub taken: Time,
    /// Whether the backup includes blobs.
    pub blobs: bool,
    /// The height of the council's last decision, if the backup has decisions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub council_height: Option<u64>,
}

impl BackupHeader {
    const fn format(&self) -> u32 {
        if self.council_height.is_some() { BACKUP_FORMAT } else { 1 }
    }
}

/// Metadata of one group's snapshot in a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BackupGroup {
    /// The group's ID.
    pub group: GroupId,
    /// Index of the last entry in the snapshot.
    pub index: Index,
    /// That entry's term.
    pub term: Term,
    /// The digest of its state.
    pub digest: Digest,
    /// Size of the snapshot in bytes.
    pub bytes: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Blob {
    digest: Digest,
    bytes: u64,
}

/// Totals of a complete backup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BackupTotals {
    /// Number of groups.
    pub groups: u32,
    /// Number of blobs.
    pub blobs: u64,
    /// Number of referenced blobs that could not be fetched.
    pub absent: u64,
    /// The SHA-256 of every byte before the end frame, which identifies the backup.
    pub digest: Digest,
}

/// An error from reading a backup.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// Reading the file failed.
    #[error("could not read the backup")]
    Io(#[from] std::io::Error),
    /// The file does not start with the backup magic.
    #[error("not a Quorate backup; check the file path")]
    NotABackup,
    /// The format version is not supported.
    #[error("unsupported backup format {found} (expected {known}); use the release that wrote it")]
    Format {
        /// The file's version.
        found: u32,
        /// The supported version.
        known: u32,
    },
    /// The file ends before its end frame.
    #[error("the backup is truncated at byte {at}; copy it again or take a new backup")]
    Truncated {
        /// Byte offset of the incomplete read.
        at: u64,
    },
    /// The content failed verification.
    #[error("the backup is corrupt at byte {at}: {reason}; copy it again or take a new backup")]
    Corrupt {
        /// Byte offset at which the error was detected.
        at: u64,
        /// The check that failed.
        reason: String,
    },
}

fn checksum(number: u64, header: &[u8], payload: &[u8]) -> u32 {
    let mut sum = crc32fast::Hasher::new();
    sum.update(&number.to_le_bytes());
    sum.update(header);
    sum.update(payload);
    sum.finalize()
}

fn length(bytes: usize) -> u64 {
    u64::try_from(bytes).unwrap_or(u64::MAX)
}
