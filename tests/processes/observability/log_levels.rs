//! ERROR and WARN mean that an operator should look, so routine work logs neither.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use quorate_client::Client;
use quorate_types::deployment::{DeploymentName, DeploymentSpec, Replicas};
use quorate_types::service::Consistency;

use crate::harness::{Program, client, create_cluster, log_lines, log_lines_with, quorate, until};

/// Warnings about a lost quorum, and about the stalls that a busy machine causes at any time.
const REAL_PROBLEMS: [&str; 4] = [
    "partition-detected",
    "leader lost its quorum; restarting raft",
    "disk stalled; transferring leadership",
    "this node was declared down; registering again",
];

fn start(dir: &Path, id: usize) -> Program {
    let file = dir.join(format!("node-{id}/node.toml")).display().to_string();
    Program::start(&["node", "run", "-f", &file], dir.join(format!("{id}.log")), &[])
}

fn stop(node: &mut Program) {
    node.signal("TERM");
    assert!(node.end().success());
}

/// Removes deployments after growing delays, so that some removals overtake a registration.
async fn deploy_and_remove(client: &Client) {
    let id = |name: &str| DeploymentName::new("default", name);
    let stays = client.deployment(&id("stays"), Consistency::Linearizable).await.expect("deployed");
    for round in 0..20 {
        let (id, spec) = (id(&format!("brief-{round}")), DeploymentSpec::new(Replicas::Count(9)));
        client.deploy(&id, stays.digest, &spec).await.expect("deployed");
        tokio::time::sleep(Duration::from_millis(2 * round)).await;
        client.undeploy(&id).await.expect("removed");
    }
}

#[test]
#[ignore = "soak suite: processes"]
fn restarts_quick_removals_and_a_lost_quorum_log_only_real_problems() {
    let dir = tempfile::tempdir().expect("a folder");
    let cluster = create_cluster(dir.path(), 3, Vec::new());
    let mut nodes = [1, 2, 3].map(|id| start(dir.path(), id));
    let (urls, token) = (cluster.urls(), cluster.token());
    let await_at = |index: usize, command: &str| {
        until(command, || {
            (quorate(command, &urls[index..=index], token).0 == Some(0)).then_some(())
        });
    };
    await_at(0, "agent deploy dev-echo --name stays --every-node");
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    runtime.block_on(async { deploy_and_remove(&client(urls.clone(), token)).await });
    for (index, node) in nodes.iter_mut().enumerate() {
        stop(node);
        *node = start(dir.path(), index + 1);
        await_at(index, "call echo --input hello");
    }

    let reports = |node: &Program| log_lines_with(&node.log, "partition-detected").len();
    let before = reports(&nodes[0]);
    nodes[1..].iter_mut().for_each(stop);
    until("the survivor warns", || (reports(&nodes[0]) > before).then_some(()));
    nodes[1] = start(dir.path(), 2);
    await_at(0, "kv put app/key value");
    nodes[..2].iter_mut().for_each(stop);

    let lines = nodes.iter().flat_map(|node| log_lines(&node.log));
    let alarms = lines.filter(|line| {
        let is_real = REAL_PROBLEMS.iter().any(|it| line["fields"]["message"] == *it);
        line["level"] == "ERROR" || line["level"] == "WARN" && !is_real
    });
    let alarms: BTreeSet<String> = alarms.map(|line| line["fields"].to_string()).collect();
    assert!(alarms.is_empty(), "{alarms:#?}");
}
