//! Reads a backup sequentially, verifying each item in full before returning it.

use std::io::{ErrorKind, Read};

use bytes::{Bytes, BytesMut};
use quorate_types::limits::{BLOB_BYTES_MAX, FRAME_BYTES_MAX};
use quorate_types::{Digest, cbor};
use serde::de::DeserializeOwned;
use sha2::{Digest as _, Sha256};

use super::{
    BACKUP_FORMAT, BackupError, BackupGroup, BackupHeader, BackupTotals, Blob, CHECKSUM_BYTES,
    FRAME_HEADER_BYTES, FrameType, MAGIC, PAYLOAD_BYTES_MAX, checksum, length,
};

/// One verified item of a backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BackupItem {
    /// A group, and its snapshot.
    Group(BackupGroup, Bytes),
    /// A blob whose content matches its digest.
    Blob(Digest, Bytes),
    /// A referenced blob that could not be fetched.
    Absent(Digest),
    /// One of the council's decisions, as its archive encodes it.
    Decision(Bytes),
    /// The end frame, always the last item.
    End(BackupTotals),
}

/// A streaming backup reader.
#[derive(Debug)]
pub struct BackupReader<R> {
    from: R,
    at: u64,
    next: u64,
    hasher: Sha256,
    seen: BackupTotals,
    ended: bool,
}

impl<R: Read> BackupReader<R> {
    /// Checks the magic and format version, and reads the header.
    pub fn open(from: R) -> Result<(Self, BackupHeader), BackupError> {
        let (hasher, seen) = (Sha256::new(), BackupTotals::default());
        let mut reader = Self { from, at: 0, next: 0, hasher, seen, ended: false };
        let first = match reader.take::<12>() {
            Ok(first) => first,
            Err(BackupError::Truncated { .. }) => return Err(BackupError::NotABackup),
            Err(error) => return Err(error),
        };
        let [magic @ .., f0, f1, f2, f3] = first;
        if magic != *MAGIC {
            return Err(BackupError::NotABackup);
        }
        let found = u32::from_le_bytes([f0, f1, f2, f3]);
        if !(1..=BACKUP_FORMAT).contains(&found) {
            return Err(BackupError::Format { found, known: BACKUP_FORMAT });
        }
        reader.hasher.update(first);
        let (kind, payload) = reader.frame()?;
        if kind != FrameType::Header {
            return Err(reader.corrupt("the first frame is not a header"));
        }
        let header: BackupHeader = reader.decode(&payload)?;
        if header.format() != found {
            return Err(reader.corrupt("the header does not match the format"));
        }
        Ok((reader, header))
    }

    /// Reads the next item. Returns `None` after the end frame.
    pub fn next_item(&mut self) -> Result<Option<BackupItem>, BackupError> {
        if self.ended {
            return Ok(None);
        }
        let before = self.hasher.clone();
        let (kind, payload) = self.frame()?;
        Ok(Some(match kind {
            FrameType::Group => {
                let group: BackupGroup = self.decode(&payload)?;
                self.seen.groups += 1;
                BackupItem::Group(group, self.content(group.bytes)?)
            }
            FrameType::Blob => {
                let Blob { digest, bytes } = self.decode(&payload)?;
                if bytes > BLOB_BYTES_MAX {
                    return Err(self.corrupt("a blob exceeds the size limit"));
                }
                let content = self.content(bytes)?;
                if Digest::of(&content) != digest {
                    return Err(self.corrupt(format!("blob {digest} does not match its digest")));
                }
                self.seen.blobs += 1;
                BackupItem::Blob(digest, content)
            }
            FrameType::Absent => {
                self.seen.absent += 1;
                BackupItem::Absent(self.decode(&payload)?)
            }
            FrameType::Decision => {
                let bytes: u64 = self.decode(&payload)?;
                if bytes > length(FRAME_BYTES_MAX) {
                    return Err(self.corrupt("a decision exceeds the size limit"));
                }
                BackupItem::Decision(self.content(bytes)?)
            }
            FrameType::End => {
                let totals: BackupTotals = self.decode(&payload)?;
                let digest = Digest(before.finalize().into());
                if totals != (BackupTotals { digest, ..self.seen }) {
                    return Err(self.corrupt("the end frame does not match the content"));
                }
                self.check_eof()?;
                self.ended = true;
                BackupItem::End(totals)
            }
            FrameType::Header | FrameType::Part => {
                return Err(self.corrupt("unexpected frame kind"));
            }
        }))
    }

    fn content(&mut self, bytes: u64) -> Result<Bytes, BackupError> {
        // Allocate as parts are verified, because the announced size is untrusted.
        let mut content = BytesMut::new();
        while length(content.len()) < bytes {
            let (kind, part) = self.frame()?;
            if kind != FrameType::Part || part.is_empty() {
                return Err(self.corrupt("the content ends too early"));
            }
            content.extend_from_slice(&part);
        }
        if length(content.len()) > bytes {
            return Err(self.corrupt("the content is longer than announced"));
        }
        Ok(content.freeze())
    }

    fn frame(&mut self) -> Result<(FrameType, Vec<u8>), BackupError> {
        let header = self.take::<FRAME_HEADER_BYTES>()?;
        let [kind, l0, l1, l2, l3] = header;
        let bytes = usize::try_from(u32::from_le_bytes([l0, l1, l2, l3])).unwrap_or(usize::MAX);
        if bytes > PAYLOAD_BYTES_MAX {
            return Err(self.corrupt("a frame exceeds the size limit"));
        }
        let mut payload = vec![0; bytes];
        self.fill(&mut payload)?;
        let sum = self.take::<CHECKSUM_BYTES>()?;
        if sum != checksum(self.next, &header, &payload).to_le_bytes() {
            return Err(self.corrupt("frame checksum mismatch"));
        }
        let kind = FrameType::of(kind).ok_or_else(|| self.corrupt("unknown frame kind"))?;
        self.next += 1;
        self.hasher.update(header);
        self.hasher.update(&payload);
        self.hasher.update(sum);
        Ok((kind, payload))
    }

    fn decode<T: DeserializeOwned>(&self, payload: &[u8]) -> Result<T, BackupError> {
        cbor::decode(payload, PAYLOAD_BYTES_MAX).map_err(|error| self.corrupt(error.to_string()))
    }

    fn take<const N: usize>(&mut self) -> Result<[u8; N], BackupError> {
        let mut bytes = [0; N];
        self.fill(&mut bytes)?;
        Ok(bytes)
    }

    fn fill(&mut self, bytes: &mut [u8]) -> Result<(), BackupError> {
        match self.from.read_exact(bytes) {
            Ok(()) => {
                self.at += length(bytes.len());
                Ok(())
            }
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => {
                Err(BackupError::Truncated { at: self.at })
            }
            Err(error) => Err(error.into()),
        }
    }

    fn check_eof(&mut self) -> Result<(), BackupError> {
        match self.from.read(&mut [0])? {
            0 => Ok(()),
            _more => Err(self.corrupt("trailing data after the end frame")),
        }
    }

    fn corrupt(&self, reason: impl Into<String>) -> BackupError {
        BackupError::Corrupt { at: self.at, reason: reason.into() }
    }
}
