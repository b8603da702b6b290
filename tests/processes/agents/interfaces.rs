//! Hosted agents that use swarms, the registry and gossip keys on real nodes.

use std::time::{Duration, Instant};

use quorate_cli::local::LocalAgent;
use quorate_client::CallRequest;
use quorate_node::builtin::testing::CLUSTER_PROBE;
use quorate_types::gossip::GossipWrite;

use crate::harness::{TIMEOUT, TestCluster, agent, worker, write_file};

/// The names of the probes on the three worker nodes.
const PROBES: [&str; 3] = ["p1", "p2", "p3"];

/// Gives a command to any probe of a namespace.
async fn ask_in(probes: &TestCluster, namespace: &str, command: &str) -> Result<String, String> {
    let mut call = CallRequest::new("cluster-probe", command.to_owned());
    (call.namespace, call.deadline) = (namespace.to_owned(), TIMEOUT / 2);
    let reply = probes.client.call(&call).await.map_err(|error| error.to_string())?;
    Ok(String::from_utf8_lossy(&reply.body).into_owned())
}

async fn ask(probes: &TestCluster, command: &str) -> String {
    ask_in(probes, "default", command).await.expect(command)
}

/// Repeats a command until it gives this reply.
async fn until_reply(probes: &TestCluster, command: &str, expected: &str) {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let reply = ask_in(probes, "default", command).await;
        if reply.as_deref() == Ok(expected) {
            return;
        }
        assert!(Instant::now() < deadline, "`{command}` gives {reply:?}, not `{expected}`");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn agents_use_swarms_registry_and_gossip_within_their_namespace() {
    let dir = tempfile::tempdir().expect("a folder");
    let file = write_file(dir.path(), "probe.wasm", CLUSTER_PROBE);
    let [p1, p2, p3] =
        PROBES.map(|name| LocalAgent { swarms: vec!["team".to_owned()], ..agent(name, &file, 4) });
    let workers = [vec![p1], vec![p2], vec![p3]].map(|agents| worker(&[], agents));
    let mut probes = TestCluster::with_workers(1, &workers).await;
    probes.client = probes.at(0);

    until_reply(&probes, "find cluster-probe", "p1@n2,p2@n3,p3@n4").await;
    assert_eq!(ask(&probes, "find cluster-probe other").await, "");
    assert_eq!(ask(&probes, "members team").await, "p1,p2,p3");
    let all = "delivered=3 missing= replies=p1:hi,p2:hi,p3:hi unanswered=";
    until_reply(&probes, "gather team hi", all).await;
    assert_eq!(ask(&probes, "first team hi").await.matches(":hi").count(), 1);
    assert_eq!(ask(&probes, "call p2 hi").await, "p2:hi");

    // Every member acts on a broadcast, and the concurrent values reach every node.
    let report = ask(&probes, "broadcast team put seen yes").await;
    assert_eq!(report, "delivered=3 missing= replies= unanswered=");
    for name in PROBES {
        until_reply(&probes, &format!("call {name} get seen"), "yes").await;
        ask(&probes, &format!("call {name} add status/all {name}")).await;
    }
    until_reply(&probes, "call p1 get status/all", "p1,p2,p3").await;
    assert_eq!(ask(&probes, "call p1 resolve status/all done").await, "written");
    until_reply(&probes, "call p3 get status/all", "done").await;
    for key in ["status/b", "status/c"] {
        probes
            .client
            .gossip_write("default", &GossipWrite::put(key, "client"))
            .await
            .expect("written");
    }
    until_reply(&probes, "call p2 keys status/", "status/all,status/b,status/c").await;
    ask(&probes, "call p2 delete status/b").await;
    until_reply(&probes, "call p3 keys status/", "status/all,status/c").await;

    // An agent of another namespace sees none of this, and a missing grant stops its deployment.
    let deploy = format!("agent deploy {file} --name stranger --replicas 1 --namespace other");
    let (code, output) = probes.try_run(&format!("{deploy} --grant swarms --grant registry"));
    assert!(code != Some(0) && output.contains("grant `gossip`"), "{output}");
    let (code, output) = probes.try_run(&deploy);
    assert_eq!(code, Some(0), "{output}");
    let found = ask_in(&probes, "other", "find").await.expect("a list");
    assert!(found.starts_with("stranger.1@") && !found.contains(','), "{found}");
    let keys = ask_in(&probes, "other", "get seen\nput own yes\nkeys ").await;
    assert_eq!(keys.as_deref(), Ok("none\nwritten\nown"));
    for command in ["broadcast team hi", "leader team", "members team", "call p1 hi"] {
        let error = ask_in(&probes, "other", command).await.expect_err(command);
        assert!(error.contains("namespace `other`"), "{command}: {error}");
    }

    // Only the leader takes itself for the leader, and its successor has a greater token.
    let leader = |reply: &str| {
        let [name, token, "true"] = reply.split(' ').collect::<Vec<_>>()[..] else { return None };
        Some((PROBES.iter().position(|probe| *probe == name)?, token.parse::<u64>().ok()?))
    };
    let (first, token) =
        leader(&ask(&probes, "call-leader team leader team").await).expect("a leader");
    let follower = ask(&probes, &format!("call {} leader team", PROBES[(first + 1) % 3])).await;
    assert_eq!(follower, format!("{} {token} false", PROBES[first]));
    probes.kill_node(1 + first).expect("a live node");
    let deadline = Instant::now() + TIMEOUT;
    let (second, later) = loop {
        let reply = ask_in(&probes, "default", "call-leader team leader team").await;
        if let Some(next) = reply.as_deref().ok().and_then(leader) {
            break next;
        }
        assert!(Instant::now() < deadline, "no new leader: {reply:?}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    };
    assert!(second != first && later > token, "{second} as {later} after {first} as {token}");
}
