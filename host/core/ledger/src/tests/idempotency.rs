//! Idempotency keys around arbitrary commands, and for requests of several steps.

use std::time::Duration;

use bytes::Bytes;
use quorate_types::idempotency::{ANSWER_BYTES_MAX, Idempotency};
use quorate_types::{
    Digest, Faults, GroupId, Index, NodeId, RequestError, ShardLayout, TaskState, Time,
};

use super::fixture::{World, member, registration, task, worker};
use crate::limits::Limits;
use crate::{Applied, ApplyError, Command, Ledger, Outcome, ShardCommand, SystemCommand};

fn key(key: &str, request: &str) -> Idempotency {
    Idempotency::new("default", key, Digest::of(request.as_bytes()))
}

fn keyed(key: Idempotency, command: impl Into<Command>) -> Command {
    command.into().keyed(Some(key))
}

fn is_conflict(outcome: &Outcome, text: &str) -> bool {
    matches!(outcome, Outcome::Rejected(RequestError::Conflict(why)) if why.contains(text))
}

#[test]
fn repeated_command_returns_its_first_outcome_until_the_key_expires() {
    let mut world = World::with_node();
    let register = |request| keyed(key("k", request), registration(worker("w")));
    let first = world.outcome(register("same"));
    assert!(matches!(first, Outcome::Registered(..)), "{first:?}");
    world.restart();
    for _ in 0..60 {
        let again = world.wait(Duration::from_secs(10)).apply(register("same"));
        assert_eq!(again, Applied { outcome: first.clone(), events: Vec::new() });
    }
    assert!(is_conflict(&world.outcome(register("other")), "another request"));
    for _ in 0..7 {
        world.wait(Duration::from_secs(10)).apply(ShardCommand::Sweep);
    }
    let after = world.outcome(register("other"));
    assert!(matches!(after, Outcome::Registered(..)) && after != first, "{after:?}");
    assert_eq!(world.ledger.shard.kv.sessions.len(), 1);
}

#[test]
fn rejection_is_recorded_unless_capacity_was_missing() {
    let mut world = World::with(&Faults::none(), Limits { agents_max: 1, ..Limits::default() });
    world.start(NodeId(1), 1);
    let cancel = || keyed(key("early", ""), ShardCommand::Cancel(quorate_types::TaskId(0)));
    let missing = world.outcome(cancel());
    let id = world.submit(task(&["work"]));
    assert_eq!((world.outcome(cancel()), world.state(id)), (missing, TaskState::Queued));

    let (agent, incarnation) = world.register(worker("first"));
    let register = || keyed(key("full", ""), registration(worker("second")));
    assert!(matches!(world.refusal(register()), RequestError::Busy { .. }));
    world.apply(SystemCommand::RetireAgent(crate::RetireAgent {
        agent,
        incarnation,
        reason: "left".into(),
    }));
    assert!(matches!(world.outcome(register()), Outcome::Registered(..)));
}

#[test]
fn claim_binds_a_key_and_the_first_answer_stays() {
    let mut world = World::with_node();
    let (same, other) = (key("k", "same"), key("k", "other"));
    for _ in 0..2 {
        assert_eq!(world.outcome(Command::ClaimKey(same)), Outcome::Recorded(None));
        world.restart();
    }
    for command in [
        Command::ClaimKey(other),
        Command::RecordKey(other, "x".into()),
        keyed(other, ShardCommand::Sweep),
    ] {
        assert!(is_conflict(&world.outcome(command), "another request"));
    }
    let first = Outcome::Recorded(Some("first".into()));
    for command in [
        Command::RecordKey(same, "first".into()),
        Command::RecordKey(same, "second".into()),
        Command::ClaimKey(same),
    ] {
        assert_eq!(world.outcome(command), first);
        world.restart();
    }
    let (large, answer) = (key("large", ""), Bytes::from(vec![0; ANSWER_BYTES_MAX + 1]));
    assert_eq!(
        world.outcome(Command::RecordKey(large, answer.clone())),
        Outcome::Recorded(Some(answer))
    );
    assert!(is_conflict(&world.outcome(Command::ClaimKey(large)), "already executed"));
}

#[test]
fn keyed_command_keeps_the_level_role_and_meaning_of_its_content() {
    let apply =
        |mut ledger: Ledger, command: Command| ledger.apply(Index(99), &command.encode(Time(1)));
    let admit = || keyed(key("k", ""), SystemCommand::AdmitMember(member(4)));
    assert!(Command::admits(&admit().encode(Time(1)), NodeId(4)));
    assert_eq!(admit().keyed(Some(key("outer", ""))), admit());
    assert_eq!(
        apply(Ledger::new(&Faults::none()), admit()),
        Err(ApplyError::Early { level: 10, agreed: 1 })
    );
    let raise = keyed(key("k", ""), SystemCommand::RaiseFeatureLevel(99));
    assert!(matches!(
        apply(World::with_node().ledger, raise),
        Err(ApplyError::Level { raised: 99, .. })
    ));
    let system = || {
        Ledger::for_group(ShardLayout::new(2).expect("a layout"), GroupId::SYSTEM, &Faults::none())
    };
    assert!(matches!(
        apply(system(), keyed(key("k", ""), ShardCommand::Sweep)),
        Err(ApplyError::Role { .. })
    ));
    assert!(apply(system(), Command::ClaimKey(key("k", ""))).is_ok());
    let nested = Command::Keyed(key("outer", ""), Box::new(admit()));
    assert!(matches!(apply(system(), nested), Err(ApplyError::Body { .. })));
}

#[test]
fn recorded_answer_cannot_pose_as_the_outcome_of_a_batch() {
    let (mut world, key) = (World::with_node(), key("k", ""));
    let forged = quorate_types::cbor::encode(&Outcome::Batch(Vec::new()));
    world.apply(Command::RecordKey(key, forged.into()));
    let outcome = world.outcome(keyed(key, registration(worker("w"))));
    assert!(is_conflict(&outcome, "another request"), "{outcome:?}");
}
