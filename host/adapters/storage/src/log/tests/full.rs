//! Tests of a full disk: appends are rejected, nothing is lost, votes continue, and the log resumes
//! when space is freed.

use std::time::Duration;

use super::segments::SPARE;
use super::*;

const SEGMENT_BYTES: u32 = 16 << 10;

async fn reopen(disk: &MemoryDisk) -> SimLog {
    open_sized(disk, SEGMENT_BYTES).await
}

/// Appends until the log reports a full disk. Returns the last accepted index.
async fn append_until_refused(log: &SimLog) -> u64 {
    for index in log.last(A).map_or(0, |(last, _)| last.0) + 1.. {
        let (sender, receiver) = <<SimRuntime as AsyncRuntime>::Oneshot as Oneshot>::channel();
        let done = move |result: Result<(), Arc<LogError>>| {
            drop(openraft_rt::OneshotSender::send(sender, result));
        };
        match log.append(A, vec![record(index, 1, &"x".repeat(300))], done) {
            Ok(()) => receiver.await.expect("completed").expect("durable"),
            Err(SubmitError::Full { .. }) => return index - 1,
            Err(error) => panic!("unexpected error: {error}"),
        }
    }
    unreachable!("a full disk eventually rejects appends")
}

#[test]
fn full_disk_rejects_appends_accepts_votes_and_recovers() {
    sim(async {
        let disk = MemoryDisk::new();
        let log = reopen(&disk).await;
        append(&log, A, record(1, 1, "before")).await;
        disk.fill_after(1_000);
        let last = append_until_refused(&log).await;
        assert!((34..=37).contains(&last), "three quarters of a segment serve appends: {last}");
        assert!(log.is_full());
        assert_eq!(log.last(A), Some((Index(last), Term(1))), "a rejected append is invisible");
        for _ in 0..30 {
            vote(&log, A, "a vote on a full disk").await;
        }
        log.save_committed(A, Bytes::from_static(b"mark")).expect("accepted");
        let truncate = complete::<SimRuntime>(|done| log.truncate_after(A, Index(last - 1), done));
        truncate.await.expect("done");

        disk.free_up();
        log.wait_for_capacity(&[record(last, 2, "after")]).await;
        assert!(!log.is_full(), "the log retries on its own");
        append(&log, A, record(last, 2, "after")).await;
        let log = reopen(&disk.crash()).await;
        assert_eq!(log.last(A), Some((Index(last), Term(2))));
        assert_eq!(indices(&log, A), (1..=last).collect::<Vec<_>>());
        assert_eq!(log.vote(A), Some(Bytes::from_static(b"a vote on a full disk")));
    });
}

#[test]
fn full_disk_recycles_purged_segments() {
    sim(async {
        let disk = MemoryDisk::new();
        let log = reopen(&disk).await;
        disk.fill_after(100_000);
        let last = append_until_refused(&log).await;
        assert!(log.is_full());
        let purge =
            complete::<SimRuntime>(|done| log.purge_upto(A, Index(last - 1), Term(1), done));
        purge.await.expect("done");
        let next = record(last + 1, 1, "after");
        let capacity = log.wait_for_capacity(std::slice::from_ref(&next));
        SimRuntime::timeout(Duration::from_secs(5), capacity).await.expect("recycling frees space");
        append(&log, A, next).await;
        assert!(!log.is_full());
        assert_eq!(indices(&reopen(&disk.crash()).await, A), [last, last + 1]);
    });
}

#[test]
fn relocation_preserves_vote_reserve_on_full_disk() {
    sim(async {
        let disk = MemoryDisk::new();
        let log = reopen(&disk).await;
        for index in 1..=14 {
            append(&log, B, record(index, 1, &"x".repeat(900))).await;
        }
        disk.fill_after(100_000);
        let last = append_until_refused(&log).await;
        let purge = complete::<SimRuntime>(|done| log.purge_upto(A, Index(last), Term(1), done));
        purge.await.expect("done");
        for _ in 0..50 {
            let voting = SimRuntime::timeout(Duration::from_secs(1), vote(&log, A, "a vote"));
            voting.await.expect("the vote fits the reserve");
        }
        let log = reopen(&disk.crash()).await;
        assert_eq!(indices(&log, B), (1..=14).collect::<Vec<_>>());
        assert_eq!(log.vote(A), Some(Bytes::from_static(b"a vote")));
    });
}

#[test]
fn large_append_waits_for_capacity() {
    sim(async {
        let disk = MemoryDisk::new();
        let log = reopen(&disk).await;
        disk.fill_after(1_000);
        let last = append_until_refused(&log).await;
        let next = record(last + 1, 1, &"x".repeat(4_000));
        let capacity = log.wait_for_capacity(std::slice::from_ref(&next));
        let waited = SimRuntime::timeout(Duration::from_secs(5), capacity).await;
        assert!(waited.is_err(), "the record does not fit");
        disk.free_up();
        log.wait_for_capacity(std::slice::from_ref(&next)).await;
        append(&log, A, next).await;
    });
}

#[test]
fn log_reopens_and_recovers_on_full_disk() {
    sim(async {
        let disk = MemoryDisk::new();
        disk.fill_after(20_000);
        let last = append_until_refused(&reopen(&disk).await).await;
        let disk = disk.crash();
        disk.fill_after(100);
        let log = reopen(&disk).await;
        let more = append_until_refused(&log).await;
        assert!(more <= last + 3, "full disk detected late: {more} after {last}");
        vote(&log, A, "still").await;
        disk.free_up();
        log.wait_for_capacity(&[record(more + 1, 2, "after")]).await;
        append(&log, A, record(more + 1, 2, "after")).await;
        assert_eq!(reopen(&disk.crash()).await.last(A), Some((Index(more + 1), Term(2))));
    });
}

#[test]
fn accepted_operations_complete_once_space_is_freed() {
    sim(async {
        let disk = MemoryDisk::new();
        let log = reopen(&disk).await;
        disk.fill_after(0);
        let completions = Arc::new(Mutex::new(Vec::new()));
        for index in 1..=60 {
            let completions = Arc::clone(&completions);
            let done = move |result: Result<(), _>| {
                completions.lock().push((index, result.is_ok()));
            };
            log.append(A, vec![record(index, 1, &"x".repeat(900))], done).expect("accepted");
        }
        SimRuntime::sleep(Duration::from_secs(5)).await;
        assert!(log.is_full() && completions.lock().is_empty(), "one batch, not yet durable");
        disk.free_up();
        vote(&log, A, "behind them all").await;
        let expected: Vec<_> = (1..=60).map(|index| (index, true)).collect();
        assert_eq!(*completions.lock(), expected);
        assert!(!log.is_full());
        assert_eq!(indices(&reopen(&disk.crash()).await, A).len(), 60);
    });
}

#[test]
fn close_on_full_disk_fails_without_waiting() {
    sim(async {
        let disk = MemoryDisk::new();
        let log = reopen(&disk).await;
        disk.fill_after(0);
        for index in 1..=60 {
            log.append(A, vec![record(index, 1, &"x".repeat(900))], drop).expect("accepted");
        }
        let error = log.close().await.expect_err("the disk is full");
        let LogError::Disk(error) = &*error;
        assert!(error.is_full(), "{error}");
        let log = reopen(&disk.crash()).await;
        let found = indices(&log, A);
        assert_eq!(found, (1..=u64::try_from(found.len()).expect("fits")).collect::<Vec<_>>());
    });
}

#[test]
fn spare_survives_restart_and_its_failed_sync_is_fatal() {
    sim(async {
        let disk = MemoryDisk::new();
        let log = reopen(&disk).await;
        append(&log, A, record(1, 1, &"x".repeat(10_000))).await;
        SimRuntime::sleep(Duration::from_millis(1)).await;
        assert!(disk.paths().contains(&SPARE.to_owned()), "{:?}", disk.paths());
        let disk = disk.crash();
        disk.fill_after(0);
        let log = reopen(&disk).await;
        append(&log, A, record(2, 1, &"x".repeat(10_000))).await;
        assert!(!disk.paths().contains(&SPARE.to_owned()), "the spare was activated");

        let disk = MemoryDisk::new();
        let log = reopen(&disk).await;
        disk.fail_syncs_after(1);
        append(&log, A, record(1, 1, &"x".repeat(10_000))).await;
        SimRuntime::sleep(Duration::from_millis(1)).await;
        let next = complete::<SimRuntime>(|done| log.save_vote(A, Bytes::new(), done)).await;
        assert!(next.is_err(), "a sync failed");
        assert!(matches!(log.save_vote(A, Bytes::new(), drop), Err(SubmitError::Failed(_))));
    });
}

#[test]
fn dropped_log_does_not_wait_for_space() {
    sim(async {
        let disk = MemoryDisk::new();
        let log = reopen(&disk).await;
        disk.fill_after(0);
        let (sender, receiver) = <<SimRuntime as AsyncRuntime>::Oneshot as Oneshot>::channel();
        let done = move |result: Result<(), Arc<LogError>>| {
            drop(openraft_rt::OneshotSender::send(sender, result));
        };
        let much = (1..=60).map(|index| record(index, 1, &"x".repeat(900))).collect();
        log.append(A, much, done).expect("accepted");
        drop(log);
        let result = SimRuntime::timeout(Duration::from_secs(60), receiver).await.expect("in time");
        assert!(result.expect("completed").is_err(), "the disk is full");
    });
}
