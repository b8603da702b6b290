//! The data directories and the backup of a cluster at feature level 27.
//!
//! The namespace `snapshot` was written before the snapshots, and `log` after them. The nodes'
//! clocks continue from the fixture's date, because its tickets last only a day.

use reqwest::Method;
use serde_json::json;

use super::api::{Api, assert_recorded_responses, parse, send, succeed, text};
use super::fixture::{Fixture, assert_contains};
use super::recovery::PHASES;
use super::runs::{Attempt, assert_cold_session_continues, items, recorded_task, signal};
use crate::harness::{metric, until_async};

const ARCHIVE: &str = "v15/level27.tar.gz";
/// The values on disk are padded with spaces to this size.
const LARGE_BYTES: u64 = 10_000;
const HOUR_MS: u64 = 3_600_000;

async fn assert_cold_workflow_continues(api: &Api, phase: &str) {
    signal(api, &recorded_task(api, phase, "cold"), "go").await;
    let attempt = Attempt::take(api, phase, "cold", json!({"version": "1"})).await;
    assert_eq!(attempt.first_value(api).await, "cold");

    // This attempt has not written yet, so the tie to the version is the stored one.
    let page = api.get(&format!("/v1/agents?namespace={phase}&capability=cold")).await;
    let agents = page["agents"].as_array().expect("a list");
    assert!(agents.iter().any(|agent| agent["version_runs"] == 1), "{page}");

    attempt.report(api, "complete", json!({"result": "ok"})).await;
    assert_eq!(attempt.first_value(api).await, "cold");
}

async fn assert_saves(api: &Api, phase: &str) {
    signal(api, &recorded_task(api, phase, "saving"), "go").await;
    let attempt = Attempt::take(api, phase, "saving", json!({})).await;
    attempt.report(api, "complete", json!({"result": "ok"})).await;

    let state = api.get(&format!("/v1/sessions/saving/cart/state?namespace={phase}")).await;
    assert_eq!(state["values"]["paid"]["text"], "yes");
    assert_eq!(items(&state, "items"), ["old", "saved"]);

    // A retry takes back the saves that the failure has made visible.
    let failed = recorded_task(api, phase, "failed");
    succeed(api.request(Method::POST, &format!("{failed}/retry"))).await;
    let attempt = Attempt::take(api, phase, "failed", json!({})).await;

    let state = attempt.state(api).await;
    assert_eq!(state["values"]["paid"]["text"], "no");
    assert_eq!(items(&state, "items"), ["old"]);
    attempt.report(api, "complete", json!({"result": "ok"})).await;
}

async fn assert_new_version_resumes_paused_run(api: &Api, phase: &str) {
    let task = recorded_task(api, phase, "paused");
    let paused = api.get(&task).await;
    let run = json!({
        "version": "2",
        "pauses": true,
        "failing": {"step": "charge", "tries": 3, "error": "no connection"},
    });
    assert_contains(&paused["run"], &run, &task);
    assert!(paused["run"]["paused"].is_number(), "{paused}");

    let profile = json!({"version": "3", "pausing": ["paused"]});
    let attempt = Attempt::take(api, phase, "paused", profile).await;
    assert_eq!(attempt.task, task);
    assert_eq!(attempt.first_value(api).await, "room 7");
    attempt.report(api, "complete", json!({"result": "ok"})).await;
}

async fn skip_time(api: &Api, namespace: &str, ms: u64) -> u64 {
    let route = format!("/v1/tasks:skip-time?namespace={namespace}&ms={ms}");
    let response = parse(&succeed(api.request(Method::POST, &route)).await);
    response["skipped_ms"].as_u64().expect("a duration")
}

/// The stored outage is older than ten minutes once the backoff is over.
async fn assert_failing_run_pauses(api: &Api, phase: &str) {
    let namespace = format!("{phase}-failing");
    skip_time(api, &namespace, 2 * HOUR_MS).await;

    let profile = json!({"version": "1", "pausing": ["failing"]});
    let attempt = Attempt::take(api, &namespace, "failing", profile).await;
    attempt.report(api, "fail", json!({"reason": "outage", "retry": true})).await;

    let task = api.get(&attempt.task).await;
    assert!(task["run"]["paused"].is_number(), "{task}");
}

async fn assert_skipped_delay(api: &Api, phase: &str) {
    let left_ms = skip_time(api, &format!("{phase}-delayed"), 72 * HOUR_MS).await;
    assert_eq!(left_ms.div_ceil(HOUR_MS), 48, "one day of three was skipped");
}

async fn assert_cancels(api: &Api, phase: &str) {
    let stopped = api.get(&recorded_task(api, phase, "stopped")).await;
    assert_eq!(stopped["run"]["cancel"], json!({"stop": true, "outcome": "compensated"}));

    // The outcome depends on the interruption that an attempt of the fixture has recorded.
    let task = recorded_task(api, phase, "cancelling");
    signal(api, &task, "refund").await;
    let attempt = Attempt::take(api, phase, "cancelling", json!({})).await;
    attempt.report(api, "fail", json!({"reason": "cancelled", "retry": false})).await;

    let cancelled = json!({"state": "cancelled", "run": {"cancel": {"outcome": "compensated"}}});
    assert_contains(&api.get(&task).await, &cancelled, &task);
}

async fn assert_run_stays_with_its_source(api: &Api, phase: &str) {
    let source = &api.recorded[phase]["source"];
    let route = format!("/v1/deployments/app?namespace={phase}");
    let deployment = api.get(&route).await;
    let kept = &deployment["kept_versions"];
    assert_contains(kept, &json!([{"runs": 1}]), &route);
    assert!(text(&kept[0]["digest"]).starts_with(text(&source["old"])), "{deployment}");
    assert!(text(&deployment["digest"]).starts_with(text(&source["new"])), "{deployment}");
    assert_eq!(deployment["spec"]["grants"], json!(["api"]));

    // The stand-in for the interpreter reports nothing, so the test completes the task for it.
    let task = text(&source["task"]);
    signal(api, task, "go").await;
    let leased = async || {
        let view = api.get(task).await;
        view["lease"].is_object().then_some(view)
    };
    let view = until_async("a replica takes the run", leased).await;
    assert_eq!(view["run"]["version"], source["old"]);

    let attempt = Attempt { task: task.to_owned(), token: view["lease"]["token"].clone() };
    attempt.report(api, "complete", json!({"result": "ok"})).await;
    let freed = async || {
        let deployment = api.get(&route).await;
        deployment["kept_versions"].get(0).is_none().then_some(())
    };
    until_async("the old version is freed", freed).await;
}

async fn assert_profile_and_rules(api: &Api, phase: &str) {
    let agent = api.get(&format!("/v1/agents/{}", api.recorded[phase]["agent"])).await;
    assert_eq!(text(&agent["labels"]["model"]).split(',').count(), 20);

    let slot = api.get(&format!("/v1/policies/balancer%2Fcapability={phase}")).await;
    assert_eq!(slot["active"]["rules"], json!({"on_error": "reject", "refused_ppm": 50_000}));
}

/// The token has the role `viewer`, which could list tasks if its restriction were lost.
async fn assert_call_token(api: &Api, phase: &str) {
    let token = text(&api.recorded[phase]["token"]);
    let request = |method: Method, route: &str| {
        let url = format!("{}{route}?namespace={phase}", api.url);
        api.http.request(method, url).bearer_auth(token)
    };

    assert_eq!(send(request(Method::GET, "/v1/tasks")).await.0, 403);
    assert_eq!(send(request(Method::POST, "/v1/call/web")).await.0, 403);
    assert_eq!(succeed(request(Method::POST, "/v1/call/app").body("echo")).await, "echo");
}

async fn assert_ticket(api: &Api, phase: &str) {
    let ticket = &api.recorded[phase]["ticket"];
    let request = |action: &str| {
        let url = format!("{}/v1/sessions/browser/customer/{action}", api.url);
        let request = api.http.post(url).bearer_auth(text(&ticket["token"]));
        request.header("quorate-api-version", "2")
    };

    let repeat = request("turns").header("idempotency-key", "message-1");
    let turn = parse(&succeed(repeat.json(&json!({"input": "hello"}))).await);
    assert_eq!(turn["id"], ticket["turn"]);
    assert_eq!(send(request("stop").json(&json!({}))).await.0, 403);
}

/// The fixture's cluster was restored from a backup that lacked the session's second turn.
async fn assert_lost_offset_is_refused(api: &Api) {
    let events = "/v1/sessions/chat/customer/events?namespace=restored&follow=false";
    for (name, status) in [("kept", 200), ("lost", 410)] {
        let route = format!("{events}&after={}", api.recorded["offsets"][name]);
        assert_eq!(send(api.request(Method::GET, &route)).await.0, status, "{name}");
    }
}

async fn assert_opens_and_continues(fixture: &mut Fixture) {
    let client = fixture.start().await;
    assert_recorded_responses(fixture).await;
    assert!(metric(&client, "quorate_session_disk_bytes").await > Some(0));
    assert!(metric(&client, "quorate_session_memory_bytes").await < Some(LARGE_BYTES));

    let api = Api::new(fixture, 0);
    assert_lost_offset_is_refused(&api).await;
    for phase in PHASES {
        assert_profile_and_rules(&api, phase).await;
        assert_ticket(&api, phase).await;
        assert_cold_session_continues(&api, phase).await;
        assert_cold_workflow_continues(&api, phase).await;
        assert_saves(&api, phase).await;
        assert_new_version_resumes_paused_run(&api, phase).await;
        assert_failing_run_pauses(&api, phase).await;
        assert_skipped_delay(&api, phase).await;
        assert_cancels(&api, phase).await;
        assert_run_stays_with_its_source(&api, phase).await;
        assert_call_token(&api, phase).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_starts_from_level_27_data_directories() {
    let Some(mut fixture) = Fixture::unpack_at_its_date(ARCHIVE, 3) else { return };

    assert_opens_and_continues(&mut fixture).await;
    fixture.raise_and_verify().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn level_27_backup_is_verified_and_restored() {
    let Some(mut fixture) = Fixture::unpack_at_its_date(ARCHIVE, 3) else { return };
    fixture.restore("v15/level27-backup.tar.gz");
    assert_opens_and_continues(&mut fixture).await;
    fixture.raise_and_verify().await;
}
