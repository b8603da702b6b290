//! The rules of earlier feature levels, for commands that are still in use.

use quorate_types::plugin::RegistryChange;
use quorate_types::{
    AgentId, Incarnation, NodeId, PolicyEpoch, RequestError, Submission, TaskId, TaskState,
};

use crate::tests::fixture::{N1, World, agent, immediate_offer, member, policy, task};
use crate::tests::system::plugin_registry::{
    change, offer, release, roll_back_trial, trial, trust,
};
use crate::tests::system::registration::{down, end_node_of_worker, restart};
use crate::tests::system::rollouts::{advance, rollbacks_in_full_history};
use crate::{Activate, Command, Outcome, ShardCommand, SystemCommand};

#[test]
fn nothing_is_audited_below_level_4() {
    let mut world = World::at_level(3);
    world.outcome(SystemCommand::SeedMembers([1, 2, 3].map(member).into()));
    world.outcome(SystemCommand::AdmitMember(member(4)));
    assert_eq!(world.ledger.audit(9), []);
}

#[test]
fn only_64_slots_exist_below_level_5() {
    let mut world = World::at_level(4);
    let offer =
        |number| immediate_offer(Activate { slot: format!("slot-{number}"), ..policy("native") });
    for number in 0..64 {
        let activated = world.outcome(offer(number));
        assert!(matches!(activated, Outcome::Activated(PolicyEpoch(1), _)), "{activated:?}");
    }

    let full = world.refusal(offer(64));
    assert!(matches!(full, RequestError::Invalid(_)), "{full}");

    world.apply(SystemCommand::RaiseFeatureLevel(5));
    assert!(matches!(world.outcome(offer(64)), Outcome::Activated(..)));
}

#[test]
fn rollbacks_stay_in_history_longer_from_level_6() {
    let kept = [5, 6].map(|level| rollbacks_in_full_history(World::at_level(level)));
    assert_eq!(kept, [0, 3]);
}

#[test]
fn offer_must_match_registered_component_from_level_6() {
    for (level, is_accepted) in [(5, true), (6, false)] {
        let mut world = World::at_level(level);
        world.outcome(trust("acme"));
        world.outcome(change(RegistryChange::Add(release("1.0.0", b"one"))));

        let outcome = world.outcome(offer("1.0.0"));
        assert_eq!(matches!(outcome, Outcome::Activated(..)), is_accepted, "at level {level}");
    }
}

#[test]
fn version_on_trial_blocks_downgrades_only_below_level_6() {
    for (level, is_blocked) in [(5, true), (6, false)] {
        let mut world = World::at_level(level);
        roll_back_trial(&mut world);

        let outcome = world.outcome(offer("1.0.1"));
        assert_eq!(matches!(outcome, Outcome::Rejected(_)), is_blocked, "at level {level}");
    }
}

#[test]
fn rollout_stages_are_audited_from_level_7() {
    for (level, is_audited) in [(6, false), (7, true)] {
        let mut world = World::at_level(level);
        world.outcome(trust("acme"));
        world.outcome(trial("1.0.0"));
        let offered = world.ledger.audit(9);

        world.outcome(advance(1, 1));
        assert_eq!(world.ledger.audit(9) != offered, is_audited, "at level {level}");
    }
}

#[test]
fn no_cause_or_role_is_stored_below_level_11() {
    let mut world = World::at_level(10);
    let node = world.start(N1, 1);
    world.apply(SystemCommand::RegisterAgent(agent("worker", N1, node, &["work"])));
    world.adopt();
    world.apply(ShardCommand::SubmitTasksV1(vec![Submission::new(task(&["work"]), (1, 1, 1))]));
    world.assign(TaskId::new(0, 0), (AgentId(1), Incarnation(1)));

    world.start(N1, 2);
    assert!(world.pending_adoptions().into_iter().all(|one| Command::from(one).level() == 1));
    world.adopt();
    let snapshot = world.ledger.snapshot();
    for field in ["recovery", "role", "plugin", "standby", "Node", "recorded"] {
        assert!(!snapshot.windows(field.len()).any(|part| part == field.as_bytes()), "{field}");
    }
}

#[test]
fn external_worker_outlives_its_node_from_level_17() {
    for (level, outlives) in [(16, false), (17, true)] {
        for end in [down(N1, Incarnation(1)), restart(N1), SystemCommand::RemoveMember(N1)] {
            let (world, external, id) = end_node_of_worker(World::at_level(level), end.clone());

            let record = world.ledger.agent(external).expect("a record");
            assert_eq!(world.ledger.is_detached(record), outlives, "{end:?}");
            assert_eq!(world.state(id) == TaskState::Leased, outlives, "{end:?}");
        }
    }
}

#[test]
fn records_of_removed_nodes_accumulate_only_below_level_17() {
    for (level, records) in [(16, 51), (17, 2)] {
        let mut world = World::at_level(level);
        world.apply(SystemCommand::SeedMembers(vec![member(1)]));
        world.start(NodeId(1), 1);
        for id in 2..52 {
            world.apply(SystemCommand::AdmitMember(member(id)));
            world.start(NodeId(id), 1);
            world.apply(SystemCommand::RemoveMember(NodeId(id)));
        }
        assert_eq!(world.ledger.nodes().count(), records, "at level {level}");
        assert_eq!(world.ledger.digest(), world.ledger.recompute_digest());
    }
}
