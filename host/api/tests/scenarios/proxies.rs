//! The API and the Rust client behind a proxy that behaves like an unconfigured nginx.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use quorate_client::{CallRequest, Client, ClientOptions, StreamSession};
use quorate_types::Request;
use quorate_types::kv::{
    KvEvent, KvOperation, KvWatch, LockKind, LockOp, LockStatus, Op, WatchTarget,
};
use quorate_types::problem::ProblemKind;
use quorate_types::service::Consistency;
use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Notify;

use crate::native::{NAMESPACE, TTL, client};
use crate::server::{Server, json as body_of, problem};
use crate::toy::FakeState;
use crate::walks::{populate, routes};

const BODY_BYTES_MAX: usize = 32 << 10;

/// Forwards each request as HTTP/1.0 without its `Upgrade`, and limits the size of bodies.
#[derive(Default)]
struct Proxy {
    /// Replaces the next response with 502, after the node has sent all of it.
    loses_answer: AtomicBool,
    /// Closes the open connections.
    cut: Notify,
}

impl Proxy {
    /// Returns the proxy and its URL.
    async fn start(server: &Server) -> (Arc<Self>, String) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let url = format!("http://{}", listener.local_addr().expect("bound"));
        let (proxy, node) = (Arc::new(Self::default()), server.url.replace("http://", ""));
        let shared = Arc::clone(&proxy);
        tokio::spawn(async move {
            while let Ok((socket, _peer)) = listener.accept().await {
                let (proxy, node) = (Arc::clone(&shared), node.clone());
                tokio::spawn(async move {
                    tokio::select! {
                        _ended = proxy.forward(socket, &node) => {}
                        () = proxy.cut.notified() => {}
                    }
                });
            }
        });
        (proxy, url)
    }

    async fn forward(&self, mut socket: TcpStream, node: &str) -> io::Result<()> {
        let loses_answer = self.loses_answer.swap(false, Ordering::SeqCst);
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            head.push(char::from(socket.read_u8().await?));
        }
        let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
        let mut body = vec![0; length.map_or(0, |text| text.parse().expect("a number"))];
        socket.read_exact(&mut body).await?;
        let page = |status| format!("HTTP/1.0 {status} Error\r\n\r\n<html>{status}</html>");
        if body.len() > BODY_BYTES_MAX {
            return socket.write_all(page(413).as_bytes()).await;
        }
        let is_kept =
            |line: &&str| !line.starts_with("upgrade:") && !line.starts_with("connection:");
        let head = head.split_inclusive("\r\n").filter(is_kept).collect::<String>();
        let mut upstream = TcpStream::connect(node).await?;
        upstream.write_all(head.replacen("HTTP/1.1", "HTTP/1.0", 1).as_bytes()).await?;
        upstream.write_all(&body).await?;
        if loses_answer {
            upstream.read_to_end(&mut Vec::new()).await?;
            return socket.write_all(page(502).as_bytes()).await;
        }
        tokio::io::copy_bidirectional(&mut socket, &mut upstream).await.map(|_bytes| ())
    }
}

async fn connect(url: &str) -> StreamSession {
    client(&[url]).connect_stream().await.expect("connected without an upgrade")
}

#[tokio::test]
async fn streamed_responses_ask_proxies_not_to_buffer() {
    let server = Server::open().await;
    populate(&server).await;
    let tool = json!({
        "jsonrpc": "2.0", "id": 1, "method": "tools/call",
        "params": { "name": "call_echo", "arguments": { "input": "x" } },
    });
    let mut requests = vec![
        ("POST /v1/call/echo?stream=true".to_owned(), "x".to_owned()),
        ("GET /v1/locks/app/k?watch=true".to_owned(), String::new()),
        ("POST /mcp".to_owned(), tool.to_string()),
    ];
    let streams = routes(&server).await.into_iter().filter(|route| route.what.starts_with("SSE"));
    requests.extend(streams.map(|route| route.sample("")));
    let mut streamed = 0;
    for (line, body) in requests {
        let response = server.send(&line, &[("content-type", "application/json")], &body).await;
        // The in-memory node lacks some subsystems, and an error is not streamed.
        let expected = response.status().is_success().then_some(&b"no"[..]);
        let buffering = response.headers().get("x-accel-buffering");
        assert_eq!(buffering.map(|value| value.as_bytes()), expected, "{line}");
        streamed += usize::from(expected.is_some());
    }
    assert!(streamed >= 7, "{streamed}");
}

#[tokio::test]
async fn write_whose_answer_is_lost_applies_once() {
    let server = Server::open().await;
    let (proxy, url) = Proxy::start(&server).await;
    let link = connect(&url).await;
    proxy.loses_answer.store(true, Ordering::SeqCst);
    assert_eq!(link.put(NAMESPACE, "app/a", "1".into()).await.expect("put").1, 1);
    let is_write = |one: &&(Request, u64)| matches!(one.0, Request::Kv(_));
    assert!(server.toy.inside().asked.iter().filter(is_write).count() > 1, "it was sent again");
    let (found, _as_of) = link.get(NAMESPACE, "app/a", Consistency::Stale).await.expect("read");
    assert_eq!(found.expect("there").version, 1);

    let call = CallRequest { deadline: TTL / 10, ..CallRequest::new("echo", "hello") };
    assert_eq!(link.call(&call).await.expect("a reply").body, "hello");
    proxy.loses_answer.store(true, Ordering::SeqCst);
    let error = link.call(&call).await.expect_err("in doubt");
    assert_eq!(error.kind(), Some(ProblemKind::Unavailable));
    assert_eq!(server.toy.inside().calls.len(), 2, "a call is not sent again");
}

#[tokio::test]
async fn watch_resumes_after_a_cut() {
    let server = Server::open().await;
    let (proxy, url) = Proxy::start(&server).await;
    let link = connect(&url).await;
    let subject = WatchTarget::Key("app/a".to_owned());
    let after = Some(Default::default());
    let watch = KvWatch { namespace: NAMESPACE.to_owned(), subject, after };
    let mut changes = link.watch(watch).await.expect("started");
    for version in 1..=3 {
        link.put(NAMESPACE, "app/a", "v".into()).await.expect("put");
        let change = changes.next().await.expect("one").expect("valid");
        assert!(matches!(change.what, KvEvent::Put(record) if record.version == version));
        proxy.cut.notify_waiters();
    }
}

#[tokio::test]
async fn lock_outlives_a_lost_request_but_not_its_holder() {
    let server = Server::open().await;
    let (proxy, url) = Proxy::start(&server).await;
    let (one, two) = (connect(&url).await, connect(&url).await);
    let lease = one.grant(NAMESPACE, "app/lock", TTL).await.expect("granted").lease;
    one.bind(NAMESPACE, lease).await;
    let acquire = LockOp::Acquire { value: "".into() };
    let held = one.lock_op(NAMESPACE, LockKind::Lock, "app/lock", lease, acquire).await;
    let Ok(LockStatus::Holds { token: first, .. }) = held else { panic!("{held:?}") };
    proxy.loses_answer.store(true, Ordering::SeqCst);
    one.keep_alive(lease).await.expect("renewed at the second attempt");
    let (lock, _as_of) = two.lock_info(NAMESPACE, LockKind::Lock, "app/lock").await.expect("read");
    assert_eq!(lock.holder.expect("still held").token, first);

    // The holder disconnects without releasing, long before its TTL ends.
    drop(one);
    let second = two.lock(NAMESPACE, "app/lock", TTL).await.expect("handed over");
    assert!(second.token() > first);
    proxy.cut.notify_waiters();
    second.lease().lost().await;
    let revocation = format!("Revoke({:?})", second.lease().id());
    server
        .toy
        .until(|inside: &FakeState| format!("{:?}", inside.asked).contains(&revocation))
        .await;
}

#[tokio::test]
async fn request_that_the_proxy_finds_too_large_names_the_limit() {
    let server = Server::open().await;
    let (_proxy, url) = Proxy::start(&server).await;
    let link = connect(&url).await;
    let value = "v".repeat(BODY_BYTES_MAX).as_str().into();
    let put = Op::Put { key: "app/a".to_owned(), value, lease: None, expect: None };
    let error = link.kv(NAMESPACE, vec![KvOperation::Op(put)]).await.expect_err("too large");
    let call = CallRequest::new("echo", vec![0; BODY_BYTES_MAX + 1]);
    for error in [error, client(&[&url]).call(&call).await.expect_err("too large")] {
        assert!(error.is_too_large_for_proxy(), "{error:?}");
        assert!(error.to_string().ends_with("`client_max_body_size`"), "{error}");
    }
    assert_eq!(link.put(NAMESPACE, "app/a", "1".into()).await.expect("put").1, 1);
}

#[tokio::test]
async fn posted_frames_are_checked_like_those_after_an_upgrade() {
    let server = Server::open().await;
    let (_proxy, url) = Proxy::start(&server).await;
    let token = json!({ "name": "v", "role": "viewer", "namespaces": ["own"] });
    let issued = body_of(server.post("/v1/tokens", &token).await, 201).await;
    let options = ClientOptions::new([url], issued["token"].as_str().map(str::to_owned));
    let viewer = Client::new(ClientOptions { timeout: TTL, ..options }).expect("valid");
    let link = viewer.connect_stream().await.expect("connected");
    link.get("own", "app/a", Consistency::Stale).await.expect("a viewer may read");
    let read = link.get("other", "app/a", Consistency::Stale).await.expect_err("not its namespace");
    let write = link.put("own", "app/a", "1".into()).await.expect_err("not its role");
    assert_eq!([read.kind(), write.kind()], [Some(ProblemKind::Forbidden); 2]);
    problem(server.send("POST /v1/stream", &[], "no frame").await, ProblemKind::Invalid).await;
}
