//! Keys, leases, locks and elections over HTTP.

use quorate_ledger::{Ledger, ShardCommand};
use quorate_types::kv::LeaseId;
use quorate_types::problem::ProblemKind;
use quorate_types::{Faults, RequestError};
use reqwest::{Method, Response};
use serde_json::{Value, json};

use crate::server::{Server, SseReader, json as body, problem};

async fn put(server: &Server, path: &str, value: &str) -> Response {
    let request = server.auth(Method::PUT, path).body(value.to_owned());
    request.send().await.expect("response")
}

async fn lease(server: &Server) -> String {
    let granted = server.post("/v1/leases", &json!({ "segment": "app", "ttl_ms": 5000 })).await;
    body(granted, 201).await["lease"].as_str().expect("an id").to_owned()
}

#[tokio::test]
async fn key_put_get_conditional_put_and_delete() {
    let server = Server::open().await;
    let first = body(put(&server, "/v1/kv/app/a%20b", "one").await, 200).await;
    assert_eq!(first["put"]["version"], 1);
    let got = server.get("/v1/kv/app/a%20b").await;
    assert_eq!((&got["key"], &got["value"]["text"]), (&json!("app/a b"), &json!("one")));
    assert_eq!((&got["modified"], &got["stale"]), (&first["put"]["revision"], &json!(false)));
    let stale = put(&server, "/v1/kv/app/a%20b?version=2", "two").await;
    let error = problem(stale, ProblemKind::Conflict).await;
    assert!(error.detail.contains("version 1"), "{}", error.detail);
    let guard = format!("/v1/kv/app/a%20b?modified={}", got["modified"].as_str().expect("text"));
    assert_eq!(put(&server, &guard, "two").await.status(), 200);
    let gone = server.auth(Method::DELETE, "/v1/kv/app/a%20b").send().await.expect("response");
    assert_eq!(body(gone, 200).await["deleted"]["count"], 1);
    let missing = server.auth(Method::GET, "/v1/kv/app/a%20b").send().await.expect("response");
    problem(missing, ProblemKind::NotFound).await;
}

#[tokio::test]
async fn binary_value_round_trips() {
    let server = Server::open().await;
    let request = server.auth(Method::PUT, "/v1/kv/app/b").body(vec![0xff, 0x00]);
    assert_eq!(request.send().await.expect("response").status(), 200);
    assert_eq!(server.get("/v1/kv/app/b").await["value"]["base64"], "/wA=");
}

#[tokio::test]
async fn idempotency_key_deduplicates_put() {
    let server = Server::open().await;
    let send = || {
        let request = server.auth(Method::PUT, "/v1/kv/app/a").header("idempotency-key", "k");
        request.body("x").send()
    };
    let first = body(send().await.expect("response"), 200).await;
    assert_eq!(body(send().await.expect("response"), 200).await, first);
    assert_eq!(server.get("/v1/kv/app/a").await["version"], 1);
    put(&server, "/v1/kv/app/a", "x").await;
    assert_eq!(server.get("/v1/kv/app/a").await["version"], 2, "without one it is another");
}

#[tokio::test]
async fn reused_idempotency_key_conflicts() {
    let server = Server::open().await;
    let send = |path: &str, value: &'static str| {
        let request = server.auth(Method::PUT, path).header("idempotency-key", "k");
        request.body(value).send()
    };
    body(send("/v1/kv/app/a", "x").await.expect("response"), 200).await;
    for (path, value) in [("/v1/kv/app/b", "x"), ("/v1/kv/app/a", "y")] {
        let error = problem(send(path, value).await.expect("response"), ProblemKind::Conflict);
        assert!(error.await.detail.contains("belongs to another request"));
    }
    let missing = server.auth(Method::GET, "/v1/kv/app/b").send().await.expect("response");
    problem(missing, ProblemKind::NotFound).await;
    assert_eq!(server.get("/v1/kv/app/a").await["value"]["text"], "x");
}

#[tokio::test]
async fn listing_is_paginated_and_deletion_needs_a_partition_key() {
    let server = Server::open().await;
    for key in ["app/a", "app/b", "app/c", "other/a"] {
        put(&server, &format!("/v1/kv/{key}"), key).await;
    }
    let page = server.get("/v1/kv?prefix=app/&limit=2").await;
    let keys = |page: &Value| -> Vec<String> {
        let keys = page["keys"].as_array().expect("keys");
        keys.iter().map(|one| one["key"].as_str().expect("text").to_owned()).collect()
    };
    assert_eq!(keys(&page), ["app/a", "app/b"]);
    let cursor = page["cursor"].as_str().expect("more");
    let rest = server.get(&format!("/v1/kv?prefix=app/&limit=2&cursor={cursor}")).await;
    assert_eq!((keys(&rest), &rest["cursor"]), (vec!["app/c".to_owned()], &Value::Null));
    assert_eq!(keys(&server.get("/v1/kv?prefix=ot").await), ["other/a"]);
    assert_eq!(keys(&server.get("/v1/kv?cursor=app/b").await), ["app/c", "other/a"]);
    for across in ["/v1/kv?prefix=app", "/v1/kv"] {
        let refused = server.auth(Method::DELETE, across).send().await.expect("response");
        problem(refused, ProblemKind::Across).await;
    }
    let gone = server.auth(Method::DELETE, "/v1/kv?prefix=app/").send().await.expect("response");
    assert_eq!(body(gone, 200).await["deleted"]["count"], 3);
}

#[tokio::test]
async fn txn_is_atomic_and_batch_is_not() {
    let server = Server::open().await;
    let put = |key: &str| json!({ "put": { "key": key, "value": { "text": "x" } } });
    let txn = json!({
        "compare": [{ "key": "app/a", "is": "absent" }],
        "then": [put("app/a")],
        "else": [{ "get": { "key": "app/a" } }],
    });
    let done = body(server.post("/v1/kv:txn", &txn).await, 200).await;
    assert_eq!((&done["held"], &done["results"][0]["put"]["version"]), (&json!(true), &json!(1)));
    let done = body(server.post("/v1/kv:txn", &txn).await, 200).await;
    assert_eq!(done["results"][0]["got"]["value"]["text"], "x");
    let across = json!({ "then": [put("app/a"), put("other/a")] });
    problem(server.post("/v1/kv:txn", &across).await, ProblemKind::Across).await;
    let batch = json!({ "ops": [put("app/a"), put("/wrong"), put("other/a")] });
    let done = body(server.post("/v1/kv:batch", &batch).await, 200).await;
    let results = done["results"].as_array().expect("results");
    assert_eq!(results[0]["done"]["put"]["version"], 2);
    assert_eq!(results[1]["problem"]["status"], 400);
    assert_eq!(results[2]["done"]["put"]["version"], 1);
}

#[tokio::test]
async fn oversized_or_invalid_input_is_rejected() {
    let server = Server::open().await;
    let long = put(&server, "/v1/kv/app/a", &"x".repeat((64 << 10) + 1)).await;
    assert_eq!(problem(long, ProblemKind::TooLarge).await.limit_bytes, Some(64 << 10));
    let name = format!("/v1/kv/{}", "k".repeat(1025));
    let error = problem(put(&server, &name, "x").await, ProblemKind::TooLarge).await;
    assert!(error.next.contains("shorter"), "a key is no blob: {}", error.next);
    problem(put(&server, "/v1/kv/app//a", "x").await, ProblemKind::Invalid).await;
    problem(put(&server, "/v1/kv/a?version=1&absent=true", "x").await, ProblemKind::Invalid).await;
    problem(put(&server, "/v1/kv/a?versoin=1", "x").await, ProblemKind::Invalid).await;
    let many: Vec<Value> = (0..129).map(|_| json!({ "get": { "key": "a" } })).collect();
    let many = server.post("/v1/kv:batch", &json!({ "ops": many })).await;
    problem(many, ProblemKind::Invalid).await;
}

#[tokio::test]
async fn watch_resumes_after_revision() {
    let server = Server::open().await;
    put(&server, "/v1/kv/app/a", "1").await;
    let as_of = server.get("/v1/kv/app/a").await["as_of"].as_str().expect("text").to_owned();
    let watch = format!("/v1/kv:watch?prefix=app/&after={as_of}");
    let response = server.auth(Method::GET, &watch).send().await.expect("response");
    let mut events = SseReader::of(response);
    for value in ["2", "3"] {
        put(&server, "/v1/kv/app/a", value).await;
    }
    let (id, event, data) = events.next().await.expect("one");
    assert_eq!((event.as_str(), &data["value"]["text"]), ("put", &json!("2")));
    let again = server.auth(Method::GET, "/v1/kv:watch?prefix=app/").header("last-event-id", id);
    let mut again = SseReader::of(again.send().await.expect("response"));
    assert_eq!(again.next().await.expect("one").2["value"]["text"], "3");
    server.auth(Method::DELETE, "/v1/kv/app/a").send().await.expect("response");
    assert_eq!(again.next().await.expect("one").1, "deleted");
    for wrong in ["/v1/kv:watch", "/v1/kv:watch?prefix=app/&after=7"] {
        let refused = server.auth(Method::GET, wrong).send().await.expect("response");
        problem(refused, ProblemKind::Invalid).await;
    }
}

#[tokio::test]
async fn watch_from_compacted_revision_fails() {
    let server = Server::open().await;
    server.toy.inside().ledger = Ledger::new(&Faults::none()).with_change_log_limit(1);
    put(&server, "/v1/kv/app/a", "1").await;
    let as_of = server.get("/v1/kv/app/a").await["as_of"].as_str().expect("text").to_owned();
    for value in ["2", "3"] {
        put(&server, "/v1/kv/app/a", value).await;
    }
    let watch = format!("/v1/kv:watch?prefix=app/&after={as_of}");
    let refused = server.auth(Method::GET, &watch).send().await.expect("response");
    assert_eq!(refused.status(), 410);
    problem(refused, ProblemKind::Compacted).await;
}

#[tokio::test]
async fn revoking_lease_deletes_its_keys() {
    let server = Server::open().await;
    let lease = lease(&server).await;
    put(&server, &format!("/v1/kv/app/a?lease={lease}"), "x").await;
    assert_eq!(server.get(&format!("/v1/leases/{lease}")).await["holds"], 1);
    let listed = server.get("/v1/leases?limit=1").await;
    assert_eq!(listed["leases"][0]["lease"], lease.as_str());
    assert_eq!(listed["cursor"], lease.as_str(), "there may be more");
    let rest = server.get(&format!("/v1/leases?cursor={lease}")).await;
    assert_eq!(rest, json!({ "leases": [] }));
    let renewed = server.post(&format!("/v1/leases/{lease}/keep"), &json!({})).await;
    assert_eq!(body(renewed, 200).await["term_ms"], 5000);
    let path = format!("/v1/leases/{lease}");
    let ended = server.auth(Method::DELETE, &path).send().await.expect("response");
    assert_eq!(ended.status(), 204);
    let missing = server.auth(Method::GET, "/v1/kv/app/a").send().await.expect("response");
    problem(missing, ProblemKind::NotFound).await;
    let missing = server.auth(Method::GET, &path).send().await.expect("response");
    problem(missing, ProblemKind::NotFound).await;
}

#[tokio::test]
async fn lock_is_handed_over_in_order() {
    let server = Server::open().await;
    let (one, two) = (lease(&server).await, lease(&server).await);
    let take = |lease: &str, wait_ms: u64| {
        let body = json!({ "lease": lease, "wait_ms": wait_ms });
        let server = &server;
        async move { server.post("/v1/locks/app/lock", &body).await }
    };
    let held = body(take(&one, 0).await, 200).await;
    let token = held["holds"]["token"].as_u64().expect("a number");
    problem(take(&two, 20).await, ProblemKind::Timeout).await;
    let lock = server.get("/v1/locks/app/lock").await;
    assert_eq!((&lock["holder"]["lease"], &lock["waiting"]), (&json!(one), &json!([])));
    let ends = async {
        server
            .toy
            .until(|inside| {
                let asked = &inside
                    .asked
                    .iter()
                    .filter(|(request, _)| format!("{request:?}").contains("Acquire"));
                asked.clone().count() == 3
            })
            .await;
        let id: LeaseId = one.parse().expect("an id");
        server.toy.inside().kv(ShardCommand::KvExpire(vec![id]));
        server.toy.notify();
    };
    let (next, ()) = tokio::join!(take(&two, 10_000), ends);
    let next = body(next, 200).await["holds"]["token"].as_u64().expect("a number");
    assert!(next > token);
    assert_eq!(server.get("/v1/locks").await["seats"].as_array().expect("one").len(), 1);
    let path = format!("/v1/locks/app/lock?lease={two}");
    let left = server.auth(Method::DELETE, &path).send().await.expect("response");
    assert_eq!(left.status(), 204);
    assert_eq!(server.get("/v1/locks/app/lock").await["holder"], Value::Null);
}

#[tokio::test]
async fn waiter_keeps_its_place_across_requests() {
    let server = Server::open().await;
    for kind in ["locks", "elections"] {
        let holder = lease(&server).await;
        let first = lease(&server).await;
        let second = lease(&server).await;
        let path = format!("/v1/{kind}/app/seat");
        let take = async |lease: &str, wait_ms: u64| {
            let body = json!({ "lease": lease, "wait_ms": wait_ms });
            server.post(&format!("{path}?keep_place=true"), &body).await
        };

        body(take(&holder, 1).await, 200).await;
        for (waiter, wait_ms) in [(&first, 1), (&second, 1), (&first, 1), (&first, 0)] {
            problem(take(waiter, wait_ms).await, ProblemKind::Timeout).await;
        }

        // The lock passes on while no request of the waiter is open.
        let release = server.auth(Method::DELETE, &format!("{path}?lease={holder}"));
        assert_eq!(release.send().await.expect("response").status(), 204);
        problem(take(&second, 1).await, ProblemKind::Timeout).await;
        assert!(body(take(&first, 1).await, 200).await["holds"]["token"].is_u64());
    }
}

#[tokio::test]
async fn disconnected_waiter_is_withdrawn() {
    let server = Server::open().await;
    let (one, two) = (lease(&server).await, lease(&server).await);
    let take = |lease: &str| {
        let (server, body) = (&server, json!({ "lease": lease, "wait_ms": 60_000 }));
        async move { server.post("/v1/locks/app/lock", &body).await }
    };
    body(take(&one).await, 200).await;
    let inside = |what: &'static str, count| {
        server.toy.until(move |inside| {
            let has = |(request, _): &&(_, u64)| format!("{request:?}").contains(what);
            inside.asked.iter().filter(has).count() == count
        })
    };
    tokio::select! {
        answer = take(&two) => panic!("it is held: {answer:?}"),
        () = inside("Acquire", 2) => {}
    }
    inside("Withdraw", 1).await;
    let lock = server.get("/v1/locks/app/lock").await;
    assert_eq!((&lock["holder"]["lease"], &lock["waiting"]), (&json!(one), &json!([])));
}

#[tokio::test]
async fn acquire_retry_with_same_key_succeeds_after_timeout() {
    let server = Server::open().await;
    let (one, two) = (lease(&server).await, lease(&server).await);
    let take = |lease: &str| {
        let request =
            server.auth(Method::POST, "/v1/locks/app/lock").header("idempotency-key", lease);
        request.json(&json!({ "lease": lease, "wait_ms": 20 })).send()
    };
    body(take(&one).await.expect("response"), 200).await;
    problem(take(&two).await.expect("response"), ProblemKind::Timeout).await;
    let path = format!("/v1/locks/app/lock?lease={one}");
    let left = server.auth(Method::DELETE, &path).send().await.expect("response");
    assert_eq!(left.status(), 204);
    let held = body(take(&two).await.expect("response"), 200).await;
    assert!(held["holds"]["token"].is_u64(), "{held}");
}

#[tokio::test]
async fn election_shows_leader_and_value() {
    let server = Server::open().await;
    let lease = lease(&server).await;
    let campaign = json!({ "lease": lease, "value": { "text": "one" } });
    body(server.post("/v1/elections/app/leader", &campaign).await, 200).await;
    let lock = server.get("/v1/elections/app/leader").await;
    assert_eq!(lock["holder"]["value"]["text"], "one");
    let as_of = lock["as_of"].as_str().expect("text");
    let watch = format!("/v1/elections/app/leader?watch=true&after={as_of}");
    let mut events =
        SseReader::of(server.auth(Method::GET, &watch).send().await.expect("response"));
    let proclaim = json!({ "lease": lease, "value": { "text": "two" } });
    let request = server.auth(Method::PUT, "/v1/elections/app/leader").json(&proclaim);
    assert_eq!(request.send().await.expect("response").status(), 200);
    let (_id, event, data) = events.next().await.expect("one");
    assert_eq!((event.as_str(), &data["holder"]["value"]["text"]), ("holder", &json!("two")));
    let path = format!("/v1/elections/app/leader?lease={lease}");
    server.auth(Method::DELETE, &path).send().await.expect("response");
    assert_eq!(events.next().await.expect("one").2["holder"], Value::Null);
}

#[tokio::test]
async fn lost_leader_returns_unavailable() {
    let server = Server::open().await;
    server.toy.refuse(RequestError::Unavailable("an election".to_owned()));
    problem(put(&server, "/v1/kv/app/a", "x").await, ProblemKind::Unavailable).await;
}
