//! The session and event protocols on real nodes, over plain HTTP.

use serde_json::{Value, json};

use super::workflows::Api;
use crate::harness::{TIMEOUT, TestCluster, http, leader_index, start_all, worker};

const SESSION: &str = "/v1/sessions/chat/customer%2F42";

/// An open stream of events.
pub(super) struct Stream {
    response: reqwest::Response,
    unread: String,
}

impl Stream {
    async fn open(cluster: &TestCluster, node: usize, query: &str, last: &Value) -> Self {
        let request = http().get(format!("{}{SESSION}/events?{query}", cluster.urls()[node]));
        let request = request.bearer_auth(cluster.token()).header("quorate-deadline-ms", "50000");
        Self::of(request.header("last-event-id", last.to_string())).await
    }

    pub(super) async fn of(request: reqwest::RequestBuilder) -> Self {
        Self { response: request.send().await.expect("the node answers"), unread: String::new() }
    }

    pub(super) async fn next(&mut self) -> Option<Value> {
        let next = async {
            loop {
                while let Some(end) = self.unread.find('\n') {
                    let line: String = self.unread.drain(..=end).collect();
                    if let Some(data) = line.strip_prefix("data:") {
                        return Some(serde_json::from_str(data).expect("JSON"));
                    }
                }
                let chunk = self.response.chunk().await.expect("the stream goes on")?;
                self.unread += &String::from_utf8_lossy(&chunk);
            }
        };
        tokio::time::timeout(TIMEOUT, next).await.expect("an event")
    }

    /// Reads the next event, which must have this text, and returns its offset.
    pub(super) async fn data(&mut self, text: &str) -> Value {
        let mut event = self.next().await.expect("an event");
        assert_eq!(event["data"]["text"], text, "{event}");
        event["offset"].take()
    }
}

fn event(seq: u32, data: &str) -> Value {
    json!({ "seq": seq, "data": data, "in_step": true })
}

#[tokio::test(flavor = "multi_thread")]
async fn stream_resumes_after_the_loss_of_the_leader_and_of_all_servers() {
    let mut cluster = TestCluster::of(3).await;
    let leader = leader_index(&cluster.client).await;
    let follower = (leader + 1) % 3;
    let api = Api::at(&cluster, follower);
    let mut stream = Stream::open(&cluster, follower, "", &json!(0)).await;
    let agent = api.register("chat", 1).await;
    api.ok(&format!("POST {SESSION}/turns"), json!({ "timeouts": { "heartbeat_ms": 300_000 } }))
        .await;
    let (turn, token, _spec) = api.lease(&agent).await;
    let publish = format!("POST {turn}/events");

    api.ok(&publish, json!({ "token": token, "events": [event(1, "kept")] })).await;
    let kept = stream.data("kept").await;
    cluster.kill_node(leader).expect("killed");
    let answer = api.ok(&publish, json!({ "token": token, "events": [event(2, "lost")] })).await;
    assert_eq!(answer["next"], 1, "the new leader asks for the first event");
    let lost = Stream::open(&cluster, follower, "", &kept).await.data("lost").await;

    let entries = json!([{ "name": "model", "value": "" }, { "name": "approve", "signal": true }]);
    let suspend = json!({ "on": ["approve"] });
    let write = json!({ "token": token, "entries": entries, "events": [event(1, "kept")], "suspend": suspend });
    api.ok(&format!("POST {turn}/journal"), write).await;
    assert_eq!(
        api.send(&publish, &json!({ "token": token, "events": [event(3, "stale")] })).await.0,
        409
    );
    for node in (0..3).filter(|node| *node != leader) {
        cluster.kill_node(node).expect("killed");
    }
    start_all(&mut cluster).await;

    let drop = Stream::open(&cluster, leader, "", &lost).await.next().await.expect("an event");
    assert_eq!(drop["dropped"], json!([[lost, lost]]));
    let mut reloaded = Stream::open(&cluster, leader, "follow=false", &json!(0)).await;
    assert_eq!(reloaded.data("kept").await, kept);
    assert_eq!(reloaded.next().await, None);

    Api::at(&cluster, 0).ok(&format!("DELETE {SESSION}?force=true"), Value::Null).await;
    assert_eq!(Stream::open(&cluster, 0, "", &kept).await.response.status(), 410);
}

#[tokio::test(flavor = "multi_thread")]
async fn open_stream_goes_on_at_the_next_leader_and_a_long_transcript_arrives_whole() {
    let mut cluster = TestCluster::of(3).await;
    let leader = leader_index(&cluster.client).await;
    let follower = (leader + 1) % 3;
    let api = Api::at(&cluster, follower);
    let mut stream = Stream::open(&cluster, follower, "", &json!(0)).await;
    let agent = api.register("chat", 1).await;
    api.ok(&format!("POST {SESSION}/turns"), json!({ "timeouts": { "heartbeat_ms": 300_000 } }))
        .await;
    let (turn, token, _spec) = api.lease(&agent).await;

    // The reader is many windows behind when its leader dies.
    let text = |seq: u32| format!("{seq:>8192}");
    for step in 0..8 {
        let events: Vec<_> =
            (1..=64).map(|nth| event(64 * step + nth, &text(64 * step + nth))).collect();
        let entries = json!([{ "name": format!("step-{step}"), "value": "" }]);
        let write = json!({ "token": token, "entries": entries, "events": events });
        api.ok(&format!("POST {turn}/journal"), write).await;
    }
    cluster.kill_node(leader).expect("killed");

    // A step stores the last event. One that was only published would be lost in another election.
    let entries = json!([{ "name": "last", "value": "" }]);
    let last = json!({ "token": token, "entries": entries, "events": [event(513, &text(513))] });
    api.ok(&format!("POST {turn}/journal"), last).await;
    for seq in 1..=513 {
        stream.data(&text(seq)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn turns_at_a_worker_node_keep_state_and_progress_and_take_one_approval_each() {
    let cluster = TestCluster::with_workers(1, &[worker(&[], Vec::new())]).await;
    let api = Api::at(&cluster, 1);
    let agent = api.register("chat", 2).await;
    for _turn in 0..2 {
        api.ok(&format!("POST {SESSION}/turns"), json!({})).await;
    }
    let signal = format!("POST {SESSION}/signal");
    let wait = async |turn: &str, token: &Value| {
        let entries = json!([{ "name": "approve", "signal": true }]);
        let write = json!({ "token": token, "entries": entries, "suspend": { "on": ["approve"] } });
        api.ok(&format!("POST {turn}/journal"), write).await;
    };

    let (first, stale, spec) = api.lease(&agent).await;
    assert_eq!(spec["labels"]["quorate.session"], "customer/42");
    api.ok(&format!("POST {first}/progress"), json!({ "token": stale, "done_ppm": 7 })).await;
    wait(&first, &stale).await;
    assert_eq!(api.get(&format!("{first}/progress")).await["progress"]["done_ppm"], 7);
    let approved = api.ok(&signal, json!({ "name": "approve" })).await["turn"].take();

    let (_first, token, _spec) = api.lease(&agent).await;
    let complete = format!("POST {first}/complete");
    assert_eq!(
        api.send(&complete, &json!({ "token": stale, "state": { "stale": "1" } })).await.0,
        409
    );
    let events = json!([event(1, "done")]);
    api.ok(&complete, json!({ "token": token, "state": { "count": "1" }, "events": events })).await;
    Stream::open(&cluster, 1, "", &json!(0)).await.data("done").await;

    let (second, token, _spec) = api.lease(&agent).await;
    let state = api.get(&format!("{second}/state?token={token}")).await;
    assert_eq!(state["values"], json!({ "count": { "text": "1" } }));
    assert_eq!(api.send(&signal, &json!({ "name": "approve" })).await.0, 409);
    wait(&second, &token).await;
    assert_eq!(api.send(&signal, &json!({ "name": "approve", "turn": approved })).await.0, 409);
    assert_eq!(api.get(SESSION).await["awaits"], json!(["approve"]));
}

#[tokio::test(flavor = "multi_thread")]
async fn listing_pages_through_the_sessions_of_all_shards() {
    let cluster = TestCluster::sharded(1, 2).await;
    let api = Api::at(&cluster, 0);
    let names: Vec<_> = (0..7).map(|nth| format!("{nth}:a")).collect();
    for capability in ["a", "b", "b1"] {
        let turns =
            names.iter().map(|name| json!({ "capabilities": [capability], "session": name }));
        api.ok("POST /v1/tasks", json!({ "tasks": turns.collect::<Vec<_>>() })).await;
    }

    let mut listed = Vec::new();
    let mut cursor = Some(String::new());
    while let Some(query) = cursor {
        let page = api.get(&format!("/v1/sessions?capability=b&limit=3{query}")).await;
        listed.extend(
            page["sessions"].as_array().expect("a list").iter().map(|it| it["name"].clone()),
        );
        cursor = page["cursor"].as_str().map(|cursor| format!("&cursor={cursor}"));
    }

    assert_eq!(json!(listed), json!(names));
    assert_eq!(api.get("/v1/sessions?namespace=other").await["sessions"], json!([]));
}
