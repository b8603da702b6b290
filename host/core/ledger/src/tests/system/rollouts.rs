//! Policy rollouts and rollbacks.

use std::time::Duration;

use quorate_types::policy_rules::PolicyRules;
use quorate_types::policy_slot::OnError;
use quorate_types::rollout::{Limits, Plan, RolloutEvent, Stage};
use quorate_types::{Digest, EventKind, Faults, PolicyEpoch, RequestError};

use crate::tests::fixture::{World, policy};
use crate::{Advance, Ledger, Offer, Outcome, Revert, SLOT_BALANCER, SlotHistory, SystemCommand};

fn offer(name: &str, shares_ppm: &[u32]) -> SystemCommand {
    let activate = policy(name);
    let stage = |share_ppm: &u32| Stage { share_ppm: *share_ppm, span_ms: 1000 };
    let stages = shares_ppm.iter().map(stage).collect();
    let plan = Plan { stages, soak_ms: 1000, limits: Limits::default() };
    SystemCommand::OfferPolicy(Offer { activate, plan, origin: None })
}

pub(in crate::tests) fn advance(epoch: u64, stage: u32) -> SystemCommand {
    let (slot, epoch) = (SLOT_BALANCER.to_owned(), PolicyEpoch(epoch));
    SystemCommand::AdvancePolicy(Advance { slot, epoch, stage })
}

fn revert(epoch: u64, automatic: bool) -> SystemCommand {
    let (slot, epoch) = (SLOT_BALANCER.to_owned(), PolicyEpoch(epoch));
    SystemCommand::RevertPolicy(Revert { slot, epoch, reason: "3 traps".to_owned(), automatic })
}

impl World {
    fn in_slot(&self) -> (String, u64) {
        let policy = self.ledger.policy(SLOT_BALANCER);
        policy.map_or((String::new(), 0), |policy| (policy.name.clone(), policy.epoch.0))
    }

    fn epoch_of(&mut self, command: SystemCommand) -> PolicyEpoch {
        let outcome = self.outcome(command);
        let Outcome::Activated(epoch, _index) = outcome else { panic!("{outcome:?}") };
        epoch
    }

    fn history(&self) -> &SlotHistory {
        self.ledger.slot_history(SLOT_BALANCER).expect("a rollout history")
    }

    fn steps(&self) -> Vec<(RolloutEvent, u64, String)> {
        let steps = self.history().steps.iter();
        steps.map(|step| (step.turn, step.epoch.0, step.note.clone())).collect()
    }
}

pub(in crate::tests) fn offer_with(name: &str, rules: PolicyRules) -> SystemCommand {
    let SystemCommand::OfferPolicy(mut new) = offer(name, &[]) else { unreachable!("an offer") };
    new.activate.rules = rules;
    new.plan.soak_ms = 0;
    SystemCommand::OfferPolicy(new)
}

#[test]
fn rules_are_part_of_a_version_and_return_with_a_rollback() {
    let mut world = World::new();
    let rejecting = PolicyRules::new(OnError::Reject, Some(50_000));
    assert_eq!(world.epoch_of(offer_with("model", rejecting)), PolicyEpoch(1));
    assert_eq!(world.epoch_of(offer_with("model", rejecting)), PolicyEpoch(1));
    assert_eq!(world.epoch_of(offer_with("model", PolicyRules::default())), PolicyEpoch(2));

    world.outcome(revert(2, false));
    assert_eq!(world.ledger.policy(SLOT_BALANCER).map(|policy| policy.rules), Some(rejecting));
}

#[test]
fn rollout_advances_through_stages_to_activation() {
    let mut world = World::new();
    assert_eq!(world.activate("old"), PolicyEpoch(1));
    assert_eq!(world.outcome(offer("new", &[0, 50_000])), Outcome::Offered(PolicyEpoch(2)));
    assert_eq!(world.in_slot(), ("old".to_owned(), 1), "the new version only shadows");
    assert_eq!(world.pending_adoptions().len(), 1, "the old policy's adoption");
    world.adopt();
    world.wait(Duration::from_secs(1));
    assert_eq!(world.outcome(advance(2, 1)), Outcome::Done);
    let events = world.apply(advance(2, 2)).events;
    let reported = |event: &EventKind| matches!(event, EventKind::Policy { step, epoch: PolicyEpoch(2), .. } if step == "activated");
    assert!(events.iter().any(reported), "{events:?}");
    assert_eq!(world.in_slot(), ("new".to_owned(), 2), "under the epoch of its trial");
    assert_eq!(world.adopt().len(), 1);
    assert_eq!(world.outcome(advance(2, 1)), Outcome::Done, "a duplicate");
    world.outcome(advance(2, 3));
    assert_eq!(world.history().rollout, None);
    let steps = world.steps();
    let reported: Vec<_> =
        steps.iter().map(|(turn, epoch, note)| (*turn, *epoch, note.as_str())).collect();
    assert_eq!(
        reported,
        [
            (RolloutEvent::Activated, 1, ""),
            (RolloutEvent::OnTrial, 2, "shadow"),
            (RolloutEvent::OnTrial, 2, "5%"),
            (RolloutEvent::Activated, 2, ""),
            (RolloutEvent::Kept, 2, ""),
        ]
    );
    let restored = Ledger::restore(Ledger::new(&Faults::none()), &world.ledger.snapshot());
    assert_eq!(
        restored.expect("a valid snapshot").slot_history(SLOT_BALANCER),
        Some(world.history())
    );
}

#[test]
fn rolled_back_epoch_is_never_reused() {
    let mut world = World::new();
    world.activate("old");
    world.outcome(offer("bad", &[1_000_000]));
    let error = world.refusal(offer("other", &[]));
    assert!(matches!(&error, RequestError::Conflict(why) if why.contains("`bad` is on trial")));
    assert!(matches!(world.refusal(revert(1, false)), RequestError::Conflict(_)), "wrong epoch");
    world.outcome(revert(2, true));
    assert_eq!(world.in_slot(), ("old".to_owned(), 1));
    assert!(
        matches!(world.refusal(advance(2, 1)), RequestError::Conflict(_)),
        "already rolled back"
    );

    // Activate without stages, then roll back.
    assert_eq!(world.epoch_of(offer("worse", &[])), PolicyEpoch(3));
    assert_eq!(world.in_slot(), ("worse".to_owned(), 3));
    world.outcome(revert(3, true));
    assert_eq!(world.in_slot(), ("old".to_owned(), 4), "the same policy in another epoch");
    let error = world.refusal(revert(4, false));
    assert!(error.to_string().contains("slot `balancer` has no previous policy"));
    let steps = world.steps();
    assert_eq!(steps[2], (RolloutEvent::RolledBack, 2, "3 traps".to_owned()));
    assert_eq!(
        steps.last(),
        Some(&(RolloutEvent::Activated, 4, "in the place of `worse`".to_owned()))
    );
}

#[test]
fn first_policy_rolls_back_to_native_default() {
    let mut world = World::new();
    world.outcome(offer("first", &[]));
    let component = Digest::of(b"first");
    assert!(world.ledger.refers_to(&component));
    world.outcome(revert(1, false));
    assert_eq!(world.in_slot(), ("default".to_owned(), 2));
    assert_eq!(world.ledger.blobs().collect::<Vec<_>>(), [], "the default has no component");
    assert_eq!(world.adopt().len(), 1, "shards adopt the default too");
}

#[test]
fn offer_is_idempotent_and_rollback_skips_unproven_version() {
    let mut world = World::new();
    world.activate("good");
    for _attempt in 0..2 {
        assert_eq!(world.outcome(offer("new", &[0])), Outcome::Offered(PolicyEpoch(2)));
    }
    world.outcome(advance(2, 1));
    let error = world.refusal(offer("newer", &[0]));
    assert!(matches!(&error, RequestError::Conflict(why) if why.contains("still soaking")));
    // An immediate activation is allowed, and its rollback restores the last proven version.
    world.outcome(offer("newer", &[]));
    world.outcome(revert(3, true));
    assert_eq!(world.in_slot(), ("good".to_owned(), 4));
}

#[test]
fn history_keeps_newest_entries() {
    let mut world = World::new();
    for round in 0..100 {
        world.outcome(offer(&format!("policy-{}", round % 2), &[]));
    }
    let steps = world.steps();
    assert_eq!((steps.len(), steps.last().map(|turn| turn.1)), (64, Some(100)));
}

/// Rolls back three versions, and then overflows the history. Returns the rollbacks that it keeps.
pub(in crate::tests) fn rollbacks_in_full_history(mut world: World) -> usize {
    world.activate("good");
    for epoch in [2, 4, 6] {
        assert_eq!(world.epoch_of(offer("bad", &[])), PolicyEpoch(epoch));
        world.outcome(revert(epoch, true));
    }
    for round in 0..100 {
        world.outcome(offer(&format!("policy-{}", round % 2), &[]));
    }

    let steps = world.steps();
    assert_eq!(steps.len(), 64);
    steps.iter().filter(|(turn, ..)| *turn == RolloutEvent::RolledBack).count()
}

#[test]
fn rollbacks_stay_in_history_longer() {
    assert_eq!(rollbacks_in_full_history(World::new()), 3);
}

#[test]
fn invalid_plan_is_rejected() {
    let mut world = World::new();
    for shares in [&[1_000_001][..], &[0; 17]] {
        assert!(matches!(world.refusal(offer("new", shares)), RequestError::Invalid(_)));
    }
}
