//! A browser's view of a session: tickets, CORS, the last turns, and notices of queued messages.

use std::fs;

use quorate_types::ticket::{TicketRequest, TicketVerb};
use reqwest::{Method, RequestBuilder};
use serde_json::{Value, json};

use super::sessions::Stream;
use super::workflows::Api;
use crate::harness::{TestCluster, create_cluster, http, worker};

const SESSION: &str = "/v1/sessions/chat/mine";
const ORIGIN: &str = "https://app.example.org";

/// A server, and a worker node that takes requests from the pages of [`ORIGIN`].
async fn cluster() -> TestCluster {
    TestCluster::launch(|dir| {
        let mut cluster = create_cluster(dir, 1, Vec::new());
        cluster.add_workers(&[worker(&[], Vec::new())]).expect("configs");

        let file = dir.join("node-2/node.toml");
        let text = fs::read_to_string(&file).expect("a config");
        let allowed = "[api]\nallowed_origins = ['HTTPS://App.example.org:443/']\n";
        fs::write(file, text.replace("[api]\n", allowed)).expect("writable");
        cluster
    })
    .await
}

struct Page {
    url: String,
    ticket: String,
}

impl Page {
    /// Gets a ticket at the worker node, which has it signed by the server.
    async fn new(cluster: &TestCluster, token: &str, query: &str, wanted: Value) -> Self {
        let url = cluster.urls().remove(1);
        let request = http().post(format!("{url}{SESSION}/tickets{query}")).bearer_auth(token);
        let issued: Value =
            request.json(&wanted).send().await.expect("an answer").json().await.expect("JSON");
        let ticket = issued["token"].as_str().unwrap_or_else(|| panic!("{issued}")).to_owned();
        Self { url, ticket }
    }

    fn request(&self, line: &str) -> RequestBuilder {
        let (method, path) = line.split_once(' ').expect("a method and a path");
        let url = format!("{}{}", self.url, path.replace("SESSION", SESSION));
        http().request(method.parse().expect("a method"), url).bearer_auth(&self.ticket)
    }

    async fn status(&self, line: &str, body: Value) -> u16 {
        let request = self.request(line);
        let request = if body.is_null() { request } else { request.json(&body) };
        request.send().await.expect("an answer").status().as_u16()
    }

    async fn send(&self, message: &str, key: &str) -> Value {
        let request = self.request("POST SESSION/turns").header("idempotency-key", key);
        let response = request.json(&json!({ "input": message })).send().await.expect("an answer");
        response.json::<Value>().await.expect("JSON")["id"].take()
    }

    async fn events(&self, query: &str) -> Stream {
        Stream::of(self.request(&format!("GET SESSION/events?{query}"))).await
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn queued_messages_need_their_own_permission() {
    const QUEUED: &str = "GET SESSION/events?queued=true&follow=false";

    let cluster = cluster().await;
    let admin = Api::at(&cluster, 0);
    admin.ok(&format!("POST {SESSION}/turns"), json!({ "input": "from the server" })).await;

    for wanted in [json!({}), everything()] {
        let page = Page::new(&cluster, cluster.token(), "", wanted).await;
        assert_eq!(page.status(QUEUED, Value::Null).await, 403);
        assert_eq!(page.status("GET SESSION/events?follow=false", Value::Null).await, 200);
    }

    let wanted = json!({ "allow": ["events", "queued"] });
    let page = Page::new(&cluster, cluster.token(), "", wanted).await;
    let events = page.request(QUEUED).send().await.expect("an answer");
    assert!(events.text().await.expect("a body").contains("from the server"));

    let alone = json!({ "allow": ["queued"] });
    assert_eq!(admin.send(&format!("POST {SESSION}/tickets"), &alone).await.0, 400);
}

fn everything() -> Value {
    json!({ "allow": ["events", "send", "stop"], "signals": ["approve"] })
}

#[tokio::test(flavor = "multi_thread")]
async fn ticket_allows_only_its_verbs_for_its_session() {
    let cluster = cluster().await;
    let admin = Api::at(&cluster, 0);
    let page = Page::new(&cluster, cluster.token(), "?namespace=team", everything()).await;

    let mut refused = 0;
    for route in admin.get("/v1").await["routes"].as_array().expect("routes") {
        if route["ticket"].is_null() && !route["role"].is_null() {
            let path = route["path"].as_str().expect("a path");
            let path =
                path.replace("/v1/sessions/{capability}/{name}", SESSION).replace(['{', '}'], "");
            let line = format!("{} {path}", route["method"].as_str().expect("a method"));
            assert_eq!(page.status(&line, Value::Null).await, 403, "{line}");
            refused += 1;
        }
    }
    assert!(refused > 100, "{refused}");

    let blob = json!({ "blob": "00".repeat(32), "size": 1 });
    for (line, body) in [
        ("POST /mcp", json!({})),
        ("GET /v1/http/chat/", Value::Null),
        ("GET /v1/sessions/chat/other/events", Value::Null),
        ("GET /v1/sessions/other/mine/events", Value::Null),
        ("GET SESSION/events?namespace=default", Value::Null),
        ("POST SESSION/turns", json!({ "input": "hi", "priority": 9 })),
        ("POST SESSION/turns", json!({ "input": "hi", "capabilities": ["gpu"] })),
        ("POST SESSION/turns", json!({ "input": "hi", "idempotency_key": "k" })),
        ("POST SESSION/turns", json!({ "session_settings": { "idle_ms": 1 } })),
        ("POST SESSION/turns", json!({ "input": blob })),
        ("POST SESSION/signal", json!({ "name": "other" })),
        ("POST SESSION/signal", json!({ "name": "approve", "value": blob })),
    ] {
        assert_eq!(page.status(line, body.clone()).await, 403, "{line} {body}");
    }

    // The application's own key of the same spelling stays apart.
    let own = json!({ "namespace": "team", "idempotency_key": "first" });
    let task = admin.ok("POST /v1/tasks", own).await["id"].take();
    let turn = page.send("hi", "first").await;
    assert!(turn.is_string() && turn != task);
    assert_eq!(page.send("hi", "first").await, turn);
    assert_eq!(admin.get(&format!("{SESSION}?namespace=team")).await["current"], turn);
    assert_eq!(page.status("POST SESSION/stop", json!({})).await, 200);

    let wanted = TicketRequest::new([TicketVerb::Events]);
    let issued = cluster.at(0).session("chat", "mine").ticket(&wanted).await.expect("a ticket");
    let reader = Page { url: cluster.urls().remove(1), ticket: issued.token };
    assert_eq!(reader.status("GET SESSION/events?follow=false", Value::Null).await, 200);
    for verb in ["turns", "stop", "signal"] {
        assert_eq!(reader.status(&format!("POST SESSION/{verb}"), json!({})).await, 403, "{verb}");
    }

    let altered = Page { ticket: format!("{}AAAA", reader.ticket), ..reader };
    assert_eq!(altered.status("GET SESSION/events", Value::Null).await, 401);
    let logs = [0, 1].map(|node| fs::read_to_string(cluster.log_file(node)));
    assert!(logs.into_iter().all(|log| !log.expect("a log").contains("qtkt1-")));
}

#[tokio::test(flavor = "multi_thread")]
async fn ticket_ends_on_an_open_stream_at_its_expiry_and_with_its_token() {
    let cluster = cluster().await;
    let admin = Api::at(&cluster, 0);
    let wanted = json!({ "name": "app", "role": "worker", "ttl_ms": 600_000 });
    let app = admin.ok("POST /v1/tokens", wanted).await;
    let token = app["token"].as_str().expect("a secret");

    let line = format!("POST {SESSION}/tickets");
    let request = http().post(format!("{}{SESSION}/tickets", cluster.urls()[0])).bearer_auth(token);
    let issued = request.json(&json!({})).send().await.expect("an answer");
    assert_eq!(issued.json::<Value>().await.expect("JSON")["expires"], app["expires"]);
    for bad in
        [json!({ "ttl_ms": 86_400_001 }), json!({ "allow": [] }), json!({ "allow": ["state"] })]
    {
        assert_eq!(admin.send(&line, &bad).await.0, 400, "{bad}");
    }

    let lasting = Page::new(&cluster, token, "", everything()).await;
    let mut revoked = lasting.events("").await;
    lasting.send("hi", "1").await;
    assert_eq!(lasting.status("POST SESSION/stop", json!({})).await, 403, "as its token");

    let brief = Page::new(&cluster, token, "", json!({ "ttl_ms": 2_000 })).await;
    let mut expired = brief.request("GET SESSION/events").send().await.expect("an answer");
    let mut text = String::new();
    while let Some(chunk) = expired.chunk().await.expect("an orderly end") {
        text += &String::from_utf8_lossy(&chunk);
    }
    assert!(text.contains("invalid ticket: it has expired"), "{text}");

    admin.ok("DELETE /v1/tokens/app", Value::Null).await;
    assert_eq!(revoked.next().await.expect("a problem")["status"], 401);
    assert_eq!(revoked.next().await, None);
    assert_eq!(lasting.status("POST SESSION/turns", json!({})).await, 401);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_configured_origin_is_served_and_only_with_a_ticket() {
    let cluster = cluster().await;
    let page = Page::new(&cluster, cluster.token(), "", everything()).await;
    let from = async |origin: &str, request: RequestBuilder| {
        let response = request.header("origin", origin).send().await.expect("an answer");
        let shared =
            response.headers().get("access-control-allow-origin").is_some_and(|it| it == origin);
        (response.status().as_u16(), shared)
    };
    let at = |node: usize, method, part| {
        http().request(method, format!("{}{SESSION}/{part}", cluster.urls()[node]))
    };

    assert_eq!(from(ORIGIN, at(1, Method::OPTIONS, "turns")).await, (204, true));
    assert_eq!(from(ORIGIN, at(1, Method::OPTIONS, "state")).await, (403, false));
    assert_eq!(from(ORIGIN, at(0, Method::OPTIONS, "turns")).await, (403, false));

    let events = || at(1, Method::GET, "events?follow=false");
    assert_eq!(from(ORIGIN, events().bearer_auth(&page.ticket)).await, (200, true));
    assert_eq!(from(ORIGIN, events().bearer_auth("qtkt1-forged")).await, (401, true));
    assert_eq!(from(ORIGIN, events().bearer_auth(cluster.token())).await, (403, true));
    assert_eq!(from("https://example.org", events().bearer_auth(&page.ticket)).await, (403, false));
}

#[tokio::test(flavor = "multi_thread")]
async fn page_opens_at_the_last_turns_and_sees_a_queued_message_at_once() {
    let cluster = cluster().await;
    let admin = Api::at(&cluster, 0);
    let agent = admin.register("chat", 1).await;
    let wanted = json!({ "allow": ["events", "queued", "send"] });
    let page = Page::new(&cluster, cluster.token(), "", wanted).await;

    for nth in ["1", "2", "3"] {
        page.send(nth, nth).await;
        let (task, token, _spec) = admin.lease(&agent).await;
        let body = json!({ "token": token, "events": [{ "seq": 1, "data": nth }] });
        admin.ok(&format!("POST {task}/complete"), body).await;
    }
    let running = page.send("4", "4").await;
    let (task, token, _spec) = admin.lease(&agent).await;
    admin
        .ok(&format!("POST {SESSION}/turns"), json!({ "input": "later", "delay_ms": 600_000 }))
        .await;

    let mut stream = page.events("last_turns=1&queued=true").await;
    let turns = admin.get(SESSION).await["turns"].take();
    assert_eq!(stream.next().await, Some(json!({ "kind": "start", "offset": turns[1]["offset"] })));
    let current = json!({ "task": running, "input": { "text": "4" } });
    assert_eq!(stream.next().await, Some(json!({ "kind": "queued", "turns": [current] })));
    stream.data("3").await;
    assert_eq!(stream.next().await.expect("an event")["kind"], "end");

    let waiting = json!({ "task": page.send("5", "5").await, "input": { "text": "5" } });
    assert_eq!(stream.next().await.expect("a notice")["turns"], json!([current, waiting]));
    let whole = page.request("GET SESSION/events?queued=true&follow=false").send().await;
    let whole = whole.expect("an answer").text().await.expect("a body");
    assert!(whole.starts_with("event: queued\n") && whole.matches("id: ").count() == 6, "{whole}");

    admin
        .ok(
            &format!("POST /v1/tasks/{}/cancel", waiting["task"].as_str().expect("an id")),
            Value::Null,
        )
        .await;
    assert_eq!(stream.next().await.expect("a notice")["turns"], json!([current]));

    let failure = json!({ "token": token, "reason": "a secret", "retry": false });
    admin.ok(&format!("POST {task}/fail"), failure).await;
    let last = [stream.next().await.expect("an item"), stream.next().await.expect("an item")];
    let end = last.iter().find(|item| item["kind"] == "end").expect("an end");
    assert!(end["state"] == "dead-letter" && end["error"].is_null(), "{end}");
    assert!(last.contains(&json!({ "kind": "queued", "turns": [] })), "{last:?}");

    // A retried turn is one turn, from its first attempt on.
    let third = admin.get(SESSION).await["turns"][2]["offset"].take();
    let start = json!({ "kind": "start", "offset": third });
    admin.ok(&format!("POST {task}/retry"), Value::Null).await;
    assert_eq!(page.events("last_turns=0").await.next().await.as_ref(), Some(&start));
    let (task, token, _spec) = admin.lease(&agent).await;
    admin.ok(&format!("POST {task}/complete"), json!({ "token": token })).await;
    assert_eq!(page.events("last_turns=1").await.next().await, Some(start));
}
