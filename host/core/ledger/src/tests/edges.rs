//! Boundary cases of limits, timeouts, incarnations and encodings.

use std::time::Duration;

use quorate_types::{
    Faults, Incarnation, NodeId, RequestError, TaskSpec, TaskState, Time, Timeouts,
};

use super::fixture::{World, assignment, member, task};
use crate::limits::Limits;
use crate::set_hash::digest_of;
use crate::{
    AdoptedStatus, AgentAdoption, AssignError, ClusterMember, Outcome, ShardCommand, SystemCommand,
};

#[test]
fn finished_tasks_free_queue_capacity() {
    let mut world = World::with(&Faults::none(), Limits { open_max: 2, ..Limits::default() });
    for _ in 0..5 {
        let id = world.submit(task(&[]));
        world.apply(ShardCommand::Cancel(id));
    }
    let (_one, _two) = (world.submit(task(&[])), world.submit(task(&[])));
    let busy = world.submit_with_nonce(task(&[]), 99);
    assert!(matches!(busy, Err(RequestError::Busy { .. })), "{busy:?}");
}

#[test]
fn queue_timeout_starts_at_submission() {
    let mut world = World::new();
    let timeouts = Timeouts { queue_ms: Some(1000), ..Timeouts::default() };
    let id = world.submit(TaskSpec { timeouts, ..task(&[]) });
    let start = world.now;
    assert_eq!(world.ledger.next_due(), Some(start + Duration::from_secs(1)));
    world.wait(Duration::from_millis(999)).apply(ShardCommand::Sweep);
    assert_eq!(world.state(id), TaskState::Queued);
    world.wait(Duration::from_millis(1)).apply(ShardCommand::Sweep);
    assert_eq!(world.state(id), TaskState::DeadLetter);
}

#[test]
fn delayed_task_reports_remaining_wait() {
    let mut world = World::new();
    world.apply(ShardCommand::Sweep);
    let not_before = Some(world.now + Duration::from_millis(700));
    let id = world.submit(TaskSpec { not_before, ..task(&[]) });
    let waits = |world: &World| {
        world.views().explain(id).and_then(|why| why.waits).expect("a waiting task")
    };
    assert!(waits(&world).contains("for another 700 ms"), "{}", waits(&world));
    world.wait(Duration::from_millis(700)).apply(ShardCommand::Sweep);
    assert!(waits(&world).contains("no live agent"), "{}", waits(&world));
}

#[test]
fn only_allocated_ids_count_as_purged() {
    let mut world = World::new();
    let id = world.submit(TaskSpec { retention_ms: 0, ..task(&[]) });
    world.apply(ShardCommand::Cancel(id));
    world.apply(ShardCommand::Sweep);
    let next = world.submit(task(&[]));
    let never = quorate_types::TaskId::new(0, next.sequence() + 1);
    let views = world.views();
    assert_eq!([id, next, never].map(|id| views.was_purged(id)), [true, false, false]);
    let page = views.tasks(&quorate_types::service::TaskFilter::default()).expect("a page");
    assert_eq!(page.counts, [(TaskState::Queued, 1)].into());
}

#[test]
fn retired_incarnation_is_never_revived() {
    let mut world = World::new();
    let worker = world.with_agent(&[]);
    let tasks = [(); 2].map(|()| world.submit(task(&[])));
    for id in tasks {
        world.assign(id, worker);
    }
    assert_eq!(world.views().leases_granted(worker.0), 2);
    let adopt = |world: &mut World, incarnation: u64, status| {
        let from = world.ledger.index();
        let reason = "from a deposed leader".to_owned();
        let incarnation = Incarnation(incarnation);
        let agents =
            vec![AgentAdoption { agent: worker.0, incarnation, status, reason, loss: None }];
        world.outcome(ShardCommand::AdoptAgents { from, agents })
    };
    let requeued = adopt(&mut world, 1, AdoptedStatus::Retired);
    assert_eq!(requeued, Outcome::Requeued { requeued: 2, dead: 0 });
    adopt(&mut world, 1, AdoptedStatus::Live);
    assert_eq!(world.ledger.assignable(worker.0), None);
    let epoch = world.ledger.adopted_epoch(crate::SLOT_BALANCER);
    let rejected = world.try_assign(assignment(tasks[0], worker, epoch));
    assert_eq!(rejected, Err(AssignError::Agent { recorded: None }));
    adopt(&mut world, 3, AdoptedStatus::Live);
    adopt(&mut world, 2, AdoptedStatus::Retired);
    assert_eq!(world.ledger.assignable(worker.0), Some(Incarnation(3)), "older ones are ignored");
}

#[test]
fn member_count_and_ids_are_limited() {
    let mut world = World::new();
    world.apply(SystemCommand::SeedMembers((1..=64).map(member).collect()));
    let full = world.refusal(SystemCommand::AdmitMember(member(65)));
    assert!(matches!(full, RequestError::Invalid(_)), "{full}");
    world.apply(SystemCommand::RemoveMember(NodeId(9)));
    for none in [0, u64::MAX] {
        let invalid = ClusterMember { id: NodeId(none), ..member(65) };
        let rejected = world.refusal(SystemCommand::AdmitMember(invalid));
        assert!(matches!(rejected, RequestError::Invalid(_)), "{rejected}");
    }
    assert_eq!(world.outcome(SystemCommand::AdmitMember(member(65))), Outcome::Done);
}

#[test]
fn text_cannot_imitate_length_prefix() {
    let names = |names: &[&str]| {
        let names: Vec<String> = names.iter().map(ToString::to_string).collect();
        digest_of("names", &names)
    };
    for length in ["\0\0\0\0\0\0\0\0", "\0\0\0\0\0\0\0\u{1}"] {
        assert_ne!(names(&["a", ""]), names(&[&format!("a{length}")]));
    }
}

#[test]
fn admits_detects_admitted_nodes() {
    let entry = |command: SystemCommand| crate::Command::from(command).encode(Time(1));
    let admits = |entry: &[u8]| [1, 2, 3].map(|id| crate::Command::admits(entry, NodeId(id)));
    let seed = entry(SystemCommand::SeedMembers(vec![member(1), member(2)]));
    assert_eq!(admits(&seed), [true, true, false]);
    assert_eq!(admits(&entry(SystemCommand::AdmitMember(member(3)))), [false, false, true]);
    assert_eq!(admits(&entry(SystemCommand::RaiseFeatureLevel(2))), [false; 3]);
}
