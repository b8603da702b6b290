//! The council's decisions after a restore or a recovery.

use std::fs;

use quorate_types::council::Decided;
use serde_json::Value;

use super::decisions::{decided, motion};
use crate::harness::{TIMEOUT, TestCluster};

/// The first node's decisions, without waiting for any.
async fn archived(cluster: &TestCluster) -> Vec<Decided> {
    cluster.at(0).council_decisions(0, None, 1_000, 0).await.expect("a reply").decisions
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn decisions_are_back_after_a_restore_or_a_recovery() {
    let mut cluster = TestCluster::of(4).await;
    cluster.targets.truncate(1);
    let mut decisions = Vec::new();
    for number in 0..3 {
        decisions.push(cluster.at(0).decide(&motion(0, number)).await.expect("a decision"));
    }
    let backup = cluster.path("backup").display().to_string();
    cluster.run(&format!("cluster backup {backup}"));

    cluster.stop(TIMEOUT);
    let mut generation = String::new();
    // The fourth member is no Raft voter, so it is not restored. Three are a quorum.
    for node in 1..=3 {
        fs::remove_dir_all(cluster.path(&format!("node-{node}/data"))).expect("removed");
        let config = cluster.path(&format!("node-{node}/node.toml"));
        let restore = format!("cluster restore {backup} -f {} -o json", config.display());
        let restored: Value =
            serde_json::from_str(&cluster.run(&(restore + &generation))).expect("JSON");
        generation = format!(" --generation {}", restored["era"].as_str().expect("a generation"));
    }
    (0..3).for_each(|index| cluster.start_node(index).expect("spawned"));
    for index in 0..3 {
        cluster.wait_ready(index, TIMEOUT).await.expect("ready");
    }
    assert_eq!(archived(&cluster).await, decisions);

    // The council goes on, and still knows the keys of its decisions.
    assert_eq!(cluster.at(1).decide(&motion(0, 0)).await.expect("a repeat"), decisions[0]);
    decisions.push(cluster.at(1).decide(&motion(0, 3)).await.expect("a decision"));
    assert_eq!(decided(&cluster.at(0), decisions[3].height).await, decisions);

    cluster.stop(TIMEOUT);
    let config = cluster.path("node-1/node.toml");
    cluster.run(&format!("cluster recover -f {} --accept-loss", config.display()));
    cluster.start_node(0).expect("spawned");
    cluster.wait_ready(0, TIMEOUT).await.expect("ready");
    assert_eq!(archived(&cluster).await, decisions);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn restore_leaves_out_the_decisions_of_another_council() {
    let mut old = TestCluster::of(4).await;
    old.targets.truncate(1);
    old.at(0).decide(&motion(0, 0)).await.expect("a decision");
    let backup = old.path("backup").display().to_string();
    old.run(&format!("cluster backup {backup}"));
    old.stop(TIMEOUT);

    let mut new = TestCluster::of(4).await;
    new.stop(TIMEOUT);
    fs::remove_dir_all(new.path("node-1/data")).expect("removed");
    let restore = format!("cluster restore {backup} -f {}", new.path("node-1/node.toml").display());
    new.exits(&restore, 0, &["decisions were left out"]);
    assert!(!new.path("node-1/data/decisions").exists());
}
