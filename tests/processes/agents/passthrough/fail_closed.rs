//! A policy that routes by model, applied with default flags, never lets a request reach another.

use std::path::Path;

use quorate_types::service::Consistency;
use quorate_wasm::builtin::testing::FRAGILE;
use serde_json::{Value, json};

use super::entry_url;
use super::policies::{Server, ask, post};
use crate::harness::{TestCluster, http, until_async, write_file};

const MODELS: [&str; 2] = ["one", "two"];

fn servers(cluster: &TestCluster) -> [Server; 2] {
    MODELS.map(|name| Server::start(cluster, "llm", name, &format!("-l model={name}"), 200))
}

fn fragile(cluster: &TestCluster) -> String {
    write_file(&cluster.path(""), "fragile.wasm", FRAGILE)
}

async fn ask_for(cluster: &TestCluster, model: &str, traps: bool) -> (u16, String) {
    ask(post(cluster, "llm").json(&json!({"model": model, "trap": traps}))).await
}

async fn assert_routes_by_model(cluster: &TestCluster) {
    // Round-robin would get half of each run wrong.
    for model in MODELS {
        for _request in 0..10 {
            assert_eq!(ask_for(cluster, model, false).await, (200, model.to_owned()));
        }
    }
}

async fn assert_five_traps_are_five_errors(cluster: &TestCluster) {
    for _request in 0..5 {
        assert_eq!(ask_for(cluster, "one", true).await.0, 500);
    }
    assert_routes_by_model(cluster).await;
}

fn slot_url(cluster: &TestCluster) -> String {
    format!("{}/v1/policies/balancer%2Fcapability=llm", entry_url(cluster))
}

/// The active version's mode, as the dashboard reads it.
async fn mode(cluster: &TestCluster) -> String {
    let response = http().get(slot_url(cluster)).bearer_auth(cluster.token()).send().await;
    let slot: Value = response.expect("a response").json().await.expect("JSON");

    assert!(slot["active"].is_object(), "{slot}");
    slot["active"]["rules"]["on_error"].as_str().unwrap_or("fallback").to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn five_exceptions_are_five_errors_and_no_other_change() {
    let cluster = TestCluster::of(1).await;
    let _servers = servers(&cluster);
    let apply = format!("policy apply {} -c llm", fragile(&cluster));

    cluster.run(&apply);
    assert_five_traps_are_five_errors(&cluster).await;
    assert_eq!(mode(&cluster).await, "reject");
    cluster.exits("policy rollback -c llm", 4, &["no earlier version", "quorate policy apply"]);

    // A second version has a predecessor to return to, but no limit on traps.
    cluster.run(&format!("{apply} --name second --canary 50% --step 1h"));
    assert_five_traps_are_five_errors(&cluster).await;
    let policies =
        cluster.client.policies(Consistency::Linearizable).await.expect("the slots").policies;
    let rollout = policies.into_iter().find_map(|slot| slot.rollout).expect("a canary");
    assert_eq!((rollout.name.as_str(), rollout.plan.limits.traps), ("second", None));
}

#[tokio::test(flavor = "multi_thread")]
async fn first_version_shares_no_request_with_the_default_policy() {
    let cluster = TestCluster::of(1).await;
    let _servers = servers(&cluster);
    let apply = format!("policy apply {} -c llm", fragile(&cluster));

    cluster.exits(&format!("{apply} --canary 50%"), 2, &["without --canary"]);

    // These limits would give the default policy a control share, and then all requests.
    cluster.run(&format!("{apply} --shadow 1h --soak 1h --rollback-if traps>2,error>1%"));
    let promoted = cluster.run("policy promote -c llm");
    assert!(!promoted.contains("monitored"), "{promoted}");
    assert_five_traps_are_five_errors(&cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn starting_node_routes_by_the_policy_that_it_has_missed() {
    let mut cluster = TestCluster::of(3).await;
    let _servers = servers(&cluster);
    // Callers enter at the third node, which now knows the servers.
    for model in MODELS {
        assert_eq!(ask_for(&cluster, model, false).await.0, 200);
    }

    cluster.kill_node(2).expect("the node ends");
    cluster.run(&format!("policy apply {} -c llm", fragile(&cluster)));
    cluster.start_node(2).expect("the node starts");

    let first_answer = async || {
        let request = post(&cluster, "llm").json(&json!({"model": "one", "trap": true}));
        let status = request.send().await.ok()?.status();
        (status != 503).then_some(status)
    };
    assert_eq!(until_async("the node routes", first_answer).await, 500);
    assert_five_traps_are_five_errors(&cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn mode_follows_the_component_unless_it_was_named() {
    let cluster = TestCluster::of(1).await;
    let _servers = servers(&cluster);
    let file = fragile(&cluster);
    let mut load_only = FRAGILE.to_vec();
    quorate_wasm::declare_load_only(&mut load_only);
    let load_only = write_file(&cluster.path(""), "load-only.wasm", &load_only);

    for (arguments, expected) in [
        (file.clone(), "reject"),
        (format!("{file} --on-error fallback"), "fallback"),
        (file.clone(), "fallback"),
        ("peak-ewma --on-error reject".to_owned(), "reject"),
        (r#"peak-ewma --config {"choices":3}"#.to_owned(), "reject"),
        ("zone".to_owned(), "fallback"),
        (format!("{file} --name zone"), "reject"),
        (load_only, "fallback"),
    ] {
        cluster.run(&format!("policy apply {arguments} -c llm --soak 0"));
        assert_eq!(mode(&cluster).await, expected, "{arguments}");
    }
    assert_eq!(ask_for(&cluster, "one", true).await.0, 200, "the fallback picks");

    let upload = http().post(format!("{}?name=mine", slot_url(&cluster))).body(FRAGILE);
    let uploaded = upload.bearer_auth(cluster.token()).send().await.expect("a response");
    assert_eq!((uploaded.status().as_u16(), mode(&cluster).await.as_str()), (200, "reject"));
}

#[tokio::test(flavor = "multi_thread")]
async fn setup_file_fails_closed_unless_it_says_otherwise() {
    let cluster = TestCluster::of(1).await;
    let folder = cluster.path("");
    let entry = format!("[[policy]]\ncapability = 'llm'\nplugin = '{}'\n", fragile(&cluster));

    for (key, expected) in [("", "reject"), ("on_error = 'fallback'", "fallback"), ("", "reject")] {
        let setup = write_file(&folder, "policy.toml", format!("{entry}{key}").as_bytes());
        cluster.run(&format!("apply -f {setup}"));
        assert_eq!(mode(&cluster).await, expected, "{key}");
        cluster.exits(&format!("apply -f {setup}"), 0, &["nothing to change"]);

        let exported = folder.join("exported");
        cluster.run(&format!("export {} --force", exported.display()));
        cluster.exits(&format!("apply -f {}", exported.display()), 0, &["nothing to change"]);
    }
}

/// Signs a component with the key in its folder, and trusts that key as `acme`.
fn sign_and_trust(cluster: &TestCluster, file: &str) {
    let key = Path::new(file).with_file_name("acme.key");
    cluster.run(&format!("plugin sign {file} --version 1.0.0 --key {}", key.display()));

    let signed = std::fs::read(file).expect("readable");
    let manifest = quorate_signing::verify_plugin(&signed).expect("valid").expect("signed");
    cluster.run(&format!("plugin trust {} --name acme", manifest.publisher));
}

#[tokio::test(flavor = "multi_thread")]
async fn distrusted_policy_is_withdrawn_and_its_requests_fail() {
    let cluster = TestCluster::of(1).await;
    let _servers = servers(&cluster);
    let file = fragile(&cluster);
    sign_and_trust(&cluster, &file);
    cluster.run(&format!("policy apply {file} -c llm"));
    cluster.run("policy apply round-robin --soak 0");
    cluster.run(&format!("policy apply {file} --on-error fallback"));
    assert_routes_by_model(&cluster).await;

    cluster.run("plugin distrust acme");
    let (status, body) = ask_for(&cluster, "one", false).await;
    assert!(status == 503 && body.contains("was withdrawn"), "{status}: {body}");
    cluster.exits("policy ls", 0, &["round-robin", "withdrawn; its requests fail"]);

    let other = write_file(&cluster.path(""), "other.wasm", FRAGILE);
    cluster.run(&format!("policy apply {other} -c llm"));
    assert_routes_by_model(&cluster).await;
}
