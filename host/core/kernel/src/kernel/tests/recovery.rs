//! The failure policy's effect on tasks, poison tasks, and the retry and removal of dead letters.

use quorate_ledger::{NodeUp, ShardCommand};
use quorate_policy::failure::Action;
use quorate_types::Retry;
use quorate_types::agent::AgentStatus;
use quorate_types::recovery::TaskSelector;
use quorate_types::view::LeaseView;

use super::*;
use crate::io::WorkFailure;

fn scripted(actions: &[Action]) -> Harness {
    let mut env = Harness::with_agents(&[]);
    env.use_source(FakeSource { plan: Some(actions.to_vec()), ..FakeSource::default() });
    env.reply(apply_policy("failure", "scripted", Plan::default(), false));
    env
}

/// The leases that a worker gets without waiting for any timer.
fn poll(env: &mut Harness, (agent, incarnation): Worker) -> Vec<LeaseView> {
    let id = env.request(Request::Take { agent, incarnation, max: 4, wait_ms: 0, holding: None });
    env.leases_or_cancel(id)
}

fn fail(env: &mut Harness, lease: &LeaseView) {
    assert_eq!(
        env.reply(Request::Fail(lease.task, lease.token, "no".to_owned(), true)),
        Reply::Done
    );
}

fn complete(env: &mut Harness, lease: &LeaseView) {
    env.reply(Request::Complete(lease.task, lease.token, Payload::default()));
}

/// Submits a task, which the worker takes and fails.
fn fail_new(env: &mut Harness, worker: Worker, retry: Retry) -> TaskId {
    let task = env.submit_spec(TaskSpec { retry, ..task("echo") });
    let lease = poll(env, worker).remove(0);
    fail(env, &lease);
    task
}

fn status(env: &mut Harness, (agent, _incarnation): Worker) -> AgentStatus {
    let detail = env.ask(op::agent(agent, Consistency::Stale));
    detail.status
}

#[test]
fn plan_decides_the_delay_within_the_limits_of_the_task() {
    let retry = |after_ms| Action::Retry { after_ms, elsewhere: false };
    let usual = Retry { jitter_ppm: 0, ..Retry::default() };
    let cases = [
        (vec![retry(5_000)], usual.clone(), Some(5_000)),
        (vec![retry(0)], usual.clone(), Some(200)),
        (vec![Action::Requeue], usual.clone(), Some(0)),
        (vec![Action::Wait(700), Action::Requeue], usual.clone(), Some(700)),
        (vec![Action::GiveUp], usual.clone(), None),
        (vec![Action::Requeue], Retry { backoff_ms: 900, ..usual }, Some(900)),
        (vec![Action::Requeue], Retry { attempts_max: 1, ..usual }, None),
    ];
    for (actions, retry, delay_ms) in cases {
        let mut env = scripted(&actions);
        let worker = env.register("echo");
        let task = fail_new(&mut env, worker, retry);
        let decided = env.explain(task).recoveries.remove(0);
        assert_eq!((&*decided.policy, decided.delay_ms), ("scripted", delay_ms), "{actions:?}");
        assert_eq!(Some(decided.epoch), env.ledger().policy("failure").map(|policy| policy.epoch));
        assert_eq!(env.state(task) == TaskState::DeadLetter, delay_ms.is_none(), "{actions:?}");
    }
}

#[test]
fn wait_gives_a_silent_attempt_time_to_finish() {
    let mut env = scripted(&[Action::Wait(3_000), Action::Requeue]);
    let worker = env.register("echo");
    let [_late, lost] = [(); 2].map(|()| env.submit("echo"));
    let late = poll(&mut env, worker).remove(0);
    env.advance(LEASE_TTL + 2 * SECOND);
    complete(&mut env, &late);
    env.advance(2 * SECOND);
    assert_eq!(
        [late.task, lost].map(|task| env.state(task)),
        [TaskState::Completed, TaskState::Retrying]
    );
}

#[test]
fn promote_replaces_a_failing_primary() {
    let mut env = scripted(&[Action::Promote, Action::Requeue]);
    let primary = env.register_as("primary", &["echo"], None);
    let standby = env.register_as("standby", &["echo"], Some("primary"));
    let task = fail_new(&mut env, primary, Retry::default());
    env.advance(SECOND);
    assert_eq!(poll(&mut env, standby)[0].task, task);
}

#[test]
fn isolation_never_takes_away_the_last_agent() {
    let mut env = scripted(&[Action::Isolate(60_000), Action::Requeue]);
    let worker = env.register("echo");
    let task = fail_new(&mut env, worker, Retry::default());
    assert_eq!(poll(&mut env, worker)[0].task, task);
}

#[test]
fn retry_waits_a_while_for_another_agent() {
    for other_frees_a_slot in [true, false] {
        let mut env = Harness::with_agents(&[]);
        let [bad, good] = ["bad", "good"].map(|name| env.register_as(name, &["echo"], None));
        env.submit("echo");
        assert_eq!(poll(&mut env, good).len(), 1);
        let task = fail_new(&mut env, bad, Retry::default());
        env.advance(SECOND);
        assert_eq!(poll(&mut env, bad), [], "the other agent is busy, but alive");
        if !other_frees_a_slot {
            env.advance(3 * SECOND);
        }
        assert_eq!(poll(&mut env, if other_frees_a_slot { good } else { bad })[0].task, task);
    }
}

#[test]
fn breaker_ejects_a_failing_worker_and_probes_close_it() {
    let mut env = Harness::with_agents(&[]);
    let [bad, good] = ["bad", "good"].map(|name| env.register_as(name, &["echo"], None));
    for _attempt in 0..10 {
        fail_new(&mut env, bad, Retry { attempts_max: 1, ..Retry::default() });
    }
    assert_eq!(status(&mut env, bad), AgentStatus::Ejected);
    for _task in 0..10 {
        env.submit("echo");
    }
    for _beat in 0..10 {
        assert_eq!(poll(&mut env, bad), []);
        env.reply(Request::Heartbeat(good.0, good.1, None));
        env.advance(3 * SECOND + Duration::from_millis(10));
    }
    let probes: Vec<_> = (0..5).flat_map(|_poll| poll(&mut env, bad)).collect();
    assert_eq!(probes.len(), 3, "a half-open breaker admits three attempts at once");
    probes.iter().for_each(|probe| complete(&mut env, probe));
    env.advance(SECOND);
    assert_eq!(status(&mut env, bad), AgentStatus::Up);
    assert_eq!(poll(&mut env, bad).len(), 4);
}

#[test]
fn poison_task_backs_off_runs_alone_and_spares_its_neighbours() {
    let mut env = Harness::with_agents(&[]);
    let retry = Retry { attempts_max: 3, backoff_ms: 1_000, jitter_ppm: 0, ..Retry::default() };
    let submission = |nth| Submission {
        counts_lost: true,
        ..Submission::new(TaskSpec { retry: retry.clone(), ..task("echo") }, (1, 1, nth))
    };
    let each = env.ask(op::submit((0..4).map(submission).collect()));
    let mut tasks: Vec<_> = each.into_iter().map(|one| one.expect("accepted").id).collect();
    let (poison, started) = (tasks.remove(1), env.now);
    let (mut worker, mut deliveries) = (env.register("echo"), Vec::new());
    for _step in 0..80 {
        let leases = poll(&mut env, worker);
        if leases.iter().any(|lease| lease.task == poison) {
            deliveries.push((env.now.since(started).as_secs(), leases.len()));
            worker = env.register("echo");
        } else {
            leases.iter().for_each(|lease| complete(&mut env, lease));
        }
        env.advance(Duration::from_millis(100));
    }
    assert_eq!(deliveries, [(0, 4), (1, 4), (3, 1)], "(second, tasks delivered together)");
    assert_eq!(env.state(poison), TaskState::DeadLetter);
    assert!(tasks.iter().all(|task| env.state(*task) == TaskState::Completed));
    assert_eq!(env.explain(poison).recoveries.len(), 3, "the policy decided on each loss");
}

#[test]
fn busy_worker_is_drained_for_a_suspected_task() {
    for finishes in [true, false] {
        let mut env = Harness::with_agents(&[]);
        let (worker, suspect) = (env.register("echo"), env.submit("echo"));
        poll(&mut env, worker);
        let worker = env.register("echo");
        env.advance(SECOND);
        assert_eq!(poll(&mut env, worker).len(), 1);
        let worker = env.register("echo");
        env.submit("echo");
        let running = poll(&mut env, worker).remove(0);
        env.advance(SECOND);
        env.submit("echo");
        for _beat in 0..if finishes { 1 } else { 6 } {
            assert_eq!(poll(&mut env, worker), [], "later tasks do not overtake it");
            env.reply(Request::Heartbeat(worker.0, worker.1, None));
            env.advance(5 * SECOND);
        }
        if finishes {
            complete(&mut env, &running);
        }
        let leased: Vec<_> = (0..2).flat_map(|_poll| poll(&mut env, worker)).collect();
        assert_eq!(leased[0].task, suspect);
        assert_eq!(leased.len(), if finishes { 1 } else { 2 }, "a shared agent isolates nothing");
    }
}

#[test]
fn attempt_lost_with_a_node_never_counts() {
    let mut env = Harness::with_agents(&["echo"]);
    let spec = TaskSpec { retry: Retry { attempts_max: 1, ..Retry::default() }, ..task("echo") };
    env.reply(Request::Submit(vec![Submission {
        counts_lost: true,
        ..Submission::new(spec, (1, 1, 1))
    }]));
    env.apply(node_down());
    let [(_work, order)] = &env.work[..] else { panic!("one attempt runs: {:?}", env.work) };
    assert_eq!(order.attempt, 2, "at once, and beyond the limit");
    assert_eq!(env.kernel.failures.counts().overruled, 0, "the default policy is not at fault");
}

#[test]
fn worker_that_leaves_an_unreachable_node_has_not_crashed() {
    let node = NodeId(2);
    let mut env = Harness::with_members(&[], &[NODE, node]);
    env.lead(true);
    let up = NodeUp { node, name: "node-2".to_owned(), api: None, shards: 1, boot: 1 };
    env.apply(SystemCommand::NodeUp(up));
    let node_incarnation = Incarnation(1);
    let spec = AgentSpec { node, node_incarnation, ..worker_spec("outside", &["echo"]) };
    let Outcome::Registered(agent, incarnation) = env.apply(SystemCommand::RegisterAgent(spec))
    else {
        panic!("the worker registers at the other node")
    };
    let spec = TaskSpec { retry: Retry { attempts_max: 1, ..Retry::default() }, ..task("echo") };
    let submission = Submission { counts_lost: true, ..Submission::new(spec, (1, 1, 1)) };
    let task = env.submit_all(vec![submission])[0];
    env.apply(ShardCommand::Assign(vec![assignment(task, (agent, incarnation))]));
    assert_eq!(env.state(task), TaskState::Leased);

    let worker = env.register("echo");
    assert_eq!(poll(&mut env, worker)[0].task, task, "at once, and beyond the limit");
    env.register("echo");
    assert_eq!(env.state(task), TaskState::DeadLetter, "a restart at a healthy node counts");
}

#[test]
fn policy_is_told_why_a_hosted_agents_attempt_failed() {
    let error = WorkFailure::retryable("no".to_owned());
    let crash = WorkFailure { crashed: true, ..error.clone() };
    for (fault, cause) in [(Some(error), "error"), (Some(crash), "crashed"), (None, "timeout")] {
        let mut env = Harness::with_agents(&["echo"]);
        let timeouts = Timeouts { run_ms: Some(1_000), ..Timeouts::default() };
        let retry = Retry { attempts_max: 1, ..Retry::default() };
        let task = env.submit_spec(TaskSpec { timeouts, retry, ..task("echo") });
        if let Some(fault) = fault {
            env.feed(Input::WorkEnded(env.work[0].0, Err(fault)));
        }
        env.advance(2 * SECOND);
        let decisions = env.kernel.failures.cluster().decisions(env.now, 2);
        assert_eq!(decisions.iter().map(|one| &*one.cause).collect::<Vec<_>>(), [cause]);
        assert_eq!(env.state(task), TaskState::DeadLetter, "{cause} counts as a failure");
    }
}

#[test]
fn dead_letter_can_be_retried_and_removed() {
    let mut env = Harness::with_agents(&[]);
    let worker = env.register("echo");
    let task = fail_new(&mut env, worker, Retry { attempts_max: 1, ..Retry::default() });
    env.reply(Request::RetryTasks(TaskSelector::Id(task)));
    let lease = poll(&mut env, worker).remove(0);
    let remove = Request::RemoveTasks(TaskSelector::Id(task));
    assert!(matches!(env.error(remove.clone()), RequestError::Conflict(_)), "it is running");
    complete(&mut env, &lease);
    env.reply(remove);
    assert!(env.ledger().task(task).is_none());
}

#[test]
fn loss_does_not_use_the_last_attempt_unless_the_submitter_set_the_limit() {
    let mut env = Harness::with_agents(&[]);
    let worker = env.register("echo");
    let task = fail_new(&mut env, worker, Retry { attempts_max: 2, ..Retry::default() });
    env.advance(SECOND);
    assert_eq!(poll(&mut env, worker).len(), 1);
    env.register("echo");
    assert_eq!(env.state(task), TaskState::Retrying);
}
