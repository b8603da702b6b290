//! Workers that name the queues they serve.

use quorate_types::agent::AgentOptions;

use super::*;

fn worker(env: &mut Harness, name: &str, queues: &[&str]) -> Worker {
    let queues = queues.iter().map(|name| (*name).to_owned()).collect();
    let options = AgentOptions { queues, ..AgentOptions::default() };
    let registration = Registration { options, ..worker_spec(name, &["work"]).into() };
    env.ask(op::register_with_options(registration))
}

/// Submits tasks of these queues and priorities in one request.
fn submit(env: &mut Harness, tasks: &[(&str, u8)]) -> Vec<TaskId> {
    let batch = (0..).zip(tasks).map(|(nth, &(queue, priority))| {
        let spec = TaskSpec { queue: queue.to_owned(), priority, ..task("work") };
        Submission::new(spec, (2, env.last_id, nth))
    });
    env.submit_all(batch.collect())
}

fn next(env: &mut Harness, worker: Worker) -> Option<TaskId> {
    let poll = env.take(worker, 0);
    env.advance(Duration::from_millis(20));
    env.leases(poll).pop().map(|grant| grant.lease.task)
}

#[test]
fn named_queues_are_served_in_order_behind_a_backlog_of_others() {
    for shards in [1, 2] {
        let mut env = Harness::with_shards(shards);
        let backlog = submit(&mut env, &[("unserved", 9); 1_000]);
        let tasks = [("a", 1), ("b", 1), ("b", 5)].map(|task| {
            env.advance(Duration::from_millis(1));
            submit(&mut env, &[task])[0]
        });
        let named = worker(&mut env, "named", &["a", "b"]);
        let taken = [(); 4].map(|()| next(&mut env, named));
        assert_eq!(taken, [Some(tasks[2]), Some(tasks[0]), Some(tasks[1]), None]);
        let waits = env.explain(backlog[0]).history.waits.expect("a reason");
        assert!(waits.contains("serves queue `unserved`"), "{waits}");

        let general = worker(&mut env, "general", &[]);
        assert!(next(&mut env, general).is_some_and(|task| backlog.contains(&task)));
    }
}

#[test]
fn task_of_a_named_queue_goes_to_one_worker_of_either_kind() {
    let mut env = Harness::with_shards(1);
    let workers = [worker(&mut env, "named", &["a"]), worker(&mut env, "general", &[])];
    let idle = worker(&mut env, "idle", &["b"]);
    let polls = [workers[0], workers[1], idle].map(|worker| env.take(worker, 1_000));
    let tasks = submit(&mut env, &[("a", 0); 3]);
    let mut taken = [0, 1].map(|at| env.leases(polls[at])[0].lease.task);
    taken.sort_unstable();
    assert_eq!(taken, [tasks[0], tasks[1]]);
    assert_eq!((env.state(tasks[2]), env.response(polls[2])), (TaskState::Queued, None));

    // A registration replaces the queues.
    let moved = worker(&mut env, "idle", &["a"]);
    assert_eq!(next(&mut env, moved), Some(tasks[2]));
}
