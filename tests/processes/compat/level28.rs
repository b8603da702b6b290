//! The data directories and the backup of a cluster at feature level 28.
//!
//! The namespace `snapshot` was written before the snapshots, and `log` after them.

use std::fs;

use quorate_client::Client;
use quorate_types::feature_level::FEATURE_LEVEL_SAFE_RUNS;
use reqwest::{Method, RequestBuilder};
use serde_json::{Value, json};

use super::api::{Api, assert_recorded_responses, send, succeed, text, texts};
use super::fixture::{Fixture, assert_contains};
use super::recovery::PHASES;
use super::runs::{Attempt, assert_cold_session_continues, items, recorded_task, signal};
use crate::harness::{metric, until_async};

const ARCHIVE: &str = "v17/level28.tar.gz";

/// Takes a task as a worker that follows the replay protocol, and has the fixture's version.
async fn take(api: &Api, phase: &str, capability: &str) -> Attempt {
    Attempt::take(api, phase, capability, json!({"version": "1", "failing": []})).await
}

async fn complete(api: &Api, attempt: &Attempt) {
    attempt.report(api, "complete", json!({"result": "ok"})).await;
    assert_eq!(api.get(&attempt.task).await["state"], "completed");
}

async fn entry(api: &Api, task: &str, name: &str) -> Value {
    let journal = api.get(&format!("{task}/journal")).await;
    let entries = journal["entries"].as_array().expect("a list");

    let found = entries.iter().find(|entry| entry["name"] == name);
    found.unwrap_or_else(|| panic!("{task} has no `{name}`: {journal}")).clone()
}

fn with_token(api: &Api, token: &Value, route: &str) -> RequestBuilder {
    api.http.get(format!("{}{route}", api.url)).bearer_auth(text(token))
}

/// Retries a paused run or a dead letter, which must still have its step and that step's types.
async fn assert_retry_continues(api: &Api, phase: &str, capability: &str) {
    let task = recorded_task(api, phase, capability);
    retry(api, &task).await;

    let attempt = take(api, phase, capability).await;
    assert_eq!(attempt.task, task);
    assert_eq!(entry(api, &task, "book").await["types"], r#"{"": "date"}"#);
    complete(api, &attempt).await;
}

/// The key makes the request safe to repeat after a timeout.
async fn retry(api: &Api, task: &str) {
    let request = api.request(Method::POST, &format!("{task}/retry"));
    succeed(request.header("idempotency-key", task)).await;
}

async fn assert_once_steps(api: &Api, phase: &str) {
    let doubt = recorded_task(api, phase, "doubt");
    let run = json!({"until_retry": true, "in_doubt": ["pay"]});
    assert_contains(&api.get(&doubt).await["run"], &run, &doubt);

    let plain_retry = api.request(Method::POST, &format!("{doubt}/retry"));
    assert_eq!(send(plain_retry).await.0, 409, "the step could run twice");

    let attempt = take(api, phase, "supplied").await;
    assert_eq!(entry(api, &attempt.task, "pay").await["value"]["text"], r#""receipt""#);
    complete(api, &attempt).await;
}

async fn assert_unawaited_child_runs_again(api: &Api, phase: &str) {
    retry(api, &recorded_task(api, phase, "parent")).await;

    let child = take(api, phase, "unawaited").await;
    assert_eq!(child.task, recorded_task(api, phase, "unawaited"));
    complete(api, &child).await;

    let parent = take(api, phase, "parent").await;
    assert_eq!(entry(api, &parent.task, "mail").await["value"]["text"], "ok");
    complete(api, &parent).await;
}

async fn assert_compensates(api: &Api, attempt: &Attempt) {
    attempt.report(api, "fail", json!({"reason": "cancelled", "retry": false})).await;

    let cancelled = json!({"state": "cancelled", "run": {"cancel": {"outcome": "compensated"}}});
    assert_contains(&api.get(&attempt.task).await, &cancelled, &attempt.task);
}

async fn assert_cancels(api: &Api, phase: &str) {
    for capability in ["cancelling", "moved"] {
        let attempt = take(api, phase, capability).await;
        let cancel = entry(api, &attempt.task, "$cancel").await;
        let interrupted = json!({"name": "$interrupted", "value": "\"go\"\n"});

        let write = json!({"after": cancel["seq"], "entries": [interrupted]});
        attempt.report(api, "journal", write).await;
        assert_compensates(api, &attempt).await;
    }

    // An attempt of the fixture has recorded this run's interruption.
    signal(api, &recorded_task(api, phase, "overdue"), "receipt").await;
    assert_compensates(api, &take(api, phase, "overdue").await).await;
}

async fn assert_extended_save(api: &Api, phase: &str) {
    signal(api, &recorded_task(api, phase, "saving"), "go").await;
    complete(api, &take(api, phase, "saving").await).await;

    let state = api.get(&format!("/v1/sessions/saving/cart/state?namespace={phase}")).await;
    assert_eq!(state["values"]["note"]["text"], "new");
    assert_eq!(items(&state, "items"), ["old", "first", "second"]);
}

/// The stand-in for the interpreter answers each job through `quorate:worker/core`.
async fn assert_rolled_back_worker_runs(api: &Api, phase: &str) {
    let versions = &api.recorded[phase]["source"];
    let deployment = api.get(&format!("/v1/deployments/app?namespace={phase}")).await;
    assert_eq!(deployment["digest"], versions["current"]["manifest"]);

    let spec = json!({"namespace": phase, "capabilities": ["app"], "idempotency_key": "run"});
    let task = format!("/v1/tasks/{}", text(&api.post("/v1/tasks", spec).await["id"]));
    let completed = async || Some(api.get(&task).await).filter(|it| it["state"] == "completed");
    let view = until_async("the worker completes a task", completed).await;
    assert_eq!(view["result"]["text"], "answer");
}

async fn assert_access(api: &Api, phase: &str) {
    let blob = &api.recorded[phase]["blob"];
    let route = format!("/v1/blobs/{}", text(&blob["digest"]));
    let content = succeed(with_token(api, &blob["owner"], &route)).await;
    assert_eq!(content, format!("secret of the {phase}"));
    assert_eq!(send(with_token(api, &blob["stranger"], &route)).await.0, 404);

    let token = &api.recorded[phase]["token"];
    succeed(with_token(api, token, "/metrics")).await;
    assert_eq!(send(with_token(api, token, "/v1/tasks")).await.0, 403);
}

/// After a restore, only the backup can have supplied the decisions.
async fn assert_decisions_verify(fixture: &Fixture, client: &Client, api: &Api) {
    let decisions = &api.recorded["/v1/decisions"]["decisions"];
    assert_eq!(texts(decisions, "/value/text"), PHASES);

    let height = decisions[1]["height"].as_u64().expect("a height");
    let proof = until_async("a proof", async || client.decision_proof(height).await.ok()).await;
    fs::write(fixture.file("last.cert"), proof).expect("writable");

    let verified = fixture.run("bft verify DIR/last.cert --genesis DIR/genesis.toml");
    assert_eq!(verified["height"], height);
}

async fn assert_opens_and_continues(fixture: &mut Fixture) {
    let client = fixture.start_at(FEATURE_LEVEL_SAFE_RUNS).await;
    assert_recorded_responses(fixture).await;
    assert!(metric(&client, "quorate_dead_letters_archived").await >= Some(2));

    let api = Api::new(fixture, 0);
    assert_decisions_verify(fixture, &client, &api).await;
    for phase in PHASES {
        assert_access(&api, phase).await;
        assert_retry_continues(&api, phase, "held").await;
        assert_retry_continues(&api, phase, "dead").await;
        assert_once_steps(&api, phase).await;
        assert_unawaited_child_runs_again(&api, phase).await;
        assert_cancels(&api, phase).await;
        assert_extended_save(&api, phase).await;
        assert_cold_session_continues(&api, phase).await;
        assert_rolled_back_worker_runs(&api, phase).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_starts_from_level_28_data_directories() {
    let Some(mut fixture) = Fixture::unpack_at_its_date(ARCHIVE, 3) else { return };

    assert_opens_and_continues(&mut fixture).await;
    fixture.raise_and_verify().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn level_28_backup_is_verified_and_restored() {
    let Some(mut fixture) = Fixture::unpack_at_its_date(ARCHIVE, 3) else { return };

    fixture.restore("v17/level28-backup.tar.gz");
    assert_opens_and_continues(&mut fixture).await;
    fixture.raise_and_verify().await;
}
