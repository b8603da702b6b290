//! Reads a snapshot file block by block, and verifies each.

use bytes::{BufMut, Bytes, BytesMut};
use quorate_types::DiskFile;

use super::{
    BLOCK_BYTES, CHECKSUM_BYTES, HEADER_BYTES, READ_BYTES, SnapshotError, SnapshotHeader,
    SnapshotMeta, checksum, corrupt, length,
};
use crate::disk_error::failed;

/// The size of the parts of a body.
const PART_BYTES: usize = 16 * BLOCK_BYTES;

/// An open snapshot, whose body is read in parts.
#[derive(Debug)]
pub struct SnapshotReader<F> {
    file: F,
    path: String,
    header_sum: u32,
    /// An upper bound on any content, since the header's lengths are untrusted.
    file_bytes: usize,
    offset: usize,
    buffered: Bytes,
    next_block: u64,
    body_bytes: usize,
    body_left: usize,
    /// The file offset and the block number at which the body starts.
    body_start: (usize, u64),
}

impl<F: DiskFile> SnapshotReader<F> {
    pub(super) async fn open(
        file: F,
        path: String,
        header: &SnapshotHeader,
    ) -> Result<(SnapshotMeta, Self), SnapshotError> {
        let file_bytes = file.len().await.map_err(failed("read", &path))?;
        let mut reader = Self {
            file,
            path,
            header_sum: header.sum,
            file_bytes: usize::try_from(file_bytes).unwrap_or(usize::MAX),
            offset: HEADER_BYTES,
            buffered: Bytes::new(),
            next_block: 0,
            body_bytes: header.body_bytes,
            body_left: header.body_bytes,
            body_start: (HEADER_BYTES, 0),
        };

        let membership = reader.blocks(header.membership_bytes).await?;
        reader.body_start = (reader.offset, reader.next_block);
        Ok((SnapshotMeta { index: header.index, term: header.term, membership }, reader))
    }

    /// The bytes of the body that have not been read.
    pub const fn remaining(&self) -> usize {
        self.body_left
    }

    /// The next part of the body, or `None` after the last.
    pub async fn next_part(&mut self) -> Result<Option<Bytes>, SnapshotError> {
        if self.body_left == 0 {
            return Ok(None);
        }

        let part = self.blocks(self.body_left.min(PART_BYTES)).await?;
        self.body_left -= part.len();
        Ok(Some(part))
    }

    /// The part of the body that starts at `offset`, which is empty at the end of the body.
    pub async fn part_at(&mut self, offset: usize) -> Result<Bytes, SnapshotError> {
        let offset = offset.min(self.body_bytes);
        let skipped_blocks = offset / BLOCK_BYTES;
        let (start, first_block) = self.body_start;

        self.offset = start + skipped_blocks * (BLOCK_BYTES + CHECKSUM_BYTES);
        self.next_block = first_block + length(skipped_blocks);
        self.body_left = self.body_bytes - skipped_blocks * BLOCK_BYTES;
        self.buffered = Bytes::new();

        let part = self.next_part().await?.unwrap_or_default();
        Ok(part.slice(offset % BLOCK_BYTES..))
    }

    pub(super) async fn into_body(mut self) -> Result<Bytes, SnapshotError> {
        self.blocks(self.body_left).await
    }

    /// Reads content that ends with its section, or with a block.
    async fn blocks(&mut self, bytes: usize) -> Result<Bytes, SnapshotError> {
        // Growing a large buffer would stall the runtime.
        let mut content = BytesMut::with_capacity(bytes.min(self.file_bytes));
        while content.len() < bytes {
            let offset = self.offset;
            let block = self.take((bytes - content.len()).min(BLOCK_BYTES)).await?;
            let sum = self.take(CHECKSUM_BYTES).await?;
            if sum[..] != checksum(self.header_sum, self.next_block, &block).to_le_bytes() {
                return Err(corrupt(&self.path, offset, "block checksum mismatch"));
            }

            content.put_slice(&block);
            self.next_block += 1;
        }
        Ok(content.freeze())
    }

    async fn take(&mut self, len: usize) -> Result<Bytes, SnapshotError> {
        if self.buffered.len() < len {
            let offset = u64::try_from(self.offset).unwrap_or(u64::MAX);
            let read = self.file.read_at(offset, READ_BYTES).await;
            self.buffered = read.map_err(failed("read", &self.path))?;
        }
        if self.buffered.len() < len {
            return Err(corrupt(&self.path, self.offset, "the file is truncated"));
        }

        self.offset += len;
        Ok(self.buffered.split_to(len))
    }
}
