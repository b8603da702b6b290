//! Tests of recovery: a torn tail is dropped, and any other corruption is rejected and left as is.

use quorate_types::rng::Rng;

use super::frame::{
    FrameHeader, Framing, HEADER_BYTES, Kind, SEGMENT_FRAME_BYTES, SegmentBody, framed_bytes,
};
use super::segments::path_of;
use super::*;

const FIRST: &str = "log/00000000000000000001.wal";
/// The length is a multiple of eight, so the frame has no padding.
const BODY: &str = "sixteen bytes...";

fn start_of(index: usize) -> usize {
    SEGMENT_FRAME_BYTES + (index - 1) * framed_bytes(BODY.len())
}

#[test]
fn crash_loses_only_unacknowledged_writes() {
    sim(async {
        let disk = MemoryDisk::new();
        let log = open(&disk).await;
        for index in 1..=3 {
            append(&log, A, record(index, 1, "acknowledged")).await;
        }
        log.append(A, vec![record(4, 1, "still queued")], |_| panic!("never durable"))
            .expect("accepted");
        let log = open(&disk.crash()).await;
        assert_eq!(indices(&log, A), [1, 2, 3]);
    });
}

#[test]
fn tail_torn_at_any_byte_is_dropped() {
    sim(async {
        // A 13-byte body leaves three bytes of padding, which are never read.
        let disk = written(2, BODY).await;
        append(&open(&disk).await, A, record(3, 1, "thirteen byte")).await;
        let (start, frame) = (start_of(3), framed_bytes(13));
        for torn in 0..frame {
            for filler in [0, 0xee] {
                let disk = disk.fork();
                disk.tamper(FIRST, |bytes| bytes[start + torn..start + frame].fill(filler));
                let log = open(&disk).await;
                let kept: &[u64] = if torn < HEADER_BYTES + 13 { &[1, 2] } else { &[1, 2, 3] };
                assert_eq!(indices(&log, A), kept, "torn at {torn}");
                log.truncate_after(A, Index(2), drop).expect("accepted");
                append(&log, A, record(3, 2, "instead")).await;
                let log = open(&disk.crash()).await;
                assert_eq!(log.read(A, Index(3)..Index(9)), [record(3, 2, "instead")]);
            }
        }
    });
}

/// Power loss in the middle of one write of many records, whose sectors land in any order.
async fn torn_write(seed: u64) {
    const SEGMENT_BYTES: u32 = 32 << 10;
    let none = Faults::none();
    let disk = MemoryDisk::new();
    let log: SimLog = open_with(&disk, SEGMENT_BYTES, &none).await.expect("opens").0;
    for index in 1..=3 {
        append(&log, A, record(index, 1, BODY)).await;
    }
    disk.fail_syncs_after(0);
    // Each frame spans two sectors, so a single frame is often lost between two intact ones.
    let text = |index: u64| format!("{index:04} {}", "y".repeat(979));
    for index in 4..=15 {
        log.append(A, vec![record(index, 1, &text(index))], drop).expect("accepted");
    }
    log.save_vote(B, Bytes::from_static(b"unacknowledged"), drop).expect("accepted");
    assert!(log.close().await.is_err(), "the write was not finished");
    let mut rng = Rng::new(seed);
    let disk = disk.crash_keeping(|| rng.bernoulli(850_000));
    let opened = open_with::<SimRuntime>(&disk, SEGMENT_BYTES, &none).await;
    let log = opened.unwrap_or_else(|error| panic!("seed {seed}: {error}")).0;
    let found = log.read(A, EVERYTHING);
    assert!((3..=15).contains(&found.len()), "seed {seed}: {} entries", found.len());
    for (record, index) in found.iter().zip(1..) {
        let expected = if index <= 3 { BODY.to_owned() } else { text(index) };
        assert_eq!((record.index, &record.payload[..]), (Index(index), expected.as_bytes()));
    }
    assert!(found.len() == 15 || log.vote(B).is_none(), "seed {seed}: only a prefix counts");
    // Rewrite the lost frame byte for byte: the torn frames after it must not be revived.
    let next = u64::try_from(found.len()).expect("fits") + 1;
    append(&log, A, record(next, 1, &text(next))).await;
    let log: SimLog = open_with(&disk.crash(), SEGMENT_BYTES, &none).await.expect("opens").0;
    assert_eq!(log.last(A), Some((Index(next), Term(1))), "seed {seed}");
}

#[test]
fn write_torn_by_sector_leaves_prefix() {
    for seed in 0..300 {
        sim(torn_write(seed));
    }
}

#[test]
fn bit_flip_in_durable_data_is_reported_with_offset() {
    sim(async {
        let disk = written(8, BODY).await;
        for at in 0..start_of(8) {
            let corrupted = disk.fork();
            corrupted.tamper(FIRST, |bytes| bytes[at] ^= 1 << (at % 8));
            let before = dump(&corrupted);
            let rejected = open_error(&corrupted).await;
            let OpenError::Corrupt { file, offset, .. } = &rejected else {
                panic!("byte {at}: {rejected}");
            };
            let frame = (1..=7).map(start_of).filter(|start| *start <= at).max().unwrap_or(0);
            assert_eq!((file.as_str(), *offset), (FIRST, frame), "byte {at}");
            assert!(
                rejected.to_string().contains("quorate cluster member replace"),
                "the error gives a remedy"
            );
            assert_eq!(dump(&corrupted), before, "byte {at}: nothing is changed");
        }
        for at in start_of(8)..start_of(9) {
            let torn = disk.fork();
            torn.tamper(FIRST, |bytes| bytes[at] ^= 1 << (at % 8));
            let log = open(&torn).await;
            assert_eq!(log.last(A), Some((Index(7), Term(1))), "byte {at}: as if torn");
        }
    });
}

#[test]
fn close_marker_exposes_corruption_in_last_write() {
    sim(async {
        let disk = MemoryDisk::new();
        let log = open(&disk).await;
        append(&log, A, record(1, 1, BODY)).await;
        log.close().await.expect("closed");
        for at in 0..start_of(2) {
            let corrupted = disk.fork();
            corrupted.tamper(FIRST, |bytes| bytes[at] ^= 1);
            assert!(matches!(open_error(&corrupted).await, OpenError::Corrupt { .. }), "byte {at}");
        }
        assert_eq!(indices(&open(&disk).await, A), [1]);
    });
}

#[test]
fn corruption_at_end_of_earlier_segment_is_rejected() {
    sim(async {
        let disk = MemoryDisk::new();
        let log = open(&disk).await;
        // There is one write per segment, so only the next segment records where this one ends.
        let many = (1..=100).map(|index| record(index, 1, BODY)).collect();
        complete::<SimRuntime>(|done| log.append(A, many, done)).await.expect("durable");
        let frames = (4096 - SEGMENT_FRAME_BYTES) / framed_bytes(BODY.len());
        let last = start_of(frames);
        disk.tamper(FIRST, |bytes| bytes[last + HEADER_BYTES] ^= 4);
        let rejected = open_error(&disk.crash()).await;
        assert!(
            matches!(&rejected, OpenError::Corrupt { file, offset, .. } if file == FIRST && *offset == last),
            "{rejected}"
        );
    });
}

#[test]
fn missing_or_truncated_segment_is_rejected() {
    sim(async {
        let disk = MemoryDisk::new();
        let log = open(&disk).await;
        for index in 1..=200 {
            append(&log, A, record(index, 1, BODY)).await;
        }
        let disk = disk.crash();
        let missing = disk.fork();
        missing.remove(&path_of(2)).await.expect("removed");
        let rejected = open_error(&missing).await;
        assert!(
            matches!(&rejected, OpenError::Missing { file } if *file == path_of(2)),
            "{rejected}"
        );
        let missing = disk.fork();
        missing.remove(FIRST).await.expect("removed");
        let rejected = open_error(&missing).await;
        assert!(matches!(&rejected, OpenError::Missing { file } if file == FIRST), "{rejected}");
        let cut = disk.fork();
        cut.tamper(&path_of(2), |bytes| bytes.truncate(3_000));
        let rejected = open_error(&cut).await;
        assert!(matches!(&rejected, OpenError::Corrupt { offset: 3_000, .. }), "{rejected}");
    });
}

#[test]
fn segments_of_other_directory_are_rejected() {
    sim(async {
        let disk = written(3, BODY).await;
        let before = dump(&disk);
        let foreign = LogOptions { directory: DirectoryId([2; 16]), ..options(4096) };
        let rejected = SimLog::open(disk.clone(), foreign, &Faults::none()).await;
        assert!(matches!(rejected, Err(OpenError::Corrupt { offset: 0, .. })));
        assert_eq!(dump(&disk), before);
    });
}

#[test]
fn newer_log_format_is_rejected() {
    sim(async {
        let disk = written(1, BODY).await;
        let framing = Framing::new(DirectoryId([0x1d; 16]), 1);
        let newer = disk.fork();
        newer.tamper(FIRST, |bytes| {
            let body = SegmentBody { format: 3, size: 4096, first: 1, previous_end: 0 };
            let mut out = bytes::BytesMut::new();
            framing.put(&mut out, FrameHeader::of_segment(Kind::Segment, 1), 0, &body.encode());
            bytes[..out.len()].copy_from_slice(&out);
        });
        let rejected = open_error(&newer).await;
        assert!(matches!(rejected, OpenError::Format { found: 3, known: 2, .. }), "{rejected}");
    });
}

#[test]
fn truncation_and_later_appends_survive_crash() {
    sim(async {
        let disk = MemoryDisk::new();
        let log = open(&disk).await;
        for index in 1..=6 {
            append(&log, A, record(index, 1, "old")).await;
        }
        log.truncate_after(A, Index(3), drop).expect("accepted");
        append(&log, A, record(4, 2, "new")).await;
        let disk = disk.crash();
        let log = open(&disk).await;
        let tail = log.read(A, Index(3)..Index(9));
        assert_eq!(tail, [record(3, 1, "old"), record(4, 2, "new")]);
        let truncate = complete::<SimRuntime>(|done| log.truncate_after(A, Index(0), done));
        truncate.await.expect("durable");
        let log = open(&disk.crash()).await;
        assert_eq!((log.last(A), indices(&log, A).len()), (None, 0));
    });
}

#[test]
fn recovery_makes_cached_writes_durable() {
    sim(async {
        let disk = MemoryDisk::new();
        let log = open(&disk).await;
        append(&log, A, record(1, 1, "durable")).await;
        disk.fail_syncs_after(0);
        let failed =
            complete::<SimRuntime>(|done| log.append(A, vec![record(2, 1, "written")], done));
        assert!(failed.await.is_err());
        // The process is killed: the page cache still has the record and a start finds it.
        let disk = disk.kill();
        let log = open(&disk).await;
        assert_eq!(indices(&log, A), [1, 2]);
        // Peers may have seen the record by now, so it must survive a power loss.
        let log = open(&disk.crash()).await;
        assert_eq!(indices(&log, A), [1, 2]);
    });
}

#[test]
fn log_opens_after_crash_in_first_write() {
    sim(async {
        let disk = MemoryDisk::new();
        let log = open(&disk).await;
        disk.fail_syncs_after(0);
        let first = complete::<SimRuntime>(|done| log.append(A, vec![record(1, 1, BODY)], done));
        assert!(first.await.is_err());
        for kept in 0..2 {
            let disk = disk.fork();
            disk.tamper(FIRST, |bytes| bytes[kept * SEGMENT_FRAME_BYTES..][..8].fill(0));
            let log = open(&disk).await;
            assert!(indices(&log, A).is_empty());
            append(&log, A, record(1, 2, BODY)).await;
            assert_eq!(log.last(A), open(&disk.crash()).await.last(A));
        }
    });
}

#[test]
fn durable_position_never_decreases() {
    sim(async {
        let mut disk = MemoryDisk::new();
        let mut before = 0;
        for boot in 1..=8 {
            let log = open(&disk).await;
            assert!(log.counts().position >= before, "position decreased in boot {boot}");
            before = log.counts().position;
            for _ in 0..100 {
                vote(&log, A, "some words that fill a segment of 4 KiB in a while").await;
                assert!(log.counts().position > before);
                before = log.counts().position;
            }
            disk = if boot % 2 == 0 { disk.crash() } else { disk.kill() };
        }
        // A failed write must not advance the position, even if it started a new segment.
        let log = open(&disk).await;
        disk.fail_syncs_after(0);
        while complete::<SimRuntime>(|done| log.save_vote(A, Bytes::from_static(&[7; 900]), done))
            .await
            .is_ok()
        {}
        assert_eq!(log.counts().position, before);
        let disk = disk.crash();
        // Bit rot in the last write looks like tearing, but peers notice the lower position.
        let (segment, end) = (before >> 32, usize::try_from(before & 0xffff_ffff).expect("fits"));
        disk.tamper(&path_of(segment), |bytes| bytes[end - 8] ^= 1);
        assert!(open(&disk).await.counts().position < before);
    });
}
