//! `bounded-hash` sends a key to one agent, whichever node receives the call.

use std::collections::BTreeSet;

use quorate_client::{CallRequest, Client, JobError, Worker};
use quorate_types::service::Consistency;
use serde_json::Value;
use tokio::sync::oneshot;

use crate::harness::{TIMEOUT, TestCluster, until_async};

const KEYS: usize = 30;

/// Starts a worker that replies with its name. It leaves when the result is dropped.
fn start_worker(client: Client, name: &'static str) -> oneshot::Sender<()> {
    let worker = Worker::new(client).name(name).concurrency(8).label("zone", "a");
    let worker = worker.task("llm", move |_job| async move { Ok::<_, JobError>(name) });

    let (stop, stopped) = oneshot::channel();
    tokio::spawn(worker.run_until(async move { stopped.await.unwrap_or_default() }));
    stop
}

async fn call(node: &Client, key: usize) -> String {
    let request =
        CallRequest { key: Some(format!("session-{key}")), ..CallRequest::new("llm", "x") };
    let reply = node.call(&request).await.expect("a reply");
    String::from_utf8_lossy(&reply.body).into_owned()
}

/// The worker that serves each key at this node.
async fn routes(node: &Client) -> Vec<String> {
    let mut names = Vec::new();
    for key in 0..KEYS {
        names.push(call(node, key).await);
    }
    names
}

/// Waits until every node picks among exactly these agents, under `bounded-hash`.
async fn await_agents(env: &TestCluster, names: &[&str]) {
    let policies = env.client.policies(Consistency::Linearizable).await.expect("replies");
    let epoch = policies.policies[0].epoch;

    for node in (0..env.servers()).map(|index| env.at(index)) {
        until_async("a node knows the agents", async || {
            node.try_call(&CallRequest::new("llm", "x")).await.ok()?;
            let last = node.detailed_decisions("balancer", 1).await.ok()?.pop()?;
            let mut known: Vec<&str> =
                last.details.iter().map(|it| &*it.details.identity.name).collect();
            known.sort_unstable();
            (known == names && last.decision.epoch == epoch).then_some(())
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn key_reaches_one_agent_from_every_node_and_in_a_replay() {
    let mut env = TestCluster::of(3).await;

    // No agent may count as overloaded because of a load sample that is a moment old.
    env.run(r#"policy apply bounded-hash --soak 0 --config {"load-factor":1000}"#);
    let mut workers = Vec::new();
    let names = ["w1", "w2", "w3", "w4", "w5"];
    for (count, name) in (1..).zip(names) {
        workers.push(start_worker(env.at(0), name));
        await_agents(&env, &names[..count]).await;
    }

    // The first agent leaves a gap in each node's slots, which a restarted node does not have.
    drop(workers.remove(0));
    await_agents(&env, &names[1..]).await;
    let expected = routes(&env.at(0)).await;
    assert_eq!(expected.iter().collect::<BTreeSet<_>>().len(), 4, "{expected:?}");

    env.kill_node(2).expect("killed");
    env.start_node(2).expect("started");
    env.wait_ready(2, TIMEOUT).await.expect("ready");
    await_agents(&env, &names[1..]).await;
    for node in 0..3 {
        assert_eq!(routes(&env.at(node)).await, expected, "node {node}");
    }

    // A new scope has a record of its own, without the calls above that had no key.
    let config = r#"--config {"load-factor":1000}"#;
    env.run(&format!("policy apply bounded-hash --soak 0 --capability llm {config}"));
    for node in (0..3).map(|index| env.at(index)) {
        until_async("a node uses the scope", async || {
            call(&node, 0).await;
            node.decisions("balancer/capability=llm", 1).await.ok()?.pop()
        })
        .await;
        assert_eq!(routes(&node).await, expected);
    }

    let replay = |policy: &str| -> Value {
        let printed = env.run(&format!("policy replay {policy} --capability llm -o json"));
        serde_json::from_str(&printed).expect(&printed)
    };
    let same = replay(&format!("bounded-hash {config}"));
    assert!(same["decisions"].as_u64() > Some(3 * KEYS as u64) && same["changed"] == 0, "{same}");
    assert_ne!(replay("round-robin")["changed"], 0);
    env.exits("policy explain --capability llm", 0, &["zone=a", "key=", "w5"]);
}
