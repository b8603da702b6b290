//! Queue totals, paused queues, delays and schedules.

use std::time::Duration;

use quorate_types::queue::{QueueInfo, ScopedName};
use quorate_types::quota::{Quota, QuotaChange};
use quorate_types::schedule::{Overlap, ScheduleSpec};
use quorate_types::view::Submitted;
use quorate_types::{
    Digest, Faults, Payload, PolicyEpoch, RequestError, Submission, TaskId, TaskSpec, TaskState,
    Time,
};

use crate::limits::Limits;
use crate::tests::fixture::{World, assignment, complete, fail, task};
use crate::{AssignError, Outcome, ScheduleCommand, ScheduleStep, ShardCommand};

const SECOND: Duration = Duration::from_secs(1);

fn named(name: &str) -> ScopedName {
    ScopedName::new("default", name)
}

fn in_queue(queue: &str) -> TaskSpec {
    TaskSpec { queue: queue.to_owned(), ..task(&["work"]) }
}

fn ready(world: &World) -> Vec<TaskId> {
    let wanted = task(&["work"]).requirements();
    world.ledger.ready_in(&wanted, None, world.now).map(|task| task.id).collect()
}

fn queue(world: &World, name: &str) -> QueueInfo {
    world.views().queue("default", name, world.now)
}

#[test]
fn totals_follow_each_task_and_count_age_from_when_it_may_start() {
    let mut world = World::new();
    let worker = world.with_agent(&["work"]);
    let first = world.submit(in_queue("a"));
    let second = world.wait(SECOND).submit(in_queue("a"));
    world.submit(TaskSpec { not_before: Some(world.now + 10 * SECOND), ..in_queue("a") });
    world.submit(in_queue("b"));
    let backlog = |world: &World| {
        let QueueInfo { depth, delayed, oldest_age_ms, .. } = queue(world, "a");
        (depth, delayed, oldest_age_ms)
    };
    assert_eq!(backlog(world.wait(SECOND)), (3, 1, Some(2_000)));
    let token = world.assign(first, worker);
    assert_eq!(backlog(&world), (2, 1, Some(1_000)));
    world.apply(complete(first, token, "done"));
    let token = world.assign(second, worker);
    world.apply(fail(second, token, true));
    assert_eq!(backlog(&world), (2, 2, None));
    let counts = [TaskState::Queued, TaskState::Retrying, TaskState::Completed].map(|it| (it, 1));
    assert_eq!(queue(&world, "a").counts, counts.into());
    world.apply(ShardCommand::Cancel(second));
    assert_eq!(backlog(world.wait(10 * SECOND)), (1, 0, Some(1_000)));
    world.restart();

    let (views, now) = (world.views(), world.now);
    let names = |after| views.queues("default", after, now).map(|it| it.name).collect::<Vec<_>>();
    assert_eq!(names(None), ["a", "b"]);
    assert_eq!(names(Some("a")), ["b"]);
    assert_eq!(views.queues("other", None, now).count(), 0);
}

#[test]
fn paused_queue_leases_nothing_and_spares_other_queues() {
    let mut world = World::new();
    let worker = world.with_agent(&["work"]);
    let [running, first, other] = ["a", "a", "b"].map(|name| world.submit(in_queue(name)));
    let later = world.submit(TaskSpec { not_before: Some(world.now + SECOND), ..in_queue("a") });
    let token = world.assign(running, worker);
    for _repeat in 0..2 {
        assert_eq!(world.outcome(ShardCommand::PauseQueue(named("a"), true)), Outcome::Done);
    }
    world.apply(fail(running, token, true));
    let new = world.wait(2 * SECOND).submit(in_queue("a"));
    assert_eq!(ready(&world), [other]);
    let refused = world.try_assign(assignment(first, worker, PolicyEpoch(0)));
    assert_eq!(refused, Err(AssignError::Paused));
    let waits = world.views().explain(first).and_then(|why| why.waits);
    assert_eq!(waits.as_deref(), Some("queue `a` is paused"));
    world.restart();
    assert_eq!((queue(&world, "a").paused, queue(&world, "a").depth), (true, 4));

    world.apply(ShardCommand::PauseQueue(named("b"), true));
    assert_eq!(world.ledger.ready_queues(world.now).count(), 0);
    for name in ["a", "b"] {
        world.apply(ShardCommand::PauseQueue(named(name), false));
        world.restart();
    }
    assert_eq!(ready(&world), [running, first, other, later, new]);
}

#[test]
fn queue_without_tasks_is_listed_only_while_it_is_paused() {
    let mut world = World::new();
    for paused in [true, false] {
        world.apply(ShardCommand::PauseQueue(named("new"), paused));
        assert_eq!(world.views().queues("default", None, world.now).count(), usize::from(paused));
    }
    let unnamed = world.refusal(ShardCommand::PauseQueue(named(""), true));
    assert_eq!(unnamed, RequestError::Invalid("queue must not be empty".to_owned()));
}

#[test]
fn delay_counts_from_the_first_submission_under_a_key() {
    let mut world = World::new();
    let submit = |delay_ms| {
        let spec = TaskSpec { idempotency_key: Some("k".to_owned()), ..in_queue("a") };
        ShardCommand::submit(vec![Submission { delay_ms, ..Submission::new(spec, (1, 1, 1)) }])
    };
    let (id, start) = (TaskId::new(0, 0), world.now + 5 * SECOND);
    for existed in [false, true] {
        let expected = Outcome::Submitted(vec![Ok(Submitted { id, existed })]);
        assert_eq!(world.outcome(submit(5_000)), expected);
        world.wait(SECOND).restart();
    }
    assert_eq!(world.task(id).spec.not_before, Some(start));
    let Outcome::Submitted(each) = world.outcome(submit(6_000)) else { panic!("no submission") };
    assert!(matches!(each[..], [Err(RequestError::Conflict(_))]), "{each:?}");
}

fn add(name: &str, task: TaskSpec) -> ShardCommand {
    ShardCommand::Schedule(ScheduleCommand::Add(Box::new(ScheduleSpec::new(name, "@daily", task))))
}

/// The step that a leader would now propose to fire the schedule `s`.
fn fire(world: &World) -> ShardCommand {
    let step = ScheduleStep {
        schedule: named("s"),
        revision: world.views().schedule(&named("s")).expect("a schedule").revision,
        firing: Some((world.now, "now".to_owned())),
        missed: None,
        closes_period: false,
        applies_overlap: true,
        compensates: false,
        next: Some(world.now + SECOND),
    };
    ShardCommand::Schedule(ScheduleCommand::Advance(vec![step]))
}

fn due(world: &World) -> Vec<Time> {
    world.ledger.upcoming_schedules().map(|(due, _schedule)| due).collect()
}

#[test]
fn step_applies_once_and_only_to_the_revision_that_was_read() {
    let (mut world, ignored) = (World::new(), Outcome::Submitted(Vec::new()));
    world.apply(add("s", in_queue("a")));
    let step = fire(world.wait(SECOND));
    world.apply(step.clone());
    world.restart();
    assert_eq!(world.outcome(step), ignored);
    world.wait(SECOND);
    world.apply(fire(&world));
    assert_eq!(due(&world), [world.now + SECOND]);
    let [first, second] = [0, 1].map(|nth| world.task(TaskId::new(0, nth)).spec);
    assert_eq!([&first.labels["schedule"], &first.labels["scheduled-for"]], ["s", "now"]);
    assert_ne!(first.trace, second.trace);

    let step = fire(world.wait(SECOND));
    world.apply(ShardCommand::Schedule(ScheduleCommand::SetPaused(named("s"), true)));
    assert_eq!((world.outcome(step.clone()), due(&world)), (ignored.clone(), Vec::new()));
    world.apply(ShardCommand::Schedule(ScheduleCommand::Remove(named("s"))));
    world.apply(add("s", in_queue("a")));
    assert_eq!((world.outcome(step), queue(&world, "a").depth), (ignored, 2));
}

#[test]
fn replacement_voids_a_step_and_its_pending_firing_survives_a_restart() {
    let mut world = World::new();
    let spec = ScheduleSpec::new("s", "@hourly", in_queue("b"));
    let replace = ShardCommand::Schedule(ScheduleCommand::Replace(Box::new(spec)));
    assert!(matches!(world.outcome(replace.clone()), Outcome::Rejected(RequestError::NotFound(_))));

    world.apply(add("s", in_queue("a")));
    world.apply(fire(&world));
    let pending = due(&world)[0];
    let step = fire(world.wait(2 * SECOND));
    world.apply(replace);
    world.restart();

    assert_eq!(world.outcome(step), Outcome::Submitted(Vec::new()));
    assert_eq!(
        world.views().schedule(&named("s")).expect("a schedule").carried_over,
        Some(pending)
    );
}

#[test]
fn overlap_rule_decides_a_firing_whose_predecessor_is_unfinished() {
    use TaskState::{Cancelled, Queued};
    for (overlap, states, is_due) in [
        (Overlap::Allow, &[Queued, Queued][..], true),
        (Overlap::Skip, &[Queued], true),
        (Overlap::Queue, &[Queued], false),
        (Overlap::Cancel, &[Cancelled, Queued], true),
    ] {
        let mut world = World::new();
        let spec = ScheduleSpec { overlap, ..ScheduleSpec::new("s", "* * * * * *", in_queue("a")) };
        world.apply(ShardCommand::Schedule(ScheduleCommand::Add(Box::new(spec))));
        for _firing in 0..2 {
            let step = fire(world.wait(SECOND));
            world.apply(step);
        }
        world.restart();
        let ids: Vec<_> = world.ledger.task_ids().collect();
        assert_eq!(
            ids.iter().map(|id| world.state(*id)).collect::<Vec<_>>(),
            states,
            "{overlap:?}"
        );
        assert_eq!(
            due(&world),
            Vec::from_iter(is_due.then_some(world.now + SECOND)),
            "{overlap:?}"
        );

        world.apply(ShardCommand::Cancel(ids[ids.len() - 1]));
        assert_eq!(due(&world).len(), 1, "{overlap:?}");
        world.apply(fire(&world));
        assert_eq!(world.ledger.task_ids().count(), ids.len() + 1, "{overlap:?}");
    }
}

#[test]
fn schedule_under_a_full_quota_is_not_proposed_unless_it_can_cancel() {
    for (overlap, fires) in [(Overlap::Allow, false), (Overlap::Cancel, true)] {
        let (mut world, mut quota) = (World::new(), Quota::default());
        quota.waiting = Some(1);
        let change = QuotaChange { id: named("one"), quota: Some(quota), is_confined: false };
        world.apply(ShardCommand::ChangeQuota(Box::new(change), 1));
        let spec = ScheduleSpec { overlap, ..ScheduleSpec::new("s", "* * * * * *", in_queue("a")) };
        world.apply(ShardCommand::Schedule(ScheduleCommand::Add(Box::new(spec))));
        world.apply(fire(&world));
        assert_eq!(due(&world).len(), usize::from(fires), "{overlap:?}");
        let step = fire(world.wait(SECOND));
        world.apply(step);
        assert_eq!(world.ledger.task_ids().count(), 1 + usize::from(fires), "{overlap:?}");
    }
}

#[test]
fn schedule_stays_due_while_the_shard_is_full() {
    let mut world = World::with(&Faults::none(), Limits { open_max: 1, ..Limits::default() });
    let blocking = world.submit(in_queue("b"));
    world.apply(add("s", in_queue("a")));
    let (before, step) = (due(&world), fire(world.wait(SECOND)));
    let Outcome::Submitted(each) = world.outcome(step.clone()) else { panic!("no submission") };
    assert!(matches!(each[..], [Err(RequestError::Busy { .. })]), "{each:?}");
    assert_eq!(due(&world), before);
    world.apply(ShardCommand::Cancel(blocking));
    world.apply(step);
    assert_eq!(queue(&world, "a").depth, 1);
}

#[test]
fn schedule_holds_its_blob_and_its_name() {
    let (mut world, digest) = (World::new(), Digest::of(b"input"));
    let spec = TaskSpec { input: Payload::Blob { digest, size: 5 }, ..in_queue("a") };
    for _repeat in 0..2 {
        assert_eq!(world.outcome(add("s", spec.clone())), Outcome::Done);
    }
    assert!(matches!(world.refusal(add("s", in_queue("b"))), RequestError::Conflict(_)));
    world.apply(ShardCommand::Schedule(ScheduleCommand::SetPaused(named("s"), true)));
    assert_eq!((world.outcome(add("s", spec.clone())), due(&world)), (Outcome::Done, Vec::new()));
    world.restart();
    assert!(world.ledger.refers_to(&digest));
    let remove = ShardCommand::Schedule(ScheduleCommand::Remove(named("s")));
    world.apply(remove.clone());
    assert!(!world.ledger.refers_to(&digest) && due(&world).is_empty());
    assert!(matches!(world.refusal(remove), RequestError::NotFound(_)));

    for (command, field) in [
        (add("a/b", spec.clone()), "`name`"),
        (add("s", TaskSpec { deadline: Some(Time(1)), ..spec.clone() }), "`task.deadline`"),
        (add("s", TaskSpec { priority: 10, ..spec }), "priority"),
    ] {
        assert!(world.refusal(command).to_string().contains(field), "{field}");
    }
}
