//! Tests with crafted backups whose frames are valid individually but not together.

use std::io::{self, Read};

use quorate_types::limits::BLOB_BYTES_MAX;
use quorate_types::{Digest, Generation, GroupId, Index, NodeId, Term, Time, cbor};
use serde::Serialize;

use crate::{BackupError, BackupGroup, BackupHeader, BackupItem, BackupReader, BackupWriter};

const GROUP: u8 = 2;
const BLOB: u8 = 3;
const PART: u8 = 5;

fn header_only() -> Vec<u8> {
    let header = BackupHeader {
        cluster: "harbour".to_owned(),
        generation: Generation::FIRST,
        shards: 1,
        feature_level: 28,
        node: NodeId(3),
        taken: Time(7),
        blobs: true,
        council_height: None,
    };
    BackupWriter::start(&header).1.to_vec()
}

/// Builds a backup of a header and these frames, each with a valid checksum.
fn of_frames(frames: &[(u8, Vec<u8>)]) -> Vec<u8> {
    let mut file = header_only();
    for (number, (kind, payload)) in (1_u64..).zip(frames) {
        let bytes = u32::try_from(payload.len()).expect("fits").to_le_bytes();
        let frame = [&[*kind], &bytes[..], payload].concat();
        let sum = crc32fast::hash(&[&number.to_le_bytes()[..], &frame].concat());
        file.extend_from_slice(&frame);
        file.extend_from_slice(&sum.to_le_bytes());
    }
    file
}

fn group(bytes: u64) -> (u8, Vec<u8>) {
    let digest = Digest::of(b"");
    let group = BackupGroup { group: GroupId(0), index: Index(4), term: Term(2), digest, bytes };
    (GROUP, cbor::encode(&group).to_vec())
}

fn part(content: &[u8]) -> (u8, Vec<u8>) {
    (PART, content.to_vec())
}

fn first_item(file: &[u8]) -> Result<Option<BackupItem>, BackupError> {
    BackupReader::open(file).expect("valid header").0.next_item()
}

#[test]
fn content_length_must_match_announcement() {
    let whole = first_item(&of_frames(&[group(6), part(b"abc"), part(b"def")]));
    assert!(matches!(whole, Ok(Some(BackupItem::Group(_, content))) if content == "abcdef"));
    for (frames, reason) in [
        (vec![group(6), part(b"abc"), group(0)], "too early"),
        (vec![group(6), part(b"abc"), part(b""), part(b"def")], "too early"),
        (vec![group(6), part(b"abc"), part(b"defg")], "longer than announced"),
    ] {
        let rejected = first_item(&of_frames(&frames)).expect_err("rejected").to_string();
        assert!(rejected.contains(reason), "{rejected}");
    }
}

#[test]
fn oversized_blob_is_rejected_before_reading() {
    #[derive(Serialize)]
    struct Blob {
        digest: Digest,
        bytes: u64,
    }
    let announced =
        |bytes| (BLOB, cbor::encode(&Blob { digest: Digest::of(b"abc"), bytes }).to_vec());
    let small = first_item(&of_frames(&[announced(3), part(b"abc")]));
    assert!(matches!(small, Ok(Some(BackupItem::Blob(..)))), "{small:?}");
    let large = first_item(&of_frames(&[announced(BLOB_BYTES_MAX + 1)])).expect_err("rejected");
    assert!(large.to_string().contains("exceeds the size limit"), "{large}");
}

struct Failing<'a>(&'a [u8]);

impl Read for Failing<'_> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if self.0.is_empty() {
            return Err(io::ErrorKind::ConnectionReset.into());
        }
        self.0.read(into)
    }
}

#[test]
fn io_error_is_not_reported_as_truncation() {
    let file = header_only();
    let cut = first_item(&file).expect_err("no end frame");
    let length = u64::try_from(file.len()).expect("fits");
    assert!(matches!(cut, BackupError::Truncated { at } if at == length), "{cut}");
    let (mut reader, _head) = BackupReader::open(Failing(&file)).expect("valid header");
    let failed = reader.next_item();
    assert!(matches!(failed, Err(BackupError::Io(_))), "{failed:?}");
}
