//! Programs that know nothing of Quorate, built by their standard toolchains, serve on three nodes.

use std::collections::BTreeSet;
use std::path::Path;

use quorate_client::CallRequest;

use super::{TIMEOUT, can_build, copy, guest, run_slow, succeeds, tool};
use crate::harness::TestCluster;

/// Deploys three replicas, which must all answer `hello` with `expected`.
async fn assert_serves(dir: &Path, file: &str, expected: &str) {
    let cluster = TestCluster::of(3).await;
    run_slow(&cluster, dir, &format!("agent deploy {file} --capability work --replicas 3"));
    cluster.run("policy apply round-robin --soak 0s");
    let (client, mut agents) = (cluster.at(0), BTreeSet::new());
    for _call in 0..30 {
        let mut call = CallRequest::new("work", "hello");
        call.deadline = TIMEOUT;
        let reply = client.call(&call).await.expect("an answer");
        assert_eq!(reply.body, expected);
        agents.insert(reply.agent);
    }
    assert_eq!(agents.len(), 3);
    cluster.exits("task submit --capability work --input hello --wait", 0, &[expected]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: toolchains"]
async fn go_command_serves_calls_and_tasks() {
    if !can_build("go") {
        return;
    }
    let dir = tempfile::tempdir().expect("a folder");
    copy(&guest("upper"), dir.path());
    let mut go = tool("go", dir.path(), &["build", "-o", "upper.wasm", "."]);
    succeeds(go.envs([("GOOS", "wasip1"), ("GOARCH", "wasm")]));
    assert_serves(dir.path(), "upper.wasm", "HELLO").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: toolchains"]
async fn rust_http_handler_serves_calls_and_tasks() {
    if !can_build("rust") {
        return;
    }
    let dir = tempfile::tempdir().expect("a folder");
    copy(&guest("handler"), dir.path());
    succeeds(&mut tool("cargo", dir.path(), &["build", "--release", "--target", "wasm32-wasip2"]));
    assert_serves(dir.path(), "target/wasm32-wasip2/release/handler.wasm", "/work hello").await;
}
