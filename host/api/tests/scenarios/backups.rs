//! Backups are streamed completely, rejected with a status, or visibly aborted.

use std::time::Duration;

use quorate_client::{Client, ClientError, ClientOptions};
use quorate_types::RequestError;
use quorate_types::problem::ProblemKind;
use reqwest::Method;

use crate::server::{Server, TOKEN, problem};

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
