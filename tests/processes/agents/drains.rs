//! A hosted task that is running finishes once, although its nodes stop or its deployment changes.

use quorate_node::builtin::testing::WORKFLOW_PROBE;
use quorate_types::TaskId;

use super::workflows::{answers, start};
use crate::harness::{
    TestCluster, agent, create_cluster, send_signal, start_all, until_async, write_file,
};

/// Starts a task with one step of this length, and waits until the step runs on the first node.
async fn start_step(cluster: &TestCluster, name: &str, millis: u32) -> TaskId {
    let task = start(cluster, &format!("slow-step {name} {millis}")).await;
    until_async("the step runs", async || (times_run(cluster, name) > 0).then_some(())).await;
    task
}

fn times_run(cluster: &TestCluster, step: &str) -> usize {
    let log = std::fs::read_to_string(cluster.log_file(0)).expect("a log");
    log.matches(&format!("ran {step}")).count()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn long_task_finishes_once_when_every_node_gets_sigterm() {
    let mut cluster = TestCluster::launch(|dir| {
        let file = write_file(dir, "probe.wasm", WORKFLOW_PROBE);
        create_cluster(dir, 3, vec![vec![agent("probe", &file, 1)]])
    })
    .await;
    let task = start_step(&cluster, "pay", 20_000).await;

    for node in 0..3 {
        send_signal(cluster.pid(node).expect("a running node"), "TERM");
    }
    for node in 0..3 {
        let status = until_async("the node exits", async || cluster.exit_status(node)).await;
        assert!(status.success(), "{status}");
    }
    start_all(&mut cluster).await;

    assert_eq!(answers(&cluster, task).await, "pay@1");
    assert_eq!(times_run(&cluster, "pay"), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn task_finishes_once_when_its_deployment_changes() {
    let cluster = TestCluster::of(1).await;
    let file = write_file(cluster.dir(), "probe.wasm", WORKFLOW_PROBE);
    let deploy = format!("agent deploy {file} --name probe");
    cluster.run(&deploy);

    let task = start_step(&cluster, "pay", 4_000).await;
    cluster.run(&format!("{deploy} --concurrency 4"));
    cluster.run(&format!("{deploy} --concurrency 4 --swarm shops"));
    cluster.exits("agent undeploy probe", 0, &["is removed"]);

    assert_eq!(answers(&cluster, task).await, "pay@1");
    assert_eq!(times_run(&cluster, "pay"), 1);
}
