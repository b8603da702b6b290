//! The record of the cluster secret's rotation.

use quorate_types::access::{AccessChange, NewInvitation};
use quorate_types::rotation::{Phase, RotationStep, SecretId};
use quorate_types::{Digest, NodeId};

use crate::feature_level::FEATURE_LEVEL_SUPPORTED;
use crate::tests::fixture::{World, joiner, member};
use crate::{ClusterCommand, GenerationReset, Outcome, SystemCommand};

fn start(old: u64, new: u64) -> SystemCommand {
    SystemCommand::RotateSecret(RotationStep::Start { old: SecretId(old), new: SecretId(new) })
}

fn enter(new: u64, phase: Phase) -> SystemCommand {
    SystemCommand::RotateSecret(RotationStep::Enter(SecretId(new), phase))
}

fn rotate(world: &mut World, old: u64, new: u64) {
    for command in [start(old, new), enter(new, Phase::Issue), enter(new, Phase::Retire)] {
        assert_eq!(world.outcome(command), Outcome::Done);
    }
}

fn state(world: &World) -> (Phase, Vec<u64>) {
    let rotation = world.ledger.rotation().expect("a record");
    (rotation.phase, rotation.retired.iter().map(|id| id.0).collect())
}

#[test]
fn phases_follow_each_other_and_repeats_change_nothing() {
    let mut world = World::with_node();
    world.apply(start(1, 2));
    for refused in [start(1, 3), enter(3, Phase::Issue), enter(2, Phase::Retire)] {
        world.refusal(refused);
    }
    world.apply(enter(2, Phase::Issue));
    world.restart();
    world.apply(enter(2, Phase::Retire));
    let audited = world.ledger.audit_records(10);
    rotate(&mut world, 1, 2);
    world.refusal(enter(2, Phase::Abort));
    assert_eq!(state(&world), (Phase::Retire, vec![1]));
    assert_eq!(world.ledger.audit_records(10), audited);
    assert_eq!(audited[0].entry.subject, "0000000000000001 to 0000000000000002: retire");
}

#[test]
fn retired_secret_never_becomes_valid_again() {
    let mut world = World::with_node();
    rotate(&mut world, 1, 2);
    world.apply(start(2, 3));
    world.apply(enter(3, Phase::Abort));
    for refused in [start(2, 1), start(2, 2), start(2, 3), start(1, 4), enter(3, Phase::Issue)] {
        world.refusal(refused);
    }
    // The operator has replaced secret 2 with 4 by hand.
    rotate(&mut world, 4, 5);
    assert_eq!(state(&world), (Phase::Retire, vec![1, 3, 2, 4]));
    (5..100).for_each(|old| rotate(&mut world, old, old + 1));
    assert_eq!(state(&world).1, Vec::from_iter(36..100));
}

#[test]
fn last_phase_ends_open_invitations() {
    let (mut world, hash) = (World::with_node(), Digest::of(b"invitation"));
    world.apply(SystemCommand::SeedMembers(vec![member(1)]));
    let invite = AccessChange::InviteWorkers(NewInvitation { hash, uses: 9, ttl_ms: 60_000 });
    world.apply(SystemCommand::Cluster(ClusterCommand::ChangeAccess(invite)));
    world.apply(start(1, 2));
    world.apply(enter(2, Phase::Issue));
    assert!(world.ledger.join(world.now, Some(hash), joiner(2)).is_ok());
    world.apply(enter(2, Phase::Retire));
    let refused = world.ledger.join(world.now, Some(hash), joiner(2)).expect_err("ended");
    assert!(refused.to_string().contains("was revoked"), "{refused}");
}

#[test]
fn restore_forgets_the_rotation() {
    let mut world = World::with_node();
    world.apply(start(1, 2));
    let (members, reason) = (vec![member(1)], "restored".to_owned());
    let reset = GenerationReset {
        members,
        max_node_id: NodeId(1),
        reason,
        feature_level: FEATURE_LEVEL_SUPPORTED,
    };
    let last = world.ledger.index();
    assert_eq!(world.ledger.reset_generation(last, &reset).rotation(), None);
}
