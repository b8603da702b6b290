//! Genuine and forged council decisions.

use quorate_signing::council::{Certificate, Signed, Signer, Statement, Step};
use quorate_signing::decision::{Batch, Decision};
use quorate_signing::members::{Change, Genesis, Members, Reconfiguration};
use quorate_types::council::{ApplyDecision, PolicyPin};
use quorate_types::deployment::{DeploymentName, DeploymentSpec};
use quorate_types::kv::Value;
use quorate_types::plugin::RegistryChange;
use quorate_types::rollout::{Plan, Stage};
use quorate_types::{Digest, Faults, NodeId, PolicyEpoch, RequestError, cbor};

use crate::feature_level::FEATURE_LEVEL_SUPPORTED;
use crate::generation_reset::GenerationReset;
use crate::tests::fixture::{World, member, policy};
use crate::{
    Activate, Advance, DeploymentCommand, Ledger, NewDeployment, Offer, Outcome, Revert,
    SLOT_BALANCER, SLOT_FAILURE, SystemCommand,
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
    let signature = members.sign(change, &signer(OPERATOR)).expect("an operator");
    let authorization = members.authorize(change, &[signature]).expect("a valid signature");
    let reconfiguration = Some(Reconfiguration { change: change.clone(), authorization });
    let body = cbor::encode(&Batch { reconfiguration, ..Batch::default() });
    let (epoch, value) = (members.council().epoch, Digest::of(&body));
    let sign = |seed: &u8| {
        let signer = signer(*seed);
        let index = members.index_of(signer.key()).expect("a member");
        let (step, value) = (Step::Precommit, Some(value));
        let statement =
            Statement { validator: index, height: 1 + epoch, round: 0, step, value, lock: None };
        members.council().sign(&signer, statement)
    };
    let signed: Vec<Signed> = seeds.iter().map(sign).collect();
    let certificate =
        Certificate::from_votes(epoch, value, &signed).expect("at least one signature");
    Decision { certificate, body: body.into() }
}

/// The change that pins the balancer slot to a policy, or unpins it.
fn takes(name: Option<&str>) -> Change {
    let component = name.map(|name| policy(name).digest);
    Change::Pin(PolicyPin { slot: SLOT_BALANCER.to_owned(), component, config: String::new() })
}

fn apply_decision(decision: &Decision) -> SystemCommand {
    let genesis = Value(cbor::encode(&genesis("here")).into());
    let decision = Value(cbor::encode(decision).into());
    SystemCommand::ChangeRegistry(RegistryChange::Heed(ApplyDecision { genesis, decision }))
}

/// The first decision of a council, which pins the balancer slot to a policy.
pub(in crate::tests) fn pin(name: &str) -> SystemCommand {
    let members = genesis("here").initial_members().expect("a council");
    apply_decision(&decided(&members, &takes(Some(name)), &[1, 2, 3]))
}

struct Fixture {
    world: World,
    members: Members,
}

impl Fixture {
    fn open() -> Self {
        let members = genesis("here").initial_members().expect("a council");
        Self { world: World::new(), members }
    }

    fn decide(&mut self, change: &Change) -> Decision {
        let decision = decided(&self.members, change, &[1, 2, 3]);
        self.members = self.members.after(&decision).expect("a valid decision");
        assert_eq!(self.world.outcome(apply_decision(&decision)), Outcome::Done);
        decision
    }

    fn offer(&mut self, name: &str, stages: usize) -> Outcome {
        let stages = vec![Stage { share_ppm: 0, span_ms: 1000 }; stages];
        let plan = Plan { stages, ..Plan::default() };
        let offer = Offer { activate: policy(name), plan, origin: None };
        self.world.outcome(SystemCommand::OfferPolicy(offer))
    }

    fn in_slot(&self) -> String {
        self.world.ledger.policy(SLOT_BALANCER).map_or(String::new(), |policy| policy.name.clone())
    }

    fn epoch(&self) -> PolicyEpoch {
        self.world.ledger.policy(SLOT_BALANCER).expect("a policy").epoch
    }

    fn is_on_trial(&self) -> bool {
        let history = self.world.ledger.slot_history(SLOT_BALANCER).expect("a rollout history");
        history.rollout.as_ref().is_some_and(|rollout| rollout.current_stage().is_some())
    }

    fn end_soak(&mut self) {
        let advance = Advance { slot: SLOT_BALANCER.to_owned(), epoch: self.epoch(), stage: 1 };
        assert_eq!(self.world.outcome(SystemCommand::AdvancePolicy(advance)), Outcome::Done);
    }

    fn revert(&mut self, automatic: bool) -> Outcome {
        let (epoch, slot) = (self.epoch(), SLOT_BALANCER.to_owned());
        let reason = "worse".to_owned();
        self.world.outcome(SystemCommand::RevertPolicy(Revert { slot, epoch, reason, automatic }))
    }
}

fn is_denied(outcome: &Outcome) -> bool {
    matches!(outcome, Outcome::Rejected(RequestError::Denied(_)))
}

#[test]
fn pinned_slot_accepts_only_decided_policy() {
    let mut fixture = Fixture::open();
    assert!(!is_denied(&fixture.offer("before", 0)), "the slot is not pinned");
    fixture.end_soak();
    fixture.decide(&takes(Some("one")));
    assert!(is_denied(&fixture.offer("two", 0)));
    assert!(!is_denied(&fixture.offer("one", 0)));
    assert_eq!(fixture.revert(true), Outcome::Done);
    assert_eq!(fixture.in_slot(), "default", "the previous policy is not pinned");

    let restored = Ledger::restore(Ledger::new(&Faults::none()), &fixture.world.ledger.snapshot());
    assert_eq!(
        restored.expect("a valid snapshot").plugin_registry(),
        fixture.world.ledger.plugin_registry()
    );
    fixture.decide(&takes(None));
    assert!(!is_denied(&fixture.offer("two", 0)), "the slot is unpinned");
}

#[test]
fn conflicting_canary_is_withdrawn() {
    let mut fixture = Fixture::open();
    fixture.offer("before", 0);
    fixture.end_soak();
    assert!(matches!(fixture.offer("one", 2), Outcome::Offered(_)));
    fixture.decide(&takes(Some("one")));
    assert!(fixture.is_on_trial(), "the canary is the pinned policy");
    fixture.decide(&takes(Some("two")));
    assert!(!fixture.is_on_trial());
    assert_eq!(fixture.in_slot(), "before", "the active policy stays");
}

#[test]
fn rollback_cannot_restore_disallowed_policy() {
    let mut fixture = Fixture::open();
    for name in ["one", "two"] {
        fixture.offer(name, 0);
        fixture.end_soak();
    }
    fixture.decide(&takes(Some("two")));
    assert!(is_denied(&fixture.revert(false)), "by command");
    assert_eq!(fixture.revert(true), Outcome::Done, "automatic rollback is allowed");
    assert_eq!(fixture.in_slot(), "default");
}

#[test]
fn rollback_cannot_restore_disallowed_agent() {
    let mut fixture = Fixture::open();
    let id = DeploymentName::new("default", "crier");
    let [old, pinned] = ["old", "pinned"].map(|name| policy(name).digest);
    for digest in [old, pinned] {
        let new = NewDeployment {
            id: id.clone(),
            plugin: "crier".to_owned(),
            digest,
            origin: None,
            spec: DeploymentSpec::default(),
            from_source: false,
        };
        fixture.world.apply(SystemCommand::Deployment(DeploymentCommand::Deploy(Box::new(new))));
    }

    let slot = "agent:crier".to_owned();
    let pin = PolicyPin { slot, component: Some(pinned), config: String::new() };
    fixture.decide(&Change::Pin(pin));

    let rollback = SystemCommand::Deployment(DeploymentCommand::RollBack(id, Some(old)));
    assert!(is_denied(&fixture.world.outcome(rollback)));
}

#[test]
fn generation_reset_drops_council() {
    let mut fixture = Fixture::open();
    fixture.decide(&takes(Some("one")));
    let reason = "restored".to_owned();
    let reset = GenerationReset {
        members: vec![member(1)],
        max_node_id: NodeId(1),
        reason,
        feature_level: FEATURE_LEVEL_SUPPORTED,
    };
    let (last, before) = (fixture.world.ledger.index(), fixture.world.ledger.clone());
    fixture.world.ledger = before.reset_generation(last, &reset);
    assert_eq!(fixture.world.ledger.plugin_registry().council, None);
    assert_eq!(fixture.world.ledger.audit(1)[0].act, "forget council");
}

#[test]
fn forged_decisions_are_denied() {
    let mut fixture = Fixture::open();
    let members = fixture.members.clone();
    let valid = decided(&members, &takes(Some("one")), &[1, 2, 3]);
    let other = decided(&members, &takes(Some("two")), &[1, 2]);
    let (mut forged, body) = (valid.clone(), other.body.clone());
    forged.certificate.value = Digest::of(&body);
    forged.body = body;
    let elsewhere = genesis("there").initial_members().expect("a council");
    for decision in [
        other,
        Decision { certificate: valid.certificate.clone(), body: forged.body.clone() },
        forged,
        decided(&elsewhere, &takes(Some("two")), &[1, 2, 3]),
    ] {
        let reason = fixture.world.denied(apply_decision(&decision));
        assert!(reason.contains("its certificate does not hold"), "{reason}");
    }
    let nothing = ApplyDecision { genesis: Value::default(), decision: Value::from("a decision") };
    let nothing = SystemCommand::ChangeRegistry(RegistryChange::Heed(nothing));
    assert!(fixture.world.denied(nothing).contains("it is no decision"));
    assert_eq!(fixture.world.ledger.plugin_registry().council, None, "no forgery took effect");
    assert_eq!(fixture.world.outcome(apply_decision(&valid)), Outcome::Done);
}

#[test]
fn council_membership_follows_decisions() {
    let mut fixture = Fixture::open();
    let before = fixture.members.clone();
    let replaced = fixture.decide(&Change::Replace(signer(4).key(), signer(5).key()));
    let late = decided(&before, &takes(Some("two")), &[1, 2, 4]);
    for old in [replaced, late] {
        let rejected = fixture.world.refusal(apply_decision(&old));
        assert!(matches!(rejected, RequestError::Conflict(_)), "{rejected}");
    }
    let by_next = decided(&fixture.members, &takes(Some("one")), &[2, 3, 5]);
    assert_eq!(fixture.world.outcome(apply_decision(&by_next)), Outcome::Done);
    let followed = fixture.world.ledger.plugin_registry().council.expect("a council");
    assert_eq!((followed.epoch, followed.mandates.len()), (2, 1));
}

#[test]
fn council_pins_the_failure_slot() {
    let mut fixture = Fixture::open();
    let slot = || SLOT_FAILURE.to_owned();
    let offer = |name| {
        let activate = Activate { slot: slot(), ..policy(name) };
        SystemCommand::OfferPolicy(Offer {
            activate,
            plan: Plan { soak_ms: 0, ..Plan::default() },
            origin: None,
        })
    };
    assert!(!is_denied(&fixture.world.outcome(offer("before"))));
    let component = Some(policy("one").digest);
    fixture.decide(&Change::Pin(PolicyPin { slot: slot(), component, config: String::new() }));
    assert!(is_denied(&fixture.world.outcome(offer("two"))));
    assert!(!is_denied(&fixture.offer("two", 0)), "the balancer is not pinned");
    assert!(!is_denied(&fixture.world.outcome(offer("one"))));
    let revert =
        Revert { slot: slot(), epoch: PolicyEpoch(2), reason: "traps".to_owned(), automatic: true };
    assert_eq!(fixture.world.outcome(SystemCommand::RevertPolicy(revert)), Outcome::Done);
    let restored = fixture.world.ledger.policy(SLOT_FAILURE).expect("a policy");
    assert_eq!(restored.name, "standard", "the previous policy is not the pinned one");
}

#[test]
fn pin_covers_every_scope() {
    const SCOPED: &str = "balancer/capability=llm";

    let mut fixture = Fixture::open();
    let offer = |name| {
        let activate = Activate { slot: SCOPED.to_owned(), ..policy(name) };
        let plan = Plan { soak_ms: 0, ..Plan::default() };
        SystemCommand::OfferPolicy(Offer { activate, plan, origin: None })
    };
    let digest = |fixture: &Fixture| fixture.world.ledger.policy(SCOPED).map(|it| it.digest);
    assert!(!is_denied(&fixture.world.outcome(offer("before"))));
    assert_eq!(digest(&fixture), Some(policy("before").digest));

    fixture.decide(&takes(Some("one")));
    assert_eq!(digest(&fixture), Some(Digest::default()), "the scope inherits again");
    assert!(is_denied(&fixture.world.outcome(offer("two"))));
    assert!(!is_denied(&fixture.world.outcome(offer("one"))));

    let ledger = &fixture.world.ledger;
    let restored = Ledger::restore(Ledger::new(&Faults::none()), &ledger.snapshot());
    assert_eq!(restored.expect("a valid snapshot").digest(), ledger.recompute_digest());
}
