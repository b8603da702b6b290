//! The data directories and the backup of a cluster at feature level 26.
//!
//! The namespace `snapshot` was written before the snapshots, and `log` after them. The nodes'
//! clocks continue from the fixture's date, because a step back drops a schedule's pending firing.

use std::fs;

use reqwest::Method;
use serde_json::json;

use super::api::{Api, assert_recorded_responses, parse, send, succeed, text, texts};
use super::fixture::{Fixture, assert_contains};
use super::recovery::PHASES;
use crate::harness::{assert_mentions, metric, until_async};

const ARCHIVE: &str = "v14/level26.tar.gz";
const SESSION: &str = "/v1/sessions/chat/customer";
/// Sessions on both shards, each with one message from the first turn of `SESSION`.
const INBOXES: [&str; 4] = ["a", "b", "c", "d"];
/// The client that numbered its key writes.
const CLIENT: &str = "26262626262626262626262626262626";

async fn assert_profile_and_token(api: &Api, phase: &str) {
    let agent = format!("/v1/agents/{}", api.recorded[phase]["agent"]);
    let profile = json!({"labels": {"zone": phase}, "weight": 3, "passthrough": true});
    assert_contains(&api.get(&agent).await, &profile, &agent);

    let token = text(&api.recorded[phase]["token"]);
    for (route, status) in [("/v1/tasks", 403), ("/v1/cluster/backup?blobs=false", 200)] {
        let request = api.http.get(format!("{}{route}", api.url)).bearer_auth(token);
        assert_eq!(send(request).await.0, status, "{route}");
    }
}

async fn assert_repeated_writes(api: &Api, phase: &str) {
    let put = |number: u8| {
        let route =
            format!("/v1/kv/numbered?namespace={phase}&sequence={CLIENT}.{number}.{number}");
        api.request(Method::PUT, &route).body(number.to_string())
    };
    assert_contains(&parse(&succeed(put(2)).await), &api.recorded[phase]["numbered"], phase);
    assert_eq!(send(put(1)).await.0, 409, "the second write has acknowledged the first");
    assert_eq!(parse(&succeed(put(3)).await)["put"]["version"], 3);

    // The compaction between the phases has erased the earlier response.
    let grant = json!({"segment": "app", "ttl_ms": 3_600_000});
    let request = api.request(Method::POST, "/v1/leases").header("idempotency-key", phase);
    let (status, body) = send(request.json(&grant)).await;
    assert_eq!(status, if phase == "snapshot" { 409 } else { 201 }, "{body}");
}

async fn assert_blobs(api: &Api, phase: &str) {
    let deployment = &api.recorded[&format!("/v1/deployments/tool?namespace={phase}")];
    let state = &api.recorded[&format!("{SESSION}/state?namespace={phase}")];
    let keys = &api.recorded[&format!("/v1/kv?namespace={phase}&prefix=")];
    for (referrer, digest) in [
        ("mount", &deployment["spec"]["mounts"]["/data"]["digest"]),
        ("state", &state["values"]["large"]["blob"]),
        ("key", &keys["keys"][0]["value"]["text"]),
    ] {
        let content = api.blob(text(digest)).await;
        assert!(content.contains(&format!("{referrer} of the {phase}")), "{content}");
    }
}

/// Runs the suspended turn and the queued one, under the namespace's own balancer.
pub(super) async fn assert_session_continues(api: &Api, phase: &str) {
    let worker = json!({"namespace": phase, "name": "new", "capabilities": ["chat"], "slots": 1});
    let worker = api.post("/v1/agents", worker).await;
    api.post(&format!("{SESSION}/signal?namespace={phase}"), json!({"name": "approval"})).await;

    for (input, count, next_count) in [("second", "1", "2"), ("third", "2", "3")] {
        let take = async || {
            let poll = json!({"incarnation": worker["incarnation"], "wait_ms": 20_000});
            let work = api.post(&format!("/v1/agents/{}/leases", worker["id"]), poll).await;
            work["leases"].get(0).cloned()
        };
        let grant = until_async("a turn is leased", take).await;
        let task = format!("/v1/tasks/{}", text(&grant["lease"]["task"]));
        let token = &grant["lease"]["token"];
        assert_eq!(grant["spec"]["input"]["text"], input);

        let state = api.get(&format!("{task}/state?token={token}")).await;
        assert_eq!(state["values"]["count"]["text"], count);
        let why = api.get(&format!("{task}/why")).await;
        assert_eq!(texts(&why["decisions"], "/policy").pop(), Some("round-robin"));

        let messages = INBOXES
            .map(|to| json!({"name": to, "send": {"capabilities": ["inbox"], "session": to}}));
        api.post(&format!("{task}/journal"), json!({"token": token, "entries": messages})).await;
        let completion = json!({
            "token": token,
            "result": "ok",
            "state": {"count": next_count},
            "events": [{"seq": 1, "data": input}],
        });
        api.post(&format!("{task}/complete"), completion).await;
    }

    let events = api.get(&format!("{SESSION}/events?namespace={phase}&follow=false")).await;
    assert_eq!(texts(&events, "/data/text"), ["step", "answer", "question", "second", "third"]);
    let delivered = async || {
        let page = api.get(&format!("/v1/tasks?namespace={phase}&capability=inbox")).await;
        (texts(&page["tasks"], "/id").len() == 3 * INBOXES.len()).then_some(())
    };
    until_async("each inbox has a message from each turn", delivered).await;
}

/// The step `slow` was written after `fast`, but stays because it began earlier.
pub(super) async fn assert_retry_from_step(api: &Api, phase: &str) {
    let page = &api.recorded[&format!("/v1/tasks?namespace={phase}&capability=flow")];
    let task = format!("/v1/tasks/{}", text(&page["tasks"][0]["id"]));
    succeed(api.request(Method::POST, &format!("{task}/retry?from=fast"))).await;

    let journal = api.get(&format!("{task}/journal")).await;
    let kept = ["$patch/0/new-price", "$unread/caught", "caught", "slow", "$rewound"];
    assert_eq!(texts(&journal["entries"], "/name"), kept);
}

/// The firing was pending when the schedule got a calendar that does not match it.
async fn assert_carried_over_firing(api: &Api, phase: &str) {
    let route = format!("/v1/schedules/replaced?namespace={phase}");
    let recorded = &api.recorded[&route];
    let cancel = format!("/v1/tasks/{}/cancel", text(&recorded["last_task"]));
    succeed(api.request(Method::POST, &cancel)).await;

    let fired = async || {
        let schedule = api.get(&route).await;
        (schedule["fired"] == 2).then_some(schedule)
    };
    assert_eq!(until_async("the second firing", fired).await["last"], recorded["next"]);
}

async fn assert_rate_is_used_up(api: &Api, phase: &str) {
    let spec = json!({"namespace": phase, "capabilities": ["chat"], "fairness_key": "tenant"});
    let task = api.post("/v1/tasks", spec).await;
    let why = api.get(&format!("/v1/tasks/{}/why", text(&task["id"]))).await;
    assert_mentions(&why["waits"].to_string(), &["quota `key`", "key `tenant`"]);
}

async fn assert_opens_and_continues(fixture: &mut Fixture) {
    let client = fixture.start().await;
    assert_recorded_responses(fixture).await;
    for name in ["quorate_tasks_archived", "quorate_last_backup_timestamp_seconds"] {
        assert!(metric(&client, name).await > Some(0), "{name}");
    }

    let api = Api::new(fixture, 0);
    for phase in PHASES {
        assert_profile_and_token(&api, phase).await;
        assert_repeated_writes(&api, phase).await;
        assert_blobs(&api, phase).await;
        assert_session_continues(&api, phase).await;
        assert_retry_from_step(&api, phase).await;
        assert_carried_over_firing(&api, phase).await;
        assert_rate_is_used_up(&api, phase).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_starts_from_level_26_data_directories() {
    let Some(mut fixture) = Fixture::unpack_at_its_date(ARCHIVE, 3) else { return };
    let uploads = fs::read_dir(fixture.file("node-1/data/uploads")).expect("a folder");
    let ages_file = uploads
        .flatten()
        .find(|file| file.file_name().to_string_lossy().starts_with("unused-"))
        .expect("saved ages")
        .path();
    let ages = fs::read_to_string(&ages_file).expect("readable");

    assert_opens_and_continues(&mut fixture).await;

    // An upload removes the file only if the node has read the blob's age from it.
    let api = Api::new(&fixture, 0);
    let content = api.blob(ages.split_whitespace().next().expect("a digest")).await;
    let removed = async || {
        succeed(api.request(Method::PUT, "/v1/blobs").body(content.clone())).await;
        (!ages_file.exists()).then_some(())
    };
    until_async("an upload resets the saved age", removed).await;
    fixture.raise_and_verify().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn level_26_backup_is_verified_and_restored() {
    let Some(mut fixture) = Fixture::unpack_at_its_date(ARCHIVE, 3) else { return };
    fixture.restore("v14/level26-backup.tar.gz");
    assert_opens_and_continues(&mut fixture).await;
    fixture.raise_and_verify().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn level_26_sessions_move_to_disk_by_themselves() {
    let Some(mut fixture) = Fixture::unpack_at_its_date(ARCHIVE, 3) else { return };
    for node in 1..=3 {
        let file = fixture.file(&format!("node-{node}/node.toml"));
        let config = fs::read_to_string(&file).expect("a config");
        let config = config.replace("[cluster]\n", "[cluster]\nsessions_mib = '1KiB'\n");
        fs::write(file, config).expect("writable");
    }
    let client = fixture.start().await;

    let on_disk = async || metric(&client, "quorate_session_disk_bytes").await.filter(|it| *it > 0);
    until_async("cold sessions", on_disk).await;
    let api = Api::new(&fixture, 0);
    for phase in PHASES {
        assert_session_continues(&api, phase).await;
    }
    fixture.raise_and_verify().await;
}
