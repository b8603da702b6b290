//! The Rust client and `quorate lock`, while their node drains, is frozen or is down.

use std::time::Duration;

use quorate_client::{CallRequest, ClientError, Job, LeaseOptions, StreamSession, Worker};
use quorate_types::TaskState;
use quorate_types::kv::{LockInfo, LockKind};
use quorate_types::service::Consistency::Linearizable;
use tokio::time::timeout;

use super::flow::{DAY, Effects, spec};
use super::relay::{Relay, contains};
use crate::harness::{
    Program, TIMEOUT, TestCluster, TestNamespace, agent, assert_mentions, client,
    client_with_timeout, create_cluster, finished, quorate, send_signal, until_async,
};

const TTL: Duration = Duration::from_secs(60);

/// Notes the requests that are not probes.
async fn healthy(bytes: Vec<u8>, requests: Effects) -> Option<Vec<u8>> {
    if contains(&bytes, "GET /v1/") {
        requests.note("request");
    }
    Some(bytes)
}

async fn draining(mut bytes: Vec<u8>, requests: Effects) -> Option<Vec<u8>> {
    const STATUS: &[u8] = b"HTTP/1.1 200 OK\r\n";
    if let Some(rest) = bytes.strip_prefix(STATUS) {
        bytes = [STATUS, b"quorate-draining: 1\r\n", rest].concat();
    }
    healthy(bytes, requests).await
}

#[tokio::test(flavor = "multi_thread")]
async fn client_leaves_a_draining_node_only_for_a_usable_one() {
    let namespace = TestNamespace::shared().await;
    let [at_first, at_second, at_third] = [(); 3].map(|()| Effects::default());
    let first = Relay::start(&namespace.url(), &at_first, draining).await;
    let second = Relay::start(&namespace.url(), &at_second, draining).await;
    let third = Relay::start(&namespace.url(), &at_third, healthy).await;

    let stays = client([first.url.clone(), second.url.clone()], namespace.token());
    let moves = client([&first, &second, &third].map(|it| it.url.clone()), namespace.token());
    until_async("a request at the healthy node", async || {
        moves.members().await.expect("served");
        stays.members().await.expect("served");
        at_third.has("request").then_some(())
    })
    .await;

    let before = at_first.count();
    moves.members().await.expect("served");
    stays.members().await.expect("served");
    assert_eq!((at_first.count() - before, at_second.count()), (1, 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn native_stream_leaves_a_draining_node_and_its_open_call_finishes() {
    let namespace = TestNamespace::shared().await;
    let at_second = Effects::default();
    let first = Relay::start(&namespace.url(), &Effects::default(), draining).await;
    let second = Relay::start(&namespace.url(), &at_second, healthy).await;

    let moved = at_second.clone();
    let worker = Worker::new(namespace.connect()).namespace(&namespace.name).concurrency(2);
    let worker = worker.task("echo", move |job: Job| {
        let moved = moved.clone();
        async move {
            if job.data == "long" {
                moved.until("request").await;
            }
            Ok(job.data)
        }
    });
    let call = |input: &'static str| CallRequest {
        namespace: namespace.name.clone(),
        deadline: TIMEOUT,
        ..CallRequest::new("echo", input)
    };

    let user = client([first.url.clone(), second.url.clone()], namespace.token());
    let check = async {
        let direct = namespace.connect();
        until_async("the worker", async || direct.call(&call("short")).await.ok()).await;

        let session = user.connect_stream().await.expect("connected");
        let long = call("long");
        let short_calls = until_async("the move", async || {
            session.call(&call("short")).await.expect("a reply");
            at_second.has("request").then_some(())
        });
        let (reply, ()) = tokio::join!(session.call(&long), short_calls);
        assert_eq!(reply.expect("a reply").body, "long");

        drop(first);
        session.call(&call("short")).await.expect("a reply");
    };
    worker.run_until(check).await.expect("a clean exit");
}

/// Notes that a worker has asked for its stream, on which it registers at once.
async fn registering(bytes: Vec<u8>, requests: Effects) -> Option<Vec<u8>> {
    if contains(&bytes, "GET /v1/stream") {
        requests.note("registration");
    }
    Some(bytes)
}

#[tokio::test(flavor = "multi_thread")]
async fn worker_that_starts_at_a_frozen_server_serves_once_the_server_resumes() {
    let agents = vec![Vec::new(), Vec::new(), vec![agent("witness", "dev-echo", 1)]];
    let cluster = TestCluster::launch(|dir| create_cluster(dir, 3, agents)).await;
    let healthy = client(cluster.urls().into_iter().take(2), cluster.token());
    let has_witness = async || {
        let agents = healthy.agents(&[], Linearizable).await.ok()?;
        Some(agents.iter().any(|agent| agent.spec.name == "witness"))
    };
    until_async("the witness", async || has_witness().await?.then_some(())).await;

    // The log ends the node's incarnation, together with its agent, and the node does not know.
    let frozen = cluster.pid(2).expect("a running node");
    send_signal(frozen, "STOP");
    until_async("the node's end", async || (!has_witness().await?).then_some(())).await;

    let requests = Effects::default();
    let relay = Relay::start(&cluster.urls()[2], &requests, registering).await;
    let worker = Worker::new(client([relay.url.clone()], cluster.token()));
    let worker = worker.task("copy", |job: Job| async move { Ok(job.data) });

    let check = async {
        requests.until("registration").await;
        send_signal(frozen, "CONT");

        let id = healthy.submit(spec("copy", "hi")).await.expect("submitted").id;
        assert_eq!(finished(&healthy, id).await.state, TaskState::Completed);
    };
    worker.run_until(check).await.expect("no final error");
}

async fn lock_state(session: &StreamSession, namespace: &str) -> LockInfo {
    session.lock_info(namespace, LockKind::Lock, "lock").await.expect("read").0
}

async fn has_waiter(session: &StreamSession, namespace: &str) -> LockInfo {
    let read =
        async || Some(lock_state(session, namespace).await).filter(|it| !it.waiting.is_empty());
    until_async("a waiter", read).await
}

#[tokio::test(flavor = "multi_thread")]
async fn lock_waiter_keeps_its_place_and_the_holder_ends_with_its_connection() {
    let namespace = TestNamespace::shared().await;
    let name = namespace.name.as_str();
    let first = Relay::start(&namespace.url(), &Effects::default(), healthy).await;
    let second = Relay::start(&namespace.url(), &Effects::default(), healthy).await;
    let direct = namespace.connect().connect_stream().await.expect("connected");
    let held = direct.lock(name, "lock", TTL).await.expect("free");

    let user = client([first.url.clone(), second.url.clone()], namespace.token());
    let waiter = user.connect_stream().await.expect("connected");
    let bound = waiter.lease(name, "lock", TTL).await.expect("granted");
    let (guard, queued) = tokio::join!(waiter.lock(name, "lock", TTL), async {
        let queued = has_waiter(&direct, name).await;
        drop(first);
        bound.lost().await;
        held.release().await.expect("released");
        queued
    });
    let guard = guard.expect("handed over");
    assert_eq!(queued.waiting, [guard.lease().id()]);

    drop(second);
    timeout(TTL / 2, guard.lease().lost()).await.expect("lost before its TTL");
}

#[tokio::test(flavor = "multi_thread")]
async fn terminated_lock_command_leaves_the_queue() {
    let namespace = TestNamespace::shared().await;
    let name = namespace.name.as_str();
    let direct = namespace.connect().connect_stream().await.expect("connected");
    let _held = direct.lock(name, "lock", TTL).await.expect("free");

    let dir = tempfile::tempdir().expect("a directory");
    let access = format!("--url {} --token {} -n {name}", namespace.url(), namespace.token());
    let command = format!("{access} lock lock --ttl 60 -- true");
    let arguments: Vec<&str> = command.split(' ').collect();
    let mut waiter = Program::start(&arguments, dir.path().join("log"), &[]);
    has_waiter(&direct, name).await;

    waiter.signal("TERM");
    assert_eq!(waiter.end().code(), None, "the signal ends the process");
    let is_empty = async || lock_state(&direct, name).await.waiting.is_empty().then_some(());
    timeout(TTL / 2, until_async("an empty queue", is_empty)).await.expect("before its TTL");
}

#[tokio::test(flavor = "multi_thread")]
async fn limit_of_a_lock_wait_holds_while_the_node_is_down() {
    let namespace = TestNamespace::shared().await;
    let effects = Effects::default();
    let relay = Relay::start(&namespace.url(), &effects, |bytes, effects| async move {
        (!effects.has("down")).then_some(bytes)
    })
    .await;
    let urls = [relay.url.clone()];
    let user = client_with_timeout(urls.clone(), namespace.token(), DAY);
    let session = user.connect_stream().await.expect("connected");
    effects.note("down");

    let limit = Duration::from_secs(2);
    let locking =
        session.lock(&namespace.name, "lock", LeaseOptions::from(TTL).wait_timeout(limit));
    let error = timeout(TIMEOUT, locking).await.expect("an end").expect_err("no node");
    assert!(matches!(error, ClientError::Timeout { after, .. } if after == limit), "{error}");

    let (code, output) = quorate("elect leader --wait 2s", &urls, namespace.token());
    assert_eq!(code, Some(6), "{output}");
    assert_mentions(&output, &["within 2s"]);
}
