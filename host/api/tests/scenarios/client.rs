//! The Rust client against the HTTP server, with node failures and lost responses.

use std::time::Duration;

use quorate_client::{CallRequest, Client, ClientError, ClientOptions, PolicySource};
use quorate_types::http::Register;
use quorate_types::problem::ProblemKind;
use quorate_types::rollout::Plan;
use quorate_types::service::{Consistency, TaskFilter};
use quorate_types::{Digest, EventKind, Payload, RequestError, TaskId, TaskState};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use crate::server::{Server, TOKEN};
use crate::toy::{FakeNode, task};

fn client(urls: &[&str]) -> Client {
    let urls = urls.iter().map(ToString::to_string);
    Client::new(ClientOptions::new(urls, Some(TOKEN.to_owned()))).expect("valid URLs")
}

/// The URL of a closed port.
async fn dead() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    format!("http://{}", listener.local_addr().expect("bound"))
}

/// A proxy that forwards one request and closes before relaying the response.
async fn drops_response(server: &Server) -> String {
    dies_after(server, 0).await
}

/// A proxy that forwards one request and closes after `left` bytes of the response.
async fn dies_after(server: &Server, mut left: usize) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let url = format!("http://{}", listener.local_addr().expect("bound"));
    let node = server.url.strip_prefix("http://").expect("plain HTTP").to_owned();
    tokio::spawn(async move {
        let (mut client, _) = listener.accept().await.expect("a request");
        let mut behind = TcpStream::connect(node).await.expect("the true node");
        let mut request = vec![0; 64 << 10];
        let mut answer = vec![0; 64 << 10];
        loop {
            tokio::select! {
                read = client.read(&mut request) => {
                    let read = read.expect("the request");
                    behind.write_all(&request[..read]).await.expect("passed on");
                }
                // The response has started, so the request took effect.
                answered = behind.read(&mut answer) => {
                    let bytes = answered.expect("the answer").min(left);
                    client.write_all(&answer[..bytes]).await.expect("relayed");
                    left -= bytes;
                    if left == 0 {
                        return;
                    }
                }
            }
        }
    });
    url
}

fn worker() -> Register {
    Register {
        namespace: "default".to_owned(),
        name: "w".to_owned(),
        capabilities: vec!["echo".to_owned()],
        slots: 4,
    }
}

#[tokio::test]
async fn task_round_trip_as_submitter_and_worker() {
    let server = Server::open().await;
    let client = client(&[&server.url]);
    let me = client.register(&worker()).await.expect("registered");
    let submitted = client.submit(task("echo", "hello")).await.expect("submitted");
    let mut states = client.watch(submitted.id).await.expect("watched");
    let first = states.next().await.expect("the present").expect("read");
    assert_eq!(first.state, TaskState::Queued);
    let leases =
        client.take(me.id, me.incarnation, &[], 4, Duration::from_secs(5)).await.expect("taken");
    let [grant] = leases.as_slice() else { panic!("one lease, not {}", leases.len()) };
    assert_eq!(grant.spec.input, Payload::Inline("hello".into()));
    let why = client.why(submitted.id, Consistency::Stale).await.expect("explained");
    assert_eq!(why.why.decisions[0].agent, me.id);
    client.heartbeat(me.id, me.incarnation, None).await.expect("alive");
    let token = grant.lease.token;
    assert_eq!(client.renew(submitted.id, token).await.expect("renewed"), Duration::from_secs(5));
    let result = Payload::Inline("done".into());
    client.complete(submitted.id, token, result.clone()).await.expect("completed");
    let ended = client.wait(submitted.id).await.expect("it ends");
    assert_eq!((ended.state, ended.result), (TaskState::Completed, Some(result)));
    let mut seen = Vec::new();
    while let Some(state) = states.next().await {
        seen.push(state.expect("read").state);
    }
    assert_eq!(seen.last(), Some(&TaskState::Completed));
    let late = client.fail(submitted.id, token, "late", true).await.expect_err("refused");
    assert_eq!(late.kind(), Some(ProblemKind::Conflict));
    let agents = client.agents(&["echo".to_owned()], Consistency::Stale).await.expect("listed");
    assert_eq!(agents.len(), 1);
    client.deregister(me.id, me.incarnation).await.expect("gone");
}

#[tokio::test]
async fn client_fails_over_and_retries() {
    let server = Server::open().await;
    let client = client(&[&dead().await, &server.url]);
    assert_eq!(client.members().await.expect("the second answers").len(), 1);
    server.toy.refuse(RequestError::Unavailable("election".to_owned()));
    server.toy.refuse(RequestError::Busy { what: "the queue".to_owned(), retry_after_ms: 1 });
    let submitted = client.submit(task("echo", "x")).await.expect("in the end");
    assert!(!submitted.existed);
    assert_eq!(server.toy.inside().tasks.len(), 1);
}

#[tokio::test]
async fn submit_is_deduplicated_after_lost_response() {
    let server = Server::open().await;
    let client = client(&[&drops_response(&server).await, &server.url]);
    let submitted = client.submit(task("echo", "x")).await.expect("by the second node");
    assert!(submitted.existed, "the first had done it");
    assert_eq!(server.toy.inside().tasks.len(), 1);
}

#[tokio::test]
async fn only_idempotent_calls_are_retried() {
    let server = Server::open().await;
    let once = client(&[&drops_response(&server).await, &server.url]);
    let lost = once.call(&CallRequest::new("echo", "x")).await.expect_err("the outcome is unknown");
    assert!(matches!(lost, ClientError::Unreachable { .. }), "{lost}");
    assert_eq!(server.toy.inside().calls.len(), 1, "not again");
    let twice = client(&[&drops_response(&server).await, &server.url]);
    let call = CallRequest { idempotent: true, ..CallRequest::new("echo", "x") };
    let reply = twice.call(&call).await.expect("by the second node");
    assert_eq!((reply.body.as_ref(), reply.attempts), (b"x".as_ref(), 3));
    let long = vec![b'x'; 100_000];
    let cut = client(&[&dies_after(&server, 50_000).await, &server.url]);
    let call = CallRequest { idempotent: true, ..CallRequest::new("echo", long.clone()) };
    assert_eq!(cut.call(&call).await.expect("by the second node").body, long);
    let untaken = client(&[&dead().await, &server.url]);
    let reply = untaken.call(&CallRequest::new("echo", "y")).await.expect("the first never had it");
    assert_eq!(reply.body.as_ref(), b"y");
}

#[tokio::test]
async fn batch_reports_each_outcome() {
    let server = Server::open().await;
    let client = client(&[&server.url]);
    let mut wrong = task("echo", "b");
    wrong.input = Payload::Inline(vec![b'x'; (64 << 10) + 1].into());
    let answers = client
        .submit_many(vec![task("echo", "a"), wrong, task("echo", "c")])
        .await
        .expect("answered");
    let kinds: Vec<_> = answers.iter().map(|one| one.as_ref().map_err(|p| p.kind).err()).collect();
    assert_eq!(kinds, [None, Some(ProblemKind::TooLarge), None]);
    assert_eq!(server.toy.inside().tasks.len(), 2);
}

#[tokio::test]
async fn events_resume_on_another_node_without_gap() {
    let toy = FakeNode::default();
    let options = || quorate_api::ApiOptions::new(TOKEN);
    let first = Server::with(toy.clone(), options()).await;
    let second = Server::with(toy.clone(), options()).await;
    let client = client(&[&first.url, &second.url]);
    let mut events = client.events(None).await.expect("connected");
    let mut seen = Vec::new();
    client.submit(task("echo", "0")).await.expect("submitted");
    seen.push(events.next().await.expect("one").expect("valid"));
    first.close().await;
    for n in 1..4 {
        client.submit(task("echo", &n.to_string())).await.expect("submitted");
    }
    for _ in 1..4 {
        seen.push(events.next().await.expect("one more").expect("valid"));
    }
    let ids: Vec<TaskId> = seen
        .iter()
        .map(|seen| {
            let EventKind::Task { task, .. } = seen.kind else { panic!("{seen:?}") };
            task
        })
        .collect();
    assert_eq!(ids, (1..5).map(|n| TaskId::new(0, n)).collect::<Vec<_>>());
    assert_eq!(events.revision(), Some(seen[3].revision.as_str()));
}

#[tokio::test]
async fn event_stream_reports_possible_gap() {
    let server = Server::open().await;
    let client = client(&[&server.url]);
    let mut events = client.events(None).await.expect("connected");
    let toy = server.toy.clone();
    server.close().await;
    let gap = events.next().await.expect("an end").expect_err("not in silence");
    assert!(matches!(gap, ClientError::Gap { .. }), "{gap}");
    assert!(events.next().await.is_none());

    toy.inside().compacted = 9;
    let again = Server::with(toy, quorate_api::ApiOptions::new(TOKEN)).await;
    let old = "0-1.0".to_owned();
    let lost = self::client(&[&again.url]).events(Some(old)).await.expect_err("compacted");
    assert_eq!(lost.kind(), Some(ProblemKind::Compacted));
}

#[tokio::test]
async fn blobs_policies_and_pages_round_trip() {
    let server = Server::open().await;
    let client = client(&[&server.url]);
    let stored = client.put_blob("content".into()).await.expect("stored");
    assert_eq!(client.get_blob(stored.sha256).await.expect("there").as_ref(), b"content");
    server.toy.inside().blobs.insert(Digest::of(b"true"), "false".into());
    let forged = client.get_blob(Digest::of(b"true")).await.expect_err("checked");
    assert!(matches!(forged, ClientError::Garbled { .. }), "{forged}");
    let source = PolicySource::Component("component".into(), "mine".to_owned());
    let applied = client.apply_policy("balancer", source, Plan::default()).await.expect("applied");
    let again = PolicySource::Blob(applied.digest, "again".to_owned());
    let again = client.apply_policy("balancer", again, Plan::default()).await.expect("applied");
    let mut listed = client.policies(Consistency::Linearizable).await.expect("listed").policies;
    // Listing fetches each node's current status.
    listed[0].nodes.clone_from(&again.nodes);
    assert_eq!(listed, [again]);
    client.submit(task("echo", "x")).await.expect("submitted");
    let filter = TaskFilter { namespace: "default".to_owned(), limit: 10, ..TaskFilter::default() };
    let page = client.tasks(&filter, Consistency::Linearizable).await.expect("listed");
    assert_eq!((page.tasks.len(), page.counts[&TaskState::Queued]), (1, 1));
    assert!(client.metrics().await.expect("received").contains("quorate_tasks 1"));
    assert_eq!(client.cluster().await.expect("received").len(), 1);
}

#[tokio::test]
async fn streamed_reply_reports_abort() {
    let server = Server::open().await;
    let client = client(&[&server.url]);
    let mut parts = client.call_stream(&CallRequest::new("letters", "abc")).await.expect("started");
    let mut whole = Vec::new();
    while let Some(part) = parts.next().await {
        whole.extend_from_slice(&part.expect("valid"));
    }
    assert_eq!(whole, b"abc");
    let mut parts = client.call_stream(&CallRequest::new("broken", "abc")).await.expect("started");
    let mut last = parts.next().await;
    while let Some(Ok(_)) = last {
        last = parts.next().await;
    }
    let error = last.expect("no clean end").expect_err("the loop ends with an error");
    assert_eq!(error.kind(), Some(ProblemKind::Agent));
    assert_eq!(error.to_string(), "the agent failed: it trapped");
    assert!(parts.next().await.is_none() && parts.end().is_none());
}

#[tokio::test]
async fn client_gives_up_at_deadline() {
    let options = ClientOptions {
        timeout: Duration::from_millis(50),
        ..ClientOptions::new([dead().await, dead().await], None)
    };
    let client = Client::new(options).expect("valid URLs");
    let gone = client.members().await.expect_err("nobody there");
    assert!(matches!(gone, ClientError::Unreachable { .. }), "{gone}");
    let server = Server::open().await;
    let anon = Client::new(ClientOptions::new([server.url.clone()], None)).expect("an address");
    let denied = anon.members().await.expect_err("no token");
    assert_eq!(denied.kind(), Some(ProblemKind::Unauthorized));
}
