//! Secrets: their records, the deployments that name them, and the copies of worker nodes.

use quorate_types::deployment::{DeploymentName, DeploymentSpec};
use quorate_types::idempotency::Idempotency;
use quorate_types::queue::ScopedName;
use quorate_types::secret::EncryptedSecret;
use quorate_types::{Digest, Faults, Index, RequestError};

use crate::tests::fixture::{World, member};
use crate::{
    ClusterCommand, Command, DeploymentCommand, Ledger, NewDeployment, Outcome, SystemCommand,
};

const CIPHERTEXT: &[u8] = b"the encrypted bytes";

pub(in crate::tests) fn id(name: &str) -> ScopedName {
    ScopedName::new("default", name)
}

fn value(version: u8) -> EncryptedSecret {
    EncryptedSecret { key_id: 7, nonce: [version; 24], ciphertext: CIPHERTEXT.into() }
}

pub(in crate::tests) fn set(name: &str, version: u8) -> SystemCommand {
    SystemCommand::SetSecret(id(name), value(version))
}

fn reencrypt(name: &str, version: u8) -> SystemCommand {
    let (replaces, new) = (value(version).without_ciphertext(), value(version + 100));
    let value = EncryptedSecret { key_id: 8, ..new };
    SystemCommand::ReencryptSecrets(vec![crate::Reencrypted { id: id(name), replaces, value }])
}

pub(in crate::tests) fn deploy_spec(name: &str, spec: DeploymentSpec) -> SystemCommand {
    let (id, plugin) = (DeploymentName::new("default", name), name.to_owned());
    let new = NewDeployment {
        id,
        plugin,
        digest: Digest::of(b"code"),
        origin: None,
        spec,
        from_source: false,
    };
    SystemCommand::Deployment(DeploymentCommand::Deploy(Box::new(new)))
}

pub(in crate::tests) fn deploy(name: &str, secrets: &[&str]) -> SystemCommand {
    let mut spec = DeploymentSpec::default();
    spec.secrets = secrets.iter().copied().map(str::to_owned).collect();
    deploy_spec(name, spec)
}

#[test]
fn every_secret_that_a_deployment_names_exists() {
    let mut world = World::with_node();
    world.apply(SystemCommand::SeedMembers(vec![member(1)]));
    world.apply(SystemCommand::SetSecret(ScopedName::new("other", "KEY"), value(1)));
    let missing = world.refusal(deploy("a", &["KEY"])).to_string();
    assert!(missing.contains("quorate secret set KEY"), "{missing}");
    assert_eq!(world.ledger.deployments().count(), 0);

    world.apply(set("KEY", 1));
    world.apply(deploy("a", &["KEY"]));
    let placements = world.ledger.placements(world.now, |_agent| true);
    world.apply(SystemCommand::Deployment(DeploymentCommand::Place(placements)));
    let remove = || SystemCommand::RemoveSecret(id("KEY"));
    assert!(world.refusal(remove()).to_string().contains("used by deployment `a`"));
    let undeploy = DeploymentCommand::Undeploy(DeploymentName::new("default", "a"));
    world.apply(SystemCommand::Deployment(undeploy));
    assert_eq!(world.ledger.deployments().count(), 1, "its replica has yet to stop");
    assert_eq!(world.outcome(remove()), Outcome::Done);
    assert!(matches!(world.refusal(remove()), RequestError::NotFound(_)));
    assert!(matches!(world.refusal(deploy("a", &["KEY"])), RequestError::Invalid(_)));
}

#[test]
fn new_value_revises_only_the_deployments_that_name_the_secret() {
    let mut world = World::with_node();
    for command in [set("KEY", 1), deploy("a", &["KEY"]), deploy("b", &[])] {
        world.apply(command);
    }
    let revisions =
        |world: &World| world.ledger.deployments().map(|it| it.revision).collect::<Vec<_>>();
    let before = revisions(&world);
    world.apply(SystemCommand::SetSecret(ScopedName::new("other", "KEY"), value(2)));
    assert_eq!(revisions(&world), before);
    world.apply(set("KEY", 2));
    assert_eq!(revisions(&world), [world.ledger.index(), before[1]]);

    world.restart();
    assert_eq!(world.ledger.secret(&id("KEY")), Some(&value(2)));
    let views = world.ledger.secret_views("default", |key| key == 7);
    assert!(matches!(&views[..], [view] if view.decryptable && view.deployments == ["a"]));
    assert!(!world.ledger.secret_views("default", |key| key == 8)[0].decryptable);
    let entry = world.ledger.audit_records(1).remove(0).entry;
    assert_eq!((&*entry.act, &*entry.subject), ("set secret", "default/KEY"));
}

#[test]
fn reencryption_never_undoes_a_later_change() {
    let mut world = World::with_node();
    for command in [set("KEY", 1), set("KEY", 2), reencrypt("KEY", 1), reencrypt("GONE", 1)] {
        world.apply(command);
    }
    assert_eq!(world.ledger.secrets().collect::<Vec<_>>(), [(&id("KEY"), &value(2))]);
    world.apply(reencrypt("KEY", 2));
    assert_eq!(world.ledger.secret(&id("KEY")).map(|it| it.key_id), Some(8));
}

#[test]
fn digest_depends_on_the_value_of_a_secret() {
    let [first, second] = [1, 2].map(|version| {
        let mut world = World::with_node();
        world.apply(set("KEY", version));
        world.ledger.digest()
    });
    assert_ne!(first, second);
}

#[test]
fn full_list_of_secrets_accepts_only_new_values() {
    let mut ledger = World::with_node().ledger;
    let mut apply = |name: &str| {
        let entry = Command::from(set(name, 1)).encode(quorate_types::Time::ZERO);
        ledger.apply(Index(ledger.index().0 + 1), &entry).expect("a known entry").outcome
    };
    (0..2048).for_each(|number| assert_eq!(apply(&format!("S{number}")), Outcome::Done));
    assert!(matches!(apply("MORE"), Outcome::Rejected(RequestError::Full { .. })));
    assert_eq!(apply("S0"), Outcome::Done);
}

#[test]
fn worker_node_gets_no_ciphertext_and_has_the_same_digest() {
    let has_ciphertext = |bytes: &[u8]| bytes.windows(CIPHERTEXT.len()).any(|it| it == CIPHERTEXT);
    let mut world = World::with_node();
    world.apply(SystemCommand::SeedMembers(vec![member(1)]));
    world.apply(SystemCommand::Cluster(ClusterCommand::AdmitWorker(member(2))));
    world.apply(set("OLD", 1));
    let (snapshot, mut copy) = (world.ledger.system_snapshot(), Ledger::new(&Faults::none()));
    assert!(has_ciphertext(&world.ledger.snapshot()) && !has_ciphertext(&snapshot));
    copy.mirror_snapshot(copy.clone(), &snapshot).expect("a valid snapshot");

    let key = Idempotency { key: Digest::of(b"key"), request: Digest::of(b"request"), owner: None };
    world.apply(Command::from(set("NEW", 1)).by(Some("ci".into())).keyed(Some(key)));
    world.apply(deploy("a", &["OLD", "NEW"]));
    world.apply(set("OLD", 2));
    world.apply(reencrypt("OLD", 2));
    for (index, entry) in world.ledger.system_entries_after(copy.index()).expect("retained") {
        assert!(!has_ciphertext(&entry));
        copy.mirror_entry(index, &entry).expect("valid");
    }
    assert_eq!(copy.system_digest(), world.ledger.system_digest());
}
