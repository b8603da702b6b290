//! The snapshot store. A snapshot is a group's whole state at one index, in one atomically written
//! file. Older snapshots are removed once a newer one is durable. A corrupt snapshot is an error,
//! with no fallback to an older one, because the log that followed the older one has been purged.
//!
//! Files are `snapshots/gN-INDEX-TERM.snap` (decimal, 20 digits each). Format 2,
//! little-endian:
//!
//! | offset | bytes | field |
//! |---|---|---|
//! | 0 | 8 | `quorsnap` |
//! | 8 | 4 | format, 2 |
//! | 12 | 4 | group |
//! | 16 | 8 | index |
//! | 24 | 8 | term |
//! | 32 | 8 | length of the membership |
//! | 40 | 8 | length of the body |
//! | 48 | 4 | CRC-32 of the 48 bytes above |
//! | 52 | … | membership, then body, each in blocks |
//!
//! A block is up to 64 KiB of content, then a CRC-32 of the header's checksum, the block number
//! (u64, counted across membership and body) and the content. So each block can be verified alone,
//! and a block from another snapshot or offset is rejected.

mod reader;
mod writer;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::{BufMut, Bytes, BytesMut};
use crc32fast::Hasher;
use quorate_types::{Disk, DiskFile, GroupId, Index, Term};

pub use self::reader::SnapshotReader;
pub use self::writer::SnapshotWriter;
use crate::atomic_file::{TemporaryFile, make_dir, open_if_exists};
use crate::data_dir::REJOIN_HINT;
use crate::disk_error::{DiskError, failed};
use crate::record::Record;

const DIR: &str = "snapshots";
const MAGIC: &[u8; 8] = b"quorsnap";
const FORMAT: u32 = 2;
const HEADER_BYTES: usize = 52;
const BLOCK_BYTES: usize = 64 << 10;
const CHECKSUM_BYTES: usize = 4;
/// Bytes per read: 16 blocks with their checksums.
const READ_BYTES: usize = 16 * (BLOCK_BYTES + CHECKSUM_BYTES);

/// A snapshot's metadata.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotMeta {
    /// Index of the last included entry.
    pub index: Index,
    /// That entry's term.
    pub term: Term,
    /// The opaque membership at that index.
    pub membership: Bytes,
}

impl SnapshotMeta {
    /// Whether `entry` conflicts with this snapshot, which proves that it was never committed.
    pub fn contradicts(&self, entry: &Record) -> bool {
        let is_too_new = entry.index <= self.index && entry.term > self.term;
        is_too_new || entry.index == self.index && entry.term != self.term
    }
}

/// A snapshot file, as described by its name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotFile {
    /// The file's path.
    pub file: String,
    /// The group.
    pub group: GroupId,
    /// Index of the last included entry.
    pub index: Index,
    /// That entry's term.
    pub term: Term,
    /// The file's length in bytes.
    pub bytes: u64,
}

/// A group's latest snapshot that failed verification.
#[derive(Debug)]
pub struct CorruptSnapshot {
    /// The group.
    pub group: GroupId,
    /// Index of the last included entry, according to the file name.
    pub index: Index,
    /// The verification error.
    pub error: SnapshotError,
}

/// An error from writing or reading a snapshot.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    /// A disk operation failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The snapshot failed verification.
    #[error(
        "`{file}` is corrupt at byte {offset}: {reason}. On start, the node fetches another \
         member's snapshot. If that is not possible, {REJOIN_HINT}"
    )]
    Corrupt {
        /// The file.
        file: String,
        /// The byte offset.
        offset: usize,
        /// The check that failed.
        reason: &'static str,
    },
    /// The format version is not supported.
    #[error(
        "`{file}` has unsupported snapshot format {found} (expected {known}); use the release \
         that wrote it"
    )]
    Format {
        /// The file.
        file: String,
        /// The file's version.
        found: u32,
        /// The supported version.
        known: u32,
    },
}

impl SnapshotError {
    /// Whether the disk was full. The previous snapshot is intact, and a retry may succeed.
    pub fn is_full(&self) -> bool {
        match self {
            Self::Disk(error) => error.is_full(),
            Self::Corrupt { .. } | Self::Format { .. } => false,
        }
    }
}

/// The snapshots of a node's groups. Clones share them.
#[derive(Clone, Debug)]
pub struct Snapshots<D> {
    disk: D,
    /// Numbers temporary files, so that two writers never share one.
    writes: Arc<AtomicU64>,
}

impl<D: Disk> Snapshots<D> {
    /// Opens the store in `snapshots/`, removes temporary files and syncs the directory. The sync
    /// is needed because a process may have died just after a rename, and the log is purged as soon
    /// as a snapshot is visible.
    pub async fn open(disk: D) -> Result<Self, SnapshotError> {
        make_dir(&disk, "", DIR).await?;
        for name in disk.list(DIR).await.map_err(failed("list", DIR))? {
            if name.ends_with(".tmp") {
                let path = format!("{DIR}/{name}");
                disk.remove(&path).await.map_err(failed("remove", &path))?;
            }
        }
        disk.sync_dir(DIR).await.map_err(failed("sync", DIR))?;
        Ok(Self { disk, writes: Arc::default() })
    }

    /// Durably stores the group's snapshot and removes older ones, unless a later one exists.
    pub async fn write(
        &self,
        group: GroupId,
        meta: SnapshotMeta,
        body: Bytes,
    ) -> Result<(), SnapshotError> {
        let Some(mut writer) = self.start_write(group, &meta, body.len()).await? else {
            return Ok(());
        };
        writer.append(&body).await?;
        writer.finish().await
    }

    /// Like [`Self::write`], for a body of `body_bytes` that comes in parts. Returns `None` if a
    /// later snapshot exists.
    pub async fn start_write(
        &self,
        group: GroupId,
        meta: &SnapshotMeta,
        body_bytes: usize,
    ) -> Result<Option<SnapshotWriter<D>>, SnapshotError> {
        let name = name_of(group, meta.index, meta.term);
        let older = self.names(group).await?;
        if older.last().is_some_and(|newest| *newest > name) {
            return Ok(None);
        }
        let number = self.writes.fetch_add(1, Ordering::Relaxed);
        let file = TemporaryFile::create(self.disk.clone(), format!("{DIR}/{number}.tmp")).await?;
        let header = encode_header(group, meta, body_bytes);
        let mut writer = SnapshotWriter::new((self.disk.clone(), file), (name, older), header);
        writer.start_section(meta.membership.len());
        writer.append(&meta.membership).await?;
        writer.start_section(body_bytes);
        Ok(Some(writer))
    }

    /// Reads and verifies the group's latest snapshot.
    pub async fn latest(
        &self,
        group: GroupId,
    ) -> Result<Option<(SnapshotMeta, Bytes)>, SnapshotError> {
        let Some((meta, reader)) = self.open_latest(group).await? else { return Ok(None) };
        Ok(Some((meta, reader.into_body().await?)))
    }

    /// Like [`Self::latest`], for a body that is read in parts.
    pub async fn open_latest(
        &self,
        group: GroupId,
    ) -> Result<Option<(SnapshotMeta, SnapshotReader<D::File>)>, SnapshotError> {
        while let Some(name) = self.names(group).await?.pop() {
            // A file that was removed since the listing has a successor, so list again.
            if let Some(found) = self.open_file(group, &name).await? {
                return Ok(Some(found));
            }
        }
        Ok(None)
    }

    async fn verify_latest(&self, group: GroupId) -> Result<(), SnapshotError> {
        let Some((_meta, mut reader)) = self.open_latest(group).await? else { return Ok(()) };
        while reader.next_part().await?.is_some() {}
        Ok(())
    }

    /// Opens the store for inspection, without creating or removing anything.
    pub fn open_read_only(disk: D) -> Self {
        Self { disk, writes: Arc::default() }
    }

    /// Verifies the latest snapshot of every group and returns the corrupt ones.
    pub async fn find_corrupt(&self) -> Result<Vec<CorruptSnapshot>, SnapshotError> {
        let files = self.list().await?.into_iter();
        let newest: BTreeMap<GroupId, Index> = files.map(|file| (file.group, file.index)).collect();
        let mut found = Vec::new();
        for (group, index) in newest {
            match self.verify_latest(group).await {
                Err(error @ SnapshotError::Corrupt { .. }) => {
                    found.push(CorruptSnapshot { group, index, error })
                }
                other => other?,
            }
        }
        Ok(found)
    }

    /// Removes the group's corrupt snapshots, so that a replacement can be installed.
    pub async fn remove_corrupt(&self, group: GroupId) -> Result<(), SnapshotError> {
        for name in self.names(group).await? {
            match self.read(group, &name).await {
                Ok(_valid) => {}
                Err(SnapshotError::Corrupt { file, .. }) => {
                    self.disk.remove(&file).await.map_err(failed("remove", &file))?;
                    self.disk.sync_dir(DIR).await.map_err(failed("sync", DIR))?;
                }
                Err(error @ (SnapshotError::Disk(_) | SnapshotError::Format { .. })) => {
                    return Err(error);
                }
            }
        }
        Ok(())
    }

    /// Lists all snapshots of all groups, sorted by file name.
    pub async fn list(&self) -> Result<Vec<SnapshotFile>, SnapshotError> {
        let mut files = Vec::new();
        for name in self.disk.list(DIR).await.map_err(failed("list", DIR))? {
            let Some((group, index, term)) = parse_name(&name) else { continue };
            let path = format!("{DIR}/{name}");
            let Some(file) = open_if_exists(&self.disk, &path).await? else { continue };
            let bytes = file.len().await.map_err(failed("read", &path))?;
            files.push(SnapshotFile { file: path, group, index, term, bytes });
        }
        Ok(files)
    }

    /// Reads and verifies a listed snapshot. Returns `None` if it has been removed.
    pub async fn read_file(
        &self,
        file: &SnapshotFile,
    ) -> Result<Option<(SnapshotMeta, Bytes)>, SnapshotError> {
        self.read(file.group, &name_of(file.group, file.index, file.term)).await
    }

    async fn read(
        &self,
        group: GroupId,
        name: &str,
    ) -> Result<Option<(SnapshotMeta, Bytes)>, SnapshotError> {
        let Some((meta, reader)) = self.open_file(group, name).await? else { return Ok(None) };
        Ok(Some((meta, reader.into_body().await?)))
    }

    async fn open_file(
        &self,
        group: GroupId,
        name: &str,
    ) -> Result<Option<(SnapshotMeta, SnapshotReader<D::File>)>, SnapshotError> {
        let path = format!("{DIR}/{name}");
        let Some(file) = open_if_exists(&self.disk, &path).await? else {
            return Ok(None);
        };
        let bytes = file.read_at(0, HEADER_BYTES).await.map_err(failed("read", &path))?;
        let header = SnapshotHeader::parse(&bytes, &path)?;
        if header.group != group || name != name_of(group, header.index, header.term) {
            return Err(corrupt(&path, 0, "the header does not match the file name"));
        }
        SnapshotReader::open(file, path, &header).await.map(Some)
    }

    /// The group's files, oldest first.
    async fn names(&self, group: GroupId) -> Result<Vec<String>, DiskError> {
        let prefix = format!("{group}-");
        let mut names = self.disk.list(DIR).await.map_err(failed("list", DIR))?;
        names.retain(|name| name.starts_with(&prefix) && name.ends_with(".snap"));
        Ok(names)
    }
}

fn name_of(group: GroupId, index: Index, term: Term) -> String {
    format!("{group}-{:020}-{:020}.snap", index.0, term.0)
}

fn parse_name(name: &str) -> Option<(GroupId, Index, Term)> {
    let mut parts = name.strip_suffix(".snap")?.split('-');
    let group = parts.next()?.parse().ok()?;
    let (index, term) = (parts.next()?.parse().ok()?, parts.next()?.parse().ok()?);
    parts.next().is_none().then_some((group, Index(index), Term(term)))
}

fn corrupt(path: &str, offset: usize, reason: &'static str) -> SnapshotError {
    SnapshotError::Corrupt { file: path.to_owned(), offset, reason }
}

fn length(bytes: usize) -> u64 {
    u64::try_from(bytes).unwrap_or(u64::MAX)
}

fn encode_header(group: GroupId, meta: &SnapshotMeta, body_bytes: usize) -> BytesMut {
    let mut header = BytesMut::with_capacity(HEADER_BYTES);
    header.put_slice(MAGIC);
    header.put_u32_le(FORMAT);
    header.put_u32_le(group.0);
    header.put_u64_le(meta.index.0);
    header.put_u64_le(meta.term.0);
    header.put_u64_le(length(meta.membership.len()));
    header.put_u64_le(length(body_bytes));
    header.put_u32_le(crc32fast::hash(&header));
    header
}

fn header_checksum(header: &[u8]) -> u32 {
    u32_at(header, HEADER_BYTES - CHECKSUM_BYTES)
}

fn checksum(header: u32, number: u64, content: &[u8]) -> u32 {
    let mut sum = Hasher::new();
    sum.update(&header.to_le_bytes());
    sum.update(&number.to_le_bytes());
    sum.update(content);
    sum.finalize()
}

struct SnapshotHeader {
    sum: u32,
    group: GroupId,
    index: Index,
    term: Term,
    membership_bytes: usize,
    body_bytes: usize,
}

impl SnapshotHeader {
    fn parse(bytes: &[u8], path: &str) -> Result<Self, SnapshotError> {
        let bad = |reason| corrupt(path, 0, reason);
        let bytes =
            bytes.first_chunk::<HEADER_BYTES>().ok_or_else(|| bad("the header is truncated"))?;
        if bytes[..8] != MAGIC[..] || crc32fast::hash(&bytes[..48]) != u32_at(bytes, 48) {
            return Err(bad("invalid header"));
        }
        let format = u32_at(bytes, 8);
        if format != FORMAT {
            let file = path.to_owned();
            return Err(SnapshotError::Format { file, found: format, known: FORMAT });
        }
        let length = |at| {
            usize::try_from(u64_at(bytes, at)).map_err(|_source| bad("the length is out of range"))
        };
        Ok(Self {
            sum: header_checksum(bytes),
            group: GroupId(u32_at(bytes, 12)),
            index: Index(u64_at(bytes, 16)),
            term: Term(u64_at(bytes, 24)),
            membership_bytes: length(32)?,
            body_bytes: length(40)?,
        })
    }
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    bytes[at..].first_chunk().map_or(0, |chunk| u32::from_le_bytes(*chunk))
}

fn u64_at(bytes: &[u8], at: usize) -> u64 {
    bytes[at..].first_chunk().map_or(0, |chunk| u64::from_le_bytes(*chunk))
}

#[cfg(test)]
mod tests;
