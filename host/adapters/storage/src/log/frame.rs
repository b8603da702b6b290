//! The frame layout of a log segment. This header is the specification of format 2.
//!
//! A segment is a fixed-size file. It is zero-filled before its first use, and later recycled
//! without erasing its old content. From offset 0 it holds contiguous frames, none of which crosses
//! the end of the segment. Numbers are little-endian. One frame:
//!
//! | offset | bytes | field |
//! |---|---|---|
//! | 0 | 1 | `0xC7` |
//! | 1 | 1 | kind, below |
//! | 2 | 1 | version of the kind, 1 |
//! | 3 | 1 | 0 |
//! | 4 | 4 | group |
//! | 8 | 8 | index |
//! | 16 | 8 | term |
//! | 24 | 4 | length of the body |
//! | 28 | 4 | write start: the offset in this segment of the write that carried this frame |
//! | 32 | 4 | CRC-32 of the body |
//! | 36 | 4 | CRC-32 of the 36 bytes above |
//! | 40 | … | body, then zeroes to a multiple of 8 |
//!
//! Both checksums (CRC-32/ISO-HDLC) are seeded with the directory ID and the segment number. The
//! header checksum then covers the frame's offset in the segment (u64; omitted at offset 0, so that
//! every release can read the format version there). So stale data in a recycled file, a file from
//! another directory or a misdirected write never parses as a frame: it counts as the end of the
//! log or as corruption. Clients do not know the directory ID, so a payload cannot forge a frame.
//!
//! | kind | | group, index, term | body |
//! |---|---|---|---|
//! | 1 | segment | index: its number | format u32, size u32, `first` u64, `previous_end` u32, 0 u32 |
//! | 2 | entry | of the entry | its payload |
//! | 3 | vote | group | opaque |
//! | 4 | committed mark | group | opaque |
//! | 5 | truncate | group, last retained index | – |
//! | 6 | purge | group, last removed index and its term | – |
//! | 7 | released | index: segments up to this number hold no live data | – |
//! | 8 | close marker | – ; the log was closed cleanly here | – |
//!
//! The format assumes that a 512-byte sector is written atomically, so a torn write does not harm
//! older frames in the sector where it starts.
//!
//! The **write start** distinguishes a torn write from bit rot. A write starts only when all
//! earlier data is durable, but the disk may complete its sectors in any order. So an unreadable
//! frame may be followed by readable frames of the same write. That is a torn tail: it was never
//! acknowledged and is dropped. A readable frame whose write started after the unreadable offset
//! proves that the offset was once durable. That is bit rot, and the log is rejected. For the same
//! reason, a segment is durable to its end (`previous_end` in its successor) before the next one
//! starts. Bit rot in the very last write is indistinguishable from tearing. The close marker,
//! written on a clean close, removes that ambiguity for all data before it.

use bytes::{BufMut, BytesMut};
use crc32fast::Hasher;
use quorate_types::{GroupId, Index, Term};

use crate::data_dir::DirectoryId;

/// The log format version, stored in each segment's first frame.
pub(super) const FORMAT: u32 = 2;
pub(super) const HEADER_BYTES: usize = 40;
pub(super) const ALIGN: usize = 8;
pub(super) const SEGMENT_FRAME_BYTES: usize = HEADER_BYTES + SEGMENT_BODY_BYTES;

const SEGMENT_BODY_BYTES: usize = 24;
const MAGIC: u8 = 0xC7;
const VERSION: u8 = 1;
const CHECKED_BYTES: usize = 36;

const _: () =
    assert!(SEGMENT_FRAME_BYTES.is_multiple_of(ALIGN) && HEADER_BYTES.is_multiple_of(ALIGN));

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Segment,
    Entry,
    Vote,
    Committed,
    Truncate,
    Purge,
    Released,
    CloseMarker,
}

impl Kind {
    const ALL: [Self; 8] = [
        Self::Segment,
        Self::Entry,
        Self::Vote,
        Self::Committed,
        Self::Truncate,
        Self::Purge,
        Self::Released,
        Self::CloseMarker,
    ];

    const fn number(self) -> u8 {
        match self {
            Self::Segment => 1,
            Self::Entry => 2,
            Self::Vote => 3,
            Self::Committed => 4,
            Self::Truncate => 5,
            Self::Purge => 6,
            Self::Released => 7,
            Self::CloseMarker => 8,
        }
    }

    fn from_number(number: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.number() == number)
    }
}

/// The header fields that do not depend on the frame's body or offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct FrameHeader {
    pub(super) kind: Kind,
    pub(super) group: GroupId,
    pub(super) index: Index,
    pub(super) term: Term,
}

impl FrameHeader {
    pub(super) const fn of_group(kind: Kind, group: GroupId) -> Self {
        Self { kind, group, index: Index(0), term: Term(0) }
    }

    /// Creates a header that refers to a segment instead of a group.
    pub(super) const fn of_segment(kind: Kind, number: u64) -> Self {
        Self { kind, group: GroupId(0), index: Index(number), term: Term(0) }
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Frame<'a> {
    pub(super) header: FrameHeader,
    /// Offset of the write that carried this frame.
    pub(super) write_start: usize,
    pub(super) body: &'a [u8],
    pub(super) end: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FrameError {
    /// No valid header of this segment: the bytes are blank, stale or corrupt.
    Unreadable,
    /// The header is valid but the body is not.
    BadBody,
    /// A valid frame from a newer release.
    Unknown { kind: u8, version: u8 },
}

pub(super) const fn framed_bytes(body: usize) -> usize {
    (HEADER_BYTES + body).next_multiple_of(ALIGN)
}

#[derive(Clone, Debug)]
pub(super) struct Framing {
    start: Hasher,
}

impl Framing {
    pub(super) fn new(directory: DirectoryId, number: u64) -> Self {
        let mut start = Hasher::new();
        start.update(&directory.0);
        start.update(&number.to_le_bytes());
        Self { start }
    }

    /// The segment number in what looks like a first frame, without verifying its checksums.
    pub(super) fn claimed(bytes: &[u8]) -> Option<u64> {
        let header = bytes.first_chunk::<HEADER_BYTES>()?;
        (header[0] == MAGIC && header[1] == Kind::Segment.number()).then(|| u64_at(header, 8))
    }

    fn sum(&self, bytes: &[u8]) -> u32 {
        let mut sum = self.start.clone();
        sum.update(bytes);
        sum.finalize()
    }

    fn header_checksum(&self, at: usize, bytes: &[u8]) -> u32 {
        let mut sum = self.start.clone();
        if at > 0 {
            sum.update(&u64::try_from(at).unwrap_or(u64::MAX).to_le_bytes());
        }
        sum.update(bytes);
        sum.finalize()
    }

    /// Appends a frame to `out`, the buffer of a write that will start at offset `write_start`.
    /// Bodies, like segments, are smaller than 4 GiB.
    pub(super) fn put(
        &self,
        out: &mut BytesMut,
        header: FrameHeader,
        write_start: u32,
        body: &[u8],
    ) {
        let length = u32::try_from(body.len()).unwrap_or(u32::MAX);
        assert!(length < u32::MAX, "a body fits its segment");
        let start = out.len();
        let at = usize::try_from(write_start).unwrap_or(usize::MAX) + start;
        out.reserve(framed_bytes(body.len()));
        out.put_slice(&[MAGIC, header.kind.number(), VERSION, 0]);
        out.put_u32_le(header.group.0);
        out.put_u64_le(header.index.0);
        out.put_u64_le(header.term.0);
        out.put_u32_le(length);
        out.put_u32_le(write_start);
        out.put_u32_le(self.sum(body));
        let sum = self.header_checksum(at, &out[start..]);
        out.put_u32_le(sum);
        out.put_slice(body);
        out.put_bytes(0, framed_bytes(body.len()) - HEADER_BYTES - body.len());
    }

    pub(super) fn read<'a>(&self, segment: &'a [u8], at: usize) -> Result<Frame<'a>, FrameError> {
        let header = segment.get(at..).and_then(<[u8]>::first_chunk::<HEADER_BYTES>);
        let header = header.ok_or(FrameError::Unreadable)?;
        if header[0] != MAGIC
            || self.header_checksum(at, &header[..CHECKED_BYTES]) != u32_at(header, 36)
        {
            return Err(FrameError::Unreadable);
        }
        let (kind, version) = (header[1], header[2]);
        let unknown = FrameError::Unknown { kind, version };
        let kind = Kind::from_number(kind).filter(|_| version == VERSION).ok_or(unknown)?;
        let body = at + HEADER_BYTES;
        let length = usize::try_from(u32_at(header, 24)).unwrap_or(usize::MAX);
        let body =
            segment.get(body..).and_then(|rest| rest.get(..length)).ok_or(FrameError::BadBody)?;
        if self.sum(body) != u32_at(header, 32) {
            return Err(FrameError::BadBody);
        }
        let group = GroupId(u32_at(header, 4));
        let (index, term) = (Index(u64_at(header, 8)), Term(u64_at(header, 16)));
        let write_start = usize::try_from(u32_at(header, 28)).unwrap_or(usize::MAX);
        let end = at + framed_bytes(length);
        Ok(Frame { header: FrameHeader { kind, group, index, term }, write_start, body, end })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SegmentBody {
    pub(super) format: u32,
    /// The file's length. A shorter file was truncated.
    pub(super) size: u32,
    /// The lowest live segment when this one was started.
    pub(super) first: u64,
    /// End offset of the previous segment's frames, or 0 for the very first segment.
    pub(super) previous_end: u32,
}

impl SegmentBody {
    pub(super) fn encode(self) -> [u8; SEGMENT_BODY_BYTES] {
        let mut out = [0; SEGMENT_BODY_BYTES];
        out[0..4].copy_from_slice(&self.format.to_le_bytes());
        out[4..8].copy_from_slice(&self.size.to_le_bytes());
        out[8..16].copy_from_slice(&self.first.to_le_bytes());
        out[16..20].copy_from_slice(&self.previous_end.to_le_bytes());
        out
    }

    /// Returns `None` for a body of the wrong length. A newer format may change the length but
    /// keeps the version first, so call [`format_of`] before this.
    pub(super) fn decode(body: &[u8]) -> Option<Self> {
        (body.len() == SEGMENT_BODY_BYTES).then(|| Self {
            format: u32_at(body, 0),
            size: u32_at(body, 4),
            first: u64_at(body, 8),
            previous_end: u32_at(body, 16),
        })
    }
}

pub(super) fn format_of(body: &[u8]) -> u32 {
    if body.len() < 4 { 0 } else { u32_at(body, 0) }
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    bytes[at..].first_chunk().map_or(0, |chunk| u32::from_le_bytes(*chunk))
}

fn u64_at(bytes: &[u8], at: usize) -> u64 {
    bytes[at..].first_chunk().map_or(0, |chunk| u64::from_le_bytes(*chunk))
}

#[cfg(test)]
mod tests {
    use super::*;

    const ENTRY: FrameHeader =
        FrameHeader { kind: Kind::Entry, group: GroupId(7), index: Index(11), term: Term(3) };

    const OFFSET: usize = 104;

    fn framing(number: u64) -> Framing {
        Framing::new(DirectoryId([9; 16]), number)
    }

    /// Encodes a frame at offset 104, in a write that started at 96.
    fn framed(body: &[u8]) -> BytesMut {
        let mut write = BytesMut::zeroed(OFFSET - 96);
        framing(4).put(&mut write, ENTRY, 96, body);
        let mut segment = BytesMut::zeroed(96);
        segment.extend_from_slice(&write);
        segment
    }

    #[test]
    fn frame_round_trips() {
        for length in [0, 1, 7, 8, 9, 1000] {
            let body = vec![0x5a; length];
            let bytes = framed(&body);
            let frame = framing(4).read(&bytes, OFFSET).expect("valid");
            assert_eq!((frame.header, frame.write_start, frame.body), (ENTRY, 96, body.as_slice()));
            let end = OFFSET + framed_bytes(length);
            assert_eq!((frame.end, bytes.len()), (end, end));
        }
    }

    #[test]
    fn every_bit_flip_in_frame_is_detected() {
        let bytes = framed(b"payload!");
        for bit in OFFSET * 8..bytes.len() * 8 {
            let mut corrupted = bytes.clone();
            corrupted[bit / 8] ^= 1 << (bit % 8);
            assert!(framing(4).read(&corrupted, OFFSET).is_err(), "bit {bit}");
        }
    }

    #[test]
    fn frame_from_other_segment_offset_or_directory_is_unreadable() {
        let bytes = framed(b"x");
        assert_eq!(framing(5).read(&bytes, OFFSET).err(), Some(FrameError::Unreadable));
        let foreign = Framing::new(DirectoryId([8; 16]), 4);
        assert_eq!(foreign.read(&bytes, OFFSET).err(), Some(FrameError::Unreadable));
        assert!(framing(4).read(&bytes, OFFSET).is_ok());
        for moved in [0, ALIGN, OFFSET - ALIGN, OFFSET + ALIGN] {
            let mut shifted = BytesMut::zeroed(moved);
            shifted.extend_from_slice(&bytes[OFFSET..]);
            assert_eq!(framing(4).read(&shifted, moved).err(), Some(FrameError::Unreadable));
        }
    }

    #[test]
    fn newer_frame_kind_is_reported_as_unknown() {
        let mut bytes = framed(b"x");
        bytes[OFFSET + 1] = 99;
        let sum = framing(4).header_checksum(OFFSET, &bytes[OFFSET..][..CHECKED_BYTES]);
        bytes[OFFSET + 36..][..4].copy_from_slice(&sum.to_le_bytes());
        let unknown = FrameError::Unknown { kind: 99, version: 1 };
        assert_eq!(framing(4).read(&bytes, OFFSET).err(), Some(unknown));
    }

    #[test]
    fn segment_body_round_trips() {
        let body = SegmentBody { format: FORMAT, size: 4096, first: 3, previous_end: 4000 };
        assert_eq!(SegmentBody::decode(&body.encode()), Some(body));
        assert_eq!(SegmentBody::decode(&[0; 3]), None);
    }
}
