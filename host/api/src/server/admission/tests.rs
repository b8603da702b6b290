//! The gates in front of a model of a node, on virtual time.

use std::sync::atomic::{AtomicBool, Ordering};

use tokio::task::JoinSet;

use super::*;

const DEADLINE_MS: u64 = 10_000;
const TICK: Duration = Duration::from_millis(10);
const TICKS_PER_SECOND: usize = 100;

/// A node that serves its requests in order, so many per tick.
struct Node {
    admission: Admission,
    turns: Semaphore,
}

impl Node {
    fn start(per_tick: usize, stall: Duration) -> Arc<Self> {
        let node = Arc::new(Self { admission: Admission::new(), turns: Semaphore::new(0) });
        let serving = Arc::clone(&node);
        tokio::spawn(async move {
            sleep(stall).await;
            loop {
                sleep(TICK).await;
                serving.turns.add_permits(per_tick);
                serving.turns.forget_permits(per_tick);
            }
        });
        node
    }

    async fn serve(&self) {
        self.turns.acquire().await.expect("never closed").forget();
    }

    /// Returns the time at which the submission was committed, or `None` if it was refused.
    async fn submit(self: Arc<Self>, bytes: usize) -> Option<Instant> {
        let _permit = self.admission.admit(NewWork::Submission, bytes, DEADLINE_MS).await.ok()?;
        self.serve().await;
        Some(Instant::now())
    }

    /// Starts submissions at a fixed rate, without waiting for their answers.
    async fn offer(self: &Arc<Self>, per_tick: usize, seconds: usize) -> JoinSet<Option<Instant>> {
        let mut requests = JoinSet::new();
        for _tick in 0..seconds * TICKS_PER_SECOND {
            for _request in 0..per_tick {
                requests.spawn(Arc::clone(self).submit(256));
            }
            sleep(TICK).await;
        }
        requests
    }

    fn assert_empty(&self) {
        let state = self.admission.submissions.state.lock();
        assert_eq!((state.tasks, state.units, state.waiting_units), (0, 0, 0));
        assert!(state.long_queue.is_none());
    }
}

#[tokio::test(start_paused = true)]
async fn fivefold_load_keeps_goodput_and_a_short_queue() {
    let (node, started) = (Node::start(20, Duration::ZERO), Instant::now());
    let mut requests = node.offer(100, 11).await.join_all().await;
    let served = requests.iter().flatten();
    let served = served.filter(|at| **at <= started + Duration::from_secs(11)).count();
    assert!(served >= 11 * 1_950, "{served} of a possible 22,000");
    requests.retain(Option::is_none);
    assert!(requests.len() > 80_000, "{} were refused", requests.len());
    assert!(started.elapsed() < Duration::from_secs(12), "no long queue was left");
    node.assert_empty();
    let after = node.offer(19, 2).await.join_all().await;
    assert!(after.iter().all(Option::is_some), "refusals end with the overload");
}

#[tokio::test(start_paused = true)]
async fn burst_is_never_refused() {
    let node = Node::start(20, Duration::ZERO);
    let burst: JoinSet<_> = (0..12_000).map(|_| Arc::clone(&node).submit(256)).collect();
    assert!(burst.join_all().await.iter().all(Option::is_some));
    node.assert_empty();
}

#[tokio::test(start_paused = true)]
async fn stalled_disk_is_not_overload() {
    let node = Node::start(100, Duration::from_secs(5));
    assert!(node.offer(20, 8).await.join_all().await.iter().all(Option::is_some));
}

#[tokio::test(start_paused = true)]
async fn few_clients_with_large_batches_only_wait() {
    let node = Node::start(1, Duration::ZERO);
    let client = |_| {
        let node = Arc::clone(&node);
        async move {
            for _batch in 0..5 {
                Arc::clone(&node).submit(400 << 10).await.expect("admitted");
            }
        }
    };
    (0..200).map(client).collect::<JoinSet<_>>().join_all().await;
    node.assert_empty();
}

#[tokio::test(start_paused = true)]
async fn admitted_batches_meet_their_deadline_behind_a_slow_leader() {
    // The leader takes 2,000 tasks per second, and the clients send five times as many. Their bodies
    // are small, and too few wait to make a long queue.
    let (admission, leader) = (Arc::new(Admission::new()), Arc::new(Semaphore::new(1)));
    let (mut requests, started) = (JoinSet::new(), Instant::now());
    for _batch in 0..400 {
        let (admission, leader) = (Arc::clone(&admission), Arc::clone(&leader));
        requests.spawn(async move {
            let sent = Instant::now();
            let admitted = admission.admit(NewWork::Submission, 16 << 10, DEADLINE_MS).await;
            let Ok(mut permit) = admitted else { return (sent, sent.elapsed(), false) };
            permit.count_tasks(500);
            let _turn = leader.acquire().await.expect("never closed");
            sleep(Duration::from_millis(250)).await;
            (sent, sent.elapsed(), true)
        });
        sleep(Duration::from_millis(50)).await;
    }
    let answers = requests.join_all().await;
    assert!(answers.iter().all(|(_sent, took, _)| *took <= Duration::from_millis(8_000)));
    assert!(answers.iter().filter(|(.., is_accepted)| *is_accepted).count() >= 80);
    let mut late = answers.iter().filter(|(sent, ..)| *sent > started + Duration::from_secs(10));
    assert!(late.all(|(_sent, took, _)| took.as_millis() <= 1_000), "overload is recognised");
}

#[tokio::test(start_paused = true)]
async fn wait_ends_before_the_deadline_and_counts_against_it() {
    let admission = Admission::new();
    let admit = || admission.admit(NewWork::KeyWrite, 4 << 20, 1_000);
    let mut held = Vec::new();
    for _request in 0..16 {
        held.push(admit().await.expect("admitted"));
    }
    admission.admit(NewWork::Submission, 0, 1).await.expect("the other gate is open");
    let started = Instant::now();
    assert!(matches!(admit().await, Err(RequestError::Busy { retry_after_ms: 1_000, .. })));
    assert_eq!(started.elapsed(), Duration::from_millis(750));
    let release = async {
        sleep(Duration::from_millis(300)).await;
        held.pop();
    };
    let (permit, ()) = tokio::join!(admit(), release);
    assert_eq!(permit.expect("admitted").time_left_ms(1_000), 700);
}

#[tokio::test(start_paused = true)]
async fn memory_is_bounded_and_abandoned_requests_free_it() {
    let node = Node::start(0, Duration::ZERO);
    let mut requests: JoinSet<_> = (0..100).map(|_| Arc::clone(&node).submit(4 << 20)).collect();
    sleep(TICK).await;
    // 16 are in flight, and 63 fit into the queue.
    assert_eq!(std::iter::from_fn(|| requests.try_join_next()).count(), 21);
    requests.shutdown().await;
    node.assert_empty();

    let admit_call = || node.admission.admit_call(1 << 20).ok();
    let mut calls: Vec<_> = std::iter::from_fn(admit_call).take(1_000).collect();
    assert_eq!(calls.len(), 504);
    calls.pop();
    assert!(admit_call().is_some());
}

/// A key write that is never answered, to a shard whose state is `has_leader`.
async fn stuck_write(admission: Arc<Admission>, has_leader: Arc<AtomicBool>) {
    let Ok(mut permit) = admission.admit(NewWork::KeyWrite, 0, DEADLINE_MS).await else { return };
    let lacks_leader = || !has_leader.load(Ordering::Relaxed);
    let send = |_left_ms| std::future::pending::<Result<(), RequestError>>();
    admission.run(&mut permit, DEADLINE_MS, lacks_leader, send).await.ok();
}

fn units_at(gate: &Gate) -> (usize, usize) {
    let state = gate.state.lock();
    (state.units, state.waiting_units)
}

#[tokio::test(start_paused = true)]
async fn writes_that_lose_their_leader_free_their_places_within_bounded_memory() {
    let admission = Arc::new(Admission::new());
    let has_leader = Arc::new(AtomicBool::new(true));
    let write = |_| stuck_write(Arc::clone(&admission), Arc::clone(&has_leader));
    let mut writes: JoinSet<_> = (0..20_000).map(write).collect();
    sleep(TICK).await;
    assert_eq!(units_at(&admission.key_writes), (UNITS_MAX, 20_000 - UNITS_MAX));

    has_leader.store(false, Ordering::Relaxed);
    sleep(LEADER_CHECK_INTERVAL).await;
    assert_eq!(units_at(&admission.key_writes), (0, 0));
    let (in_flight, waiting) = units_at(&admission.no_leader);
    assert!(in_flight <= SIDE_UNITS_MAX, "{in_flight}");
    assert_eq!(waiting, SIDE_WAITING_UNITS_MAX);

    writes.shutdown().await;
    assert_eq!(units_at(&admission.no_leader), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn write_leaves_the_side_gate_once_its_own_shard_has_a_leader() {
    let admission = Arc::new(Admission::new());
    let write = |_| stuck_write(Arc::clone(&admission), Arc::default());
    let _to_dead_shard: JoinSet<_> = (0..2 * UNITS_MAX).map(write).collect();
    sleep(TICK).await;

    let elected_at = Instant::now() + 4 * LEADER_CHECK_INTERVAL;
    let lacks_leader = || Instant::now() < elected_at;
    let send = |left_ms| std::future::ready(Ok(left_ms));
    let mut permit = admission.admit(NewWork::KeyWrite, 0, DEADLINE_MS).await.expect("admitted");
    let left_ms = admission.run(&mut permit, DEADLINE_MS, lacks_leader, send).await;

    assert_eq!(left_ms.expect("sent"), DEADLINE_MS - 1_000);
}

/// Takes all units of the submissions' gate.
async fn fill(admission: &Admission) -> Vec<Permit> {
    let mut permits = Vec::new();
    for _unit in 0..UNITS_MAX {
        permits.push(admission.admit(NewWork::Submission, 0, DEADLINE_MS).await.expect("a place"));
    }
    permits
}

#[tokio::test(start_paused = true)]
async fn batch_waits_only_once_for_a_full_gate_of_blobs() {
    let admission = Admission::new();
    let mut fetching = fill(&admission).await;
    for permit in &mut fetching {
        admission.admit_to_blobs(permit, DEADLINE_MS).await.expect("a place");
    }

    let mut batch = admission.admit(NewWork::Submission, 0, DEADLINE_MS).await.expect("a place");
    for _task in 0..10 {
        admission.admit_to_blobs(&mut batch, DEADLINE_MS).await.expect_err("a full gate");
    }
    assert_eq!(batch.time_left_ms(DEADLINE_MS), DEADLINE_MS / 4);
}

#[tokio::test(start_paused = true)]
async fn submission_returns_from_its_blobs_ahead_of_new_ones() {
    let admission = Admission::new();
    let mut early = admission.admit(NewWork::Submission, 0, DEADLINE_MS).await.expect("a place");
    admission.admit_to_blobs(&mut early, DEADLINE_MS).await.expect("a place");
    let mut running = fill(&admission).await;

    let (late, returned, ()) = tokio::join!(
        biased;
        admission.admit(NewWork::Submission, 0, DEADLINE_MS),
        admission.run(&mut early, DEADLINE_MS, || false, |_left_ms| async { Ok(()) }),
        async { drop(running.pop()) },
    );
    assert_eq!(returned, Ok(()));
    assert!(late.is_err(), "only one place was freed");
}
