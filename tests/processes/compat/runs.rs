//! Continues the unfinished runs of a fixture, as a worker does over HTTP.

use reqwest::Method;
use serde_json::{Value, json};

use super::api::{Api, parse, succeed, text, texts};
use crate::harness::until_async;

/// An attempt that holds its lease.
pub(super) struct Attempt {
    /// The task's route.
    pub(super) task: String,
    pub(super) token: Value,
}

impl Attempt {
    /// Registers a worker that replaces the fixture's, and waits for its first task.
    pub(super) async fn take(
        api: &Api,
        namespace: &str,
        capability: &str,
        mut profile: Value,
    ) -> Self {
        profile["namespace"] = json!(namespace);
        profile["name"] = json!(capability);
        profile["capabilities"] = json!([capability]);
        profile["slots"] = json!(1);
        let worker = api.post("/v1/agents", profile).await;

        let take = async || {
            let poll = json!({"incarnation": worker["incarnation"], "wait_ms": 20_000});
            let work = api.post(&format!("/v1/agents/{}/leases", worker["id"]), poll).await;
            work["leases"].get(0).cloned()
        };
        let grant = until_async(&format!("a lease for `{capability}`"), take).await;
        let task = format!("/v1/tasks/{}", text(&grant["lease"]["task"]));
        Self { task, token: grant["lease"]["token"].clone() }
    }

    pub(super) async fn report(&self, api: &Api, action: &str, mut body: Value) {
        body["token"] = self.token.clone();
        api.post(&format!("{}/{action}", self.task), body).await;
    }

    pub(super) async fn state(&self, api: &Api) -> Value {
        api.get(&format!("{}/state?token={}", self.task, self.token)).await
    }

    pub(super) async fn first_value(&self, api: &Api) -> String {
        let journal = api.get(&format!("{}/journal", self.task)).await;
        text(&journal["entries"][0]["value"]["text"]).trim_end().to_owned()
    }
}

/// The route of the latest task that the fixture has for a capability.
pub(super) fn recorded_task(api: &Api, namespace: &str, capability: &str) -> String {
    let page = &api.recorded[&format!("/v1/tasks?namespace={namespace}&capability={capability}")];
    format!("/v1/tasks/{}", texts(&page["tasks"], "/id").pop().expect("a task"))
}

pub(super) async fn signal(api: &Api, task: &str, name: &str) {
    succeed(api.request(Method::PUT, &format!("{task}/signals/{name}")).json(&json!({}))).await;
}

/// The items of a list in a page of state, without their padding.
pub(super) fn items(state: &Value, key: &str) -> Vec<String> {
    let list = parse(text(&state["values"][key]["text"]));
    texts(&list, "").into_iter().map(|item| item.trim_end().to_owned()).collect()
}

pub(super) async fn assert_cold_session_continues(api: &Api, phase: &str) {
    let session = "/v1/sessions/chat/cold";
    let end = api.get(&format!("{session}/state?namespace={phase}&key=history&last=2")).await;
    assert_eq!(items(&end, "history"), ["second", "third"]);

    api.post(&format!("{session}/turns?namespace={phase}"), json!({"input": "fourth"})).await;
    let attempt = Attempt::take(api, phase, "chat", json!({})).await;
    let state = attempt.state(api).await;
    assert_eq!(items(&state, "history"), ["first", "second", "third"]);

    // Only this mention in a pack has kept the blob, and has brought it into the backup.
    let digest = text(&state["values"]["file"]["text"]).trim_start_matches("see ");
    assert_eq!(api.blob(digest).await, format!("attachment of the {phase}"));

    let completion = json!({
        "result": "ok",
        "append": {"history": r#"["fourth"]"#},
        "events": [{"seq": 1, "data": "fourth"}],
    });
    attempt.report(api, "complete", completion).await;

    let turns = ["first", "second", "third", "fourth"];
    let state = api.get(&format!("{session}/state?namespace={phase}")).await;
    assert_eq!(items(&state, "history"), turns);
    let events = api.get(&format!("{session}/events?namespace={phase}&follow=false")).await;
    let data: Vec<_> = texts(&events, "/data/text").into_iter().map(str::trim_end).collect();
    assert_eq!(data, turns);
}
