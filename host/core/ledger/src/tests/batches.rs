//! Entries of several commands, tasks that share a template, and assignments on a predicted state.

use quorate_types::idempotency::Idempotency;
use quorate_types::{
    Digest, Faults, Index, Submission, TaskId, TaskSpec, TaskState, Time, Token, TraceId,
};

use super::fixture::{N1, World, assignment, complete, task, text};
use crate::{
    ApplyError, Command, Ledger, Outcome, SLOT_BALANCER, ShardCommand, SystemCommand, TaskBatch,
};

fn submit(capability: &str, nonce: u64) -> ShardCommand {
    ShardCommand::submit(vec![Submission::new(task(&[capability]), (2, 1, nonce))])
}

#[test]
fn batch_has_the_outcomes_events_and_state_of_its_commands() {
    let (mut apart, mut together) = (World::new(), World::new());
    let worker = apart.with_agent(&["x"]);
    together.with_agent(&["x"]);
    let (id, epoch) = (TaskId::new(0, 0), apart.ledger.adopted_epoch(SLOT_BALANCER));
    let key = Idempotency::new("default", "key", Digest::of(b"request"));
    let commands: Vec<Command> = vec![
        submit("x", 1).into(),
        ShardCommand::Assign(vec![assignment(id, worker, epoch)]).into(),
        complete(id, Token(9), "stale").into(),
        Command::from(complete(id, Token(1), "done")).keyed(Some(key)),
        // A repetition gets the recorded outcome, although the command would be rejected.
        Command::from(ShardCommand::Cancel(id)).keyed(Some(key)),
    ];
    let applied = commands.iter().map(|command| apart.apply(command.clone()));
    let (outcomes, events): (Vec<_>, Vec<_>) = applied.map(|one| (one.outcome, one.events)).unzip();
    assert!(matches!(outcomes[2..], [Outcome::Rejected(_), Outcome::Done, Outcome::Done]));
    let batch = together.apply(Command::Batch(commands));
    assert_eq!((batch.outcome, batch.events), (Outcome::Batch(outcomes), events.concat()));
    assert_eq!(together.ledger.task_digest(), apart.ledger.task_digest());
    assert_eq!(together.state(id), TaskState::Completed);
}

/// Neighbours that share a template, that differ in one field of it, or that are refused.
pub(super) fn mixed_submissions() -> Vec<Submission> {
    let changes: [&dyn Fn(&mut Submission); 8] = [
        &|_one| {},
        &|one| one.spec.queue = "other".to_owned(),
        &|one| one.spec.labels = [("a".to_owned(), "b".to_owned())].into(),
        &|one| one.spec.priority = 10,
        &|one| one.spec.deadline = Some(Time(1)),
        &|one| one.spec.retry.attempts_max = 9,
        &|one| one.counts_lost = true,
        &|one| one.delay_ms = 500,
    ];
    let too_large = "x".repeat(1 << 20);
    let tasks = [(None, too_large.as_str()), (Some(0), "a"), (None, "b"), (Some(0), "a")];
    let tasks = [&tasks[..], &[(Some(0), "conflict"), (Some(1), "c"), (None, "d")]].concat();
    let mut all = Vec::new();
    for (kind, change) in changes.into_iter().enumerate() {
        for (key, input) in &tasks {
            let number = u64::try_from(all.len()).expect("few");
            let idempotency_key = key.map(|key| format!("{kind}-{key}"));
            let (input, trace) = (text(input), TraceId(number.into()));
            let spec = TaskSpec { input, idempotency_key, trace, ..task(&["x"]) };
            let mut one = Submission::new(spec, (2, 1, number));
            change(&mut one);
            all.push(one);
        }
    }
    all
}

#[test]
fn tasks_with_a_template_have_the_outcomes_events_and_state_of_separate_tasks() {
    let (mut plain, mut shared) = (World::new(), World::new());
    let all = mixed_submissions();
    assert_eq!(TaskBatch::group(all.clone()).len(), 8);
    // The second round repeats tasks of the first, at a later time and between new ones.
    for round in [Vec::from_iter(all.iter().step_by(2).cloned()), all] {
        let separate = round.iter().flat_map(|one| TaskBatch::group(vec![one.clone()]));
        let expected = plain.apply(ShardCommand::SubmitTasks(separate.collect()));
        assert!(!expected.events.is_empty());
        assert_eq!(shared.apply(ShardCommand::submit(round)), expected);
        assert_eq!(shared.ledger.snapshot(), plain.ledger.snapshot());
        for world in [&mut plain, &mut shared] {
            world.now.0 += 1_000;
        }
    }
}

#[test]
fn log_holds_a_template_once() {
    let spec = TaskSpec { content_type: "text/peculiar".to_owned(), ..task(&["x"]) };
    let all = (0..100).map(|number| Submission::new(spec.clone(), (2, 1, number))).collect();
    let entry = Command::from(ShardCommand::submit(all)).encode(Time(1));
    assert_eq!(entry.windows(8).filter(|bytes| bytes == b"peculiar").count(), 1);
}

#[test]
fn assignments_count_the_same_together_and_apart() {
    let (mut apart, mut together) = (World::new(), World::new());
    let mut all = Vec::new();
    for world in [&mut apart, &mut together] {
        let worker = world.with_agent(&["x"]);
        (0..3).for_each(|nonce| drop(world.apply(submit("x", nonce))));
        let epoch = world.ledger.adopted_epoch(SLOT_BALANCER);
        // The repeated task and the unknown one are refused, and do not count.
        all =
            [0, 1, 1, 7, 2].map(|number| assignment(TaskId::new(0, number), worker, epoch)).into();
    }
    all.iter().for_each(|one| drop(apart.apply(ShardCommand::Assign(vec![one.clone()]))));
    together.apply(ShardCommand::Assign(all));
    assert_eq!(together.ledger.task_digest(), apart.ledger.task_digest());
    let shard = &together.ledger.shard;
    assert_eq!(shard.epochs().agents().values().map(|agent| agent.given).sum::<u64>(), 3);
    assert_eq!(shard.epochs().decided().values().map(|epoch| epoch.count).sum::<u64>(), 3);
}

#[test]
fn predicted_assignment_needs_the_predicted_tasks() {
    let mut world = World::new();
    let worker = world.with_agent(&["x"]);
    let (id, epoch) = (TaskId::new(0, 0), world.ledger.adopted_epoch(SLOT_BALANCER));
    let predict = |command: ShardCommand| {
        let mut copy = world.ledger.clone();
        copy.apply(Index(99), &Command::from(command).encode(world.now)).expect("a valid entry");
        ShardCommand::AssignIf(copy.task_digest(), vec![assignment(id, worker, epoch)])
    };
    let (right, wrong) = (predict(submit("x", 1)), predict(submit("y", 1)));
    world.apply(submit("x", 1));
    world.refusal(wrong);
    assert_eq!(world.outcome(right), Outcome::Assigned(vec![Ok(Token(1))]));
}

#[test]
fn malformed_batch_fails_without_changes() {
    let sweep = || Command::from(ShardCommand::Sweep);
    let batch = |last: Command| Command::Batch(vec![sweep(), last]).encode(Time(1));
    let whole = batch(sweep());
    let entries = [
        whole.slice(..whole.len() - 1),
        batch(Command::Batch(vec![sweep()])),
        batch(SystemCommand::RemoveMember(N1).into()),
    ];
    for entry in entries {
        let mut ledger = Ledger::new(&Faults::none());
        let before = ledger.digest();
        assert!(matches!(ledger.apply(Index(1), &entry), Err(ApplyError::Body { .. })));
        assert_eq!(ledger.digest(), before);
    }
}
