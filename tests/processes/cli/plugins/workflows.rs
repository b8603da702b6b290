//! The workflow of `plugins/examples/order` in every language, built as its guide says.

use std::path::Path;

use quorate_types::{Payload, TaskState};

use super::{can_build, done, replace_sources, run_slow};
use crate::harness::{TestCluster, finished, until};

/// With one slot, the order can only finish if each of its waits frees that slot.
async fn order_runs(lang: &str) {
    if !can_build(lang) {
        return;
    }
    let cluster = TestCluster::of(1).await;
    done(cluster.dir(), &["plugin", "new", "order", "--lang", lang, "--world", "agent"]);
    let dir = cluster.path("order");
    let sources = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../plugins/examples/order");
    replace_sources(&sources.join(lang), &dir);
    done(&dir, &["plugin", "build"]);
    run_slow(&cluster, &dir, "agent deploy order.wasm --concurrency 1");

    let id = cluster.run("task submit -c order -i book,pen");
    let id = id.split_whitespace().next().expect("an id");
    until("the wait for approval", || {
        cluster.run(&format!("task why {id}")).contains("`approval`").then_some(())
    });
    cluster.run(&format!("task signal {id} approval --input yes"));
    let task = finished(&cluster.client, id.parse().expect("an id")).await;
    assert_eq!(task.state, TaskState::Completed, "{task:?}");
    assert_eq!(task.result, Some(Payload::Inline("shipped book\nshipped pen".into())));
    let log = cluster.run("agent logs order");
    assert_eq!(log.matches(&format!("-{id}/charge")).count(), 1, "{log}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: toolchains"]
async fn rust_agent_runs_a_workflow() {
    order_runs("rust").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: toolchains"]
async fn c_agent_runs_a_workflow() {
    order_runs("c").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: toolchains"]
async fn go_agent_runs_a_workflow() {
    order_runs("go").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: toolchains"]
async fn javascript_agent_runs_a_workflow() {
    order_runs("js").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: toolchains"]
async fn python_agent_runs_a_workflow() {
    order_runs("python").await;
}
