//! Boundary cases of limits, timeouts, incarnations and encodings.

use std::time::Duration;

use quorate_types::{Faults, Incarnation, NodeId, Refusal, TaskSpec, TaskState, Time, Timeouts};

use super::fixture::{World, assignment, member, task};
use crate::limits::Bounds;
use crate::set_hash::digest_of;
use crate::{
    AgentAdoption, Outcome, RosterMember, ShardCommand, Standing, SystemCommand, Unassigned,
};

#[test]
fn tasks_that_have_ended_leave_room_in_the_queue() {
    let mut world = World::with(&Faults::none(), Bounds { open_max: 2, ..Bounds::default() });
    for _ in 0..5 {
        let id = world.submit(task(&[]));
        world.apply(ShardCommand::Cancel(id));
    }
    let (_one, _two) = (world.submit(task(&[])), world.submit(task(&[])));
    let busy = world.submit_with_nonce(task(&[]), 99);
    assert!(matches!(busy, Err(Refusal::Busy { .. })), "{busy:?}");
}

#[test]
fn a_queue_timeout_runs_from_the_submission() {
    let mut world = World::new();
    let timeouts = Timeouts { queue_ms: Some(1000), ..Timeouts::default() };
    let id = world.submit(TaskSpec { timeouts, ..task(&[]) });
    let begun = world.now;
    assert_eq!(world.ledger.next_due(), Some(begun + Duration::from_secs(1)));
    world.wait(Duration::from_millis(999)).apply(ShardCommand::Sweep);
    assert_eq!(world.state(id), TaskState::Queued);
    world.wait(Duration::from_millis(1)).apply(ShardCommand::Sweep);
    assert_eq!(world.state(id), TaskState::DeadLetter);
}

#[test]
fn a_task_that_may_not_start_yet_says_for_how_long() {
    let mut world = World::new();
    world.apply(ShardCommand::Sweep);
    let not_before = Some(world.now + Duration::from_millis(700));
    let id = world.submit(TaskSpec { not_before, ..task(&[]) });
    let waits =
        |world: &World| world.views().why(id).and_then(|why| why.waits).expect("a waiting task");
    assert!(waits(&world).contains("for another 700 ms"), "{}", waits(&world));
    world.wait(Duration::from_millis(700)).apply(ShardCommand::Sweep);
    assert!(waits(&world).contains("no live agent"), "{}", waits(&world));
}

#[test]
fn an_id_is_forgotten_only_if_it_was_once_given() {
    let mut world = World::new();
    let id = world.submit(TaskSpec { retention_ms: 0, ..task(&[]) });
    world.apply(ShardCommand::Cancel(id));
    world.apply(ShardCommand::Sweep);
    let next = world.submit(task(&[]));
    let never = quorate_types::TaskId::new(0, next.sequence() + 1);
    let views = world.views();
    assert_eq!([id, next, never].map(|id| views.was_forgotten(id)), [true, false, false]);
    let page = views.tasks(&quorate_types::door::TaskFilter::default()).expect("a page");
    assert_eq!(page.counts, [(TaskState::Queued, 1)].into());
}

#[test]
fn a_life_that_has_ended_does_not_begin_again() {
    let mut world = World::new();
    let life = world.with_agent(&[]);
    let tasks = [(); 2].map(|()| world.submit(task(&[])));
    for id in tasks {
        world.assign(id, life);
    }
    assert_eq!(world.views().given(life.0), 2);
    let adopt = |world: &mut World, incarnation: u64, standing| {
        let from = world.ledger.index();
        let reason = "told by an older leader".to_owned();
        let incarnation = Incarnation(incarnation);
        let agents = vec![AgentAdoption { agent: life.0, incarnation, standing, reason }];
        world.outcome(ShardCommand::AdoptAgents { from, agents })
    };
    let requeued = adopt(&mut world, 1, Standing::Retired);
    assert_eq!(requeued, Outcome::Requeued { requeued: 2, dead: 0 });
    adopt(&mut world, 1, Standing::Live);
    assert_eq!(world.ledger.assignable(life.0), None);
    let epoch = world.ledger.adopted_epoch(crate::SLOT_BALANCER);
    let refused = world.try_assign(assignment(tasks[0], life, epoch));
    assert_eq!(refused, Err(Unassigned::Agent { recorded: None }));
    adopt(&mut world, 3, Standing::Live);
    adopt(&mut world, 2, Standing::Retired);
    assert_eq!(world.ledger.assignable(life.0), Some(Incarnation(3)), "older ones are ignored");
}

#[test]
fn a_cluster_has_as_many_members_as_gossip_can_name() {
    let mut world = World::new();
    world.apply(SystemCommand::SeedMembers((1..=64).map(member).collect()));
    let full = world.refusal(SystemCommand::AdmitMember(member(65)));
    assert!(matches!(full, Refusal::Invalid(_)), "{full}");
    world.apply(SystemCommand::RemoveMember(NodeId(9)));
    for none in [0, u64::MAX] {
        let strange = RosterMember { id: NodeId(none), ..member(65) };
        let refused = world.refusal(SystemCommand::AdmitMember(strange));
        assert!(matches!(refused, Refusal::Invalid(_)), "{refused}");
    }
    assert_eq!(world.outcome(SystemCommand::AdmitMember(member(65))), Outcome::Done);
}

#[test]
fn a_text_that_looks_like_a_border_is_none() {
    let names = |names: &[&str]| {
        let names: Vec<String> = names.iter().map(ToString::to_string).collect();
        digest_of("names", &names)
    };
    for length in ["\0\0\0\0\0\0\0\0", "\0\0\0\0\0\0\0\u{1}"] {
        assert_ne!(names(&["a", ""]), names(&[&format!("a{length}")]));
    }
}

#[test]
fn an_entry_says_whom_it_lets_in() {
    let entry = |command: SystemCommand| crate::Command::from(command).encode(Time(1));
    let admits = |entry: &[u8]| [1, 2, 3].map(|id| crate::Command::admits(entry, NodeId(id)));
    let seed = entry(SystemCommand::SeedMembers(vec![member(1), member(2)]));
    assert_eq!(admits(&seed), [true, true, false]);
    assert_eq!(admits(&entry(SystemCommand::AdmitMember(member(3)))), [false, false, true]);
    assert_eq!(admits(&entry(SystemCommand::RaiseFeatureLevel(2))), [false; 3]);
}
