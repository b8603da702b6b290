//! The capacity that a worker keeps after it has crashed.

use quorate_types::Retry;
use quorate_types::view::LeaseView;

use super::*;

/// Registers a worker with 100 slots. A second registration counts as a crash.
fn start(env: &mut Harness) -> Worker {
    let spec = AgentSpec { slots: 100, ..worker_spec("big", &["echo"]) };
    env.ask(op::register_with_options(spec.into()))
}

/// Sends a heartbeat, and polls for a second.
fn poll(env: &mut Harness, (agent, incarnation): Worker) -> Vec<LeaseView> {
    env.reply(Request::Heartbeat(agent, incarnation, None));
    let id = env.request(Request::Take { agent, incarnation, max: 100, wait_ms: 0, holding: None });
    env.advance(SECOND);
    env.leases_or_cancel(id)
}

/// Lets a worker crash with all waiting tasks. Returns its next incarnation, after their backoff.
fn crash(env: &mut Harness, times: usize) -> Worker {
    let mut worker = start(env);
    for _crash in 0..times {
        assert!(!poll(env, worker).is_empty());
        worker = start(env);
        env.advance(SECOND);
    }
    worker
}

/// The seconds that pass until the worker has got so many leases.
fn seconds_to_lease(env: &mut Harness, worker: Worker, count: usize) -> u32 {
    let mut leased = 0;
    let is_last = |_second: &u32| {
        leased += poll(env, worker).len();
        leased >= count
    };
    (0..120).find(is_last).expect("the tasks start")
}

fn waits(env: &mut Harness, task: TaskId) -> String {
    env.explain(task).history.waits.expect("the task waits")
}

#[test]
fn child_of_a_retried_task_runs_beside_it_after_one_crash() {
    let mut env = Harness::with_agents(&[]);
    let parent = env.submit("echo");
    let worker = crash(&mut env, 1);
    assert_eq!(poll(&mut env, worker)[0].task, parent);
    let child = env.submit("echo");
    assert_eq!(poll(&mut env, worker).first().map(|lease| lease.task), Some(child));
}

#[test]
fn one_crash_with_many_tasks_does_not_eject_the_worker() {
    let mut env = Harness::with_agents(&[]);
    env.register_as("other", &["echo"], None);
    for _task in 0..100 {
        env.submit("echo");
    }
    let worker = crash(&mut env, 1);
    assert_eq!(env.kernel.failures.counts().breakers_opened, 0);
    assert_eq!(poll(&mut env, worker).len(), 100);
    start(&mut env);
    assert_eq!(env.kernel.failures.counts().breakers_opened, 1, "a second crash does");
}

#[test]
fn isolation_ends_in_time_and_is_named_as_the_blocker() {
    let mut env = Harness::with_agents(&[]);
    let parent = env.submit("echo");
    let worker = crash(&mut env, 2);
    assert_eq!(poll(&mut env, worker)[0].task, parent);
    let child = env.submit("echo");
    let why = waits(&mut env, child);
    assert!(why.contains(&format!("agent {} runs task {parent} alone", worker.0)), "{why}");
    assert!((28..=30).contains(&seconds_to_lease(&mut env, worker, 1)));
}

#[test]
fn many_suspects_share_one_period_of_isolation() {
    let mut env = Harness::with_agents(&[]);
    for _task in 0..100 {
        env.submit("echo");
    }
    let worker = crash(&mut env, 2);
    assert!((28..=31).contains(&seconds_to_lease(&mut env, worker, 100)));
}

#[test]
fn task_behind_a_suspect_names_the_agent_that_drains_for_it() {
    let mut env = Harness::with_agents(&[]);
    let suspect = env.submit("echo");
    let worker = crash(&mut env, 1);
    assert_eq!(poll(&mut env, worker).len(), 1);
    let worker = start(&mut env);
    env.submit("echo");
    assert_eq!(poll(&mut env, worker).len(), 1, "the suspect still backs off");
    assert!(
        waits(&mut env, suspect).contains("with no other task"),
        "no entry followed the backoff"
    );
    let later = env.submit("echo");
    assert_eq!(poll(&mut env, worker), []);
    let why = waits(&mut env, later);
    assert!(why.contains(&format!("until task {suspect} can run alone")), "{why}");
}

#[test]
fn only_a_task_that_ran_alone_is_dead_lettered_for_a_crash() {
    let mut env = Harness::with_agents(&[]);
    let spec = TaskSpec { retry: Retry { attempts_max: 1, ..Retry::default() }, ..task("echo") };
    let one = |nth| Submission { counts_lost: true, ..Submission::new(spec.clone(), (1, 1, nth)) };
    env.reply(Request::Submit((0..3).map(one).collect()));
    let worker = crash(&mut env, 2);
    let [poison] = &poll(&mut env, worker)[..] else { panic!("one task runs alone") };
    let worker = start(&mut env);
    assert_eq!(env.state(poison.task), TaskState::DeadLetter);
    for _neighbour in 0..2 {
        let lease = poll(&mut env, worker).remove(0);
        env.reply(Request::Complete(lease.task, lease.token, Payload::default()));
    }
}
