//! Blobs that only a server that is down has, and blobs that no server has.

use std::fs;

use serde_json::Value;

use super::Operator;
use crate::cluster::missing_blobs::{blob_file, submit_with_blob, until_caught_up};
use crate::harness::{TIMEOUT, assert_mentions, create_cluster, metric, until};

impl Operator {
    /// Waits until `member ls` shows this in the column `BLOBS` of the first server.
    fn lists_blobs_as(&self, cell: &str) {
        let is_shown = |line: &str| line.starts_with("n1 ") && line.trim_end().ends_with(cell);
        until(cell, || self.run("member ls").lines().any(is_shown).then_some(()));
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn blob_is_missing_while_its_holder_is_down_and_lost_once_the_operator_says_so() {
    let dir = tempfile::tempdir().expect("a folder");
    let mut cluster = create_cluster(dir.path(), 3, Vec::new());
    let operator = Operator::start(&mut cluster).await;
    let client = operator.client();
    // The task waits in a paused queue, which is only a notice.
    operator.run("queue pause default");
    let (_task, blob) = submit_with_blob(&client, 1).await;
    until_caught_up(&client, cluster.dir(), &[blob]).await;
    operator.lists_blobs_as("ok");

    cluster.stop(TIMEOUT);
    for node in [1, 2] {
        fs::remove_file(blob_file(cluster.dir(), node, blob)).expect("a copy");
    }
    (0..2).for_each(|index| cluster.start_node(index).expect("spawned"));
    cluster.wait_ready(0, TIMEOUT).await.expect("ready");

    let missing = until("a finding that names the holder", || {
        let mut findings = operator.diagnosis()?.findings.into_iter();
        findings.find(|it| it.check == "blobs-missing" && it.cause.contains("cannot reach n3"))
    });
    operator.lists_blobs_as("1 missing");
    assert_eq!(metric(&client, "quorate_blobs_missing").await, Some(1));
    assert_eq!(metric(&client, "quorate_blobs_lost").await, Some(0));

    let (code, refusal) = operator.try_run("member remove 3");
    assert_eq!(code, Some(4), "{refusal}");
    assert_mentions(&refusal, &["member remove 3 --accept-data-loss"]);
    operator.repair(&missing, "cluster member remove");

    let [lost, _paused] = operator.finds(["blobs-lost", "queue-paused"]);
    assert_mentions(&lost.cause, &[&blob.short()]);
    operator.lists_blobs_as("1 missing, 1 lost");
    let listed: Value = serde_json::from_str(&operator.run("member ls -o json")).expect("JSON");
    assert_eq!(listed["members"][0]["blobs"]["lost"], 1, "{listed}");
    assert_eq!(metric(&client, "quorate_blobs_lost").await, Some(1));

    operator.run(&format!("blob put {}", blob_file(cluster.dir(), 3, blob).display()));
    operator.finds(["queue-paused"]);
}
