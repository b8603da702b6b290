//! Responses share one budget of memory, and a client that stops reading is given up.

use std::io::ErrorKind;
use std::time::Duration;

use bytes::Bytes;
use quorate_api::ApiOptions;
use quorate_types::problem::ProblemKind;
use quorate_types::{Digest, NodeService as _};
use reqwest::Method;
use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpSocket, TcpStream};

use crate::server::{Server, TOKEN};
use crate::toy::FakeNode;

const MIB: usize = 1 << 20;
const HELD: &str = "quorate_api_response_bytes";
const WAITING: &str = "quorate_api_responses_waiting";
const ABANDONED: &str = "quorate_api_responses_abandoned_total";
const NEVER: Duration = Duration::from_secs(3_600);

async fn server(response_bytes_max: usize, send_timeout: Duration) -> Server {
    let options = ApiOptions { response_bytes_max, send_timeout, ..ApiOptions::new(TOKEN) };
    Server::with(FakeNode::default(), options).await
}

/// Sends a `GET`, and reads nothing.
async fn stalled(server: &Server, path: &str) -> TcpStream {
    let socket = TcpSocket::new_v4().expect("a socket");
    socket.set_recv_buffer_size(4096).expect("a size");
    let address = server.url.trim_start_matches("http://").parse().expect("an address");
    let mut socket = socket.connect(address).await.expect("connected");

    let request = format!(
        "GET {path} HTTP/1.1\r\nhost: localhost\r\nauthorization: Bearer {TOKEN}\r\n\
         quorate-deadline-ms: 300000\r\n\r\n"
    );
    socket.write_all(request.as_bytes()).await.expect("sent");
    socket
}

async fn metric(server: &Server, name: &str) -> usize {
    let page = server.auth(Method::GET, "/metrics").send().await.expect("response");
    let page = page.text().await.expect("a page");
    let value = page.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok());
    value.expect("the metric")
}

async fn until_metric(server: &Server, name: &str, holds: impl Fn(usize) -> bool) {
    let reached = async {
        while !holds(metric(server, name).await) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), reached).await.expect(name);
}

/// Stores a blob, and returns its path. The in-memory node has no disk to stream it from.
async fn blob(server: &Server, bytes: usize) -> String {
    let digest: Digest = server.toy.put_blob(vec![7; bytes].into()).await.expect("stored");
    format!("/v1/blobs/{digest}")
}

#[tokio::test]
async fn stalled_backup_is_given_up_and_the_next_one_runs() {
    let server = server(256 * MIB, Duration::from_secs(1)).await;
    server.toy.inside().backup_rest = Bytes::from(vec![7; 32 * MIB]);
    let path = "/v1/cluster/backup?blobs=false";

    let mut first = stalled(&server, path).await;
    until_metric(&server, ABANDONED, |count| count == 1).await;
    let cut = first.read_to_end(&mut Vec::new()).await.expect_err("it must not look complete");
    assert_eq!(cut.kind(), ErrorKind::ConnectionReset);

    let second = server.auth(Method::GET, path).send().await.expect("response");
    assert_eq!(second.status(), 200);
}

#[tokio::test]
async fn healthy_reader_gets_the_memory_of_stalled_ones() {
    let server = server(32 * MIB, Duration::from_secs(36)).await;
    let path = blob(&server, 8 * MIB).await;

    let mut readers = Vec::new();
    for _reader in 0..40 {
        readers.push(stalled(&server, &path).await);
    }
    until_metric(&server, WAITING, |count| count >= 20).await;
    assert!(metric(&server, HELD).await <= 16 * MIB);

    // Behind all the others, this reader would wait for a minute.
    let healthy = server.auth(Method::GET, &path).header("quorate-deadline-ms", "15000");
    let healthy = healthy.send().await.expect("response");
    assert_eq!(healthy.bytes().await.expect("the whole blob").len(), 8 * MIB);
    assert!(metric(&server, ABANDONED).await > 0);

    drop(readers);
    until_metric(&server, HELD, |bytes| bytes == 0).await;
}

#[tokio::test]
async fn page_waits_for_memory_while_small_requests_and_calls_go_on() {
    let server = server(8 * MIB, NEVER).await;
    for key in 0..8 {
        let put = server.auth(Method::PUT, &format!("/v1/kv/app/{key}")).body("x".repeat(60_000));
        assert!(put.send().await.expect("response").status().is_success());
    }
    let reader = stalled(&server, &blob(&server, 7 * MIB).await).await;
    until_metric(&server, HELD, |bytes| bytes == 7 * MIB).await;

    let page = || server.auth(Method::GET, "/v1/kv?prefix=app/");
    let refused = page().header("quorate-deadline-ms", "100").send().await.expect("response");
    assert_eq!(refused.status(), 503);
    let problem: quorate_types::problem::Problem = refused.json().await.expect("a problem");
    assert_eq!(problem.kind, ProblemKind::Busy);
    assert!(problem.detail.contains("memory for responses"), "{}", problem.detail);

    let waiting = tokio::spawn(page().header("quorate-deadline-ms", "300000").send());
    until_metric(&server, WAITING, |count| count == 1).await;
    server.get("/v1/kv/app/0").await;
    let call = server.post("/v1/call/echo", &json!("x".repeat(MIB / 2))).await;
    assert_eq!(call.bytes().await.expect("a reply").len(), MIB / 2 + 2);

    drop(reader);
    let page = waiting.await.expect("no panic").expect("response");
    assert_eq!(page.status(), 200);
    assert!(page.bytes().await.expect("a page").len() > 8 * 60_000);
}
