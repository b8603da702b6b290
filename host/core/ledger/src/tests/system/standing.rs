//! The withdrawal of policy versions, and the review of those that were stored below level 28.

use quorate_types::plugin::RegistryChange;
use quorate_types::policy_rules::PolicyRules;
use quorate_types::policy_slot::OnError;
use quorate_types::rollout::RolloutEvent;
use quorate_types::{Digest, PolicyEpoch};

use super::council::pin;
use super::plugin_registry::{change, offer, release, trial, trust};
use super::rollouts::{advance, offer_with};
use crate::feature_level::FEATURE_LEVEL_SAFE_RUNS;
use crate::tests::fixture::World;
use crate::{Policy, Review, SLOT_BALANCER, Standing, SystemCommand};

const CLOSED: PolicyRules = PolicyRules::new(OnError::Reject, None);

fn distrust() -> SystemCommand {
    change(RegistryChange::Distrust(release("1.0.0", b"").publisher))
}

fn closed(mut command: SystemCommand) -> SystemCommand {
    let SystemCommand::OfferPolicy(offer) = &mut command else { unreachable!("an offer") };
    offer.activate.rules = CLOSED;
    command
}

fn active(world: &World) -> &Policy {
    world.ledger.policy(SLOT_BALANCER).expect("a policy")
}

#[test]
fn distrusted_policy_gives_way_to_a_trusted_one_or_the_default() {
    let mut world = World::new();
    world.outcome(offer_with("unsigned", PolicyRules::default()));
    world.outcome(trust("acme"));
    world.outcome(offer("1.0.0"));
    world.outcome(distrust());
    assert_eq!((active(&world).name.as_str(), active(&world).epoch), ("unsigned", PolicyEpoch(3)));

    world.outcome(trust("acme"));
    for (version, epoch) in [("1.1.0", 4), ("1.2.0", 5)] {
        world.outcome(offer(version));
        world.outcome(advance(epoch, 1));
    }
    world.outcome(trial("1.3.0"));
    world.outcome(distrust());

    let history = world.ledger.slot_history(SLOT_BALANCER).expect("a history");
    assert_eq!((&history.rollout, &history.before), (&None, &None));
    assert_eq!((active(&world).digest, active(&world).epoch), (Digest::default(), PolicyEpoch(7)));
}

#[test]
fn distrusted_policy_that_fails_closed_blocks_its_slot_until_another_is_applied() {
    let mut world = World::new();
    world.outcome(trust("acme"));
    world.outcome(closed(offer("1.0.0")));
    world.outcome(distrust());
    world.outcome(trust("acme"));
    world.restart();

    let history = world.ledger.slot_history(SLOT_BALANCER).expect("a history");
    assert_eq!(history.steps.last().map(|step| step.turn), Some(RolloutEvent::Withdrawn));
    assert!(active(&world).is_withdrawn() && history.rollout.is_none());

    world.outcome(closed(offer("1.0.0")));
    assert!(!active(&world).is_withdrawn());
    assert!(!world.ledger.rollback_fails_closed(SLOT_BALANCER), "it is no rollback target");
}

#[test]
fn stored_policy_changes_only_by_its_review() {
    for reads_request in [false, true] {
        let mut world = World::at_level(FEATURE_LEVEL_SAFE_RUNS - 1);
        world.outcome(trust("acme"));
        world.outcome(offer("1.0.0"));
        let stored = active(&world).clone();
        world.outcome(distrust());
        world.outcome(SystemCommand::RaiseFeatureLevel(FEATURE_LEVEL_SAFE_RUNS));
        assert_eq!(Vec::from_iter(world.ledger.unreviewed_policies()), [&stored]);

        let publisher = Some(release("1.0.0", b"").publisher);
        let review = Review { slot: stored.slot, epoch: stored.epoch, publisher, reads_request };
        world.outcome(SystemCommand::ReviewPolicy(review));

        let expected = if reads_request { stored.digest } else { Digest::default() };
        let now = active(&world);
        assert_eq!((now.digest, now.is_withdrawn()), (expected, reads_request));
        assert_eq!(world.ledger.unreviewed_policies().count(), 0);
    }
}

#[test]
fn pin_never_replaces_a_policy_that_fails_closed_by_one_that_does_not() {
    const SCOPED: &str = "balancer/capability=llm";

    for level in [FEATURE_LEVEL_SAFE_RUNS - 1, FEATURE_LEVEL_SAFE_RUNS] {
        let mut world = World::at_level(level);
        world.outcome(offer_with("first", CLOSED));
        world.outcome(offer_with("second", CLOSED));
        let SystemCommand::OfferPolicy(mut scoped) = offer_with("by-model", CLOSED) else {
            unreachable!("an offer")
        };
        scoped.activate.slot = SCOPED.to_owned();
        world.outcome(SystemCommand::OfferPolicy(scoped));
        assert!(world.ledger.rollback_fails_closed(SLOT_BALANCER));

        world.outcome(pin("second"));
        assert!(!world.ledger.rollback_fails_closed(SLOT_BALANCER));
        let standing = world.ledger.policy(SCOPED).expect("a policy").standing;
        assert_eq!(standing == Standing::Withdrawn, level == FEATURE_LEVEL_SAFE_RUNS);
    }
}
