//! Lost voters, lost quorums, cut links and unfinished upgrades.

use quorate_types::NodeId;
use quorate_types::feature_level::FEATURE_LEVEL_SUPPORTED;

use super::Operator;
use crate::council::decisions::FAULTY;
use crate::harness::{
    Program, TIMEOUT, create_cluster, create_cluster_with_workers, leader_index, until,
    until_async, worker,
};
use crate::switched::SwitchedCluster;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn loss_of_the_leader_and_a_follower_fires_no_leader() {
    let dir = tempfile::tempdir().expect("a folder");
    let mut cluster = create_cluster_with_workers(dir.path(), 3, &[worker(&[], Vec::new())]);
    let mut operator = Operator::start(&mut cluster).await;
    operator.is_alerted_of(&[]).await;
    let leader = leader_index(&operator.client()).await;
    let (follower, survivor) = ((leader + 1) % 3, (leader + 2) % 3);
    for node in [follower, leader] {
        cluster.kill_node(node).expect("killed");
    }

    operator.at = survivor;
    let alerts =
        ["QuorateApiErrors", "QuorateNoLeader", "QuorateNodeNotReady", "QuorateNodeUnreachable"];
    let url = format!("{}/v1/tasks", operator.urls[survivor]);
    let read = async || {
        let request = operator.scraper.get(&url).header("quorate-deadline-ms", 100);
        request.bearer_auth(&operator.token).send().await.expect("an answer");
    };
    operator.is_alerted_after(&[], &alerts, read).await;
    let client = operator.client();
    until_async("two nodes count as down", async || {
        let page = client.metrics().await.expect("metrics");
        page.contains("nodes{status=\"up\"} 2\nquorate_nodes{status=\"down\"} 2\n").then_some(())
    })
    .await;
    for at in [survivor, 3] {
        operator.at = at;
        let [quorum, _down] = operator.finds(["no-leader", "member-down"]);
        assert!(quorum.repair.contains("quorate cluster recover"), "{quorum:?}");
    }
    let (code, output) = operator.try_run("doctor");
    assert_eq!(code, Some(7), "{output}");
    for part in ["problem: g0 has no leader", "\n  cause: ", "\n  repair: ", "\nskipped: queues"] {
        assert!(output.contains(part), "{part}: {output}");
    }

    cluster.start_node(follower).expect("started");
    let [down] = operator.finds(["member-down"]);
    assert_eq!(down.node, Some(NodeId(u64::try_from(leader).expect("small") + 1)));
    operator.is_alerted_of(&["QuorateNodeUnreachable"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn healthy_cluster_has_no_findings_until_it_has_too_few_voters() {
    let dir = tempfile::tempdir().expect("a folder");
    let mut cluster = create_cluster_with_workers(dir.path(), 3, &[worker(&[], Vec::new())]);
    let mut operator = Operator::start(&mut cluster).await;
    for at in 0..4 {
        operator.at = at;
        operator.finds([]);
        until("every node is examined", || operator.diagnosis()?.skipped.is_empty().then_some(()));
    }

    operator.run("cluster voters set 1");
    operator.status_warns_of("1 of 3 voters");
    let [voters] = operator.finds(["too-few-voters"]);
    assert!(voters.is_problem());
    operator.is_alerted_of(&["QuorateTooFewVoters"]).await;
    operator.repair(&voters, "cluster voters set");
    operator.finds([]);
    operator.is_alerted_of(&[]).await;

    let transfer = async || _ = operator.run("cluster leader transfer");
    operator.is_alerted_after(&[], &["QuorateFrequentElections"], transfer).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn cut_link_is_named_by_a_third_node_and_by_its_ends() {
    let dir = tempfile::tempdir().expect("a folder");
    let workers = [worker(&[], Vec::new())];
    let Some(switched) = SwitchedCluster::start(dir.path(), 1, &workers).await else { return };
    let mut operator = Operator::of(&switched.cluster);
    switched.cut(1, 3);
    for at in [0, 1, 3] {
        operator.at = at;
        let [link] = operator.finds(["link-cut"]);
        assert_eq!(link.summary, "the link between n2 and n4 is cut");
    }
    operator.status_warns_of("n2 and n4");
    operator.is_alerted_of(&["QuorateLinkCut"]).await;
    switched.heal();
    operator.finds([]);
}

#[tokio::test(flavor = "multi_thread")]
async fn older_member_is_named_until_the_level_is_raised() {
    let dir = tempfile::tempdir().expect("a folder");
    let mut cluster = create_cluster(dir.path(), 3, Vec::new());
    let file = dir.path().join("node-3/node.toml").display().to_string();
    let level = format!("feature-level={}", FEATURE_LEVEL_SUPPORTED - 1);
    let arguments = ["--fault", &level, "node", "run", "-f", &file];
    let mut older = Program::start_program(FAULTY, &arguments, dir.path().join("older.jsonl"), &[]);
    (0..2).for_each(|node| cluster.start_node(node).expect("started"));
    cluster.wait_all_ready(TIMEOUT).await.expect("ready");
    let operator = Operator::of(&cluster);
    let [level] = operator.finds(["feature-level"]);
    assert!(!level.is_problem() && level.cause.contains("runs on n3"), "{level:?}");

    older.signal("TERM");
    older.end();
    cluster.start_node(2).expect("started");
    cluster.wait_ready(2, TIMEOUT).await.expect("ready");
    let [level] = operator.finds(["feature-level"]);
    assert!(level.is_problem(), "{level:?}");
    operator.repair(&level, "cluster feature-level raise");
    operator.finds([]);
}
