//! The checks that precede every route: token, host name and limits.

use std::time::Duration;

use quorate_api::ApiOptions;
use quorate_types::problem::ProblemKind;
use reqwest::{Body, Method};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::server::{Server, TOKEN, problem};
use crate::toy::FakeNode;

#[tokio::test]
async fn token_is_required_except_for_health_checks() {
    let server = Server::open().await;
    let healthy = server.anon(Method::GET, "/healthz").send().await.expect("response");
    assert_eq!(healthy.status(), 200);
    let ready = server.anon(Method::GET, "/readyz").send().await.expect("response");
    assert_eq!(ready.status(), 200);
    server.toy.inside().not_ready = Some("the log in /secret/place failed".to_owned());
    let behind = server.anon(Method::GET, "/readyz").send().await.expect("response");
    let error = problem(behind, ProblemKind::Unavailable).await;
    assert!(error.detail.contains("not ready") && !error.detail.contains("secret"), "{error:?}");
    for path in ["/v1", "/metrics", "/v1/tasks", "/v1/events", "/nowhere"] {
        let none = server.anon(Method::GET, path).send().await.expect("response");
        assert_eq!(none.headers()["www-authenticate"], "Bearer realm=\"quorate\"");
        problem(none, ProblemKind::Unauthorized).await;
        let wrong = server.anon(Method::GET, path).bearer_auth("open sesam").send().await;
        problem(wrong.expect("response"), ProblemKind::Unauthorized).await;
    }
    let other = server.anon(Method::GET, "/v1").header("authorization", format!("Basic {TOKEN}"));
    problem(other.send().await.expect("response"), ProblemKind::Unauthorized).await;
    let lower = server.anon(Method::GET, "/v1").header("authorization", format!("bearer {TOKEN}"));
    assert_eq!(
        lower.send().await.expect("response").status(),
        200,
        "RFC 9110: the scheme ignores case"
    );
}

#[tokio::test]
async fn foreign_host_or_origin_is_rejected() {
    let server = Server::open().await;
    let by = |name: &'static str, value: &'static str| {
        server.auth(Method::GET, "/v1").header(name, value).send()
    };
    assert_eq!(by("host", "localhost:9").await.expect("response").status(), 200);
    assert_eq!(by("origin", "http://127.0.0.1:9").await.expect("response").status(), 200);
    for (name, value) in
        [("host", "evil.example"), ("origin", "http://evil.example"), ("origin", "null")]
    {
        let refused = by(name, value).await.expect("response");
        assert!(problem(refused, ProblemKind::Forbidden).await.next.contains("localhost"));
    }
    let health = server.anon(Method::GET, "/healthz").header("host", "evil.example");
    assert_eq!(health.send().await.expect("response").status(), 200, "a probe may use any name");
}

#[tokio::test]
async fn unknown_route_and_method_return_problems() {
    let server = Server::open().await;
    let nowhere = server.auth(Method::GET, "/v2/tasks").send().await.expect("response");
    problem(nowhere, ProblemKind::NotFound).await;
    let patched = server.auth(Method::PATCH, "/v1/tasks").send().await.expect("response");
    let allow = patched.headers()["allow"].to_str().expect("text").to_owned();
    assert!(allow.contains("GET") && allow.contains("POST"), "{allow}");
    problem(patched, ProblemKind::MethodNotAllowed).await;
}

#[tokio::test]
async fn every_documented_route_is_served() {
    let server = Server::open().await;
    let document = server.get("/v1").await;
    assert!(document["stability"].as_str().expect("text").contains("changelog"));
    let routes = document["routes"].as_array().expect("a list");
    assert!(routes.len() > 20);
    for route in routes {
        let (method, path) = (route["method"].as_str().expect("text"), &route["path"]);
        let path = path.as_str().expect("text").replace("{id}", "1").replace(['{', '}'], "");
        let method = Method::from_bytes(method.as_bytes()).expect("a method");
        let answer = server.auth(method.clone(), &path).send().await.expect("response");
        let status = answer.status();
        assert_ne!(status, 405, "{method} {path}");
        if status == 404 {
            let error = problem(answer, ProblemKind::NotFound).await;
            assert_ne!(error.detail, "unknown route", "{method} {path}");
        }
    }
}

#[tokio::test]
async fn oversized_content_length_is_rejected_unread() {
    let server = Server::open().await;
    let address = server.url.strip_prefix("http://").expect("plain HTTP");
    for (path, length, limit) in [
        ("PUT /v1/blobs", (64_u64 << 20) + 1, 64 << 20),
        ("POST /v1/tasks", (4 << 20) + 1, 4 << 20),
        ("POST /v1/call/echo", (1 << 20) + 1, 1 << 20),
        ("POST /v1/policies/balancer?name=p", 1 << 50, 32 << 20),
    ] {
        let mut stream = TcpStream::connect(address).await.expect("connected");
        let head = format!(
            "{path} HTTP/1.1\r\nhost: localhost\r\nauthorization: Bearer {TOKEN}\r\n\
             content-length: {length}\r\nexpect: 100-continue\r\n\r\n"
        );
        stream.write_all(head.as_bytes()).await.expect("sent");
        // The body is never sent, so a response proves that the server did not wait for it.
        let mut answer = String::new();
        let read = stream.read_to_string(&mut answer);
        tokio::time::timeout(Duration::from_secs(60), read).await.expect("in time").expect("read");
        assert!(answer.starts_with("HTTP/1.1 413 "), "{path}: {answer}");
        assert!(answer.contains(&format!("the limit is {limit}")), "{path}: {answer}");
    }
}

#[tokio::test]
async fn oversized_chunked_body_is_rejected() {
    let options = ApiOptions { json_bytes_max: 1000, ..ApiOptions::new(TOKEN) };
    let server = Server::with(FakeNode::default(), options).await;
    let chunks = (0..20).map(|_| Ok::<_, std::io::Error>(vec![b' '; 100]));
    let body = Body::wrap_stream(futures::stream::iter(chunks));
    let answer = server.auth(Method::POST, "/v1/tasks").body(body).send().await.expect("answered");
    let error = problem(answer, ProblemKind::TooLarge).await;
    assert_eq!(error.limit_bytes, Some(1000));
    assert!(server.toy.inside().asked.is_empty(), "nothing reached the node");
}

#[tokio::test]
async fn readiness_and_metrics_are_reported() {
    let server = Server::open().await;
    assert_eq!(server.get("/readyz").await["status"], "ready");
    server.toy.inside().not_ready = Some("it has not caught up".to_owned());
    let behind = server.anon(Method::GET, "/readyz").send().await.expect("response");
    assert!(problem(behind, ProblemKind::Unavailable).await.detail.contains("not caught up"));
    let metrics = server.auth(Method::GET, "/metrics").send().await.expect("response");
    let text = metrics.text().await.expect("text");
    assert!(text.lines().any(|seen| seen == "quorate_tasks 0"), "the node's own: {text}");
    assert!(text.starts_with("# HELP quorate_build_info "), "{text}");
    let line =
        "quorate_api_request_seconds_count{method=\"GET\",route=\"/readyz\",status=\"503\"} 1";
    assert!(text.lines().any(|seen| seen == line), "{text}");
}

#[tokio::test]
async fn surplus_connections_get_503_and_health_checks_answer() {
    let options = ApiOptions { connections_max: 1, surplus_max: 2, ..ApiOptions::new(TOKEN) };
    let server = Server::with(FakeNode::default(), options).await;
    let address = server.url.strip_prefix("http://").expect("plain HTTP").to_owned();
    let first = TcpStream::connect(&address).await.expect("connected");
    let mut silent = Vec::new();
    for _ in 0..6 {
        silent.push(TcpStream::connect(&address).await.expect("connected"));
    }
    let mut answer = String::new();
    silent[0].read_to_string(&mut answer).await.expect("closed to make room");
    assert!(answer.starts_with("HTTP/1.1 503"), "{answer}");
    drop(silent);
    let status =
        async |request: reqwest::RequestBuilder| request.send().await.expect("a response").status();
    assert_eq!(status(server.anon(Method::GET, "/healthz")).await, 200);
    let upload = server.auth(Method::PUT, "/v1/blobs").body(vec![0; 1 << 20]);
    let refused = upload.send().await.expect("a response");
    assert_eq!(refused.status(), 503);
    assert_eq!(refused.headers()["retry-after"], "1");
    problem(refused, ProblemKind::Busy).await;
    drop(first);
    let freed = async { while status(server.auth(Method::GET, "/v1")).await != 200 {} };
    tokio::time::timeout(std::time::Duration::from_secs(60), freed).await.expect("given back");
}
