//! Feature levels in a cluster that mixes two versions of the binary.

use std::fs;

use crate::harness::{
    Program, TIMEOUT, TestCluster, assert_mentions, assert_tasks_exist, client, create_cluster,
    quorate, until,
};
use quorate_client::Client;
use quorate_ledger::FEATURE_LEVEL_SUPPORTED as NEWEST;
use quorate_types::{TaskId, TaskSpec};

/// A binary that can be limited to the first feature level.
const OLDER: &str = env!("CARGO_BIN_EXE_quorate-faulty");

async fn submit(client: &Client, count: usize, acked: &mut Vec<TaskId>) {
    for _ in 0..count {
        acked.push(client.submit(TaskSpec::default()).await.expect("a reply").id);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn feature_level_needs_all_members_and_excludes_older_binaries() {
    let dir = tempfile::tempdir().expect("a folder");
    let mut cluster = create_cluster(dir.path(), 3, Vec::new());
    let third = dir.path().join("node-3/node.toml").display().to_string();
    let log = dir.path().join("older.jsonl");
    let older = || {
        let arguments = ["--fault", "feature-level=1", "node", "run", "-f", &third];
        Program::start_program(OLDER, &arguments, log.clone(), &[])
    };
    cluster.start_node(0).expect("spawned");
    cluster.start_node(1).expect("spawned");
    let running = older();
    cluster.wait_all_ready(TIMEOUT).await.expect("ready");
    let (urls, token) = (cluster.urls(), cluster.token().to_owned());
    let request = |command: &str| quorate(&format!("cluster {command}"), &urls, &token);
    let done = |command: &str| {
        let (code, output) = request(command);
        assert_eq!(code, Some(0), "{command}: {output}");
        output
    };
    let client = client(urls.clone(), &token);
    let mut acked = Vec::new();
    submit(&client, 20, &mut acked).await;
    let shown = |output: &str, row: &str| {
        let fragments = |line: &str| line.split_whitespace().collect::<Vec<_>>().join(" ");
        output.lines().any(|line| fragments(line) == row)
    };
    let output = done("feature-level show");
    assert!(shown(&output, &format!("n1 1 {NEWEST}")) && shown(&output, "n3 1 1"), "{output}");
    let (code, output) = request("feature-level raise");
    assert_eq!(code, Some(4), "{output}");
    assert!(output.contains("binary of n3 supports feature level 1 at most"), "{output}");
    done("status");

    // Upgrade the node in place, which allows the level to be raised.
    drop(running);
    let (code, output) = request(&format!("feature-level raise --to {NEWEST}"));
    assert_eq!(code, Some(4), "a silent node blocks the raise: {output}");
    assert!(output.contains("n3 did not answer"), "{output}");
    cluster.start_node(2).expect("spawned");
    cluster.wait_all_ready(TIMEOUT).await.expect("ready");
    until("all members report", || (request("feature-level raise").0 == Some(0)).then_some(()));
    submit(&client, 20, &mut acked).await;
    until("all members apply the level", || {
        let output = done("feature-level show");
        let agreed = |node| shown(&output, &format!("n{node} {NEWEST} {NEWEST}"));
        (1..=3).all(agreed).then_some(())
    });
    done("voters set 1,2,3");
    let (code, output) = request("feature-level raise --to 1");
    assert_eq!(code, Some(4), "{output}");
    assert!(output.contains("never lowered"), "{output}");

    // The older binary refuses data that it cannot read, and leaves it intact.
    cluster.kill_node(2).expect("a live node");
    let status = older().end();
    assert_eq!(status.code(), Some(1), "{}", fs::read_to_string(&log).unwrap_or_default());
    let output = fs::read_to_string(&log).expect("a log");
    let level = format!("feature level {NEWEST}");
    assert_mentions(&output, &["error: ", &level, "this binary supports 1", "quorate --version"]);
    cluster.start_node(2).expect("spawned");
    cluster.wait_all_ready(TIMEOUT).await.expect("ready");
    assert_tasks_exist(&client, &acked).await;
    done("status");
}

#[tokio::test(flavor = "multi_thread")]
async fn new_cluster_starts_at_highest_common_level() {
    let cluster = TestCluster::of(3).await;
    let (urls, token) = (cluster.urls(), cluster.token().to_owned());
    until("all members apply the level", || {
        let (_code, output) = quorate("cluster feature-level show -o json", &urls, &token);
        let agreed = format!("\"feature_level\": {NEWEST}");
        (output.matches(&agreed).count() == 3).then_some(())
    });
}
