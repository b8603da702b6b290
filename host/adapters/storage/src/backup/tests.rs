//! Tests that complete backups round-trip and that all other input is rejected.

use bytes::Bytes;
use proptest::prelude::*;
use quorate_types::{Digest, Generation, GroupId, Index, NodeId, Term, Time};

use super::*;

fn header() -> BackupHeader {
    BackupHeader {
        cluster: "harbour".to_owned(),
        generation: Generation::FIRST,
        shards: 2,
        feature_level: 28,
        node: NodeId(3),
        taken: Time(7),
        blobs: true,
        council_height: None,
    }
}

fn group(number: u32, content: &Bytes) -> BackupGroup {
    let digest = Digest::of(content);
    let bytes = length(content.len());
    BackupGroup { group: GroupId(number), index: Index(40), term: Term(2), digest, bytes }
}

fn written(groups: &[Bytes], blobs: &[Bytes]) -> Vec<u8> {
    let (mut writer, first) = BackupWriter::start(&header());
    let mut file = first.to_vec();
    let parts = |writer: &mut BackupWriter, file: &mut Vec<u8>, mut content: Bytes| {
        while !content.is_empty() {
            file.extend_from_slice(&writer.part(&mut content));
        }
    };
    for (number, content) in (0..).zip(groups) {
        file.extend_from_slice(&writer.group(&group(number, content)));
        parts(&mut writer, &mut file, content.clone());
    }
    for content in blobs {
        file.extend_from_slice(&writer.blob(Digest::of(content), content.len()));
        parts(&mut writer, &mut file, content.clone());
    }
    file.extend_from_slice(&writer.absent(Digest::of(b"lost")));
    file.extend_from_slice(&writer.end());
    file
}

fn read(file: &[u8]) -> Result<Vec<BackupItem>, BackupError> {
    let (mut reader, found) = BackupReader::open(file)?;
    assert_eq!(found, header());
    let mut items = Vec::new();
    while let Some(item) = reader.next_item()? {
        items.push(item);
    }
    assert!(matches!(reader.next_item(), Ok(None)), "no item follows the end");
    Ok(items)
}

fn small() -> (Vec<Bytes>, Vec<Bytes>) {
    let groups = ["system", "shard one", ""].map(|text| Bytes::from_static(text.as_bytes()));
    (groups.into(), vec![Bytes::from_static(b"a blob"), Bytes::new()])
}

#[test]
fn backup_round_trips() {
    let long = Bytes::from(vec![7; 2 * PAYLOAD_BYTES_MAX + 5]);
    let (groups, blobs) = small();
    let groups = [groups, vec![long.clone()]].concat();
    let blobs = [blobs, vec![long]].concat();
    let items = read(&written(&groups, &blobs)).expect("valid");
    let of_groups = (0..)
        .zip(&groups)
        .map(|(number, content)| BackupItem::Group(group(number, content), content.clone()));
    let of_blobs = blobs.iter().map(|blob| BackupItem::Blob(Digest::of(blob), blob.clone()));
    let wanted: Vec<BackupItem> =
        of_groups.chain(of_blobs).chain([BackupItem::Absent(Digest::of(b"lost"))]).collect();
    let (end, rest) = items.split_last().expect("end item");
    assert_eq!(rest, wanted);
    let BackupItem::End(totals) = end else { panic!("unexpected last item: {end:?}") };
    assert_eq!((totals.groups, totals.blobs, totals.absent), (4, 3, 1));
}

#[test]
fn only_a_backup_with_decisions_has_the_second_format() {
    assert_eq!(written(&[], &[])[8..12], 1_u32.to_le_bytes());

    let header = BackupHeader { council_height: Some(1), ..header() };
    let decision = Bytes::from_static(b"decided");
    let (mut writer, first) = BackupWriter::start(&header);
    let frames = [first, writer.decision(decision.len()), writer.part(&mut decision.clone())];
    let file = [frames.concat(), writer.end().to_vec()].concat();
    assert_eq!(file[8..12], 2_u32.to_le_bytes());

    let (mut reader, found) = BackupReader::open(file.as_slice()).expect("valid");
    assert_eq!(found, header);
    assert_eq!(reader.next_item().expect("valid"), Some(BackupItem::Decision(decision)));
    assert!(matches!(reader.next_item(), Ok(Some(BackupItem::End(_)))));
}

#[test]
fn truncation_is_detected_at_every_offset() {
    let (groups, blobs) = small();
    let file = written(&groups, &blobs);
    for at in 0..file.len() {
        let error = read(&file[..at]).expect_err("truncated");
        let cut = matches!(error, BackupError::Truncated { .. });
        let too_short = at < 12 && matches!(error, BackupError::NotABackup);
        assert!(cut || too_short, "truncated at {at}: {error}");
    }
    let longer = [file.as_slice(), b"x"].concat();
    assert!(matches!(read(&longer), Err(BackupError::Corrupt { .. })));
}

#[test]
fn every_bit_flip_is_detected() {
    let (groups, blobs) = small();
    let mut file = written(&groups, &blobs);
    for bit in 0..file.len() * 8 {
        file[bit / 8] ^= 1 << (bit % 8);
        assert!(read(&file).is_err(), "bit {bit}");
        file[bit / 8] ^= 1 << (bit % 8);
    }
    assert!(read(&file).is_ok());
}

#[test]
fn unsupported_format_is_reported() {
    let (groups, blobs) = small();
    let mut file = written(&groups, &blobs);
    file[8] = 9;
    assert!(matches!(read(&file), Err(BackupError::Format { found: 9, known: BACKUP_FORMAT })));
    assert!(matches!(read(b"PK\x03\x04 and so on"), Err(BackupError::NotABackup)));
}

#[test]
fn reordered_frames_are_rejected() {
    let (mut writer, first) = BackupWriter::start(&header());
    let absent = [b"one", b"two"].map(|blob| writer.absent(Digest::of(blob)));
    let end = writer.end();
    let in_order = [&first[..], &absent[0], &absent[1], &end].concat();
    let swapped = [&first[..], &absent[1], &absent[0], &end].concat();
    let doubled = [&first[..], &absent[0], &absent[0], &absent[1], &end].concat();
    assert!(read(&in_order).is_ok());
    assert!(read(&swapped).is_err() && read(&doubled).is_err());
}

proptest! {
    #[test]
    fn arbitrary_bytes_are_rejected(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
        let (groups, blobs) = small();
        let file = written(&groups, &blobs);
        let at = file.len() / 2;
        prop_assert!(read(&[&file[..at], &bytes].concat()).is_err());
        prop_assert!(BackupReader::open(&bytes[..]).is_err());
    }
}
