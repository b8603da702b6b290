//! Tests of an open log: visibility to readers, rejected operations and group commit.

use openraft_rt_tokio::TokioRuntime;

use super::*;

/// Writes, crashes and recovers a small log on any runtime.
async fn round_trip<RT: AsyncRuntime>() {
    let disk = MemoryDisk::new();
    let none = Faults::none();
    let (log, recovered) = open_with::<RT>(&disk, 4096, &none).await.expect("opens");
    assert_eq!(recovered, Recovered::default());
    let records: Vec<_> = (1..=5).map(|index| record(index, 1, "body")).collect();
    log.append(A, records.clone(), drop).expect("accepted");
    assert_eq!(log.read(A, Index(2)..Index(4)), records[1..3], "visible before it is durable");
    assert_eq!((log.last(A), log.last(B)), (Some((Index(5), Term(1))), None));
    log.save_vote(B, Bytes::from_static(b"for b"), drop).expect("accepted");
    log.truncate_after(A, Index(3), drop).expect("accepted");
    log.append(A, vec![record(4, 2, "instead")], drop).expect("accepted");
    log.save_committed(A, Bytes::from_static(b"3")).expect("accepted");
    complete::<RT>(|done| log.purge_upto(A, Index(1), Term(1), done)).await.expect("durable");
    let before = (seen(&log, A), seen(&log, B));
    assert_eq!(before.0.purged, Some((Index(1), Term(1))));
    assert_eq!(
        before.0.entries,
        [record(2, 1, "body"), record(3, 1, "body"), record(4, 2, "instead")]
    );
    drop(log);

    let (log, recovered) = open_with::<RT>(&disk.crash(), 4096, &none).await.expect("opens");
    assert_eq!((seen(&log, A), seen(&log, B)), before);
    assert_eq!(log.committed(A), Some(Bytes::from_static(b"3")));
    let expected = RecoveredGroup {
        vote: None,
        committed: Some(Bytes::from_static(b"3")),
        purged: Some((Index(1), Term(1))),
        last: Some((Index(4), Term(2))),
        entries: 3,
    };
    assert_eq!(recovered.groups.get(&A), Some(&expected));
    assert_eq!(recovered.torn_bytes, 0);
}

#[test]
fn log_round_trips_on_deterministic_runtime() {
    sim(round_trip::<SimRuntime>());
}

#[test]
fn log_round_trips_on_tokio() {
    TokioRuntime::run(round_trip::<TokioRuntime>());
}

#[test]
fn queued_appends_share_one_sync() {
    sim(async {
        let disk = MemoryDisk::new();
        let log = open(&disk).await;
        append(&log, A, record(1, 1, "first")).await;
        let before = disk.syncs();
        for index in 2..=15 {
            log.append(A, vec![record(index, 1, "in a batch")], drop).expect("accepted");
        }
        append(&log, A, record(16, 1, "last")).await;
        assert_eq!(disk.syncs() - before, 1, "fifteen appends");
        append(&log, A, record(17, 1, "alone")).await;
        assert_eq!(disk.syncs() - before, 2, "a lone append is synced immediately");
    });
}

#[test]
fn concurrent_tasks_share_syncs() {
    const TASKS: u32 = 400;
    const ROUNDS: u64 = 5;
    sim(async {
        let disk = MemoryDisk::new();
        let log = open_sized(&disk, 1 << 20).await;
        let before = disk.syncs();
        let task = async |group: u32| {
            for index in 1..=ROUNDS {
                append(&log, GroupId(group), record(index, 1, "x")).await;
            }
        };
        // Not spawned: a sync takes no time here, so a random schedule would decide the batches.
        futures::future::join_all((0..TASKS).map(&task)).await;
        let syncs = disk.syncs() - before;
        assert!((ROUNDS..3 * ROUNDS).contains(&syncs), "{syncs} syncs for 2,000 appends");
        let counts = log.counts();
        assert_eq!(counts.operations, u64::from(TASKS) * ROUNDS);
        assert_eq!((counts.batches, counts.syncs), (syncs, syncs), "one write a batch");
        assert!(counts.batch_operations_max >= 100, "{counts:?}");
        assert!(counts.bytes > counts.operations, "{counts:?}");
    });
}

#[test]
fn completions_come_in_order() {
    sim(async {
        let log = open(&MemoryDisk::new()).await;
        let order = Arc::new(Mutex::new(Vec::new()));
        for index in 1..=9 {
            let order = Arc::clone(&order);
            let done = move |_| order.lock().push(index);
            log.append(A, vec![record(index, 1, "x")], done).expect("accepted");
        }
        vote(&log, B, "last").await;
        assert_eq!(*order.lock(), [1, 2, 3, 4, 5, 6, 7, 8, 9]);
    });
}

#[test]
fn out_of_order_operations_are_rejected() {
    sim(async {
        let log = open(&MemoryDisk::new()).await;
        log.append(A, (5..=9).map(|index| record(index, 1, "x")).collect(), drop)
            .expect("accepted");
        let before = seen(&log, A);
        for wrong in [
            vec![record(9, 2, "again")],
            vec![record(11, 2, "gap")],
            vec![record(10, 2, "sound"), record(12, 2, "gap within")],
        ] {
            let rejected = log.append(A, wrong, drop);
            assert!(matches!(rejected, Err(SubmitError::OutOfOrder { last: Index(9), .. })));
        }
        assert!(log.append(B, vec![record(0, 1, "no such index")], drop).is_err());
        assert_eq!(seen(&log, A), before);
        log.purge_upto(A, Index(7), Term(1), drop).expect("accepted");
        let rejected = log.truncate_after(A, Index(6), drop);
        assert!(matches!(rejected, Err(SubmitError::OutOfOrder { .. })), "the index was purged");
        assert_eq!(indices(&log, A), [8, 9]);
    });
}

#[test]
fn body_size_is_limited_by_segment_size() {
    sim(async {
        let disk = MemoryDisk::new();
        let log = open(&disk).await;
        let limit = body_bytes_max(4096);
        let rejected = log.append(A, vec![record(1, 1, &"x".repeat(limit + 1))], drop);
        assert!(
            matches!(rejected, Err(SubmitError::TooLarge { limit: named, .. }) if named == limit)
        );
        for index in 1..=4 {
            append(&log, A, record(index, 1, &"x".repeat(limit))).await;
        }
        let log = open(&disk.crash()).await;
        assert_eq!(indices(&log, A), [1, 2, 3, 4]);
    });
}

#[test]
fn full_queue_returns_busy_until_drained() {
    sim(async {
        let disk = MemoryDisk::new();
        let log = open_sized(&disk, 16 << 20).await;
        let payload = Bytes::from(vec![0; 4 << 20]);
        let big = |index| {
            let payload = payload.clone();
            vec![Record { index: Index(index), term: Term(1), payload }]
        };
        for index in 1..=16 {
            log.append(A, big(index), drop).expect("64 MiB fit");
        }
        let rejected = log.append(A, big(17), drop);
        assert!(matches!(rejected, Err(SubmitError::Busy { queued: 16, .. })), "{rejected:?}");
        assert_eq!(log.last(A), Some((Index(16), Term(1))), "a rejected append is invisible");
        log.save_vote(A, Bytes::from_static(b"v"), drop).expect("votes bypass the append limit");
        log.wait_for_capacity(&big(17)).await;
        log.append(A, big(17), drop).expect("enough space");
    });
}

#[test]
fn failed_sync_is_fatal() {
    sim(async {
        let disk = MemoryDisk::new();
        let log = open(&disk).await;
        append(&log, A, record(1, 1, "durable")).await;
        disk.fail_syncs_after(0);
        let first = complete::<SimRuntime>(|done| log.append(A, vec![record(2, 1, "lost")], done));
        let failed = first.await.expect_err("the sync fails");
        let LogError::Disk(error) = &*failed;
        assert_eq!(
            (error.operation, error.file.as_str()),
            ("write and sync", "log/00000000000000000001.wal")
        );
        // The disk would now accept a sync, but the log must stay failed.
        disk.fail_syncs_after(100);
        let later = log.append(A, vec![record(3, 1, "too late")], drop);
        assert!(matches!(later, Err(SubmitError::Failed(_))));
        assert!(log.save_vote(A, Bytes::new(), drop).is_err());
        assert!(log.save_committed(A, Bytes::new()).is_err());
        log.wait_for_capacity(&[]).await;
        assert!(log.close().await.is_err());
        let log = open(&disk.crash()).await;
        assert_eq!(indices(&log, A), [1]);
        append(&log, A, record(2, 1, "a new start goes on")).await;
    });
}

#[test]
fn operations_after_failed_batch_also_fail() {
    sim(async {
        let disk = MemoryDisk::new();
        let log = open_sized(&disk, 16 << 20).await;
        disk.fail_syncs_after(0);
        let results = Arc::new(Mutex::new(Vec::new()));
        for index in 1..=3 {
            let results = Arc::clone(&results);
            let done = move |result: Result<(), _>| {
                results.lock().push(result.is_err());
            };
            // Each is a batch of its own.
            let payload = Bytes::from(vec![0; 5 << 20]);
            let big = Record { index: Index(index), term: Term(1), payload };
            log.append(A, vec![big], done).expect("accepted");
        }
        assert!(log.close().await.is_err());
        assert_eq!(*results.lock(), [true; 3]);
    });
}

#[test]
fn committed_mark_is_never_ahead_of_entries() {
    sim(async {
        let disk = MemoryDisk::new();
        let log = open_sized(&disk, 16 << 20).await;
        for index in 1..=2 {
            let payload = Bytes::from(vec![0; 5 << 20]);
            let a_batch_of_its_own = Record { index: Index(index), term: Term(1), payload };
            log.append(A, vec![a_batch_of_its_own], drop).expect("accepted");
        }
        log.save_committed(A, Bytes::from_static(b"2")).expect("accepted");
        disk.fail_syncs_after(1);
        assert!(log.close().await.is_err());
        let log = open_sized(&disk.crash(), 16 << 20).await;
        assert_eq!((indices(&log, A), log.committed(A)), (vec![1], None));
    });
}

#[test]
fn log_rejects_operations_after_writer_panics() {
    sim(async {
        let log = open(&MemoryDisk::new()).await;
        let caller_with_a_bug = |_| panic!("injected panic");
        log.append(A, vec![record(1, 1, "x")], caller_with_a_bug).expect("accepted");
        log.wait_for_capacity(&[]).await;
        SimRuntime::sleep(std::time::Duration::from_millis(1)).await;
        assert!(matches!(log.append(A, vec![record(2, 1, "x")], drop), Err(SubmitError::Closed)));
    });
}

#[test]
fn close_flushes_and_rejects_later_operations() {
    sim(async {
        let disk = MemoryDisk::new();
        let log = open(&disk).await;
        log.append(A, vec![record(1, 1, "x")], drop).expect("accepted");
        log.save_committed(A, Bytes::from_static(b"lazy")).expect("accepted");
        log.close().await.expect("closed");
        assert!(matches!(log.append(A, vec![record(2, 1, "x")], drop), Err(SubmitError::Closed)));
        assert!(matches!(log.save_committed(A, Bytes::new()), Err(SubmitError::Closed)));
        log.close().await.expect("close is idempotent");
        let disk = disk.crash();
        let opened = open_with::<SimRuntime>(&disk, 4096, &Faults::none()).await;
        let (log, recovered) = opened.expect("opens");
        assert!(recovered.sealed, "closed cleanly");
        assert_eq!(indices(&log, A), [1]);
        assert_eq!(log.committed(A), Some(Bytes::from_static(b"lazy")));
        append(&log, A, record(2, 1, "y")).await;
        let opened = open_with::<SimRuntime>(&disk.crash(), 4096, &Faults::none()).await;
        assert!(!opened.expect("opens").1.sealed, "written to after the close");
    });
}

#[test]
fn accepted_operations_are_written_after_last_handle_drops() {
    sim(async {
        let disk = MemoryDisk::new();
        let log = open(&disk).await;
        let receiver = {
            let (sender, receiver) = <<SimRuntime as AsyncRuntime>::Oneshot as Oneshot>::channel();
            let done = move |result| drop(openraft_rt::OneshotSender::send(sender, result));
            log.append(A, vec![record(1, 1, "x")], done).expect("accepted");
            receiver
        };
        drop(log);
        let result: Result<(), Arc<LogError>> = receiver.await.expect("completed");
        result.expect("durable");
        assert_eq!(indices(&open(&disk.crash()).await, A), [1]);
    });
}

#[test]
fn same_seed_writes_same_bytes() {
    let run = || {
        SimRuntime::with_seed(99).block_on(async {
            let disk = MemoryDisk::new();
            let log = open(&disk).await;
            for index in 1..=200 {
                log.append(A, vec![record(index, 1, "some content")], drop).expect("accepted");
                if index % 7 == 0 {
                    vote(&log, B, "again").await;
                }
                if index % 50 == 0 {
                    log.purge_upto(A, Index(index - 10), Term(1), drop).expect("accepted");
                }
            }
            log.close().await.expect("closed");
            dump(&disk)
        })
    };
    assert_eq!(run(), run());
}
