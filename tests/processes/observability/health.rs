//! Health and cluster events at the survivor of a lost quorum, and under another failure policy.

use std::time::Duration;

use quorate_client::Client;
use quorate_types::health::{ClusterEvent, ClusterEventKind};
use quorate_types::{NodeId, TaskSpec};
use serde_json::Value;
use tokio::time::{sleep, timeout};

use crate::harness::{
    Program, TIMEOUT, TestCluster, client, http, leader_index, quorate, until_async,
};

async fn readyz(url: &str) -> u16 {
    sleep(Duration::from_millis(10)).await;
    http().get(format!("{url}/readyz")).send().await.expect("a response").status().as_u16()
}

/// The node's first event after an id that matches.
async fn event(client: &Client, after: Option<u64>, name: &str) -> ClusterEvent {
    let mut events = client.cluster_events(after).await.expect("the stream opens");
    loop {
        let next = timeout(TIMEOUT, events.next()).await.unwrap_or_else(|_| panic!("no {name}"));
        let event = next.expect("the stream stays open").expect("an event");
        if event.kind.name() == name {
            return event;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn survivor_of_lost_quorum_is_not_ready_and_names_the_repair() {
    let mut cluster = TestCluster::of(3).await;
    let (urls, token) = (cluster.urls(), cluster.token().to_owned());
    let leader = leader_index(&cluster.client).await;
    let (follower, survivor) = ((leader + 1) % 3, (leader + 2) % 3);
    let (url, only) = (&urls[survivor], &urls[survivor..=survivor]);
    let client = client(only.to_vec(), &token);
    let mut live = client.cluster_events(Some(u64::MAX)).await.expect("the stream opens");
    for node in [follower, leader] {
        cluster.kill_node(node).expect("killed");
    }

    until_async("not ready", async || (readyz(url).await == 503).then_some(())).await;
    let alone = vec![NodeId(u64::try_from(survivor).expect("small") + 1)];
    let detected = until_async("a partition", async || {
        let event = live.next().await.expect("the stream stays open").expect("an event");
        let is_alone = matches!(&event.kind, ClusterEventKind::PartitionDetected { reachable, quorum: false, .. } if *reachable == alone);
        is_alone.then_some(event)
    })
    .await;
    let (code, output) = quorate("cluster status", only, &token);
    assert_eq!(code, Some(6), "{output}");
    assert!(output.contains("1 of 3 voters") && output.contains("cluster recover"), "{output}");
    assert_eq!(client.cluster().await.expect("a status")[0].groups[0].leader, None);

    // A client that connects afterwards sees the same events.
    let variables = [("QUORATE_URL", url.as_str()), ("QUORATE_TOKEN", &token)];
    let arguments = ["cluster", "events", "-o", "json"];
    let mut events = Program::start(&arguments, cluster.dir().join("events.log"), &variables);
    let mut next = events.json_lines();
    let earlier = std::iter::repeat_with(&mut next).take_while(|event| event["id"] != detected.id);
    let down: Vec<Value> = earlier.filter(|event| event["event"] == "node-down").collect();
    assert!(down.len() >= 2, "{down:?}");

    cluster.start_node(follower).expect("started");
    until_async("ready", async || (readyz(url).await == 200).then_some(())).await;
    let up = event(&client, Some(detected.id), "node-up").await;
    event(&client, Some(up.id), "partition-healed").await;
    let spec = TaskSpec { capabilities: vec!["any".to_owned()], ..TaskSpec::default() };
    client.submit(spec).await.expect("two of three nodes accept writes");
}

#[tokio::test(flavor = "multi_thread")]
async fn failure_policy_decides_when_a_frozen_node_is_suspected() {
    let cluster = TestCluster::of(3).await;
    let command = r#"policy apply fixed-retry --slot failure --config {"silence-ms":4000}"#;
    cluster.run(command);
    let frozen = leader_index(&cluster.client).await;
    let client = cluster.at((frozen + 1) % 3);
    let mut live = client.cluster_events(Some(u64::MAX)).await.expect("the stream opens");
    crate::mounts::signal(cluster.pid(frozen).expect("running"), "STOP");

    // Neither the election nor the report of the partition waits for the policy.
    let spec = TaskSpec { capabilities: vec!["any".to_owned()], ..TaskSpec::default() };
    client.submit(spec).await.expect("a new leader accepts writes");
    let mut names = Vec::new();
    until_async("the node is down", async || {
        names
            .push(live.next().await.expect("the stream stays open").expect("an event").kind.name());
        names.contains(&"node-down").then_some(())
    })
    .await;
    names.dedup();
    assert!(names.ends_with(&["partition-detected", "node-suspect", "node-down"]), "{names:?}");
}
