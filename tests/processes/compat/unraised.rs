//! The states in which release 0.1.0 can leave a cluster: new, at feature level 1, and at level 26.
//!
//! No group has a snapshot, so every node replays its log from level 1.

use std::collections::BTreeMap;
use std::fs;

use quorate_node::builtin::testing::WORKFLOW_PROBE;
use quorate_node::source::{Description, Source};
use quorate_types::deployment::{DeploymentName, DeploymentSpec};
use quorate_types::doctor::SLOT_LOADING;
use quorate_types::layers::Layers;
use quorate_types::service::Consistency::Linearizable;
use quorate_types::{Payload, TaskSpec, TaskState};
use reqwest::Method;
use serde_json::{Value, json};

use super::api::{Api, assert_recorded_responses, assert_responses, text};
use super::fixture::{Fixture, SERVING_LEVEL, feature_levels, raise_to_newest};
use super::level26::{assert_retry_from_step, assert_session_continues};
use crate::harness::{TIMEOUT, assert_mentions, client, finished, until_async};

const NEW: &str = "v16/new.tar.gz";
const LEVEL_1: &str = "v16/unraised1.tar.gz";
const LEVEL_26: &str = "v16/unraised26.tar.gz";
const NAMESPACE: &str = "log";
/// The distance by which a restore at level 27 moves the offsets of streams that can still grow.
const RESTORE_GAP: u64 = 10_000_000_000_000;

async fn assert_blob(fixture: &Fixture) {
    let api = Api::new(fixture, 0);
    let queued = api.recorded.values().find(|it| it["spec"]["idempotency_key"] == "queued");
    let digest = text(&queued.expect("the queued task")["spec"]["input"]["blob"]);
    assert_eq!(api.blob(digest).await, "input of the queued task");
}

async fn assert_runs_continue(fixture: &mut Fixture, responses: &BTreeMap<String, Value>) {
    fixture.start().await;
    assert_responses(fixture, responses).await;
    assert_blob(fixture).await;

    let api = Api::new(fixture, 0);
    assert_session_continues(&api, NAMESPACE).await;
    assert_retry_from_step(&api, NAMESPACE).await;
    fixture.raise_and_verify().await;
}

/// The release refuses sessions at level 1.
async fn assert_takes_sessions(fixture: &mut Fixture) {
    let client = fixture.start().await;
    assert_recorded_responses(fixture).await;
    assert_blob(fixture).await;

    client.session("chat", "customer").send("hello").await.expect("the message is stored");
    fixture.raise_and_verify().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn new_cluster_replays_its_log_from_the_first_level() {
    let Some(mut fixture) = Fixture::unpack_at_its_date(NEW, 3) else { return };
    let responses = fixture.responses();
    assert_runs_continue(&mut fixture, &responses).await;
}

/// A node of the release may get the next attempt.
#[tokio::test(flavor = "multi_thread")]
async fn plugin_keeps_to_the_rules_of_the_release_until_the_raise() {
    let Some(mut fixture) = Fixture::unpack_at_its_date(NEW, 3) else { return };
    let client = fixture.start().await;
    let submit = async |script: &str| {
        let input = Payload::Inline(script.replace("; ", "\n").into());
        let spec = TaskSpec { capabilities: vec!["flow".to_owned()], input, ..TaskSpec::default() };
        client.submit(spec).await.expect("submitted").id
    };

    fs::write(fixture.file("probe.wasm"), WORKFLOW_PROBE).expect("writable");
    fixture.run("agent deploy DIR/probe.wasm");

    let parent = submit("spawn slow signal never; done").await;
    assert_eq!(finished(&client, parent).await.state, TaskState::Completed);

    let order = submit("signal paid; step ship; on-cancel; step refund").await;
    let wait = async || client.task_with_workflow(order, Linearizable).await.ok()?.waiting;
    until_async("the wait", wait).await;

    fixture.run("queue pause default");
    client.signal(order, "paid", "yes".into()).await.expect("signalled");
    fixture.run(&format!("task cancel {order} --grace 10m"));
    fixture.run("queue resume default");
    assert_eq!(finished(&client, order).await.state, TaskState::Cancelled);

    let journal = client.journal(order, Linearizable).await.expect("a journal");
    let names = Vec::from_iter(journal.iter().map(|entry| entry.name.as_str()));
    assert_eq!(names, ["paid", "$cancel", "$interrupted", "refund"]);
    assert_eq!(journal[2].value, Some(Payload::Inline(r#""ship""#.into())));
}

/// The dead letters that will not expire, in all shards.
async fn kept_dead_letters(api: &Api) -> Option<u64> {
    let page = api.request(Method::GET, "/metrics").send().await.ok()?.text().await.ok()?;
    let is_gauge =
        |line: &&str| line.starts_with("quorate_store_used{") && line.contains("\"dead_letters\"");
    page.lines().filter(is_gauge).map(|line| line.rsplit(' ').next()?.parse::<u64>().ok()).sum()
}

#[tokio::test(flavor = "multi_thread")]
async fn stored_dead_letters_are_kept_whole_from_the_raise_on() {
    let Some(mut fixture) = Fixture::unpack_at_its_date(NEW, 3) else { return };
    let client = fixture.start().await;
    let api = Api::new(&fixture, 0);
    assert_eq!(kept_dead_letters(&api).await, Some(0));

    raise_to_newest(&client, 3).await;

    let are_kept = async || kept_dead_letters(&api).await.filter(|count| *count == 2);
    until_async("both dead letters are kept", are_kept).await;

    // The raise also changes the retention that a session shows.
    let mut of_tasks = fixture.responses();
    of_tasks.retain(|route, _response| route.starts_with("/v1/tasks"));
    assert_responses(&fixture, &of_tasks).await;
    assert_retry_from_step(&api, NAMESPACE).await;
    fixture.raise_and_verify().await;
}

/// A server of release 0.1.0 would collect the layers.
#[tokio::test(flavor = "multi_thread")]
async fn worker_with_layers_is_refused_before_the_raise() {
    let Some(mut fixture) = Fixture::unpack_at_its_date(NEW, 3) else { return };
    let client = fixture.start().await;

    let interpreter = client.put_blob(WORKFLOW_PROBE.into()).await.expect("stored").sha256;
    let layers = Layers { interpreter, packages: None }.encode();
    let description = Description { name: "app".to_owned(), ..Description::default() };
    let manifest = Source { interpreter: &layers, description, archive: &[0; 1024] }.encode();
    let digest = client.put_blob(manifest.into()).await.expect("stored").sha256;

    let id = DeploymentName::new(NAMESPACE, "app");
    let error = client.deploy(&id, digest, &DeploymentSpec::default()).await.expect_err("refused");
    assert_mentions(&error.to_string(), &["needs feature level 28", "feature-level raise"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_of_new_cluster_is_restored() {
    let Some(mut fixture) = Fixture::unpack_at_its_date(NEW, 3) else { return };
    fixture.restore("v16/new-backup.tar.gz");

    // The dead letter can be retried, so the end of its events moves to the new generation.
    let mut responses = fixture.responses();
    let events = responses.get_mut("/v1/tasks/t0001000000000008/events?follow=false");
    let end = &mut events.expect("the dead letter's events")[1]["offset"];
    *end = json!(end.as_u64().expect("an offset") + RESTORE_GAP);

    assert_runs_continue(&mut fixture, &responses).await;
}

/// A restored node has never run the release whose `round-robin` the backup holds.
#[tokio::test(flavor = "multi_thread")]
async fn restored_built_in_policy_needs_no_signature() {
    let Some(mut fixture) = Fixture::unpack_at_its_date(NEW, 3) else { return };
    fixture.restore("v16/new-backup.tar.gz");
    for node in 1..=3 {
        let file = fixture.file(&format!("node-{node}/node.toml"));
        let config = fs::read_to_string(&file).expect("readable");
        assert!(config.contains("unsigned = true"));
        fs::write(&file, config.replace("unsigned = true", "")).expect("writable");
    }

    let client = fixture.start().await;
    let loaded = async || {
        let nodes = client.cluster().await.ok().filter(|nodes| nodes.len() == 3)?;
        let statuses: Vec<_> = nodes.iter().map(|node| node.policies["balancer"].clone()).collect();
        statuses.iter().all(|status| status != SLOT_LOADING).then_some(statuses)
    };
    assert_eq!(until_async("every node has tried the policy", loaded).await, ["ready"; 3]);
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_at_level_26_raises_itself() {
    let Some(mut fixture) = Fixture::unpack_at_its_date(LEVEL_26, 3) else { return };
    let responses = fixture.responses();
    assert_runs_continue(&mut fixture, &responses).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_at_level_26_is_restored_and_raised() {
    let Some(mut fixture) = Fixture::unpack_at_its_date(LEVEL_26, 3) else { return };
    fixture.restore("v16/unraised26-backup.tar.gz");
    let responses = fixture.responses();
    assert_runs_continue(&mut fixture, &responses).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_at_level_1_raises_itself_while_a_server_is_down() {
    let Some(mut fixture) = Fixture::unpack_at_its_date(LEVEL_1, 3) else { return };
    let cluster = &mut fixture.cluster;
    for node in 0..2 {
        cluster.start_node(node).expect("the node starts");
    }
    for node in 0..2 {
        cluster.wait_ready(node, TIMEOUT).await.expect("a quorum is enough");
    }
    let quorum = client(cluster.urls().into_iter().take(2), cluster.token());
    assert_eq!(feature_levels(&quorum, 2).await, [SERVING_LEVEL; 2]);

    assert_takes_sessions(&mut fixture).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_at_level_1_is_restored_and_raised() {
    let Some(mut fixture) = Fixture::unpack_at_its_date(LEVEL_1, 3) else { return };
    fixture.restore("v16/unraised1-backup.tar.gz");
    assert_takes_sessions(&mut fixture).await;
}

/// The nodes have this machine's clock, and the cluster's time is in 2112.
#[tokio::test(flavor = "multi_thread")]
async fn cluster_that_is_years_ahead_of_its_clocks_waits_for_an_operator() {
    let mut fixture = Fixture::unpack(LEVEL_1, 3);
    fixture.cluster.start().expect("the nodes start");

    for node in 0..3 {
        let api = Api::new(&fixture, node);
        let names_the_clocks = async || {
            let response = api.request(Method::GET, "/readyz").send().await.ok()?;
            assert_eq!(response.status(), 503);
            response.text().await.ok()?.contains("over a year ahead of the clocks").then_some(())
        };
        until_async("the node says why it is not ready", names_the_clocks).await;
    }
    let client = client(fixture.cluster.urls(), fixture.cluster.token());
    assert_eq!(feature_levels(&client, 3).await, [1; 3]);

    fixture.run("cluster feature-level raise");
    fixture.start().await;
    fixture.assert_routes(&["/v1/kv?prefix=app/log/plain"]).await;
    fixture.raise_and_verify().await;
}
