//! Encodes a backup without I/O: each call returns the next bytes of the stream.

use bytes::{BufMut, Bytes, BytesMut};
use quorate_types::{Digest, cbor};
use sha2::{Digest as _, Sha256};

use super::{
    BackupGroup, BackupHeader, BackupTotals, Blob, CHECKSUM_BYTES, FRAME_HEADER_BYTES, FrameType,
    MAGIC, PAYLOAD_BYTES_MAX, checksum, length,
};

/// A streaming backup encoder. Call `start` first and `end` last.
#[derive(Debug)]
pub struct BackupWriter {
    next: u64,
    hasher: Sha256,
    totals: BackupTotals,
    /// Bytes of the current item that remain to be written.
    remaining: u64,
}

impl BackupWriter {
    /// Starts a backup and returns its magic, format version and header frame.
    pub fn start(header: &BackupHeader) -> (Self, Bytes) {
        let mut first = BytesMut::new();
        first.put_slice(MAGIC);
        first.put_u32_le(header.format());
        let mut hasher = Sha256::new();
        hasher.update(&first);
        let mut writer = Self { next: 0, hasher, totals: BackupTotals::default(), remaining: 0 };
        first.extend_from_slice(&writer.frame(FrameType::Header, &cbor::encode(header)));
        (writer, first.freeze())
    }

    /// Starts a group. Its snapshot must follow as parts.
    pub fn group(&mut self, group: &BackupGroup) -> Bytes {
        self.totals.groups += 1;
        self.start_content(FrameType::Group, &cbor::encode(group), group.bytes)
    }

    /// Starts a blob. Its content must follow as parts.
    pub fn blob(&mut self, digest: Digest, bytes: usize) -> Bytes {
        let bytes = length(bytes);
        self.totals.blobs += 1;
        self.start_content(FrameType::Blob, &cbor::encode(&Blob { digest, bytes }), bytes)
    }

    /// Records a referenced blob that could not be fetched.
    pub fn absent(&mut self, digest: Digest) -> Bytes {
        self.totals.absent += 1;
        self.start_content(FrameType::Absent, &cbor::encode(&digest), 0)
    }

    /// Starts one of the council's decisions. Its content must follow as parts.
    pub fn decision(&mut self, bytes: usize) -> Bytes {
        let bytes = length(bytes);
        self.start_content(FrameType::Decision, &cbor::encode(&bytes), bytes)
    }

    fn start_content(&mut self, kind: FrameType, metadata: &[u8], bytes: u64) -> Bytes {
        assert_eq!(self.remaining, 0, "the previous item is complete");
        self.remaining = bytes;
        self.frame(kind, metadata)
    }

    /// Splits the next part off the front of `content` and encodes it.
    pub fn part(&mut self, content: &mut Bytes) -> Bytes {
        let part = content.split_to(content.len().min(PAYLOAD_BYTES_MAX));
        assert!(length(part.len()) <= self.remaining, "the content is no longer than announced");
        self.remaining -= length(part.len());
        self.frame(FrameType::Part, &part)
    }

    /// Encodes the end frame.
    pub fn end(mut self) -> Bytes {
        assert_eq!(self.remaining, 0, "the last item is complete");
        let digest = Digest(self.hasher.clone().finalize().into());
        let totals = BackupTotals { digest, ..self.totals };
        self.frame(FrameType::End, &cbor::encode(&totals))
    }

    fn frame(&mut self, kind: FrameType, payload: &[u8]) -> Bytes {
        let bytes = u32::try_from(payload.len()).unwrap_or(u32::MAX);
        let mut frame =
            BytesMut::with_capacity(FRAME_HEADER_BYTES + payload.len() + CHECKSUM_BYTES);
        frame.put_u8(kind.number());
        frame.put_u32_le(bytes);
        let sum = checksum(self.next, &frame, payload);
        self.next += 1;
        frame.put_slice(payload);
        frame.put_u32_le(sum);
        self.hasher.update(&frame);
        frame.freeze()
    }
}
