//! Writes a snapshot file from parts of any size, without holding the whole body in memory.

use bytes::{BufMut, BytesMut};
use quorate_types::Disk;

use super::{BLOCK_BYTES, CHECKSUM_BYTES, DIR, SnapshotError, checksum, header_checksum};
use crate::atomic_file::{CHUNK_BYTES, TemporaryFile};
use crate::disk_error::failed;

/// A snapshot that is being written. It has no effect until it is finished.
pub struct SnapshotWriter<D: Disk> {
    disk: D,
    file: TemporaryFile<D>,
    name: String,
    /// The group's other snapshots, which this one replaces.
    older: Vec<String>,
    header_sum: u32,
    blocks: u64,
    /// The unwritten bytes, which end with the content of the current block so far.
    buffer: BytesMut,
    block_bytes: usize,
    /// The bytes that the membership or the body still lacks.
    missing: usize,
}

impl<D: Disk> SnapshotWriter<D> {
    pub(super) fn new(
        (disk, file): (D, TemporaryFile<D>),
        (name, older): (String, Vec<String>),
        header: BytesMut,
    ) -> Self {
        let (header_sum, buffer) = (header_checksum(&header), header);
        Self { disk, file, name, older, header_sum, blocks: 0, buffer, block_bytes: 0, missing: 0 }
    }

    pub(super) fn start_section(&mut self, bytes: usize) {
        assert_eq!(self.missing, 0, "the previous section is complete");
        self.missing = bytes;
    }

    /// Adds the next part of the body.
    pub async fn append(&mut self, mut part: &[u8]) -> Result<(), SnapshotError> {
        assert!(part.len() <= self.missing, "the body is no longer than announced");
        while !part.is_empty() {
            let (content, rest) = part.split_at(part.len().min(BLOCK_BYTES - self.block_bytes));
            part = rest;
            self.buffer.put_slice(content);
            self.block_bytes += content.len();
            self.missing -= content.len();
            if self.block_bytes == BLOCK_BYTES || self.missing == 0 {
                self.end_block().await?;
            }
        }
        Ok(())
    }

    async fn end_block(&mut self) -> Result<(), SnapshotError> {
        let start = self.buffer.len() - std::mem::take(&mut self.block_bytes);
        let sum = checksum(self.header_sum, self.blocks, &self.buffer[start..]);
        self.buffer.put_u32_le(sum);
        self.blocks += 1;
        if self.buffer.len() + BLOCK_BYTES + CHECKSUM_BYTES > CHUNK_BYTES {
            self.file.append(self.buffer.split().freeze()).await?;
            self.buffer.reserve(CHUNK_BYTES);
        }
        Ok(())
    }

    /// Makes the snapshot durable, and removes older ones.
    pub async fn finish(self) -> Result<(), SnapshotError> {
        let Self { disk, mut file, name, older, buffer, missing, .. } = self;
        assert_eq!(missing, 0, "the body is complete");
        file.append(buffer.freeze()).await?;
        file.persist(DIR, &name).await?;
        for old in older.iter().filter(|old| **old != name) {
            let path = format!("{DIR}/{old}");
            disk.remove(&path).await.map_err(failed("remove", &path))?;
            // An old snapshot has deleted data, which must not return after a compaction.
            disk.sync_dir(DIR).await.map_err(failed("sync", DIR))?;
        }
        Ok(())
    }
}
