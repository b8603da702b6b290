//! Requests as people write them.

use std::time::Duration;

use quorate_api::ApiOptions;
use quorate_types::http::Registered;
use quorate_types::problem::ProblemKind;
use quorate_types::view::Submitted;
use quorate_types::{Request, Retry};
use reqwest::Method;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::server::{Server, SseReader, TOKEN, json as body_of, problem};
use crate::toy::FakeNode;

/// Submits a task, and returns its stored spec.
async fn stored(server: &Server, query: &str, body: &str) -> Value {
    let id = body_of(server.send(&format!("POST /v1/tasks{query}"), &[], body).await, 201).await;
    server.get(&format!("/v1/tasks/{}", id["id"].as_str().expect("an id"))).await["spec"].take()
}

async fn lease(server: &Server, query: &str) -> String {
    let granted = json!({ "segment": "app", "ttl_ms": 5000 });
    let granted = body_of(server.post(&format!("/v1/leases{query}"), &granted).await, 201).await;
    granted["lease"].as_str().expect("an id").to_owned()
}

#[tokio::test]
async fn namespace_in_query_and_body_must_agree() {
    let server = Server::open().await;
    for (query, body) in [
        ("?namespace=a", "{}"),
        ("?namespace=a", r#"{"namespace":"a"}"#),
        ("", r#"{"namespace":"a"}"#),
    ] {
        assert_eq!(stored(&server, query, body).await["namespace"], "a");
    }
    body_of(server.post("/v1/tasks?namespace=a", &json!({ "tasks": [{}] })).await, 200).await;
    for (path, body) in [
        ("/v1/tasks", json!({ "namespace": "default" })),
        ("/v1/tasks", json!({ "tasks": [{}, { "namespace": "default" }] })),
        (
            "/v1/agents",
            json!({ "namespace": "default", "name": "w", "capabilities": ["a"], "slots": 1 }),
        ),
    ] {
        let refused = server.post(&format!("{path}?namespace=a"), &body).await;
        let detail = problem(refused, ProblemKind::Invalid).await.detail;
        assert!(detail.contains("`a`") && detail.contains("`default`"), "{detail}");
    }
    assert_eq!(server.get("/v1/tasks?namespace=a").await["counts"]["queued"], 4);
    let lease = lease(&server, "?namespace=a").await;
    assert_eq!(server.send(&format!("DELETE /v1/leases/{lease}"), &[], "").await.status(), 204);
    assert_eq!(server.get("/v1/leases?namespace=a").await["leases"], json!([]), "the id suffices");
}

#[tokio::test]
async fn events_are_filtered_by_namespace() {
    let server = Server::open().await;
    let mut events = SseReader::of(server.send("GET /v1/events?namespace=a", &[], "").await);
    for namespace in ["b", "a"] {
        let worker = json!({ "name": namespace, "capabilities": ["x"], "slots": 1 });
        body_of(server.post(&format!("/v1/agents?namespace={namespace}"), &worker).await, 201)
            .await;
        body_of(server.post("/v1/tasks", &json!({ "namespace": namespace })).await, 201).await;
    }
    assert_eq!(events.next().await.expect("the agent").2["name"], "a");
    assert_eq!(events.next().await.expect("the task").2["namespace"], "a");
}

#[tokio::test]
async fn times_are_rfc_3339_or_epoch_numbers_in_any_unit() {
    let server = Server::open().await;
    for time in [
        "1800000000",
        "1800000000.0",
        "1800000000000",
        "1800000000000000",
        "1800000000000000000",
        "\"1800000000\"",
        "\"2027-01-15T08:00:00Z\"",
        "\"2027-01-15T09:00:00.000+01:00\"",
    ] {
        let spec =
            stored(&server, "", &format!(r#"{{"not_before":{time},"deadline":{time}}}"#)).await;
        let micros = json!(1_800_000_000_000_000_u64);
        assert_eq!((&spec["not_before"], &spec["deadline"]), (&micros, &micros), "{time}");
    }
    assert_eq!(stored(&server, "", r#"{"not_before":null}"#).await["not_before"], Value::Null);
    for time in [json!("2027-01-15T08:00:00"), json!("tomorrow"), json!(-1)] {
        let refused = server.post("/v1/tasks", &json!({ "tasks": [{ "deadline": time }] })).await;
        assert!(problem(refused, ProblemKind::Invalid).await.detail.contains("tasks[0].deadline"));
    }
}

#[tokio::test]
async fn stored_time_is_the_same_when_submitted_again() {
    let server = Server::open().await;
    for time in [json!(1), json!(99_999_999), json!(100_000_000), json!("1970-01-02T00:00:00Z")] {
        let spec = stored(&server, "", &json!({ "not_before": time }).to_string()).await;
        assert_eq!(stored(&server, "", &spec.to_string()).await, spec, "{time}");
    }
    let relative =
        body_of(server.post("/v1/tasks", &json!({ "not_before": 3600 })).await, 201).await;
    assert!(relative["warnings"][0].as_str().is_some_and(|text| text.contains("not a duration")));
}

#[tokio::test]
async fn task_that_can_never_run_gets_a_warning() {
    let server = Server::open().await;
    let task = json!({ "not_before": "2028-01-01T00:00:00Z", "deadline": "2027-01-01T00:00:00Z" });
    let submitted = body_of(server.post("/v1/tasks", &task).await, 201).await;
    assert!(submitted["warnings"][0].as_str().is_some_and(|text| text.contains("never run")));
}

#[tokio::test]
async fn string_is_text_and_byte_order_mark_is_skipped() {
    let server = Server::open().await;
    assert_eq!(
        stored(&server, "", "\u{feff}{\"input\":\"hello\"}").await["input"]["text"],
        "hello"
    );
    let put = json!({ "ops": [{ "put": { "key": "a/k", "value": "v" } }] });
    body_of(server.post("/v1/kv:batch", &put).await, 200).await;
    assert_eq!(server.get("/v1/kv/a/k?consistency=Stale").await["value"]["text"], "v");
    assert_eq!(server.send("PUT /v1/kv/a/k?absent=True", &[], "").await.status(), 409);
}

#[tokio::test]
async fn array_is_no_object_at_any_depth() {
    let server = Server::open().await;
    for (path, body) in [
        ("/v1/leases", json!(["b", 6000])),
        ("/v1/tasks", json!({ "retry": [3, 1, 1, 0] })),
        ("/v1/tasks", json!({ "tasks": [{ "timeouts": [1] }] })),
        ("/v1/tasks", json!({ "input": ["text"] })),
        ("/v1/kv:txn", json!({ "compare": [["a/k", "absent"]] })),
        ("/v1/kv:batch", json!({ "ops": [{ "get": ["a/k"] }] })),
        ("/v1/agents/1/heartbeat", json!({ "incarnation": 1, "reading": [0, 0, 0, 0] })),
        ("/v1/policies/balancer", json!({ "builtin": "b", "plan": { "stages": [[1, 1]] } })),
        ("/v1/cluster/leader", json!([0])),
    ] {
        problem(server.post(path, &body).await, ProblemKind::Invalid).await;
    }
    let plan = server.send("POST /v1/policies/balancer?name=p&plan=[]", &[], "component").await;
    problem(plan, ProblemKind::Invalid).await;
    assert!(server.toy.inside().asked.is_empty());
}

#[tokio::test]
async fn suspicious_capability_gets_a_warning() {
    let server = Server::open().await;
    let submitted = server.post("/v1/tasks", &json!({ "capabilities": ["x,ÿ", "fine"] })).await;
    let header = submitted.headers()["quorate-warning"].to_str().expect("ASCII").to_owned();
    assert!(header.contains("comma"), "{header}");
    let submitted = body_of(submitted, 201).await;
    assert_eq!(submitted["warnings"].as_array().map(Vec::len), Some(1));
    serde_json::from_value::<Submitted>(submitted).expect("clients ignore the field");
    let registered = server.register("w", &[" a "], 1).await;
    assert!(registered["warnings"][0].as_str().is_some_and(|text| text.contains("whitespace")));
    serde_json::from_value::<Registered>(registered).expect("clients ignore the field");
    let call = server.send("POST /v1/call/x,y", &[], "").await;
    assert!(call.headers().contains_key("quorate-warning"));
    assert!(problem(call, ProblemKind::NotFound).await.next.contains("comma"));
}

#[tokio::test]
async fn repeated_field_or_label_is_rejected() {
    let server = Server::open().await;
    for body in [r#"{"queue":"a","queue":"b"}"#, r#"{"labels":{"a":"1","a":"2"}}"#] {
        let refused = server.send("POST /v1/tasks", &[], body).await;
        assert!(
            problem(refused, ProblemKind::Invalid).await.detail.contains("duplicate"),
            "{body}"
        );
    }
}

#[tokio::test]
async fn tolerated_unknown_field_gets_a_warning() {
    let server = Server::open().await;
    let reading = json!({ "in_flight": 0, "load": 0, "latency_us": 0, "success_ppm": 0, "cpu": 1 });
    let beat = json!({ "incarnation": 1, "reading": reading });
    let response = server.post("/v1/agents/1/heartbeat", &beat).await;
    assert_eq!(response.headers()["quorate-warning"], "the unknown field `reading.cpu` is ignored");
}

#[tokio::test]
async fn dot_segments_are_reachable_when_escaped() {
    let server = Server::open().await;
    for (key, escaped) in
        [("a/../b", "a%2F..%2Fb"), ("a/.", "a%2F."), ("..", "%2F.."), (".", "%2F.")]
    {
        let put = server.send(&format!("PUT /v1/kv/{escaped}"), &[], "v").await;
        assert!(put.headers()["quorate-warning"].to_str().expect("text").contains(escaped));
        assert_eq!(server.get(&format!("/v1/kv/{escaped}")).await["key"], key);
        assert_eq!(server.get(&format!("/v1/locks/{escaped}")).await["name"], key);
    }
    problem(server.send("GET /v1/kv?prefix=%ff", &[], "").await, ProblemKind::Invalid).await;
}

#[tokio::test]
async fn held_lock_is_tried_once_and_repeated_release_keeps_a_later_hold() {
    let server = Server::open().await;
    let (one, two) = (lease(&server, "").await, lease(&server, "").await);
    let take = async |lease: &str| {
        server.post("/v1/locks/app/l", &json!({ "lease": lease, "wait_ms": 0 })).await
    };
    let release = format!("DELETE /v1/locks/app/l?lease={one}");
    for _round in 0..2 {
        body_of(take(&one).await, 200).await;
        assert_eq!(server.send(&release, &[("idempotency-key", "r")], "").await.status(), 204);
    }
    let held = problem(take(&two).await, ProblemKind::Conflict).await;
    assert!(held.detail.contains("lock `app/l` is held"), "{held:?}");
    let lock = server.get("/v1/locks/app/l").await;
    assert_eq!((&lock["holder"]["lease"], &lock["waiting"]), (&json!(one), &json!([])));
}

#[tokio::test]
async fn trace_id_is_never_a_key() {
    let server = Server::open().await;
    let trace = [("traceparent", "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01")];
    for _proposal in 0..2 {
        server.send("POST /v1/decisions", &trace, r#"{"topic":"t","value":"open"}"#).await;
    }
    let proposals = server.toy.inside().others.clone();
    assert!(proposals.len() == 2 && proposals[0] != proposals[1], "{proposals:?}");
    let body = r#"{"topic":"t","value":"open","key":"a"}"#;
    let refused = server.send("POST /v1/decisions", &[("idempotency-key", "b")], body).await;
    assert!(problem(refused, ProblemKind::Invalid).await.detail.contains("differ"));
}

#[tokio::test]
async fn invalid_traceparent_is_ignored_and_flags_are_preserved() {
    let server = Server::open().await;
    let (trace, span) = ("0af7651916cd43dd8448eb211c80319c", "b7ad6b7169203331");
    let answer = async |headers: &[String]| {
        let headers: Vec<_> = headers.iter().map(|text| ("traceparent", text.as_str())).collect();
        let response = server.send("GET /v1/members", &headers, "").await;
        response.headers()["traceparent"].to_str().expect("text").to_owned()
    };
    let valid = format!("00-{trace}-{span}-00");
    let continued = answer(std::slice::from_ref(&valid)).await;
    assert!(continued.starts_with(&format!("00-{trace}-")) && continued.ends_with("-00"));
    assert!(!continued.contains(span), "the server has its own span");
    for invalid in [vec![valid.to_uppercase()], vec![valid.replacen("00", "zz", 1)], vec![valid; 2]]
    {
        assert!(!answer(&invalid).await.contains(trace), "{invalid:?}");
    }
}

#[tokio::test]
async fn slow_body_gets_408() {
    let options = ApiOptions { body_timeout: Duration::from_millis(1), ..ApiOptions::new(TOKEN) };
    let server = Server::with(FakeNode::default(), options).await;
    let address = server.url.strip_prefix("http://").expect("plain HTTP");
    for line in ["POST /v1/tasks", "PUT /v1/kv/a/k", "PUT /v1/blobs", "POST /v1/call/echo"] {
        let mut stream = TcpStream::connect(address).await.expect("connected");
        let head = format!(
            "{line} HTTP/1.1\r\nhost: localhost\r\nauthorization: Bearer {TOKEN}\r\n\
             content-length: 9\r\n\r\n{{"
        );
        stream.write_all(head.as_bytes()).await.expect("sent");
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.expect("the server closes the connection");
        assert!(answer.starts_with("HTTP/1.1 408 "), "{line}: {answer}");
    }
}

#[tokio::test]
async fn any_loopback_host_and_a_padded_token_are_accepted() {
    let server = Server::open().await;
    for (host, status) in
        [("127.0.0.2:7400", 200), ("[0:0:0:0:0:0:0:1]", 200), ("127.0.0.2.example", 403)]
    {
        assert_eq!(server.send("GET /v1", &[("host", host)], "").await.status(), status, "{host}");
    }
    for token in [format!("Bearer   {TOKEN}"), format!("Bearer \u{feff}{TOKEN}")] {
        let request = server.anon(Method::GET, "/v1").header("authorization", token.as_bytes());
        assert_eq!(request.send().await.expect("response").status(), 200, "{token}");
    }
}

#[tokio::test]
async fn lost_attempts_count_only_if_the_submitter_chose_a_limit() {
    let server = Server::open().await;
    for (retry, counts) in [
        (json!({}), false),
        (json!(Retry::default()), false),
        (json!({ "backoff_ms": 1000 }), false),
        (json!({ "attempts_max": 3 }), true),
    ] {
        body_of(server.post("/v1/tasks", &json!({ "retry": retry })).await, 201).await;
        let Some((Request::Submit(batch), _)) = server.toy.inside().asked.pop() else { panic!() };
        assert_eq!(batch[0].counts_lost, counts, "{retry}");
    }
}
