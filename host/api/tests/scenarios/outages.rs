//! Native streams whose connection breaks, or whose node stops responding.

use std::time::Duration;

use quorate_client::{CallRequest, LeaseOptions};
use quorate_types::kv::{KvEvent, KvWatch, LockKind, WatchTarget};
use quorate_types::problem::ProblemKind;
use quorate_types::{Request, RequestError};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::time::timeout;

use crate::native::{NAMESPACE, TTL, client, link};
use crate::server::Server;

/// A hang deadline. It is shorter than both the keepalive interval (a third of `TTL`) and the
/// client's timeout, so neither of those can make a test pass.
const HANG_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug, PartialEq)]
enum ProxyState {
    Healthy,
    /// Traffic stops, and neither side notices.
    Silent,
    /// The client sees a disconnect, and the node does not.
    Cut,
}

/// A proxy that accepts a single connection to a server.
struct Proxy {
    url: String,
    line: watch::Sender<ProxyState>,
}

impl Proxy {
    async fn to(server: &Server) -> Self {
        let address = server.url.strip_prefix("http://").expect("our own").to_owned();
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let url = format!("http://{}", listener.local_addr().expect("bound"));
        let (line, mut state) = watch::channel(ProxyState::Healthy);
        tokio::spawn(async move {
            let (mut near, _peer) = listener.accept().await.expect("a client");
            drop(listener);
            let mut far = TcpStream::connect(address).await.expect("the server");
            let broken = tokio::select! {
                _ended = tokio::io::copy_bidirectional(&mut near, &mut far) => return,
                broken = state.wait_for(|line| *line != ProxyState::Healthy) => broken.map_or(ProxyState::Cut, |line| *line),
            };
            let _near = (broken == ProxyState::Silent).then_some(near);
            // Hold the remaining sockets open until the test ends.
            state.wait_for(|_line| false).await.expect_err("the test has ended");
        });
        Self { url, line }
    }
}

#[tokio::test]
async fn lock_is_released_when_connection_breaks() {
    let server = Server::open().await;
    let proxy = Proxy::to(&server).await;
    let one = client(&[&proxy.url, &server.url]).connect_stream().await.expect("connected");
    let held = one.lock(NAMESPACE, "app/lock", TTL).await.expect("free");
    proxy.line.send_replace(ProxyState::Cut);
    timeout(HANG_TIMEOUT, held.lease().lost()).await.expect("before the next keepalive");
    let two = link(&server).await;
    let next = timeout(HANG_TIMEOUT, two.lock(NAMESPACE, "app/lock", TTL))
        .await
        .expect("before its term ends");
    assert!(next.expect("handed over").token() > held.token());
}

#[tokio::test]
async fn lock_can_outlive_connection() {
    let server = Server::open().await;
    let proxy = Proxy::to(&server).await;
    let one = client(&[&proxy.url, &server.url]).connect_stream().await.expect("connected");
    let held =
        one.lock(NAMESPACE, "app/lock", LeaseOptions::beyond_connection(TTL)).await.expect("free");
    let bound = one.lease(NAMESPACE, "app", TTL).await.expect("granted");
    proxy.line.send_replace(ProxyState::Cut);
    timeout(HANG_TIMEOUT, bound.lost()).await.expect("it went with the connection");
    let (lock, _as_of) = one.lock_info(NAMESPACE, LockKind::Lock, "app/lock").await.expect("read");
    assert_eq!(lock.holder.expect("held still").token, held.token());
    tokio::select! {
        biased;
        () = held.lease().lost() => panic!("it was given up"),
        () = async {} => {}
    }
}

#[tokio::test]
async fn client_leaves_node_without_quorum() {
    let (cut_off, whole) = (Server::open().await, Server::open().await);
    let link = client(&[&cut_off.url, &whole.url]).connect_stream().await.expect("connected");
    let bound = link.lease(NAMESPACE, "app", TTL).await.expect("granted");
    // A leader change must not cause a reconnect.
    cut_off.toy.refuse(RequestError::Unavailable("the leader changed".to_owned()));
    link.put(NAMESPACE, "app/a", "0".into()).await.expect_err("this once");
    link.put(NAMESPACE, "app/a", "0".into()).await.expect("by the same node");
    let no_quorum = || RequestError::Unavailable("no leader has a quorum".to_owned());
    (0..100).for_each(|_| cut_off.toy.refuse(no_quorum()));
    let refused = link.put(NAMESPACE, "app/a", "1".into()).await.expect_err("it waited in vain");
    assert_eq!(refused.kind(), Some(ProblemKind::Unavailable));
    timeout(HANG_TIMEOUT, bound.lost()).await.expect("its connection is left");
    link.put(NAMESPACE, "app/a", "1".into()).await.expect("by the other node");
    let asked = |request: &Request| format!("{request:?}").contains("app/a");
    assert!(whole.toy.inside().asked.iter().any(|(request, _deadline)| asked(request)));
}

#[tokio::test]
async fn lock_wait_survives_reconnect() {
    let server = Server::open().await;
    let proxy = Proxy::to(&server).await;
    let held = link(&server).await.lock(NAMESPACE, "app/lock", TTL).await.expect("free");
    let two = client(&[&proxy.url, &server.url]).connect_stream().await.expect("connected");
    let waiting = tokio::spawn(async move { two.lock(NAMESPACE, "app/lock", TTL).await });
    let acquired = |count| {
        server.toy.until(move |inside| {
            let acts = inside.asked.iter().map(|(asked, _)| format!("{asked:?}"));
            acts.filter(|asked| asked.contains("Acquire")).count() == count
        })
    };
    acquired(2).await;
    proxy.line.send_replace(ProxyState::Cut);
    acquired(3).await;
    let first = held.token();
    held.release().await.expect("answered");
    assert!(waiting.await.expect("no panic").expect("handed over").token() > first);
}

#[tokio::test]
async fn lease_expires_locally_without_replies() {
    let server = Server::open().await;
    let proxy = Proxy::to(&server).await;
    let link = client(&[&proxy.url]).connect_stream().await.expect("connected");
    let long = link.lease(NAMESPACE, "app", TTL).await.expect("granted");
    let short = link.lease(NAMESPACE, "app", Duration::from_millis(500)).await.expect("granted");
    proxy.line.send_replace(ProxyState::Silent);
    tokio::select! {
        biased;
        () = long.lost() => panic!("the connection was given up first"),
        () = short.lost() => {}
    }
}

#[tokio::test]
async fn client_leaves_unresponsive_node() {
    let server = Server::open().await;
    let proxy = Proxy::to(&server).await;
    let link = client(&[&proxy.url, &server.url]).connect_stream().await.expect("connected");
    proxy.line.send_replace(ProxyState::Silent);
    let put = timeout(HANG_TIMEOUT, link.put(NAMESPACE, "app/a", "1".into())).await;
    assert_eq!(put.expect("soon").expect("by the other node").1, 1);
}

#[tokio::test]
async fn new_watch_misses_nothing_on_unresponsive_node() {
    let server = Server::open().await;
    let proxy = Proxy::to(&server).await;
    let one = client(&[&proxy.url, &server.url]).connect_stream().await.expect("connected");
    let two = link(&server).await;
    proxy.line.send_replace(ProxyState::Silent);
    let subject = WatchTarget::Prefix("app/".to_owned());
    let watch = KvWatch { namespace: NAMESPACE.to_owned(), subject, after: None };
    let mut changes = one.watch(watch).await.expect("started");
    two.put(NAMESPACE, "app/a", "1".into()).await.expect("put");
    let seen = timeout(HANG_TIMEOUT, changes.next())
        .await
        .expect("received")
        .expect("one")
        .expect("valid");
    assert!(matches!(seen.what, KvEvent::Put(record) if record.version == 1));
}

#[tokio::test]
async fn broken_connection_repeats_only_idempotent_calls() {
    let server = Server::open().await;
    let proxy = Proxy::to(&server).await;
    let session = client(&[&proxy.url, &server.url]).connect_stream().await.expect("connected");
    let once = CallRequest { deadline: 2 * HANG_TIMEOUT, ..CallRequest::new("silent", "once") };
    let safe = CallRequest { idempotent: true, body: "safe".into(), ..once.clone() };
    let cut = async {
        server.toy.until(|inside| inside.calls.len() == 2).await;
        proxy.line.send_replace(ProxyState::Cut);
        server.toy.until(|inside| inside.calls.len() == 3).await;
    };
    tokio::select! {
        ended = session.call(&safe) => panic!("{ended:?}"),
        (failed, ()) = async { tokio::join!(session.call(&once), cut) } => {
            let error = failed.expect_err("in doubt").to_string();
            assert!(error.contains("may have run"), "{error}");
        }
    }
    assert_eq!(server.toy.inside().calls[2].body, "safe");
}
