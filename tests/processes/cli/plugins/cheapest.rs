//! The policy of `plugins/examples/cheapest` is short, and routes correctly, in three languages.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use quorate_client::{CallRequest, Client, ClientError, Job, Worker};
use tokio::task::JoinSet;

use super::{TIMEOUT, can_build, copy, done, run_slow};
use crate::harness::{self, TestCluster, worker};

const LINES_MAX: usize = 25;
const POLL_PAUSE: Duration = Duration::from_millis(100);

/// The error of a call for which no worker qualified before its deadline.
const DECLINED: &str = "the policy declined";

/// A worker that replies with its name.
fn seller(client: &Client, name: &'static str, price: &str) -> Worker {
    let worker = Worker::new(client.clone()).name(name).label("price", price);
    worker.task("shop", move |_job: Job| async move { Ok(name) })
}

/// Makes a worker report the metric `queue`, whose value the test can change.
fn reporting(worker: Worker, queue: &Arc<AtomicU32>) -> Worker {
    let queue = Arc::clone(queue);
    worker.metrics(move || [("queue", f64::from(queue.load(Ordering::Relaxed)))])
}

/// Returns the name of the worker that answers a call, or [`DECLINED`].
async fn route(client: &Client, deadline: Duration) -> Result<String, ClientError> {
    match client.call(&CallRequest { deadline, ..CallRequest::new("shop", "") }).await {
        Ok(reply) => Ok(String::from_utf8_lossy(&reply.body).into_owned()),
        Err(error) if error.to_string().contains(DECLINED) => Ok(DECLINED.to_owned()),
        Err(error) => Err(error),
    }
}

/// Waits for the policy or new metrics to reach the node. Until then, calls may only go to one of
/// `before`. The timeout is long enough for a compilation.
async fn await_route(client: &Client, before: &[&str], expected: &str) {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let routed = route(client, Duration::from_secs(2)).await;
        match routed.as_deref() {
            Ok(name) if name == expected => return,
            Ok(name) => assert!(before.contains(&name), "unexpected: {name}"),
            // A busy machine can miss a call's deadline, which says nothing about the policy.
            Err(_late) => {}
        }

        assert!(Instant::now() < deadline, "expected `{expected}`, but got {routed:?}");
        tokio::time::sleep(POLL_PAUSE).await;
    }
}

async fn assert_calls_go_to(client: &Client, expected: &str) {
    for _call in 0..10 {
        assert_eq!(route(client, harness::TIMEOUT).await.expect("a reply"), expected);
    }
}

async fn routes_to_the_cheapest(lang: &str, file: &str) {
    if !can_build(lang) {
        return;
    }

    let example = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../plugins/examples/cheapest");
    let example = example.join(lang);
    let lines = fs::read_to_string(example.join(file)).expect("a source").lines().count();
    assert!(lines <= LINES_MAX, "{file} has {lines} lines");

    let folder = tempfile::tempdir().expect("a folder");
    done(folder.path(), &["plugin", "new", "cheapest", "--lang", lang]);
    let dir = folder.path().join("cheapest");
    copy(&example, &dir);
    done(&dir, &["plugin", "build"]);
    done(&dir, &["plugin", "check", "cheapest.wasm"]);

    let nodes = ["a", "b"].map(|zone| worker(&[("zone", zone)], Vec::new()));
    let cluster = TestCluster::with_workers(1, &nodes).await;
    let in_a = cluster.at(1);
    let in_b = cluster.at(2);
    let flags = if lang == "go" { "--allow-slow" } else { "" };
    run_slow(&cluster, &dir, &format!("policy apply cheapest.wasm --capability shop {flags}"));

    // Worker nodes compile the policy after it is applied, and hold its calls until then.
    let mut workers = JoinSet::new();
    workers.spawn(seller(&in_a, "silent", "0").run_until(std::future::pending()));
    await_route(&in_a, &["silent"], DECLINED).await;
    await_route(&in_b, &["silent"], DECLINED).await;

    // Only `dear` names its zone. The others have that of their node.
    let [cheap_queue, dear_queue, far_queue] = [4, 0, 0].map(|n| Arc::new(AtomicU32::new(n)));
    for worker in [
        reporting(seller(&in_b, "far", "1"), &far_queue),
        reporting(seller(&in_a, "cheap", "2"), &cheap_queue),
        reporting(seller(&in_b, "dear", "10").label("zone", "a"), &dear_queue),
    ] {
        workers.spawn(worker.run_until(std::future::pending()));
    }

    await_route(&in_a, &[DECLINED, "dear"], "cheap").await;
    assert_calls_go_to(&in_a, "cheap").await;
    assert_calls_go_to(&in_b, "far").await;

    cheap_queue.store(5, Ordering::Relaxed);
    await_route(&in_a, &[DECLINED, "cheap"], "dear").await;
    assert_calls_go_to(&in_a, "dear").await;

    dear_queue.store(5, Ordering::Relaxed);
    await_route(&in_a, &["dear"], DECLINED).await;

    // One call waits throughout the deadline of another, until a worker qualifies again.
    let (waited, ()) = tokio::join!(route(&in_a, harness::TIMEOUT), async {
        await_route(&in_a, &[], DECLINED).await;
        cheap_queue.store(0, Ordering::Relaxed);
    });
    assert_eq!(waited.expect("a reply"), "cheap");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: toolchains"]
async fn rust_routes_to_the_cheapest() {
    routes_to_the_cheapest("rust", "src/lib.rs").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: toolchains"]
async fn go_routes_to_the_cheapest() {
    routes_to_the_cheapest("go", "policy.go").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: toolchains"]
async fn javascript_routes_to_the_cheapest() {
    routes_to_the_cheapest("js", "policy.js").await;
}
