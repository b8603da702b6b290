//! Tests of erasure: purged entries leave every file, and live ones survive a crash at any point.

use super::*;

const SECRET: &str = "a deleted value ";

fn files_with_secret(disk: &MemoryDisk) -> Vec<String> {
    let has_secret = |bytes: &[u8]| bytes.windows(SECRET.len()).any(|it| it == SECRET.as_bytes());
    dump(disk).into_iter().filter(|(_path, bytes)| has_secret(bytes)).map(|it| it.0).collect()
}

/// Leaves purged entries in the active segment, in live ones and in recycled ones.
async fn fill(disk: &MemoryDisk, faults: &Faults) -> SimLog {
    let (log, _recovered) = open_with(disk, 4096, faults).await.expect("opens");
    vote(&log, B, "idle").await;
    for index in 1..=160 {
        append(&log, A, record(index, 1, &SECRET.repeat(10))).await;
        if index % 20 == 0 {
            append(&log, B, record(index / 20, 1, &"kept ".repeat(10))).await;
        }
        if index == 140 || index == 160 {
            log.purge_upto(A, Index(index), Term(1), drop).expect("accepted");
        }
    }
    append(&log, A, record(161, 1, "kept")).await;
    log
}

#[test]
fn purged_entries_leave_every_file() {
    sim(async {
        let disk = MemoryDisk::new();
        let log = fill(&disk, &Faults::none()).await;
        let before = [seen(&log, A), seen(&log, B)];
        assert!(files_with_secret(&disk).len() > 2);

        log.erase_purged().await.expect("erased");

        let disk = disk.crash();
        assert_eq!(files_with_secret(&disk), [""; 0]);
        let log = open(&disk).await;
        assert_eq!([seen(&log, A), seen(&log, B)], before);
    });
}

#[test]
fn recycled_segment_that_is_kept_shows() {
    sim(async {
        let mut faults = Faults::none();
        faults.inject().recycled_segments_kept = true;
        let disk = MemoryDisk::new();
        fill(&disk, &faults).await.erase_purged().await.expect("erased");
        assert!(!files_with_secret(&disk).is_empty());
    });
}

#[test]
fn erasure_that_fails_at_any_sync_loses_nothing_and_can_be_repeated() {
    let finishes = |syncs| {
        sim(async {
            let disk = MemoryDisk::new();
            let log = fill(&disk, &Faults::none()).await;
            let before = [seen(&log, A), seen(&log, B)];
            disk.fail_syncs_after(syncs);
            let has_finished = log.erase_purged().await.is_ok();

            let disk = disk.crash();
            let log = open(&disk).await;
            assert_eq!([seen(&log, A), seen(&log, B)], before, "after {syncs} syncs");
            log.erase_purged().await.expect("erased");
            assert_eq!(files_with_secret(&disk), [""; 0], "after {syncs} syncs");
            has_finished
        })
    };
    assert!((0..100).position(finishes) >= Some(1));
}

#[test]
fn full_disk_refuses_the_erasure_and_keeps_the_log() {
    sim(async {
        let disk = MemoryDisk::new();
        let log = open(&disk).await;
        append(&log, A, record(1, 1, "kept")).await;
        disk.fill_after(0);

        assert!(matches!(log.erase_purged().await, Err(EraseError::Full)));
        vote(&log, A, "still possible").await;
        assert_eq!(indices(&log, A), [1]);
    });
}
