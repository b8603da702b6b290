//! The native stream, through the client and over raw sockets.

use std::time::Duration;

use quorate_api::ApiOptions;
use quorate_client::{Client, ClientError, ClientOptions, StreamSession};
use quorate_types::kv::{
    Compare, Expect, KvEvent, KvOperation, KvWatch, LeaseId, LockKind, LockOp, LockStatus, Op,
    OpResult, OperationResult, Revision, Txn, WatchTarget,
};
use quorate_types::limits::KV_UNACKED_MAX;
use quorate_types::problem::ProblemKind;
use quorate_types::service::Consistency;
use quorate_types::{Request, RequestError, Retry, TaskSpec};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::server::{Server, TOKEN};
use crate::toy::{FakeNode, task};

pub(crate) const NAMESPACE: &str = "default";
pub(crate) const TTL: Duration = Duration::from_secs(600);

pub(crate) fn client(urls: &[&str]) -> Client {
    let urls = urls.iter().map(|url| (*url).to_owned());
    let options = ClientOptions::new(urls, Some(TOKEN.to_owned()));
    Client::new(ClientOptions { timeout: Duration::from_secs(120), ..options }).expect("valid URLs")
}

pub(crate) async fn link(server: &Server) -> StreamSession {
    client(&[&server.url]).connect_stream().await.expect("connected")
}

fn put(key: &str, value: &str) -> KvOperation {
    KvOperation::Op(Op::Put { key: key.to_owned(), value: value.into(), lease: None, expect: None })
}

#[tokio::test]
async fn writes_reads_and_tasks_share_one_connection() {
    let server = Server::open().await;
    let link = link(&server).await;
    let (_revision, version) = link.put(NAMESPACE, "app/a", "1".into()).await.expect("put");
    assert_eq!(version, 1);
    let (found, _as_of) =
        link.get(NAMESPACE, "app/a", Consistency::Linearizable).await.expect("read");
    assert_eq!(found.expect("there").value, "1".into());
    let txn = Txn {
        compare: vec![Compare { key: "app/a".to_owned(), is: Expect::Version(1) }],
        then: vec![Op::Delete { key: "app/a".to_owned(), expect: None }],
        otherwise: Vec::new(),
    };
    let (held, results) = link.txn(NAMESPACE, txn).await.expect("done");
    assert!(held && matches!(results.as_slice(), [OpResult::Deleted { count: 1, .. }]));
    let answers =
        link.kv(NAMESPACE, vec![put("app/a", "x"), put("/wrong", "x")]).await.expect("done");
    assert!(matches!(answers[0], Ok(OperationResult::Op(OpResult::Put { .. }))));
    assert!(matches!(answers[1], Err(RequestError::Invalid(_))));
    let submitted = link.submit(vec![task("echo", "x")]).await.expect("answered");
    assert!(submitted[0].is_ok());
    let page = link.range(NAMESPACE, "app/", None, 10, Consistency::Stale).await.expect("read");
    assert_eq!(page.keys.len(), 1);
    let across = link.range(NAMESPACE, "ap", None, 10, Consistency::Stale).await.expect("read");
    assert_eq!(across.keys, page.keys);
}

#[tokio::test]
async fn concurrent_requests_are_batched() {
    let server = Server::open().await;
    let link = link(&server).await;
    let puts = (0..500).map(|n| {
        let link = link.clone();
        tokio::spawn(async move { link.put(NAMESPACE, &format!("app/{n}"), "x".into()).await })
    });
    let puts: Vec<_> = puts.collect();
    for put in puts {
        assert_eq!(put.await.expect("no panic").expect("put").1, 1);
    }
    let page = link.range(NAMESPACE, "app/", None, 1000, Consistency::Stale).await.expect("read");
    assert_eq!(page.keys.len(), 500);
    let together = |(request, _): &(Request, u64)| {
        if let Request::Kv(requests) = request { requests.len() } else { 0 }
    };
    let inside = server.toy.inside();
    assert_eq!(inside.asked.iter().map(together).sum::<usize>(), 500);
    assert!(inside.asked.iter().any(|one| together(one) > 1), "some went together");
}

#[tokio::test]
async fn slow_request_does_not_block_others() {
    const AT_ONCE: u64 = 500;
    let server = Server::open().await;
    let options = ClientOptions {
        timeout: Duration::from_secs(120),
        ..ClientOptions::new([server.url.clone()], Some(TOKEN.to_owned()))
    };
    let link = Client::new(options).expect("an address").connect_stream().await.expect("connected");
    let put = |key: String| {
        let link = link.clone();
        tokio::spawn(async move { link.put(NAMESPACE, &key, "x".into()).await })
    };
    let slow = put("slow/a".to_owned());
    server.toy.until(|inside| inside.asked.len() == 1).await;
    for _round in 0..=KV_UNACKED_MAX / AT_ONCE {
        let puts: Vec<_> = (0..AT_ONCE).map(|n| put(format!("app/{n}"))).collect();
        for put in puts {
            put.await.expect("no panic").expect("it waits for no other");
        }
    }
    server.toy.act(|inside| inside.slow = false);
    assert_eq!(slow.await.expect("no panic").expect("put").1, 1);
}

#[tokio::test]
async fn session_fails_over_without_duplicates() {
    let toy = FakeNode::default();
    let first = Server::with(toy.clone(), ApiOptions::new(TOKEN)).await;
    let second = Server::with(toy.clone(), ApiOptions::new(TOKEN)).await;
    let link = client(&[&first.url, &second.url]).connect_stream().await.expect("connected");
    let subject = WatchTarget::Prefix("app/".to_owned());
    let watch =
        KvWatch { namespace: NAMESPACE.to_owned(), subject, after: Some(Revision::default()) };
    let mut changes = link.watch(watch).await.expect("started");
    link.put(NAMESPACE, "app/a", "1".into()).await.expect("put");
    let seen = changes.next().await.expect("one").expect("valid");
    assert!(matches!(seen.what, KvEvent::Put(record) if record.version == 1));
    first.close().await;
    link.put(NAMESPACE, "app/a", "2".into()).await.expect("by the second node");
    let seen = changes.next().await.expect("one").expect("valid");
    assert!(matches!(seen.what, KvEvent::Put(record) if record.version == 2), "once, and no other");
}

#[tokio::test]
async fn bound_lease_ends_with_stream_and_frees_lock() {
    let server = Server::open().await;
    let (one, two) = (link(&server).await, link(&server).await);
    // Exceeds the stream's limit of bound leases, unless revoking unbinds them.
    for _ in 0..1_100 {
        let over = one.grant(NAMESPACE, "app/lock", TTL).await.expect("granted").lease;
        one.bind(NAMESPACE, over).await;
        one.revoke(NAMESPACE, over).await.expect("answered");
    }
    let lease = one.grant(NAMESPACE, "app/lock", TTL).await.expect("granted").lease;
    one.bind(NAMESPACE, lease).await;
    let acquire = LockOp::Acquire { value: "".into() };
    let held = one.lock_op(NAMESPACE, LockKind::Lock, "app/lock", lease, acquire).await;
    let Ok(LockStatus::Holds { token: first, .. }) = held else { panic!("{held:?}") };
    let waiting = tokio::spawn(async move {
        let held = two.lock(NAMESPACE, "app/lock", TTL).await.expect("handed over");
        (held.token(), two)
    });
    let waits = |inside: &crate::toy::FakeState| {
        inside.asked.iter().filter(|(one, _)| format!("{one:?}").contains("Acquire")).count() == 2
    };
    server.toy.until(waits).await;
    // The holder disconnects without releasing.
    drop(one);
    let (second, two) = waiting.await.expect("no panic");
    assert!(second > first);
    let (lock, _as_of) = two.lock_info(NAMESPACE, LockKind::Lock, "app/lock").await.expect("read");
    assert!(lock.waiting.is_empty());
}

#[tokio::test]
async fn dropping_guard_releases_lock() {
    let server = Server::open().await;
    let link = link(&server).await;
    let held = link.lock(NAMESPACE, "app/lock", TTL).await.expect("free");
    let first = held.token();
    drop(held);
    let again = link.lock(NAMESPACE, "app/lock", TTL).await.expect("free again");
    assert!(again.token() > first);
    again.release().await.expect("answered");
    let (lock, _as_of) = link.lock_info(NAMESPACE, LockKind::Lock, "app/lock").await.expect("read");
    assert_eq!(lock.holder, None);
}

#[tokio::test]
async fn leader_is_observed_proclaims_and_resigns() {
    let server = Server::open().await;
    let (one, two) = (link(&server).await, link(&server).await);
    let mut observed =
        two.observe(NAMESPACE, LockKind::Election, "app/leader").await.expect("seen");
    assert!(matches!(observed.next().await, Some(Ok((_, None)))));
    let led = one.campaign(NAMESPACE, "app/leader", TTL, "one".into()).await.expect("free");
    let (_, holder) = observed.next().await.expect("one").expect("valid");
    assert_eq!(holder.expect("somebody").token, led.token());
    led.proclaim("two".into()).await.expect("leads");
    let (_, holder) = observed.next().await.expect("one").expect("valid");
    assert_eq!(holder.expect("somebody").value, "two".into());
    led.resign().await.expect("answered");
    assert!(matches!(observed.next().await, Some(Ok((_, None)))));
}

#[tokio::test]
async fn stream_requires_token() {
    let server = Server::open().await;
    let options = ClientOptions::new([server.url.clone()], Some("wrong".to_owned()));
    let refused = Client::new(options).expect("an address").connect_stream().await;
    assert_eq!(refused.expect_err("no").kind(), Some(ProblemKind::Unauthorized));
    // During a token rotation, another node may still accept the old token.
    let changed = Server::with(FakeNode::default(), ApiOptions::new("changed")).await;
    client(&[&changed.url, &server.url]).connect_stream().await.expect("by the second node");
    let plain = server.auth(reqwest::Method::GET, "/v1/stream").send().await.expect("response");
    crate::server::problem(plain, ProblemKind::Invalid).await;
}

/// Requests the upgrade on a raw socket.
async fn socket(server: &Server) -> TcpStream {
    let address = server.url.strip_prefix("http://").expect("our own");
    let mut socket = TcpStream::connect(address).await.expect("a port");
    let head = format!(
        "GET /v1/stream HTTP/1.1\r\nHost: {address}\r\nConnection: upgrade\r\n\
         Upgrade: quorate/1\r\nAuthorization: Bearer {TOKEN}\r\n\r\n"
    );
    socket.write_all(head.as_bytes()).await.expect("sent");
    socket
}

#[tokio::test]
async fn idle_stream_sends_heartbeats() {
    let server = Server::open().await;
    let mut socket = socket(&server).await;
    let mut bytes = Vec::new();
    while !bytes.ends_with(b"\r\n\r\n\0\0\0\0\0\0\0\0") {
        bytes.push(socket.read_u8().await.expect("two empty frames after the head"));
    }
}

#[tokio::test]
async fn oversized_request_fails_but_session_survives() {
    let server = Server::open().await;
    let link = link(&server).await;
    let large = || "a".repeat(5 << 20);
    let (name, act) = ("app/lock".to_owned(), LockOp::Proclaim { value: large().as_str().into() });
    let proclaim = KvOperation::Seat { kind: LockKind::Lock, name, lease: LeaseId::new(0, 1), act };
    let refused = link.kv(NAMESPACE, vec![proclaim]).await.expect_err("too large");
    assert_eq!(refused.kind(), Some(ProblemKind::TooLarge));
    let refused = link.get(NAMESPACE, &large(), Consistency::Stale).await.expect_err("too large");
    assert_eq!(refused.kind(), Some(ProblemKind::TooLarge));
    let watch = KvWatch {
        namespace: NAMESPACE.to_owned(),
        subject: WatchTarget::Prefix(large()),
        after: None,
    };
    let refused = link.watch(watch).await.expect_err("too large");
    assert_eq!(refused.kind(), Some(ProblemKind::TooLarge));
    link.put(NAMESPACE, "app/a", "1".into()).await.expect("put");
}

#[tokio::test]
async fn malformed_frame_closes_stream() {
    let server = Server::open().await;
    for nonsense in [u32::MAX.to_be_bytes().as_slice(), &[0, 0, 0, 2, 0xff, 0xff]] {
        let mut socket = socket(&server).await;
        socket.write_all(nonsense).await.expect("sent");
        let mut answer = Vec::new();
        socket.read_to_end(&mut answer).await.expect("it ends");
        let answer = String::from_utf8_lossy(&answer);
        assert!(answer.starts_with("HTTP/1.1 101 "), "{answer}");
        assert!(answer.ends_with("\r\n\r\n"), "nothing follows the headers");
    }
}

#[tokio::test]
async fn full_and_closed_servers_report_errors() {
    let options = ApiOptions { sessions_max: 1, ..ApiOptions::new(TOKEN) };
    let server = Server::with(FakeNode::default(), options).await;
    let first = link(&server).await;
    let short = ClientOptions {
        timeout: Duration::from_millis(50),
        ..ClientOptions::new([server.url.clone()], Some(TOKEN.to_owned()))
    };
    let short = Client::new(short).expect("an address");
    let rejected = short.connect_stream().await.expect_err("one too many");
    assert_eq!(rejected.kind(), Some(ProblemKind::Busy));
    drop(first);
    server.close().await;
    let closed = short.connect_stream().await.expect_err("nobody there");
    assert!(matches!(closed, ClientError::Broken { .. }), "{closed}");
}

#[tokio::test]
async fn lost_attempts_count_alike_on_every_transport() {
    let server = Server::open().await;
    let client = client(&[&server.url]);
    let link = link(&server).await;
    let counted = || {
        let Some((Request::Submit(batch), _)) = server.toy.inside().asked.pop() else { panic!() };
        batch[0].counts_lost
    };

    for (retry, counts) in [
        (Retry::default(), false),
        (Retry { backoff_ms: 1000, ..Retry::default() }, false),
        (Retry { attempts_max: 5, ..Retry::default() }, true),
    ] {
        let spec = TaskSpec { retry, ..task("echo", "x") };
        link.submit(vec![spec.clone()]).await.expect("answered");
        let on_stream = counted();
        client.submit(spec.clone()).await.expect("submitted");
        let alone = counted();
        client.submit_many(vec![spec.clone()]).await.expect("answered");
        assert_eq!([on_stream, alone, counted()], [counts; 3], "{:?}", spec.retry);
    }
}
