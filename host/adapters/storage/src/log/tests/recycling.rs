//! Tests of segment recycling: live data survives, dead data stays dead, and the number of segments
//! follows the amount of live data.

use super::frame::{FrameError, Framing};
use super::segments::{number_of, path_of};
use super::*;

fn numbers(disk: &MemoryDisk) -> Vec<u64> {
    let name = |path: &String| number_of(path.strip_prefix("log/")?);
    disk.paths().iter().filter_map(name).collect()
}

/// Advances the clock, because the runtime treats 100,000 polls at one instant as a livelock.
async fn let_time_pass() {
    SimRuntime::sleep(std::time::Duration::from_millis(1)).await;
}

/// Appends 50 entries per round and purges all but the last 40.
async fn busy(log: &SimLog, group: GroupId, rounds: std::ops::RangeInclusive<u64>) {
    for round in rounds {
        for index in (round - 1) * 50 + 1..=round * 50 {
            let text =
                format!("entry {index} {}", "x".repeat(usize::try_from(index % 90).unwrap_or(0)));
            log.append(group, vec![record(index, round, &text)], drop).expect("accepted");
            if index % 10 == 0 {
                vote(log, group, "busy").await;
            }
        }
        log.purge_upto(group, Index(round * 50 - 40), Term(round), drop).expect("accepted");
        let_time_pass().await;
    }
}

#[test]
fn idle_group_survives_hundreds_of_recycled_segments() {
    sim(async {
        let mut disk = MemoryDisk::new();
        let mut log = open(&disk).await;
        vote(&log, B, "idle").await;
        for index in 1..=5 {
            append(&log, B, record(index, 1, &"idle entry ".repeat(20))).await;
        }
        log.purge_upto(B, Index(2), Term(1), drop).expect("accepted");
        log.save_committed(B, Bytes::from_static(b"mark")).expect("accepted");
        let idle = seen(&log, B);
        for stage in 0..6 {
            busy(&log, A, stage * 20 + 1..=stage * 20 + 20).await;
            vote(&log, A, "stage").await;
            let before = seen(&log, A);
            // Alternate between a power loss and a process kill.
            disk = if stage % 2 == 0 { disk.crash() } else { disk.kill() };
            log = open(&disk).await;
            assert_eq!(seen(&log, A), before, "stage {stage}");
            assert_eq!(seen(&log, B), idle, "stage {stage}");
            assert_eq!(log.committed(B), Some(Bytes::from_static(b"mark")), "stage {stage}");
            let numbers = numbers(&disk);
            // About 14 KB are live: 4 segments, doubled, and the slack and free ones.
            assert!(numbers.len() <= 14, "stage {stage}: {numbers:?}");
        }
        let newest = numbers(&disk).last().copied().unwrap_or(0);
        assert!(newest > 150, "only {newest} segments were used");
    });
}

#[test]
fn stale_frames_in_recycled_segment_are_ignored() {
    sim(async {
        let disk = MemoryDisk::new();
        let log = open(&disk).await;
        busy(&log, A, 1..=20).await;
        vote(&log, A, "end").await;
        let before = seen(&log, A);
        let newest = numbers(&disk).last().copied().expect("non-empty");
        let bytes = disk.bytes(&path_of(newest)).expect("exists");
        // Intact frames from the file's previous use remain past the end.
        let stale = (1..newest).filter(|number| {
            let framing = Framing::new(DirectoryId([0x1d; 16]), *number);
            (0..bytes.len()).step_by(8).any(|at| framing.read(&bytes, at).is_ok())
        });
        assert!(stale.count() > 0, "the scenario must recycle");
        let framing = Framing::new(DirectoryId([0x1d; 16]), newest);
        let ours = (0..bytes.len()).step_by(8).filter(|at| framing.read(&bytes, *at).is_ok());
        assert!(ours.count() > 0);
        assert_eq!(framing.read(&bytes, bytes.len() - 8).err(), Some(FrameError::Unreadable));
        let opened = open_with::<SimRuntime>(&disk.crash(), 4096, &Faults::none()).await;
        let (log, recovered) = opened.expect("opens");
        assert_eq!((seen(&log, A), recovered.torn_bytes), (before, 0));
    });
}

#[test]
fn segment_count_follows_live_data() {
    sim(async {
        let disk = MemoryDisk::new();
        let log = open(&disk).await;
        for index in 1..=1_000 {
            log.append(A, vec![record(index, 1, &"x".repeat(200))], drop).expect("accepted");
            if index % 20 == 0 {
                vote(&log, A, "v").await;
                let_time_pass().await;
            }
        }
        let full = numbers(&disk).len();
        assert!((59..=140).contains(&full), "240 KB are live in {full} segments of 4 KiB");
        log.purge_upto(A, Index(990), Term(1), drop).expect("accepted");
        for _ in 0..300 {
            vote(&log, B, "this group fills the segment and is never live twice").await;
        }
        let left = numbers(&disk).len();
        assert!(left <= 8, "{left} segments for 10 entries");
        let disk = disk.crash();
        let log = open(&disk).await;
        assert_eq!(indices(&log, A), (991..=1_000).collect::<Vec<_>>());
        // Recovery knows which segments were deleted, and recycles the remaining ones.
        busy(&log, GroupId(2), 1..=20).await;
        vote(&log, B, "still going").await;
        assert_eq!(indices(&open(&disk.crash()).await, A), (991..=1_000).collect::<Vec<_>>());
    });
}

#[test]
fn truncation_survives_release_of_its_segment() {
    sim(async {
        let disk = MemoryDisk::new();
        let log = open_with::<SimRuntime>(&disk, 1024, &Faults::none()).await.expect("opens").0;
        let long = "x".repeat(150);
        log.append(A, (1..=4).map(|index| record(index, 1, &long)).collect(), drop)
            .expect("accepted");
        log.append(B, (1..=9).map(|index| record(index, 1, &long)).collect(), drop)
            .expect("accepted");
        log.truncate_after(A, Index(2), drop).expect("accepted");
        log.append(B, (10..=13).map(|index| record(index, 1, &long)).collect(), drop)
            .expect("accepted");
        // This frees all segments at once. The file with the truncated entries is kept for
        // recycling, and the file with the truncation is deleted as surplus.
        let purge = complete::<SimRuntime>(|done| log.purge_upto(B, Index(13), Term(1), done));
        purge.await.expect("durable");
        assert!(disk.paths().contains(&path_of(1)), "{:?}", disk.paths());
        assert!(!disk.paths().contains(&path_of(3)), "{:?}", disk.paths());
        let opened = open_with::<SimRuntime>(&disk.kill(), 1024, &Faults::none()).await;
        let log = opened.expect("opens").0;
        assert_eq!(indices(&log, A), [1, 2]);
        // The deleted file does not break the release of later segments.
        busy(&log, GroupId(2), 1..=5).await;
        vote(&log, B, "still going").await;
    });
}

#[test]
fn segments_of_other_size_are_read_then_replaced() {
    sim(async {
        let disk = MemoryDisk::new();
        let log = open(&disk).await;
        busy(&log, A, 1..=5).await;
        vote(&log, B, "kept").await;
        let before = (seen(&log, A), seen(&log, B));
        let disk = disk.crash();
        let opened = open_with::<SimRuntime>(&disk, 8192, &Faults::none()).await;
        let log = opened.expect("opens").0;
        assert_eq!((seen(&log, A), seen(&log, B)), before);
        busy(&log, A, 6..=40).await;
        vote(&log, A, "end").await;
        let sizes = dump(&disk).into_iter().map(|(_, content)| content.len());
        assert_eq!(sizes.filter(|size| *size != 8192).count(), 0, "{:?}", disk.paths());
        let opened = open_with::<SimRuntime>(&disk.crash(), 1024, &Faults::none()).await;
        let log = opened.expect("live data fits").0;
        assert_eq!(seen(&log, B).vote, Some(Bytes::from_static(b"kept")));
    });
}

#[test]
fn segment_size_too_small_for_live_data_is_rejected() {
    sim(async {
        let disk = MemoryDisk::new();
        append(&open(&disk).await, A, record(1, 1, &"x".repeat(3_000))).await;
        let rejected = open_with::<SimRuntime>(&disk.crash(), 1024, &Faults::none()).await;
        let Err(OpenError::SegmentBytes { got: 1024, least }) = rejected else {
            panic!("unexpected result: {rejected:?}");
        };
        let least = u32::try_from(least).expect("fits");
        assert!(body_bytes_max(least) >= 3_000 && body_bytes_max(least - 8) < 3_000);
    });
}
