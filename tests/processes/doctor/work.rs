//! Queues, deployments and rollouts that cannot proceed, and agents that are down.

use std::ops::Range;

use quorate_client::Client;
use quorate_types::http::{Exchange, Registration};
use tokio::task::JoinSet;

use super::Operator;
use crate::guests;
use crate::harness::{create_cluster, create_cluster_with_workers, worker};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn stuck_work_is_found_at_a_worker_node_and_repaired_as_printed() {
    let dir = tempfile::tempdir().expect("a folder");
    let mut cluster = create_cluster_with_workers(dir.path(), 1, &[worker(&[], Vec::new())]);
    let mut operator = Operator::start(&mut cluster).await;
    operator.at = 1;
    let plugin = dir.path().join("digger.wasm");
    let guest = guests::agent(&[], "(call $inline (i32.const 64) (i32.const 6))");
    std::fs::write(&plugin, guest).expect("writable");

    operator.run("policy apply round-robin --canary 50% --step 1s --rollback-if error>1%");
    operator.run("task submit -c nobody --queue later --delay 1h");
    operator.run("task submit -c translate --queue mail -n team");
    let deploy = format!("agent deploy {} --name lost --on zone=b -n team", plugin.display());
    operator.run(&format!("{deploy} --no-wait"));
    let [queue, deployment, rollout] =
        operator.finds(["queue-unserved", "deployment-stuck", "rollout-stuck"]);
    assert!(queue.summary.contains("`mail`") && queue.cause.contains("translate"), "{queue:?}");
    assert_eq!(deployment.cause, "no node has the label zone=b");
    operator.status_warns_of("no agent can take");
    let alerts = [
        "QuorateDeploymentStuck",
        "QuorateQueueStalled",
        "QuorateQueueUnserved",
        "QuorateRolloutStuck",
    ];
    operator.is_alerted_of(&alerts).await;

    operator.repair(&deployment, "agent undeploy");
    operator.repair(&rollout, "policy rollback");
    operator.run("queue pause mail -n team");
    operator.run("node drain 2");
    let [paused, drained] = operator.finds(["queue-paused", "member-drained"]);
    assert!(!paused.is_problem() && !drained.is_problem());
    operator.repair(&drained, "node drain");
    operator.repair(&paused, "queue resume");
    operator.repair(&queue, "task cancel");
    operator.finds([]);
    operator.is_alerted_of(&[]).await;
}

/// Registers workers, which poll until the returned tasks are dropped.
async fn start_workers(client: &Client, numbers: Range<u8>) -> JoinSet<()> {
    let mut workers = JoinSet::new();
    for number in numbers {
        let (client, name) = (client.clone(), format!("host-{number}"));
        let agent = client.register_worker(&Registration::new(&name, ["resize"], 1)).await;
        let agent = agent.expect("registered");
        workers.spawn(async move {
            let poll = Exchange::new(agent.incarnation, 1, 500);
            loop {
                client.exchange(agent.id, &poll).await.expect("an answer");
            }
        });
    }
    workers
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn agents_down_ends_when_workers_with_new_names_replace_them() {
    let dir = tempfile::tempdir().expect("a folder");
    let mut cluster = create_cluster(dir.path(), 1, Vec::new());
    let operator = Operator::start(&mut cluster).await;
    operator.run(r#"policy apply standard --slot failure --config {"agent-down-ms":4000}"#);
    let client = operator.client();
    let _survivors = start_workers(&client, 0..2).await;
    let crashing = start_workers(&client, 2..4).await;
    let healthy = operator.is_alerted_of(&[]).await;

    drop(crashing);
    let crashed = operator.is_alerted_after(&[&healthy], &["QuorateAgentsDown"], async || {}).await;
    let _replacements = start_workers(&client, 4..6).await;
    operator.is_alerted_after(&[&healthy, &crashed], &[], async || {}).await;
    assert_eq!(operator.run("agent ls -o jsonl").lines().count(), 6, "the old records remain");
}
