//! Backups are streamed completely, rejected with a status, or visibly aborted. A token for
//! backups can do nothing else.

use std::time::Duration;

use quorate_client::{Client, ClientError, ClientOptions};
use quorate_types::RequestError;
use quorate_types::access::hash_secret;
use quorate_types::problem::ProblemKind;
use reqwest::Method;
use serde_json::json;

use crate::server::{Server, TOKEN, json as body_of, problem};
use crate::walks::routes;

const ROUTE: &str = "/v1/cluster/backup";

#[tokio::test]
async fn backup_completes_fails_or_aborts() {
    let server = Server::open().await;
    let whole = server.auth(Method::GET, "/v1/cluster/backup?blobs=false").send().await;
    let whole = whole.expect("response");
    assert_eq!(whole.headers()["content-type"], "application/octet-stream");
    assert_eq!(whole.bytes().await.expect("whole"), "system and shards");
    server.toy.refuse(RequestError::Unavailable("no leader".to_owned()));
    let refused = server.auth(Method::GET, ROUTE).send().await.expect("response");
    problem(refused, ProblemKind::Unavailable).await;
    let broken = server.auth(Method::GET, ROUTE).send().await.expect("headers");
    assert_eq!(broken.status(), 200, "its first piece was there");
    assert!(broken.bytes().await.is_err(), "an aborted backup must not look complete");
    let strange = server.auth(Method::GET, "/v1/cluster/backup?since=3").send().await;
    problem(strange.expect("response"), ProblemKind::Invalid).await;
    assert_eq!(server.anon(Method::GET, ROUTE).send().await.expect("response").status(), 401);
}

#[tokio::test]
async fn client_streams_backup_and_detects_abort() {
    let server = Server::open().await;
    let mut options = ClientOptions::new([server.url.clone()], Some(TOKEN.to_owned()));
    options.timeout = Duration::from_secs(60);
    let client = Client::new(options).expect("a client");
    let mut stream = client.backup(false).await.expect("started");
    let mut whole = Vec::new();
    while let Some(chunk) = stream.next().await.expect("it does not break") {
        whole.extend_from_slice(&chunk);
    }
    assert_eq!(whole, b"system and shards");
    let mut stream = client.backup(true).await.expect("started");
    let broken = loop {
        match stream.next().await {
            Ok(Some(_chunk)) => {}
            Ok(None) => panic!("an aborted backup looked complete"),
            Err(error) => break error,
        }
    };
    assert!(matches!(broken, ClientError::Unreachable { .. }), "{broken}");
}

#[tokio::test]
async fn backup_token_reaches_only_the_backup_routes() {
    let server = Server::open().await;
    let created =
        server.post("/v1/tokens", &json!({ "name": "nightly", "backup_only": true })).await;
    let created = body_of(created, 201).await;
    let token = created["token"].as_str().expect("a secret");
    let ordinary_hash = hash_secret(token.as_bytes());
    assert!(
        !server.toy.inside().api_tokens.contains_key(&ordinary_hash),
        "older code must miss it"
    );

    let mut admitted = Vec::new();
    for route in routes(&server).await.iter().filter(|route| route.role.is_some()) {
        let (line, body) = route.sample("");
        if server.send_as(token, &line, &[], &body).await.status() != 403 {
            admitted.push(route.name());
        }
    }
    assert_eq!(admitted, ["GET /v1/cluster/backup", "PUT /v1/cluster/backup/last"]);
    for line in ["POST /mcp", "GET /v1/http/echo/"] {
        assert_eq!(server.send_as(token, line, &[], "").await.status(), 403, "{line}");
    }

    let download = "GET /v1/cluster/backup?blobs=false";
    assert_eq!(server.send_as(token, download, &[], "").await.status(), 200);
    server.toy.inside().api_tokens.clear();
    assert_eq!(server.send_as(token, download, &[], "").await.status(), 401);
}

#[tokio::test]
async fn token_needs_either_a_role_or_the_restriction_to_backups() {
    let server = Server::open().await;
    for body in [
        json!({ "name": "a" }),
        json!({ "name": "a", "backup_only": true, "role": "admin" }),
        json!({ "name": "a", "backup_only": true, "namespaces": ["team"] }),
    ] {
        problem(server.post("/v1/tokens", &body).await, ProblemKind::Invalid).await;
    }
}
