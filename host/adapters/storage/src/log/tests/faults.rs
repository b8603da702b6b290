//! Tests that each injected bug loses data, and that the same scenario loses none without it.

use super::*;

fn crash_on_ack(disk: &MemoryDisk) -> (Arc<Mutex<Option<MemoryDisk>>>, Done) {
    let crashed = Arc::new(Mutex::new(None));
    let (disk, slot) = (disk.clone(), Arc::clone(&crashed));
    let done = move |result: Result<(), _>| {
        assert!(result.is_ok(), "acknowledged");
        *slot.lock() = Some(disk.crash());
    };
    (crashed, Box::new(done))
}

/// Returns the state that survives a power loss at the moment when `submit` is acknowledged.
fn left_after(faults: &Faults, submit: impl FnOnce(&SimLog, Done)) -> (Seen, Seen) {
    sim(async {
        let disk = MemoryDisk::new();
        vote(&open(&disk).await, B, "before").await;
        let disk = disk.crash();
        let log = open_with(&disk, 4096, faults).await.expect("opens").0;
        let (crashed, done) = crash_on_ack(&disk);
        submit(&log, done);
        // Returns once the writer has hit the crashed disk or has nothing left to write.
        drop(log.close().await);
        let disk = crashed.lock().take().expect("acknowledged");
        let log = open(&disk).await;
        (seen(&log, A), seen(&log, B))
    })
}

#[test]
fn vote_acked_early_is_lost_on_power_loss() {
    let submit = |log: &SimLog, done| {
        log.save_vote(B, Bytes::from_static(b"after"), done).expect("accepted");
    };
    let (_, valid) = left_after(&Faults::none(), submit);
    assert_eq!(valid.vote, Some(Bytes::from_static(b"after")));
    let faults = Faults::none().with(|bugs| bugs.vote_acked_early = true);
    let (_, lost) = left_after(&faults, submit);
    assert_eq!(lost.vote, Some(Bytes::from_static(b"before")), "the injected bug loses the write");
}

#[test]
fn append_acked_early_is_lost_on_power_loss() {
    let submit = |log: &SimLog, done| {
        log.append(A, vec![record(1, 1, "x")], done).expect("accepted");
    };
    let (valid, _) = left_after(&Faults::none(), submit);
    assert_eq!(valid.entries, [record(1, 1, "x")]);
    let faults = Faults::none().with(|bugs| bugs.append_acked_early = true);
    let (lost, kept) = left_after(&faults, submit);
    assert!(lost.entries.is_empty(), "the injected bug loses the write");
    assert!(kept.vote.is_some(), "votes are unaffected");
}

#[test]
fn injected_recovery_bug_drops_last_entry() {
    sim(async {
        let disk = MemoryDisk::new();
        let log = open(&disk).await;
        for index in 1..=3 {
            append(&log, A, record(index, 1, "durable")).await;
        }
        let disk = disk.crash();
        let faults = Faults::none().with(|bugs| bugs.recovery_drops_last = true);
        let log: SimLog = open_with(&disk.fork(), 4096, &faults).await.expect("opens").0;
        assert_eq!(indices(&log, A), [1, 2]);
        append(&log, A, record(3, 2, "another")).await;
        assert_eq!(indices(&open(&disk).await, A), [1, 2, 3]);
    });
}
