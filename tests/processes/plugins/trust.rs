//! Plugin trust: which plugins are accepted, and that every node records each denial.

use std::collections::BTreeSet;
use std::path::Path;

use crate::guests::PolicyGuest;
use crate::harness::{QUORATE, TestCluster, cluster_spec, create_cluster_of};
use quorate_cli::local::LocalClusterSpec;
use quorate_client::{Client, ClientError, PolicyOptions, PolicySource};
use quorate_types::plugin::{Manifest, Publisher, PublisherKey, RegistryChange};
use quorate_types::problem::ProblemKind;
use quorate_types::rollout::Plan;

const SEED: [u8; 32] = [5; 32];

fn manifest(version: &str, grants: &[&str]) -> Manifest {
    Manifest {
        name: "guest".to_owned(),
        version: version.parse().expect("a version"),
        world: "balancer".to_owned(),
        grants: grants.iter().map(|grant| (*grant).to_owned()).collect(),
        publisher: PublisherKey::new([0; 32]),
    }
}

async fn apply(client: &Client, component: Vec<u8>) -> Result<(), ClientError> {
    let source = PolicySource::Component(component.into(), "guest".to_owned());
    // `force` overrides an unready node, but never a trust check.
    let plan = Plan { soak_ms: 0, ..Plan::default() };
    let terms = PolicyOptions { force: true, plan, ..PolicyOptions::default() };
    client.apply_policy("balancer", source, terms).await.map(drop)
}

async fn denied(client: &Client, component: Vec<u8>, reason: &str) {
    let refused = apply(client, component).await;
    let Err(ClientError::Refused(problem)) = refused else { panic!("{refused:?}") };
    assert_eq!(problem.kind, ProblemKind::Denied, "{problem:?}");
    assert!(problem.detail.contains(reason), "{}", problem.detail);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn untrusted_plugins_are_denied_and_audited() {
    let strict = |dir: &Path| LocalClusterSpec { signed: true, ..cluster_spec(dir, 3) };
    let cluster = TestCluster::launch(|dir| create_cluster_of(QUORATE, &strict(dir))).await;
    let client = cluster.connect();
    let shipped = PolicySource::Builtin("round-robin".to_owned());
    let applied = client.apply_policy("balancer", shipped, Plan::default()).await;
    applied.expect("built-in plugins need no signature");

    let component = PolicyGuest::named("guest").component();
    let signed = |version, grants: &[&str]| {
        quorate_signing::sign_plugin(&component, manifest(version, grants), &SEED)
    };
    denied(&client, component.clone(), "is not signed").await;
    denied(&client, signed("1.1.0", &[]), "does not trust").await;
    let key = quorate_signing::publisher_of(&SEED);
    let publisher = Publisher { key, name: "acme".to_owned(), grants: BTreeSet::new() };
    client.change_registry(&RegistryChange::Trust(publisher)).await.expect("trusted");
    apply(&client, signed("1.1.0", &[])).await.expect("a trusted plugin is accepted");

    let mut tampered = signed("1.2.0", &[]);
    // Corrupt the name that `describe` returns.
    let name = tampered
        .windows(5)
        .position(|five| five == b"guest")
        .expect("the component contains its name");
    tampered[name] = b'G';
    denied(&client, tampered, "changed after it was signed").await;
    denied(&client, signed("1.0.9", &[]), "older than 1.1.0").await;
    denied(&client, signed("1.2.0", &["blobs"]), "requests `blobs`").await;

    // Every node records the same denials.
    for node in 0..3 {
        let denied = cluster.at(node).audit(100).await.expect("the audit").into_iter();
        let denied: Vec<String> = denied.filter_map(|entry| entry.denied).collect();
        let fragments =
            ["not granted", "older than", "changed after", "does not trust", "is not signed"];
        assert_eq!(denied.len(), fragments.len(), "{denied:?}");
        for (reason, fragment) in denied.iter().zip(fragments) {
            assert!(reason.contains(fragment), "`{reason}` does not say `{fragment}`");
        }
    }
    assert_registry_commands(&cluster, &component);
}

/// The same through the CLI: sign, push, apply by name and fetch.
fn assert_registry_commands(cluster: &TestCluster, component: &[u8]) {
    let run = |line: &str| cluster.try_run(line);
    let (file, key) = (cluster.path("fewest.wasm"), cluster.path("own.key"));
    std::fs::write(&file, component).expect("writable");
    let (file, key) = (file.display(), key.display());
    // The plugin is not signed.
    cluster.exits(&format!("plugin push {file}"), 2, &[]);
    let (code, output) = run(&format!("plugin sign {file} --version 2.0.0 --key {key} -o json"));
    assert_eq!(code, Some(0), "{output}");
    let publisher = output.split("\"publisher\": \"").nth(1).and_then(|rest| rest.get(..64));
    let publisher = publisher.expect("its key is shown");
    // Its publisher is not trusted yet.
    cluster.exits(&format!("plugin push {file}"), 5, &[]);
    let pulled = cluster.path("again.wasm");
    let impostor = cluster.path("impostor.wasm");
    std::fs::write(&impostor, PolicyGuest::named("other").component()).expect("writable");
    let other = impostor.display().to_string();
    let impostor = impostor.display();
    let line = format!("plugin sign {impostor} --version 2.0.0 --name fewest --key {key}");
    assert_eq!(run(&line).0, Some(0), "the key holder can publish");
    let impostor = format!("policy apply {impostor}");
    for line in [
        format!("plugin trust {publisher} --name me"),
        format!("plugin push {file}"),
        "policy apply fewest@2.0.0".to_owned(),
        "policy apply fewest".to_owned(),
        "plugin ls".to_owned(),
        impostor.clone(),
        format!("plugin push {other}"),
        format!("plugin trust {publisher} --name me --grant log"),
        format!("plugin trust {publisher} --name myself"),
        "policy replay fewest@2.0.0".to_owned(),
        format!("plugin pull fewest@2.0.0 --to {}", pulled.display()),
        format!("plugin inspect {}", pulled.display()),
        "plugin rm fewest@2.0.0".to_owned(),
        "plugin distrust myself".to_owned(),
        "audit ls".to_owned(),
    ] {
        let (wanted, fragment) = match line.as_str() {
            // The version is ambiguous.
            "policy apply fewest" => (3, "next: quorate policy apply fewest@2.0.0"),
            line if line == impostor => (5, "which is another component"),
            "plugin ls" => (0, "2.0.0"),
            line if line == format!("plugin push {other}") => (4, "--version 2.0.1"),
            // The publisher keeps its existing grants.
            line if line == format!("plugin trust {publisher} --name myself") => (0, "log"),
            "policy replay fewest@2.0.0" => (3, "no routing decisions were recorded"),
            _sound => (0, ""),
        };
        cluster.exits(&line, wanted, &[fragment]);
    }
    assert!(pulled.exists());
    assert_eq!(run("policy apply fewest@2.0.0").0, Some(3), "the plugin is removed");
}
