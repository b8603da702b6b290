//! Trusted publishers, the plugin registry and the audit log.

use std::collections::BTreeSet;

use quorate_types::plugin::{PluginOrigin, Publisher, PublisherKey, RegistryChange, Release};
use quorate_types::rollout::{Plan, Stage};
use quorate_types::{Digest, Faults, PolicyEpoch, RequestError};

use super::rollouts::advance;
use crate::tests::fixture::{World, member, policy};
use crate::{AuditNote, Ledger, Offer, Outcome, SLOT_BALANCER, SystemCommand};

const KEY: PublisherKey = PublisherKey::new([7; 32]);

impl World {
    /// Applies a command that must be denied and audited, and returns the reason.
    pub(in crate::tests) fn denied(&mut self, command: SystemCommand) -> String {
        let outcome = self.outcome(command);
        let Outcome::Rejected(RequestError::Denied(why)) = outcome else { panic!("{outcome:?}") };
        assert_eq!(self.ledger.audit(1)[0].denied.as_ref(), Some(&why));
        why
    }
}

pub(in crate::tests) fn change(change: RegistryChange) -> SystemCommand {
    SystemCommand::ChangeRegistry(change)
}

pub(in crate::tests) fn trust(name: &str) -> SystemCommand {
    let grants = BTreeSet::from(["log".to_owned()]);
    change(RegistryChange::Trust(Publisher { key: KEY, name: name.to_owned(), grants }))
}

pub(in crate::tests) fn release(version: &str, content: &[u8]) -> Release {
    let (name, version) = ("fewest".to_owned(), version.parse().expect("a version"));
    Release { name, version, publisher: KEY, digest: Digest::of(content), size: 9 }
}

pub(in crate::tests) fn offer(version: &str) -> SystemCommand {
    let activate = policy(version);
    let Release { name, version, publisher, .. } = release(version, b"");
    let origin = Some(Box::new(PluginOrigin { publisher, name, version }));
    SystemCommand::OfferPolicy(Offer { activate, plan: Plan::default(), origin })
}

/// Offers a version with one stage, in which it only shadows.
pub(in crate::tests) fn trial(version: &str) -> SystemCommand {
    let SystemCommand::OfferPolicy(mut offer) = offer(version) else { unreachable!("an offer") };
    offer.plan.stages.push(Stage { share_ppm: 0, span_ms: 1000 });
    SystemCommand::OfferPolicy(offer)
}

/// Activates version 1.0.0, and rolls 2.0.0 back while it is on trial.
pub(in crate::tests) fn roll_back_trial(world: &mut World) {
    world.outcome(trust("acme"));
    world.outcome(offer("1.0.0"));
    world.outcome(advance(1, 1));
    assert_eq!(world.outcome(trial("2.0.0")), Outcome::Offered(PolicyEpoch(2)));

    let (slot, reason) = (SLOT_BALANCER.to_owned(), "3 traps".to_owned());
    let revert = crate::Revert { slot, epoch: PolicyEpoch(2), reason, automatic: true };
    world.outcome(SystemCommand::RevertPolicy(revert));
}

#[test]
fn release_is_immutable_and_retains_its_blob() {
    let mut world = World::new();
    let untrusted = world.denied(change(RegistryChange::Add(release("1.0.0", b"one"))));
    assert!(untrusted.contains("does not trust"), "{untrusted}");
    world.outcome(trust("acme"));
    for _attempt in 0..2 {
        let added = world.outcome(change(RegistryChange::Add(release("1.0.0", b"one"))));
        assert_eq!(added, Outcome::Done);
    }
    assert!(world.ledger.refers_to(&Digest::of(b"one")));
    let other = world.refusal(change(RegistryChange::Add(release("1.0.0", b"other"))));
    assert!(matches!(&other, RequestError::Conflict(why) if why.contains("immutable")), "{other}");
    world.outcome(change(RegistryChange::Add(release("1.1.0", b"two"))));
    let registry = world.ledger.plugin_registry();
    assert_eq!((registry.publishers.len(), registry.releases.len()), (1, 2));

    let remove = || {
        let Release { name, version, .. } = release("1.0.0", b"");
        change(RegistryChange::Remove(name, version))
    };
    assert_eq!(world.outcome(remove()), Outcome::Done);
    assert!(!world.ledger.refers_to(&Digest::of(b"one")));
    assert!(matches!(world.refusal(remove()), RequestError::NotFound(_)));
    let restored = Ledger::restore(Ledger::new(&Faults::none()), &world.ledger.snapshot());
    let restored = restored.expect("a valid snapshot");
    assert_eq!(restored.plugin_registry(), world.ledger.plugin_registry());
    assert_eq!(restored.audit(9), world.ledger.audit(9));
}

#[test]
fn downgrade_is_denied_except_by_rollback() {
    let mut world = World::new();
    world.outcome(trust("acme"));
    world.outcome(offer("1.1.0"));
    world.outcome(offer("1.2.0"));
    let older = world.denied(offer("1.1.0"));
    assert!(older.contains("older than 1.2.0"), "{older}");
    let epoch = world.ledger.policy(SLOT_BALANCER).expect("the newer one").epoch;
    let (slot, reason) = (SLOT_BALANCER.to_owned(), "worse".to_owned());
    let revert = crate::Revert { slot, epoch, reason, automatic: true };
    assert_eq!(world.outcome(SystemCommand::RevertPolicy(revert)), Outcome::Done);
    // A soaking version is unproven, so the rollback restores the native default.
    assert_ne!(world.ledger.policy(SLOT_BALANCER).expect("another").epoch, epoch);
    assert_eq!(world.ledger.trust().newest.len(), 1, "one record per plugin");
    // A publisher may lose trust while the members compile its plugin.
    world.outcome(change(RegistryChange::Distrust(KEY)));
    let late = world.denied(offer("1.3.0"));
    assert!(late.contains("does not trust"), "{late}");
}

#[test]
fn offer_must_match_registered_component() {
    let mut world = World::new();
    world.outcome(trust("acme"));
    world.outcome(change(RegistryChange::Add(release("1.0.0", b"one"))));

    let other = world.denied(offer("1.0.0"));
    assert!(other.contains("which is another component"), "{other}");
}

#[test]
fn only_activated_version_blocks_downgrades() {
    let mut world = World::new();
    roll_back_trial(&mut world);
    let fixed = world.outcome(offer("1.0.1"));
    assert!(matches!(fixed, Outcome::Activated(..)), "{fixed:?}");

    world.outcome(advance(3, 1));
    assert_eq!(world.outcome(trial("2.0.0")), Outcome::Offered(PolicyEpoch(4)));
    world.outcome(advance(4, 1));
    let older = world.denied(offer("1.0.2"));
    assert!(older.contains("older than 2.0.0"), "{older}");
}

#[test]
fn audit_log_keeps_newest_operations_and_denials() {
    let mut world = World::new();
    world.outcome(SystemCommand::SeedMembers([1, 2, 3].map(member).into()));
    world.outcome(SystemCommand::AdmitMember(member(4)));
    world.outcome(SystemCommand::RemoveMember(quorate_types::NodeId(4)));
    let denied = Some("nobody has signed it".to_owned());
    let (operation, subject) = ("apply policy".to_owned(), "x".to_owned());
    world.outcome(SystemCommand::Audit(AuditNote { operation, subject, denied: denied.clone() }));
    let audit = world.ledger.audit(10);
    let operations: Vec<&str> = audit.iter().map(|entry| entry.act.as_str()).collect();
    assert_eq!(
        operations,
        ["apply policy", "remove member", "admit member", "raise feature level"]
    );
    assert_eq!((&audit[0].denied, &audit[1].denied), (&denied, &None));
    for number in 0..1010 {
        world.outcome(trust(&format!("acme-{number}")));
    }
    let audit = world.ledger.audit(usize::MAX);
    assert_eq!((audit.len(), audit[0].subject.starts_with("acme-1009 ")), (1000, true));
    for _time in 0..1010 {
        let (operation, subject) = ("apply policy".to_owned(), "\x1b[2J".to_owned());
        let note = AuditNote { operation, subject, denied: denied.clone() };
        world.outcome(SystemCommand::Audit(note));
    }
    let audit = world.ledger.audit(usize::MAX);
    let done = audit.iter().filter(|entry| entry.denied.is_none()).count();
    assert_eq!((audit.len(), done), (1000, 500), "denials do not evict completed operations");
    assert_eq!(audit[0].subject, "\u{fffd}[2J");
}

#[test]
fn each_rollout_stage_is_audited_once() {
    let mut world = World::new();
    world.outcome(trust("acme"));
    world.outcome(trial("1.0.0"));
    for stage in [1, 1, 2] {
        world.outcome(advance(1, stage));
    }

    let expected =
        ["(e1) in slot balancer: kept", "(e1) in slot balancer: activated", "apply policy"];
    for (entry, words) in world.ledger.audit(9).iter().zip(expected) {
        assert!(format!("{} {}", entry.act, entry.subject).contains(words), "{entry:?}");
    }
}
