//! Lost attempts, suspected tasks, and the limits on a failure policy's plan.

use std::time::Duration;

use quorate_types::recovery::{Loss, NextAttempt, RecoveryPlan};
use quorate_types::{
    AgentId, Incarnation, PolicyEpoch, Retry, Submission, TaskId, TaskSpec, TaskState, Token,
};

use crate::limits::LOST_MAX;
use crate::tests::fixture::{N1, World, agent, complete, lost_attempt, task, worker};
use crate::{LostAttempt, ReadyTask, ShardCommand};

const HOUR: Duration = Duration::from_secs(3600);
/// After a short backoff, and within the first isolation.
const SOON: Duration = Duration::from_secs(10);

fn with_worker() -> (World, (AgentId, Incarnation)) {
    let mut world = World::with_node();
    let worker = restart_worker(&mut world);
    (world, worker)
}

/// Registers the worker again without deregistering, as after a crash.
fn restart_worker(world: &mut World) -> (AgentId, Incarnation) {
    let worker = world.register(worker("w"));
    world.adopt();
    worker
}

fn retrying(attempts_max: u32, backoff_ms: u64) -> TaskSpec {
    let retry = Retry { attempts_max, backoff_ms, jitter_ppm: 0, ..Retry::default() };
    TaskSpec { retry, ..task(&["work"]) }
}

fn submit_counting(world: &mut World, spec: TaskSpec) -> TaskId {
    let submission =
        Submission { counts_lost: true, ..Submission::new(spec, (9, 9, world.ledger.index().0)) };
    world.try_submit(submission).expect("a valid task").id
}

fn plan(next: NextAttempt) -> RecoveryPlan {
    let (policy, actions) = ("standard".to_owned(), vec![format!("{next:?}")]);
    RecoveryPlan { policy, epoch: PolicyEpoch(2), fallback: false, actions, next, avoid: true }
}

fn lose(task: TaskId, token: Token, loss: Loss, plan: Option<RecoveryPlan>) -> ShardCommand {
    ShardCommand::Lose(vec![LostAttempt { plan, ..lost_attempt(task, token, loss) }])
}

/// The milliseconds until the task may run again, or `None` if it has finished.
fn delay_ms(world: &World, id: TaskId) -> Option<u128> {
    Some(
        world
            .ledger
            .shard
            .task(id)?
            .ready_from(world.ledger.clock_offset())?
            .since(world.now)
            .as_millis(),
    )
}

fn ready(world: &World) -> Vec<ReadyTask> {
    world.ledger.ready_in(&task(&["work"]).requirements(), None, world.now + HOUR).collect()
}

/// Whether each task that is ready soon then waits for an idle agent.
fn alone(world: &World) -> Vec<bool> {
    let ready = world.ledger.ready_in(&task(&["work"]).requirements(), None, world.now + SOON);
    ready.map(|task| task.alone).collect()
}

#[test]
fn task_that_crashes_its_worker_backs_off_and_uses_up_its_attempts() {
    let (mut world, mut worker) = with_worker();
    let poison = submit_counting(&mut world, retrying(3, 1000));
    for expected in [Some(1000), Some(2000), None] {
        world.wait(HOUR).assign(poison, worker);
        worker = restart_worker(&mut world);
        assert_eq!(delay_ms(&world, poison), expected);
        world.restart();
    }
    let dead = world.task(poison);
    assert_eq!((dead.state, dead.attempts), (TaskState::DeadLetter, 3));
    assert!(dead.error.is_some_and(|error| error.starts_with("3 attempts were lost")));
}

#[test]
fn each_cause_of_a_loss_has_its_own_limit() {
    let cases = [
        (Loss::Worker, false, LOST_MAX),
        (Loss::Worker, true, 30),
        (Loss::Timeout, true, 30),
        (Loss::Released, true, LOST_MAX),
        (Loss::Node, true, 50),
    ];
    for (loss, is_explicit, expected) in cases {
        let (mut world, worker) = with_worker();
        let spec = retrying(30, 100);
        let id = if is_explicit { submit_counting(&mut world, spec) } else { world.submit(spec) };
        while !world.state(id).is_final() && world.task(id).attempts < 50 {
            let token = world.wait(HOUR).assign(id, worker);
            world.apply(lose(id, token, loss, None));
            let backs_off = matches!(loss, Loss::Worker | Loss::Timeout);
            assert!(delay_ms(&world, id).is_none_or(|ms| (ms > 0) == backs_off), "{loss:?}");
        }
        assert_eq!(world.task(id).attempts, expected, "{loss:?}");
    }
}

#[test]
fn attempt_lost_with_its_node_is_requeued_at_once() {
    let mut world = World::with_node();
    let first = world.with_agent(&["work"]);
    let id = submit_counting(&mut world, retrying(1, 1000));
    world.assign(id, first);
    // The agent is back before the shard has adopted the end of its node.
    let node_incarnation = world.start(N1, 2);
    world.register(agent("worker", N1, node_incarnation, &["work"]));
    let [ShardCommand::AdoptAgents { agents, .. }] = &world.pending_adoptions()[..] else {
        panic!("no adoption")
    };
    let lost: Vec<_> =
        world.ledger.fenced_by(agents).iter().map(|one| (one.task, one.loss)).collect();
    assert_eq!(lost, [(id, Loss::Node)]);
    world.adopt();
    assert_eq!((world.state(id), ready(&world)[0].alone), (TaskState::Queued, false));
}

#[test]
fn tasks_that_shared_a_lost_worker_survive_and_run_alone_after_a_second_loss() {
    let (mut world, worker) = with_worker();
    let tasks = [(); 3].map(|()| submit_counting(&mut world, retrying(1, 100)));
    let isolated = |world: &World| world.ledger.isolated_on(worker.0);
    for is_alone in [false, true] {
        world.wait(HOUR);
        let tokens = tasks.map(|id| world.assign(id, worker));
        assert_eq!(isolated(&world), None);
        // The leases expire one by one, so the last is the only one left by then.
        for (id, token) in tasks.into_iter().zip(tokens) {
            world.apply(lose(id, token, Loss::Worker, Some(plan(NextAttempt::GiveUp))));
            world.restart();
        }
        assert_eq!(alone(&world), [is_alone; 3]);
    }
    let [healthy, poison, _] = tasks;
    let token = world.wait(HOUR).assign(healthy, worker);
    assert_eq!(alone(&world), [false; 2], "their wait for an idle agent is over");
    world.restart();
    assert_eq!(isolated(&world).map(|(task, _until)| task), Some(healthy));
    world.apply(complete(healthy, token, "ok"));
    assert_eq!(isolated(&world), None);
    world.assign(poison, worker);
    restart_worker(&mut world);
    assert_eq!(
        [healthy, poison].map(|id| world.state(id)),
        [TaskState::Completed, TaskState::DeadLetter]
    );
}

#[test]
fn plan_applies_within_the_limits_of_the_task() {
    use NextAttempt::{After, GiveUp};
    let default_ms = Retry::default().backoff_ms;
    // The task's attempts and backoff, the cause (a reported failure if none), the plan, the delay.
    let cases = [
        (3, default_ms, None, After(5), Some(5)),
        (3, default_ms, None, After(0), Some(0)),
        (3, default_ms, None, After(u64::MAX), Some(30_000)),
        (3, default_ms, None, NextAttempt::Default, Some(200)),
        (3, default_ms, None, GiveUp, None),
        (3, 1000, None, After(5), Some(1000)),
        (1, default_ms, None, After(5), None),
        (3, default_ms, Some(Loss::Worker), After(0), Some(200)),
        (3, default_ms, Some(Loss::Worker), GiveUp, None),
        (3, default_ms, Some(Loss::Node), GiveUp, Some(0)),
    ];
    for case @ (attempts_max, backoff_ms, loss, next, expected) in cases {
        let (mut world, worker) = with_worker();
        let id = world.submit(retrying(attempts_max, backoff_ms));
        let token = world.assign(id, worker);
        let info = world.ledger.attempt(id).expect("a lease");
        assert_eq!((info.attempt, info.backoff_ms), (1, backoff_ms));
        let fail = ShardCommand::FailPlanned {
            task: id,
            token,
            error: "broke".into(),
            retry: true,
            plan: plan(next),
        };
        let command = loss.map_or(fail, |loss| lose(id, token, loss, Some(plan(next))));
        // A duplicate of the entry changes nothing.
        for _ in 0..2 {
            world.apply(command.clone());
        }
        world.restart();
        assert_eq!(delay_ms(&world, id), expected, "{case:?}");
        let explained =
            world.views().explanation(id, &crate::Ledger::time).expect("a task").recoveries;
        let [recovery] = &explained[..] else { panic!("{explained:?}") };
        assert_eq!(
            (recovery.token, &*recovery.policy, recovery.epoch),
            (token, "standard", PolicyEpoch(2))
        );
        assert_eq!(recovery.delay_ms.map(u128::from), expected);
        assert_eq!(ready(&world).first().and_then(|task| task.avoid), expected.map(|_ms| worker.0));
    }
}

#[test]
fn ready_tasks_merge_woken_ones_by_priority_and_arrival() {
    let (mut world, _worker) = with_worker();
    let soon = Some(world.now + Duration::from_secs(1));
    let specs = [(1, None), (9, soon), (5, None), (5, soon), (9, None), (0, soon)];
    let ids = specs.map(|(priority, not_before)| {
        world.submit(TaskSpec { priority, not_before, ..task(&["work"]) })
    });
    let ready = ready(&world);
    assert_eq!(
        ready.iter().map(|task| task.id).collect::<Vec<_>>(),
        [1, 4, 2, 3, 0, 5].map(|at| ids[at])
    );
    assert!(ready.is_sorted_by_key(ReadyTask::order));
}

#[test]
fn explanation_quotes_capabilities_that_look_like_others() {
    let (mut world, _worker) = with_worker();
    for (capability, quoted) in
        [(" work ", r#"" work ""#), ("x,y", r#""x,y""#), ("a\nb", r#""a\nb""#)]
    {
        let id = world.submit(task(&[capability]));
        let waits = world.views().explain(id).and_then(|why| why.waits).expect("a reason");
        assert!(waits.contains(quoted), "{waits}");
    }
}

#[test]
fn expiry_counts_only_the_losses_without_a_backoff_in_its_error() {
    let (mut world, worker) = with_worker();
    let id = submit_counting(&mut world, retrying(2 * LOST_MAX, 1));
    for _attempt in 0..=LOST_MAX {
        let token = world.wait(HOUR).assign(id, worker);
        world.apply(lose(id, token, Loss::Timeout, None));
    }

    for _attempt in 0..LOST_MAX {
        let token = world.wait(HOUR).assign(id, worker);
        world.apply(ShardCommand::Expire { leases: vec![(id, token)], reason: "silent".into() });
    }

    let expected = format!("{LOST_MAX} attempts were lost with their agents; last: silent");
    assert_eq!(world.task(id).error, Some(expected));
}
