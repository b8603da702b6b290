//! The alerts about failing agents and policies, exhausted limits and Byzantine members.

use std::fs;

use quorate_client::CallRequest;
use quorate_node::builtin::testing::FAILING_AGENT;

use super::Operator;
use crate::council::decisions::motion;
use crate::guests::PolicyGuest;
use crate::harness::{TIMEOUT, agent, create_cluster};
use crate::mounts::{need, run, text};

#[tokio::test(flavor = "multi_thread")]
async fn failing_agents_and_policies_and_few_descriptors_fire_their_alerts() {
    let dir = tempfile::tempdir().expect("a folder");
    let (broken, trapping) = (dir.path().join("broken.wasm"), dir.path().join("trapping.wasm"));
    fs::write(&broken, FAILING_AGENT).expect("writable");
    let policy = PolicyGuest::named("trapping").body("pick", "(unreachable)");
    let policy = policy.body("pick-batch", "(unreachable)");
    fs::write(&trapping, policy.component()).expect("writable");
    let agents = vec![agent("echo", "dev-echo", 8), agent("broken", text(&broken), 8)];
    let mut cluster = create_cluster(dir.path(), 1, vec![agents]);
    let operator = Operator::start(&mut cluster).await;
    let client = operator.client();
    let call = async || {
        let mut request = CallRequest::new("echo", "x");
        (request.idempotent, request.deadline) = (true, TIMEOUT);
        for _ in 0..10 {
            client.call(&request).await.ok();
        }
    };

    let expire = async || _ = operator.try_run("task submit -c nobody --deadline 200ms --wait");
    operator.is_alerted_after(&[], &["QuorateTasksDeadLettered"], expire).await;
    operator.run("policy apply round-robin --soak 0");
    operator.is_alerted_after(&[], &["QuorateBreakersOpen"], &call).await;
    operator.run(&format!("policy apply {} --force --soak 0 --rollback-if none", text(&trapping)));
    operator.is_alerted_after(&[], &["QuorateBreakersOpen", "QuoratePolicyFailing"], &call).await;

    let pid = cluster.pid(0).expect("running").to_string();
    let open = fs::read_dir(format!("/proc/{pid}/fd")).expect("a process").count();
    let limit = format!("--nofile={}", open + open / 6);
    let Some(()) = need("prlimit", run("prlimit", &["--pid", &pid, &limit])) else { return };
    operator.is_alerted_of(&["QuorateBreakersOpen", "QuorateFileDescriptorsLow"]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn full_gossip_memory_and_a_byzantine_member_fire_their_alerts() {
    let dir = tempfile::tempdir().expect("a folder");
    let mut cluster = create_cluster(dir.path(), 4, Vec::new());
    let file = dir.path().join("node-2/node.toml");
    let config = fs::read_to_string(&file).expect("a config");
    fs::write(file, config + "[gossip]\nmemory_mib = 1\n").expect("writable");
    cluster.set_byzantine(3);
    let operator = Operator::start(&mut cluster).await;
    let (client, mut numbers) = (operator.client(), 0..);

    let value = "x".repeat(60_000);
    let mut keys = 0..;
    let mut write = async || {
        for key in keys.by_ref().take(8) {
            operator.run(&format!("gossip put key-{key} {value}"));
        }
    };
    operator.is_alerted_after(&[], &["QuorateGossipFull"], &mut write).await;
    let decide = async || {
        write().await;
        for number in numbers.by_ref().take(4) {
            client.decide(&motion(0, number)).await.expect("a quorum is honest");
        }
    };
    operator.is_alerted_after(&[], &["QuorateByzantineMember", "QuorateGossipFull"], decide).await;
}
