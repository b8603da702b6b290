//! The native stream at a node that is cut off, or that shuts down.

use std::time::Duration;

use bytes::BytesMut;
use quorate_api::ApiOptions;
use quorate_types::access::Role;
use quorate_types::kv::{KvOperation, KvRequest, Op};
use quorate_types::stream_protocol::{ClientFrame, ServerFrame, put_frame};
use quorate_types::task::NAMESPACE_DEFAULT;
use quorate_types::view::CallSpec;
use quorate_types::{Request, RequestError, TraceId};
use tokio::io::AsyncWriteExt as _;
use tokio::sync::watch;

use crate::roles::{issue, next_frame, upgrade};
use crate::server::{Server, TOKEN};
use crate::toy::{FakeNode, FakeState, task};

const TIMEOUT_MS: u64 = 60_000;

struct Stream {
    socket: reqwest::Upgraded,
    received: BytesMut,
}

impl Stream {
    async fn open(server: &Server, token: &str) -> Self {
        Self { socket: upgrade(server, token).await, received: BytesMut::new() }
    }

    async fn send(&mut self, frame: &ClientFrame) {
        let mut bytes = BytesMut::new();
        put_frame(&mut bytes, frame).expect("small");
        self.socket.write_all(&bytes).await.expect("sent");
    }

    async fn reply(&mut self) -> Option<ServerFrame> {
        next_frame(&mut self.socket, &mut self.received).await
    }
}

/// The timeouts of the writes that have reached the node, milliseconds.
fn write_timeouts(inside: &FakeState) -> Vec<u64> {
    let writes =
        inside.asked.iter().filter(|it| matches!(it.0, Request::Kv(_) | Request::Submit(_)));
    writes.map(|(_request, timeout_ms)| *timeout_ms).collect()
}

/// Returns a stream on which a key's write and a submission wait for a node that is cut off.
async fn with_waiting_writes(server: &Server) -> Stream {
    let token = issue(server, "writer", Role::Admin, &[]).await;
    server.toy.act(|inside| inside.is_cut_off = true);
    let mut stream = Stream::open(server, &token).await;

    let operations = vec![KvOperation::Op(Op::Delete { key: "app/k".to_owned(), expect: None })];
    let request =
        KvRequest { namespace: NAMESPACE_DEFAULT.to_owned(), request_id: None, operations };
    stream.send(&ClientFrame::Kv { header: (1, TIMEOUT_MS), request }).await;
    let specs = vec![task("echo", "hello")];
    stream.send(&ClientFrame::Submit { header: (2, TIMEOUT_MS), specs }).await;

    let have_arrived = |inside: &FakeState| {
        let waiting = inside.barriers.iter().filter(|timeout_ms| **timeout_ms == TIMEOUT_MS);
        waiting.count() + write_timeouts(inside).len() >= 2
    };
    server.toy.until(have_arrived).await;
    stream
}

#[tokio::test]
async fn returning_node_gets_no_write_of_a_revoked_token() {
    let server = Server::open().await;
    let mut stream = with_waiting_writes(&server).await;

    server.toy.act(|inside| {
        inside.api_tokens.clear();
        inside.is_cut_off = false;
    });

    assert_eq!(stream.reply().await, None);
    assert!(write_timeouts(&server.toy.inside()).is_empty());
}

#[tokio::test]
async fn check_of_a_token_counts_against_the_timeout_of_a_write() {
    const OUTAGE_MS: u64 = 5_000;
    let server = Server::open().await;
    let mut stream = with_waiting_writes(&server).await;

    tokio::time::pause();
    tokio::time::advance(Duration::from_millis(OUTAGE_MS)).await;
    tokio::time::resume();
    server.toy.act(|inside| inside.is_cut_off = false);

    for _write in 0..2 {
        stream.reply().await.expect("an open stream");
    }
    let timeouts = write_timeouts(&server.toy.inside());
    assert_eq!(timeouts.len(), 2);
    assert!(timeouts.iter().all(|left_ms| *left_ms <= TIMEOUT_MS - OUTAGE_MS), "{timeouts:?}");
}

fn call(id: u64) -> ClientFrame {
    let spec = CallSpec {
        namespace: NAMESPACE_DEFAULT.to_owned(),
        capabilities: vec!["echo".to_owned()],
        content_type: String::new(),
        body: "hello".into(),
        deadline_ms: TIMEOUT_MS,
        idempotent: false,
        trace: TraceId::default(),
        parent: None,
        key: None,
        broadcast: None,
        hints: None,
        http: None,
    };
    ClientFrame::Call { id, spec: Box::new(spec), key: None }
}

#[tokio::test]
async fn shutdown_finishes_open_calls_and_refuses_new_ones() {
    let (_draining, drain) = watch::channel(());
    let mut options = ApiOptions::new(TOKEN);
    options.drain = Some(drain);
    let toy = FakeNode::default();
    let server = Server::with(toy.clone(), options).await;

    let mut idle = Stream::open(&server, TOKEN).await;
    let mut busy = Stream::open(&server, TOKEN).await;
    toy.act(|inside| inside.holds_replies = true);
    busy.send(&call(1)).await;
    toy.until(|inside| inside.calls.len() == 1).await;

    // The end of the idle stream shows that the shutdown has begun.
    let closing = tokio::spawn(server.close());
    assert_eq!(idle.reply().await, None);
    busy.send(&call(2)).await;
    let refusal = busy.reply().await;
    assert!(
        matches!(refusal, Some(ServerFrame::Called(2, Err(RequestError::Busy { .. })))),
        "{refusal:?}"
    );

    toy.act(|inside| inside.holds_replies = false);
    let reply = busy.reply().await;
    let Some(ServerFrame::Called(1, Ok(output))) = &reply else { panic!("{reply:?}") };
    assert_eq!(output.body, "hello");
    assert_eq!(busy.reply().await, None);
    closing.await.expect("no panic");
}

#[tokio::test]
async fn idle_passthrough_connection_is_served_until_the_node_has_drained() {
    let (draining, drain) = watch::channel(());
    let mut options = ApiOptions::new(TOKEN);
    options.drain = Some(drain);
    let server = Server::with(FakeNode::default(), options).await;
    let mut idle = Stream::open(&server, TOKEN).await;

    let pool = server.http.clone();
    let url = format!("{}/v1/http/model/health", server.url);
    let before = pool.head(&url).send().await.expect("an answer").status();

    // The listener closes before the idle stream does, so only the open connection can answer.
    let closing = tokio::spawn(server.close());
    assert_eq!(idle.reply().await, None);
    assert_eq!(pool.head(&url).send().await.expect("an answer").status(), before);

    drop(draining);
    closing.await.expect("no panic");
}

#[tokio::test]
async fn drain_cannot_end_while_a_first_passthrough_request_can_arrive() {
    let options = ApiOptions::new(TOKEN);
    let connections = options.passthrough_connections.clone();
    let server = Server::with(FakeNode::default(), options).await;

    assert_eq!(server.send("GET /healthz", &[], "").await.status(), 200);
    assert!(!connections.is_closed());

    server.close().await;
    assert!(connections.is_closed());
}
