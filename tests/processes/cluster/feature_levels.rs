//! Feature levels in a cluster that mixes two versions of the binary.

use std::fs;
use std::path::Path;

use quorate_client::Client;
use quorate_ledger::{FEATURE_LEVEL_MIN, FEATURE_LEVEL_SUPPORTED as NEWEST};
use quorate_types::{TaskId, TaskSpec};

use crate::harness::{
    Program, TIMEOUT, TestCluster, assert_mentions, assert_tasks_exist, client, create_cluster,
    http, quorate, until, until_async,
};

/// A binary that can be limited to a feature level.
const LIMITED: &str = env!("CARGO_BIN_EXE_quorate-faulty");
/// The level of the previous release.
const PREVIOUS: u32 = NEWEST - 1;

/// Starts the third node with a binary that supports no level above `level`.
fn start_third(dir: &Path, level: u32) -> Program {
    let config = dir.join("node-3/node.toml").display().to_string();
    let fault = format!("feature-level={level}");
    let arguments = ["--fault", &fault, "node", "run", "-f", &config];
    Program::start_program(LIMITED, &arguments, dir.join("limited.jsonl"), &[])
}

/// Each node's applied level and the highest that it supports, once all three nodes answer.
async fn levels(client: &Client) -> Vec<(u32, u32)> {
    let answers = async || client.cluster().await.ok().filter(|nodes| nodes.len() == 3);
    let nodes = until_async("every node answers", answers).await;
    nodes.iter().map(|node| (node.feature_level, node.knows_level)).collect()
}

async fn submit(client: &Client, acknowledged: &mut Vec<TaskId>) {
    for _ in 0..20 {
        acknowledged.push(client.submit(TaskSpec::default()).await.expect("a reply").id);
    }
}

fn has_row(table: &str, row: &str) -> bool {
    table.lines().any(|line| line.split_whitespace().eq(row.split_whitespace()))
}

#[tokio::test(flavor = "multi_thread")]
async fn new_cluster_is_at_the_newest_level_when_it_is_ready() {
    let cluster = TestCluster::of(3).await;
    assert_eq!(levels(&cluster.client).await, [(NEWEST, NEWEST); 3]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn server_that_is_too_old_is_named_and_keeps_the_cluster_from_serving() {
    let dir = tempfile::tempdir().expect("a folder");
    let mut cluster = create_cluster(dir.path(), 3, Vec::new());

    cluster.start_node(0).expect("spawned");
    cluster.start_node(1).expect("spawned");
    let too_old = start_third(dir.path(), FEATURE_LEVEL_MIN - 1);

    let readiness = format!("{}/readyz", cluster.urls()[0]);
    let names_the_server = async || {
        let response = http().get(&readiness).send().await.ok()?;
        assert_eq!(response.status(), 503);
        response.text().await.ok()?.contains("the binary of n3 does not support").then_some(())
    };
    until_async("the node names the old server", names_the_server).await;

    drop(too_old);
    cluster.start_node(2).expect("spawned");
    cluster.wait_all_ready(TIMEOUT).await.expect("ready");
    submit(&client(cluster.urls(), cluster.token()), &mut Vec::new()).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn raise_needs_every_server_and_then_excludes_the_previous_release() {
    let dir = tempfile::tempdir().expect("a folder");
    let mut cluster = create_cluster(dir.path(), 3, Vec::new());
    let (urls, token) = (cluster.urls(), cluster.token().to_owned());
    let client = client(urls.clone(), &token);
    let try_run = |command: &str| quorate(&format!("cluster {command}"), &urls, &token);
    let exits = |command: &str, code: i32| {
        let (exit, output) = try_run(command);
        assert_eq!(exit, Some(code), "{command}: {output}");
        output
    };

    // A new cluster goes to the highest level that all its servers support.
    cluster.start_node(0).expect("spawned");
    cluster.start_node(1).expect("spawned");
    let previous = start_third(dir.path(), PREVIOUS);
    cluster.wait_all_ready(TIMEOUT).await.expect("ready");
    let mut acknowledged = Vec::new();
    submit(&client, &mut acknowledged).await;

    let table = exits("feature-level show", 0);
    assert!(has_row(&table, &format!("n1 {PREVIOUS} {NEWEST}")), "{table}");
    assert!(has_row(&table, &format!("n3 {PREVIOUS} {PREVIOUS}")), "{table}");
    let reason = format!("binary of n3 supports feature level {PREVIOUS} at most");
    assert_mentions(&exits("feature-level raise", 4), &[&reason]);

    drop(previous);
    assert_mentions(&exits("feature-level raise", 4), &["n3 did not answer"]);

    // The upgrade alone leaves the way back open.
    cluster.start_node(2).expect("spawned");
    cluster.wait_all_ready(TIMEOUT).await.expect("ready");
    assert_eq!(levels(&client).await, [(PREVIOUS, NEWEST); 3]);

    until("all servers report", || (try_run("feature-level raise").0 == Some(0)).then_some(()));
    submit(&client, &mut acknowledged).await;
    let is_applied = async || (levels(&client).await == [(NEWEST, NEWEST); 3]).then_some(());
    until_async("every server applies the level", is_applied).await;
    assert_mentions(&exits(&format!("feature-level raise --to {PREVIOUS}"), 4), &["never lowered"]);

    // The previous release refuses data that it cannot read, and leaves it intact.
    cluster.kill_node(2).expect("a live node");
    let mut refused = start_third(dir.path(), PREVIOUS);
    let status = refused.end();
    let log = fs::read_to_string(&refused.log).expect("a log");
    assert_eq!(status.code(), Some(1), "{log}");
    let needed = format!("feature level {NEWEST}");
    let supported = format!("this binary supports {PREVIOUS}");
    assert_mentions(&log, &["error: ", &needed, &supported, "quorate --version"]);

    cluster.start_node(2).expect("spawned");
    cluster.wait_all_ready(TIMEOUT).await.expect("ready");
    assert_tasks_exist(&client, &acknowledged).await;
    exits("status", 0);
}
