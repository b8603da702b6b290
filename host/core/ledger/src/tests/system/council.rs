//! Genuine and forged council decisions.

use quorate_proof::council::{Certificate, Signed, Signer, Statement, Step};
use quorate_proof::decision::{Batch, Decision};
use quorate_proof::members::{Amendment, Change, Genesis, Members};
use quorate_types::council::{Heed, Mandate};
use quorate_types::kv::Value;
use quorate_types::plugin::LibraryChange;
use quorate_types::rollout::{Plan, Stage};
use quorate_types::{Digest, Faults, NodeId, PolicyEpoch, Refusal, cbor};

use super::plugin_registry::world_at;
use crate::generation_reset::Rebirth;
use crate::tests::fixture::{World, activation, member};
use crate::{
    Activate, Advance, FEATURE_LEVEL_COUNCIL, Ledger, Offer, Outcome, Revert, SLOT_BALANCER,
    SystemCommand,
};

const OPERATOR: u8 = 101;

fn signer(seed: u8) -> Signer {
    Signer::from_seed([seed; 32])
}

fn genesis(cluster: &str) -> Genesis {
    Genesis {
        cluster: cluster.to_owned(),
        members: [1, 2, 3, 4].map(|seed| signer(seed).key()).to_vec(),
        operators: vec![signer(OPERATOR).key()],
    }
}

/// A decision for `change`, signed by the members with these key seeds.
fn decided(members: &Members, change: &Change, seeds: &[u8]) -> Decision {
    let word = members.sign(change, &signer(OPERATOR)).expect("an operator");
    let warrant = members.warrant(change, &[word]).expect("a valid signature");
    let amendment = Some(Amendment { change: change.clone(), warrant });
    let body = cbor::encode(&Batch { amendment, ..Batch::default() });
    let (epoch, value) = (members.council().epoch, Digest::of(&body));
    let sign = |seed: &u8| {
        let signer = signer(*seed);
        let seat = members.seat_of(signer.key()).expect("a member");
        let (step, value) = (Step::Precommit, Some(value));
        let said = Statement { seat, height: 1 + epoch, round: 0, step, value, lock: None };
        members.council().sign(&signer, said)
    };
    let signed: Vec<Signed> = seeds.iter().map(sign).collect();
    let certificate = Certificate::of(epoch, value, &signed).expect("at least one signature");
    Decision { certificate, body: body.into() }
}

fn component(name: &str) -> Activate {
    let SystemCommand::ActivatePolicy(activate) = activation(name) else {
        unreachable!("an activation")
    };
    activate
}

/// The change that pins the balancer slot to a policy, or unpins it.
fn takes(name: Option<&str>) -> Change {
    let component = name.map(|name| component(name).digest);
    Change::Mandate(Mandate { slot: SLOT_BALANCER.to_owned(), component, config: String::new() })
}

fn heed(decision: &Decision) -> SystemCommand {
    let genesis = Value(cbor::encode(&genesis("here")).into());
    let decision = Value(cbor::encode(decision).into());
    SystemCommand::ChangeLibrary(LibraryChange::Heed(Heed { genesis, decision }))
}

/// A ledger and its council's current members.
struct Scene {
    world: World,
    members: Members,
}

impl Scene {
    fn open() -> Self {
        let members = genesis("here").begin().expect("a council");
        Self { world: world_at(FEATURE_LEVEL_COUNCIL), members }
    }

    fn decide(&mut self, change: &Change) -> Decision {
        let decision = decided(&self.members, change, &[1, 2, 3]);
        self.members = self.members.after(&decision).expect("a valid decision");
        assert_eq!(self.world.outcome(heed(&decision)), Outcome::Done);
        decision
    }

    fn offer(&mut self, name: &str, stages: usize) -> Outcome {
        let stages = vec![Stage { share_ppm: 0, span_ms: 1000 }; stages];
        let plan = Plan { stages, ..Plan::default() };
        let offer = Offer { activate: component(name), plan, origin: None };
        self.world.outcome(SystemCommand::OfferPolicy(offer))
    }

    fn in_slot(&self) -> String {
        self.world.ledger.policy(SLOT_BALANCER).map_or(String::new(), |policy| policy.name.clone())
    }

    fn epoch(&self) -> PolicyEpoch {
        self.world.ledger.policy(SLOT_BALANCER).expect("a policy").epoch
    }

    fn is_on_trial(&self) -> bool {
        let course = self.world.ledger.course(SLOT_BALANCER).expect("a rollout history");
        course.rollout.as_ref().is_some_and(|rollout| rollout.trial().is_some())
    }

    /// Ends the active policy's soak period.
    fn keep(&mut self) {
        let kept = Advance { slot: SLOT_BALANCER.to_owned(), epoch: self.epoch(), stage: 1 };
        assert_eq!(self.world.outcome(SystemCommand::AdvancePolicy(kept)), Outcome::Done);
    }

    fn revert(&mut self, measured: bool) -> Outcome {
        let (epoch, slot) = (self.epoch(), SLOT_BALANCER.to_owned());
        let reason = "worse".to_owned();
        self.world.outcome(SystemCommand::RevertPolicy(Revert { slot, epoch, reason, measured }))
    }
}

fn is_denied(outcome: &Outcome) -> bool {
    matches!(outcome, Outcome::Refused(Refusal::Denied(_)))
}

#[test]
fn a_slot_takes_what_the_council_has_decided() {
    let mut scene = Scene::open();
    assert!(!is_denied(&scene.offer("before", 0)), "the slot is not pinned");
    scene.keep();
    scene.decide(&takes(Some("one")));
    assert!(is_denied(&scene.offer("two", 0)));
    assert!(is_denied(&scene.world.outcome(activation("two"))), "direct activation too");
    assert_eq!(scene.world.ledger.audit(1)[0].act, "activate policy");
    assert!(!is_denied(&scene.offer("one", 0)));
    assert_eq!(scene.revert(true), Outcome::Done);
    assert_eq!(scene.in_slot(), "default", "the previous policy is not pinned");

    let restored = Ledger::restore(Ledger::new(&Faults::none()), &scene.world.ledger.snapshot());
    assert_eq!(restored.expect("a valid snapshot").library(), scene.world.ledger.library());
    scene.decide(&takes(None));
    assert!(!is_denied(&scene.offer("two", 0)), "the slot is unpinned");
}

#[test]
fn what_is_on_trial_goes_where_the_council_wants_another() {
    let mut scene = Scene::open();
    scene.offer("before", 0);
    scene.keep();
    assert!(matches!(scene.offer("one", 2), Outcome::Offered(_)));
    scene.decide(&takes(Some("one")));
    assert!(scene.is_on_trial(), "the canary is the pinned policy");
    scene.decide(&takes(Some("two")));
    assert!(!scene.is_on_trial());
    assert_eq!(scene.in_slot(), "before", "the active policy stays");
}

#[test]
fn what_the_council_did_not_decide_does_not_return() {
    let mut scene = Scene::open();
    for name in ["one", "two"] {
        scene.offer(name, 0);
        scene.keep();
    }
    scene.decide(&takes(Some("two")));
    assert!(is_denied(&scene.revert(false)), "by command");
    assert_eq!(scene.revert(true), Outcome::Done, "automatic rollback is allowed");
    assert_eq!(scene.in_slot(), "default");
}

#[test]
fn a_cluster_that_begins_anew_has_no_council() {
    let mut scene = Scene::open();
    scene.decide(&takes(Some("one")));
    let rebirth =
        Rebirth { members: vec![member(1)], ids_given: NodeId(1), reason: "restored".to_owned() };
    let (last, before) = (scene.world.ledger.index(), scene.world.ledger.clone());
    scene.world.ledger = before.reborn(last, &rebirth);
    assert_eq!(scene.world.ledger.library().council, None);
    assert_eq!(scene.world.ledger.audit(1)[0].act, "forget council");
}

#[test]
fn nobody_is_believed_that_the_council_has_decided() {
    let mut scene = Scene::open();
    let members = scene.members.clone();
    let sound = decided(&members, &takes(Some("one")), &[1, 2, 3]);
    let other = decided(&members, &takes(Some("two")), &[1, 2]);
    let (mut forged, body) = (sound.clone(), other.body.clone());
    forged.certificate.value = Digest::of(&body);
    forged.body = body;
    let elsewhere = genesis("there").begin().expect("a council");
    for decision in [
        other,
        Decision { certificate: sound.certificate.clone(), body: forged.body.clone() },
        forged,
        decided(&elsewhere, &takes(Some("two")), &[1, 2, 3]),
    ] {
        let said = scene.world.denied(heed(&decision));
        assert!(said.contains("its certificate does not hold"), "{said}");
    }
    let nothing = Heed { genesis: Value::default(), decision: Value::from("a decision") };
    let nothing = SystemCommand::ChangeLibrary(LibraryChange::Heed(nothing));
    assert!(scene.world.denied(nothing).contains("it is no decision"));
    assert_eq!(scene.world.ledger.library().council, None, "no forgery took effect");
    assert_eq!(scene.world.outcome(heed(&sound)), Outcome::Done);
}

#[test]
fn who_votes_is_followed_from_one_decision_to_the_next() {
    let mut scene = Scene::open();
    let before = scene.members.clone();
    let replaced = scene.decide(&Change::Replace(signer(4).key(), signer(5).key()));
    let late = decided(&before, &takes(Some("two")), &[1, 2, 4]);
    for old in [replaced, late] {
        let refused = scene.world.refusal(heed(&old));
        assert!(matches!(refused, Refusal::Conflict(_)), "{refused}");
    }
    let by_next = decided(&scene.members, &takes(Some("one")), &[2, 3, 5]);
    assert_eq!(scene.world.outcome(heed(&by_next)), Outcome::Done);
    let followed = scene.world.ledger.library().council.expect("a council");
    assert_eq!((followed.epoch, followed.mandates.len()), (2, 1));
}
