//! Schedules, paused queues and task searches, with several shards.

use quorate_ledger::{ShardCommand, TaskLimits};
use quorate_types::queue::{Listing, QueueRequest, ScopedName, TaskQuery};
use quorate_types::schedule::{Overlap, ScheduleRequest, ScheduleSpec, ScheduleView};
use quorate_types::service::TaskFilter;
use quorate_types::view::TaskView;

use super::*;

const READ: Consistency = Consistency::Linearizable;

/// A cluster whose clock is at second 1.
fn cluster() -> Harness {
    Harness::with_shards(3)
}

fn named(name: &str) -> ScopedName {
    ScopedName::new("default", name)
}

fn add(name: &str, cron: &str) -> Request {
    Request::Schedule(ScheduleRequest::Add(Box::new(ScheduleSpec::new(name, cron, task("work")))))
}

fn schedule(env: &mut Harness, name: &str) -> ScheduleView {
    env.ask(op::schedule(named(name), READ)).schedules.remove(0)
}

/// All tasks that match, read in pages of two.
fn find(env: &mut Harness, query: TaskQuery) -> Vec<TaskView> {
    let filter = TaskFilter { limit: 2, ..TaskFilter::default() };
    let (mut query, mut tasks) = (TaskQuery { filter, ..query }, Vec::new());
    loop {
        let page = env.ask(op::find_tasks(query.clone(), READ));
        tasks.extend(page.tasks);
        query.filter.cursor = page.cursor;
        if query.filter.cursor.is_none() {
            return tasks;
        }
    }
}

fn labelled(label: &str) -> TaskQuery {
    TaskQuery { labels: vec![label.parse().expect("a label")], ..TaskQuery::default() }
}

/// The seconds for which a schedule's tasks were submitted.
fn firings(env: &mut Harness, name: &str) -> Vec<u64> {
    let second = |task: &TaskView| {
        let time = quorate_types::parse::time(&task.spec.labels["scheduled-for"]);
        time.expect("a time").as_millis() / 1_000
    };
    find(env, labelled(&format!("schedule={name}"))).iter().map(second).collect()
}

/// Lets time pass without a leader.
fn outage(env: &mut Harness, duration: Duration) {
    env.lead(false);
    env.advance(duration);
    env.lead(true);
}

#[test]
fn short_outage_is_caught_up_and_long_one_fires_only_the_latest() {
    let mut env = cluster();
    let names = ["a", "b", "c", "d"];
    for name in names {
        assert_eq!(env.reply(add(name, "*/10 * * * * *")), Reply::Done);
    }
    assert_eq!(schedule(&mut env, "a").next, Some(Time::from_millis(10_000)));
    env.advance(9 * SECOND - Duration::from_millis(1));
    assert_eq!(schedule(&mut env, "a").fired, 0);
    env.advance(Duration::from_millis(1));
    assert_eq!(schedule(&mut env, "a").fired, 1);
    outage(&mut env, 35 * SECOND);
    assert_eq!(schedule(&mut env, "a").last_missed, None);
    outage(&mut env, 100 * SECOND);
    for name in names {
        assert_eq!(firings(&mut env, name), [10, 20, 30, 40, 140], "{name}");
    }
    let ScheduleView { next, last_missed, .. } = schedule(&mut env, "a");
    assert_eq!([last_missed, next], [130_000, 150_000].map(|ms| Some(Time::from_millis(ms))));

    let (mut cursor, mut listed) = (None, Vec::new());
    for _page in 0..2 {
        let listing = Listing { namespace: "default".to_owned(), cursor, limit: 3 };
        let page = env.ask(op::schedules(listing, READ));
        listed.extend(page.schedules.into_iter().map(|schedule| schedule.name));
        cursor = page.cursor;
    }
    assert_eq!(listed, names);
    assert_eq!(cursor, None);
}

#[test]
fn firing_that_two_leaders_propose_is_submitted_once() {
    let mut env = cluster();
    env.reply(add("a", "*/10 * * * * *"));
    env.held = Some(Vec::new());
    env.advance(10 * SECOND);
    outage(&mut env, SECOND);
    env.release();
    assert_eq!(firings(&mut env, "a"), [10]);
}

fn replacement(cron: &str, overlap: Overlap) -> Box<ScheduleSpec> {
    Box::new(ScheduleSpec { overlap, ..ScheduleSpec::new("a", cron, task("other")) })
}

#[test]
fn replacement_that_overtakes_a_step_neither_loses_nor_repeats_its_firing() {
    for (cron, expected) in [("*/10 * * * * *", [10, 20]), ("5,15 * * * * *", [10, 15])] {
        let mut env = Harness::with_shards(1);
        env.reply(add("a", "*/10 * * * * *"));
        env.held = Some(Vec::new());
        env.advance(10 * SECOND);

        let in_flight = env.held.take();
        let replace = ScheduleRequest::Replace(replacement(cron, Overlap::Allow));
        assert_eq!(env.reply(Request::Schedule(replace)), Reply::Done);
        assert_eq!(schedule(&mut env, "a").fired, 0);
        env.held = in_flight;
        env.release();

        env.advance(10 * SECOND);
        assert_eq!(firings(&mut env, "a"), expected, "{cron}");
    }
}

#[test]
fn replacement_remembers_the_unfinished_task_and_fires_nothing_in_the_past() {
    for (overlap, expected) in [(Overlap::Skip, &[10][..]), (Overlap::Allow, &[10, 18])] {
        let replace =
            Request::Schedule(ScheduleRequest::Replace(replacement("12,18 * * * * *", overlap)));
        let mut env = cluster();
        env.reply(add("a", "*/10 * * * * *"));

        env.advance(14 * SECOND);

        assert_eq!(env.reply(replace), Reply::Done);
        env.advance(10 * SECOND);
        assert_eq!(firings(&mut env, "a"), expected);
        assert_eq!(schedule(&mut env, "a").fired, expected.len() as u64);
    }
}

#[test]
fn schedules_that_are_refused_delay_no_other_namespace() {
    let mut env = Harness::with_shards(1);
    let limits = TaskLimits { open_max: 40, ..TaskLimits::DEFAULT };
    env.apply(ShardCommand::SetLimits(limits));
    // They are always due first, and more are refused than one entry has steps.
    for nth in 0..110 {
        let busy = TaskSpec { namespace: "busy".to_owned(), ..task("work") };
        let spec = ScheduleSpec::new(format!("s{nth}"), "*/10 * * * * *", busy);
        env.reply(Request::Schedule(ScheduleRequest::Add(Box::new(spec))));
    }
    env.reply(add("a", "*/10 * * * * *"));

    env.advance(9 * SECOND);
    assert_eq!(firings(&mut env, "a"), [10]);
    env.advance(10 * SECOND);
    assert_eq!(firings(&mut env, "a"), [10, 20]);
    assert_eq!(env.ledger().counts("busy"), [(TaskState::Queued, 40)].into());
}

#[test]
fn paused_schedule_skips_its_firings() {
    let mut env = cluster();
    env.reply(add("a", "*/10 * * * * *"));
    for paused in [true, false] {
        env.reply(Request::Schedule(ScheduleRequest::SetPaused(named("a"), paused)));
        assert_eq!(schedule(&mut env, "a").next.is_none(), paused);
        env.advance(20 * SECOND);
    }
    env.reply(Request::Schedule(ScheduleRequest::Remove(named("a"))));
    env.advance(20 * SECOND);
    assert_eq!(firings(&mut env, "a"), [30, 40]);
}

#[test]
fn invalid_expression_reaches_no_log() {
    let mut env = Harness::with_agents(&[]);
    let before = env.index(GroupId::SYSTEM);
    assert!(env.error(add("a", "61 * * * *")).to_string().contains("`cron`"));
    assert_eq!(env.index(GroupId::SYSTEM), before);
}

#[test]
fn expression_is_stored_as_it_was_written() {
    let mut env = Harness::with_agents(&[]);
    let crons = ["*/90 * * * FRI-SUN", "@every 90m", "0 22-2 * * *", "0 9 * * Monday"];
    for (name, cron) in ["a", "b", "c", "d"].into_iter().zip(crons) {
        assert_eq!(env.reply(add(name, cron)), Reply::Done);
        assert_eq!(schedule(&mut env, name).cron, cron);
    }
}

#[test]
fn interval_keeps_its_phase_across_outages() {
    let mut env = cluster();
    assert_eq!(env.reply(add("a", "@every 25s")), Reply::Done);
    outage(&mut env, 55 * SECOND);
    outage(&mut env, 110 * SECOND);
    assert_eq!(firings(&mut env, "a"), [25, 50, 150]);
    let ScheduleView { next, last_missed, .. } = schedule(&mut env, "a");
    assert_eq!([last_missed, next], [125_000, 175_000].map(|ms| Some(Time::from_millis(ms))));
}

/// Submits twelve tasks, a millisecond apart, which their keys spread over the shards.
fn spread(env: &mut Harness) -> Vec<TaskId> {
    let submit = |nth: u8| {
        env.advance(Duration::from_millis(1));
        let labels = [("odd".to_owned(), (nth % 2).to_string())].into();
        let spec = task(if nth < 9 { "work" } else { "other" });
        env.submit_spec(TaskSpec { idempotency_key: Some(nth.to_string()), labels, ..spec })
    };
    let tasks: Vec<_> = (0..12).map(submit).collect();
    assert!(tasks.iter().any(|task| task.shard() != tasks[0].shard()));
    tasks
}

#[test]
fn pause_holds_a_queue_in_every_shard() {
    let mut env = cluster();
    let (tasks, worker) = (spread(&mut env), env.register("work"));
    let pause = |paused| Request::Queue(QueueRequest::SetPaused(named("default"), paused));
    assert_eq!(env.reply(pause(true)), Reply::Done);
    let poll = env.take(worker, 4_000);
    env.advance(SECOND);
    assert_eq!(env.response(poll), None);
    let page = env.ask(op::queue(named("default"), READ));
    let queue = &page.queues[0];
    assert_eq!((queue.paused, queue.depth, queue.oldest_age_ms), (true, 12, Some(1_011)));
    assert_eq!(queue.demand, Some(0));
    env.reply(pause(false));
    env.advance(SECOND);
    assert!(tasks.contains(&env.leases(poll)[0].lease.task));
}

#[test]
fn search_filters_and_orders_across_shards() {
    let mut env = cluster();
    let tasks = spread(&mut env);
    let mut ids = |query| find(&mut env, query).iter().map(|task| task.id).collect::<Vec<_>>();
    let newest: Vec<_> = tasks.iter().rev().copied().collect();
    assert_eq!(ids(TaskQuery { newest_first: true, ..labelled("odd") }), newest);
    let capabilities = vec!["work".to_owned()];
    let mut expected = [1, 3, 5, 7].map(|nth| tasks[nth]);
    expected.sort_unstable();
    assert_eq!(ids(TaskQuery { capabilities, ..labelled("odd=1") }), expected);
    assert!(ids(labelled("even")).is_empty());
}
