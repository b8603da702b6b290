//! Entries of several commands, and assignments on a predicted state.

use quorate_types::idempotency::Idempotency;
use quorate_types::{Digest, Faults, Index, Submission, TaskId, TaskState, Time, Token};

use super::fixture::{N1, World, assignment, complete, task};
use crate::{ApplyError, Command, Ledger, Outcome, SLOT_BALANCER, ShardCommand, SystemCommand};

fn submit(capability: &str, nonce: u64) -> ShardCommand {
    ShardCommand::Submit(vec![Submission::new(task(&[capability]), (2, 1, nonce))])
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
    let older = Faults::none().with(|bugs| bugs.feature_level_known = Some(15));
    let error = ApplyError::Level { raised: 16, known: 15 };
    assert_eq!(Ledger::new(&older).apply(Index(1), &whole), Err(error));
}
