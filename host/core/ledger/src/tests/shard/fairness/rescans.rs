//! Changes of a quota that matches more keys than one entry visits.

use super::*;
use crate::limits::SWEEP_MAX;

const KEYS: usize = SWEEP_MAX + 10;

fn key(number: usize) -> String {
    format!("user/{number:04}")
}

/// Each key has one task. They are returned in the order of the keys' names.
fn pool_of_many_keys() -> (Pool, Vec<TaskId>) {
    let mut pool = Pool::new();
    let mut tasks = Vec::new();
    pool.world.repeat(KEYS, |world| tasks.push(world.submit(keyed(&key(tasks.len())))));
    (pool, tasks)
}

fn one_at_a_time(pattern: &str) -> Option<Quota> {
    quota(|it| (it.key, it.running) = (some(pattern), Some(1)))
}

fn counted_tasks(pool: &Pool) -> usize {
    let usage = pool.world.views().quotas(None)[0].usage;
    usize::try_from(usage.running + usage.waiting).expect("small")
}

/// Applies the sweeps that a leader would propose at once, and returns their number.
fn sweep(pool: &mut Pool) -> usize {
    let mut sweeps = 0;
    while pool.world.ledger.next_due().is_some_and(|due| due <= pool.world.now) {
        pool.world.apply(ShardCommand::Sweep);
        sweeps += 1;
    }
    sweeps
}

#[test]
fn change_binds_at_once_and_leaves_further_keys_to_a_sweep() {
    let (mut pool, tasks) = pool_of_many_keys();
    pool.set("users", one_at_a_time("user/*"));
    assert_eq!(counted_tasks(&pool), SWEEP_MAX);

    // The last key that was visited, and the first that was not.
    for number in [SWEEP_MAX - 1, SWEEP_MAX] {
        pool.world.assign(tasks[number], pool.agent);
        let second = pool.world.submit(keyed(&key(number)));
        assert!(pool.is_refused(second));
    }
    pool.world.apply(ShardCommand::Cancel(tasks[KEYS - 1]));

    assert_eq!(sweep(&mut pool), 1);
    assert_eq!(counted_tasks(&pool), KEYS + 1);
    pool.world.restart();

    // Without the quota, both keys may start their second tasks.
    let ready = pool.ready().len();
    pool.set("users", None);
    assert_eq!(sweep(&mut pool), 1);
    assert_eq!(pool.ready().len(), ready + 2);
    pool.world.restart();
}

#[test]
fn rescan_ends_without_a_sweep() {
    let (mut pool, _tasks) = pool_of_many_keys();
    pool.set("users", one_at_a_time("user/*"));

    pool.world.now += std::time::Duration::from_millis(1);
    pool.world.submit(keyed("another"));

    assert_eq!(counted_tasks(&pool), KEYS);
}

#[test]
fn further_changes_before_the_sweeps_count_each_task_once() {
    let (mut pool, _tasks) = pool_of_many_keys();
    for pattern in ["user/*", "*", "user/*", "u*"] {
        pool.set("users", one_at_a_time(pattern));
    }

    assert_eq!(sweep(&mut pool), 3);
    assert_eq!(counted_tasks(&pool), KEYS);
    pool.world.restart();
}
