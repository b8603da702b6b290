//! Retry and removal of tasks, by id and by filter.

use std::time::Duration;

use quorate_types::recovery::{TaskSelector, TasksChanged};
use quorate_types::{RequestError, Submission, TaskId, TaskSpec, TaskState, Timeouts};

use crate::tests::fixture::{World, complete, fail, task};
use crate::{Command, Outcome, ShardCommand};

fn matching(state: Option<TaskState>, queue: Option<&str>, from: Option<TaskId>) -> TaskSelector {
    TaskSelector::Matching {
        namespace: "default".into(),
        state,
        queue: queue.map(str::to_owned),
        from,
        labels: Vec::new(),
        capabilities: Vec::new(),
    }
}

fn changed(world: &mut World, command: ShardCommand) -> TasksChanged {
    let outcome = world.outcome(command);
    let Outcome::TasksChanged(changed) = outcome else { panic!("{outcome:?}") };
    world.restart();
    changed
}

#[test]
fn retry_restores_all_attempts_and_removal_frees_the_key() {
    let mut world = World::with_node();
    let worker = world.with_agent(&["work"]);
    let spec = TaskSpec { idempotency_key: Some("k".into()), ..task(&["work"]) };
    let id = world.submit(spec.clone());
    let (retry, remove) = (
        ShardCommand::RetryTasks(TaskSelector::Id(id)),
        ShardCommand::RemoveTasks(TaskSelector::Id(id)),
    );
    for command in [&retry, &remove] {
        assert!(world.refusal(command.clone()).to_string().contains("is queued"));
    }
    for (retryable, state) in [(false, TaskState::DeadLetter), (true, TaskState::Retrying)] {
        let token = world.assign(id, worker);
        world.apply(fail(id, token, retryable));
        assert_eq!(world.state(id), state);
        assert_eq!(changed(&mut world, retry.clone()).tasks, [id]);
        let task = world.task(id);
        assert_eq!((task.state, task.failures, task.error), (TaskState::Queued, 0, None));
    }
    let token = world.assign(id, worker);
    world.apply(complete(id, token, "ok"));
    assert!(world.refusal(retry).to_string().contains("is completed"));
    assert_eq!(changed(&mut world, remove.clone()).tasks, [id]);
    assert!(matches!(world.refusal(remove), RequestError::NotFound(_)));
    assert_ne!(world.submit(spec), id);
}

#[test]
fn retry_restarts_the_queue_timeout_but_respects_the_deadline() {
    let mut world = World::with_node();
    let timeouts = Timeouts { queue_ms: Some(1000), ..Timeouts::default() };
    let waited = world.submit(TaskSpec { timeouts, ..task(&["work"]) });
    let late = world
        .submit(TaskSpec { deadline: Some(world.now + Duration::from_secs(1)), ..task(&["work"]) });
    world.wait(Duration::from_secs(2)).apply(ShardCommand::Sweep);
    let refusal = world.refusal(ShardCommand::RetryTasks(TaskSelector::Id(late)));
    assert!(refusal.to_string().contains("deadline"), "{refusal}");
    let all = changed(&mut world, ShardCommand::RetryTasks(matching(None, None, None)));
    assert_eq!(all, TasksChanged { tasks: vec![waited], skipped: 1, next: None });
    assert_eq!(world.ledger.next_due(), Some(world.now + Duration::from_secs(1)));
}

#[test]
fn filter_pages_through_its_namespace_state_and_queue() {
    let mut world = World::with_node();
    let deadline = Some(world.now + Duration::from_secs(1));
    let submission = |number: u64| {
        let (namespace, queue) = [("default", "a"), ("default", "b"), ("other", "a")]
            [usize::try_from(number % 3).expect("small")];
        let spec =
            TaskSpec { namespace: namespace.into(), queue: queue.into(), deadline, ..task(&[]) };
        Submission::new(spec, (2, 2, number))
    };
    world.apply(ShardCommand::submit((0..1800).map(submission).collect()));
    let open = world.submit(TaskSpec { queue: "a".into(), ..task(&[]) });
    for _ in 0..2 {
        world.wait(Duration::from_secs(1)).apply(ShardCommand::Sweep);
    }
    let queued =
        world.refusal(ShardCommand::RemoveTasks(matching(Some(TaskState::Queued), None, None)));
    assert!(matches!(queued, RequestError::Invalid(_)), "{queued}");
    let first = changed(&mut world, ShardCommand::RemoveTasks(matching(None, Some("a"), None)));
    let second =
        changed(&mut world, ShardCommand::RemoveTasks(matching(None, Some("a"), first.next)));
    assert_eq!((first.tasks.len(), second.tasks.len(), second.next), (500, 100, None));
    let dead = |namespace| world.ledger.counts(namespace)[&TaskState::DeadLetter];
    assert_eq!((dead("default"), dead("other"), world.state(open)), (600, 600, TaskState::Queued));
}

#[test]
fn filter_needs_every_label_and_capability() {
    let mut world = World::with_node();
    let tasks: [(&str, &[&str]); 3] = [("1", &["a", "b"]), ("1", &["a"]), ("2", &["a", "b"])];
    let [both, one, other] = tasks.map(|(customer, capabilities)| {
        let labels = [("customer".to_owned(), customer.to_owned())].into();
        let id = world.submit(TaskSpec { labels, ..task(capabilities) });
        world.apply(ShardCommand::Cancel(id));
        id
    });
    let having = |label: &str, capability: &str| TaskSelector::Matching {
        namespace: "default".into(),
        state: Some(TaskState::Cancelled),
        queue: None,
        from: None,
        labels: vec![label.parse().expect("a filter")],
        capabilities: vec![capability.to_owned()],
    };
    let retry = ShardCommand::RetryTasks(having("customer=1", "b"));
    let plain = ShardCommand::RetryTasks(matching(None, None, None));
    assert_eq!([plain, retry.clone()].map(|command| Command::from(command).level()), [11, 15]);
    assert_eq!(changed(&mut world, retry).tasks, [both]);
    assert_eq!(changed(&mut world, ShardCommand::RemoveTasks(having("region", "a"))).tasks, []);
    let removed = changed(&mut world, ShardCommand::RemoveTasks(having("customer", "a")));
    assert_eq!(removed.tasks, [one, other]);
}
