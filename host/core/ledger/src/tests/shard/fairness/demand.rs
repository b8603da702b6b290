//! The demand of queues, compared with the leases that the ledger would grant.

use quorate_types::Index;

use super::*;
use crate::Command;

fn demand(pool: &Pool, queue: &str) -> u64 {
    pool.world.views().queue("default", queue, pool.world.now).demand.expect("always counted")
}

/// Leases a queue's ready tasks in a copy of the ledger for 30 seconds, and counts those that then run.
fn brute_force(pool: &Pool, queue: &str) -> u64 {
    let mut copy = pool.world.ledger.clone();
    let epoch = copy.adopted_epoch(SLOT_BALANCER);
    let records = copy.shard.tasks().records().values();
    let now = pool.world.now;
    let tasks: Vec<_> = records
        .filter(|task| task.spec.queue == queue)
        .filter(|task| task.ready_from(copy.clock_offset()) <= Some(now))
        .map(|task| task.id)
        .collect();

    let mut at = now;
    for index in (1 << 20).. {
        let all = tasks.iter().map(|task| assignment(*task, pool.agent, epoch)).collect();
        let entry = Command::from(ShardCommand::Assign(all)).encode(at);
        copy.apply(Index(index), &entry).expect("a valid entry");

        match copy.shard.fairness().quotas().next_allowance(at) {
            Some(next) if next <= now + 30_000 * MS => at = next,
            Some(_) | None => break,
        }
    }

    tasks.iter().filter_map(|task| copy.shard.task(*task)?.lease()).count() as u64
}

/// Lets time pass, with the sweep that a leader would propose within a further 100 ms.
fn wait(pool: &mut Pool, time: Duration) {
    let world = pool.world.wait(time);
    if world.ledger.next_due().is_some_and(|due| due <= world.now + 100 * MS) {
        world.apply(ShardCommand::Sweep);
    }
}

fn pick(rng: &mut Rng, names: &[&'static str]) -> &'static str {
    names[usize::try_from(rng.below(names.len() as u64)).expect("small")]
}

fn random_step(pool: &mut Pool, rng: &mut Rng, leases: &mut Vec<(TaskId, Token)>) {
    let queue = pick(rng, &["x", "y"]);
    match rng.below(14) {
        0 | 1 => {
            let scope = pick(rng, &["a/*", "b", "*", "x", "", "x a/*", "y *"]);
            let limit = pick(rng, &["running", "rate", "ordered", "none"]);
            pool.set(pick(rng, &["p", "q"]), random_quota(scope, limit));
        }
        2 => {
            let queue = ScopedName::new("default", queue);
            pool.world.apply(ShardCommand::PauseQueue(queue, rng.below(4) == 0));
        }
        3..=6 => {
            let not_before = (rng.below(4) == 0).then(|| pool.world.now + 200 * MS);
            let key = pick(rng, &["", "a/1", "a/2", "b"]);
            pool.world.submit(TaskSpec { not_before, ..in_queue(queue, key) });
        }
        7..=9 => leases.extend(pool.start()),
        10 | 11 => {
            let Some((task, token)) = leases.pop() else { return };
            pool.world.apply(match rng.below(4) {
                0 => complete(task, token, ""),
                1 => fail(task, token, true),
                2 => ShardCommand::Cancel(task),
                _ => spawn_and_wait((task, token), in_queue(queue, "")),
            });
        }
        _ => wait(pool, 70 * MS),
    }
}

#[test]
fn demand_matches_a_brute_force_count_in_random_histories() {
    for seed in 0..crate::tests::sample(8, 300) {
        let mut pool = Pool::new();
        let mut rng = Rng::new(seed.into());
        let mut leases = Vec::new();

        for step in 1..=120 {
            random_step(&mut pool, &mut rng, &mut leases);
            for queue in ["x", "y"] {
                let expected = brute_force(&pool, queue);
                assert_eq!(demand(&pool, queue), expected, "seed {seed}, step {step}, {queue}");
            }
            if step % 30 == 0 {
                pool.world.restart();
            }
        }
    }
}

#[test]
fn demand_follows_a_rate_as_its_burst_refills() {
    for key in [None, some("k")] {
        let mut pool = Pool::new();
        let rate = "1/s".parse().ok();
        pool.set("api", quota(|it| (it.key, it.rate, it.burst) = (key, rate, Some(3))));
        pool.submit(&keyed("k"), 40);
        assert_eq!(demand(&pool, "default"), 33, "the burst, and 30 seconds of the rate");

        while let Some(lease) = pool.start() {
            pool.finish(lease);
        }
        for expected in [30, 31, 32, 33, 33] {
            assert_eq!(demand(&pool, "default"), expected);
            wait(&mut pool, 1_000 * MS);
        }
    }
}

#[test]
fn slow_rate_adds_to_the_demand_30_seconds_before_its_next_start() {
    for key in [None, some("k")] {
        let mut pool = Pool::new();
        pool.set("api", quota(|it| (it.key, it.rate) = (key, "1/m".parse().ok())));
        pool.submit(&keyed("k"), 5);
        let lease = pool.start().expect("the rate is unused");
        pool.finish(lease);

        for (seconds, expected) in [(29, 0), (1, 1), (60, 1)] {
            wait(&mut pool, Duration::from_secs(seconds));
            assert_eq!(demand(&pool, "default"), expected);
            pool.world.restart();
        }
    }
}

#[test]
fn ordered_key_counts_its_head_or_the_children_of_its_head() {
    let mut pool = Pool::new();
    pool.set("line", random_quota("*", "ordered"));
    pool.submit(&in_queue("x", "k"), 3);
    pool.submit(&in_queue("y", "k"), 3);
    assert_eq!(["x", "y"].map(|queue| demand(&pool, queue)), [1, 0]);

    let parent = pool.start().expect("the head");
    assert_eq!(["x", "y"].map(|queue| demand(&pool, queue)), [1, 0]);

    pool.world.apply(spawn_and_wait(parent, in_queue("y", "")));
    assert_eq!(["x", "y"].map(|queue| demand(&pool, queue)), [0, 1]);
}
