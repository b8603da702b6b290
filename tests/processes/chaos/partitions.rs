//! The events and health that each node reports during a 3–2 partition and during a one-way cut.

use std::time::Duration;

use quorate_client::{Client, ClusterEventStream};
use quorate_types::gossip::Clock;
use quorate_types::health::ClusterEventKind::{
    self, NodeDown, NodeSuspect, NodeUp, PartitionDetected, PartitionHealed,
};
use quorate_types::{NodeId, TaskSpec};
use tokio::time::sleep;

use crate::cluster::ChaosCluster;
use crate::harness::{self, until_async};
use crate::switch::LinkState;
use crate::{gossip, verify};

pub(crate) const NODES: usize = 5;
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// One node's client, and the events that the node has reported since a fault began.
struct Observer {
    url: String,
    client: Client,
    stream: ClusterEventStream,
    seen: Vec<ClusterEventKind>,
}

impl Observer {
    async fn expect(&mut self, what: &str, is_wanted: impl Fn(&ClusterEventKind) -> bool) {
        while !self.seen.iter().any(&is_wanted) {
            let next = tokio::time::timeout(harness::TIMEOUT, self.stream.next()).await;
            let next = next.unwrap_or_else(|_late| panic!("no {what} among {:?}", self.seen));
            self.seen.push(next.expect("the stream stays open").expect("an event").kind);
        }
    }

    async fn expect_readiness(&self, is_ready: bool) {
        let (http, status) = (harness::http(), if is_ready { 200 } else { 503 });
        until_async(&format!("/readyz answers {status}"), async || {
            sleep(POLL_INTERVAL).await;
            let response = http.get(format!("{}/readyz", self.url)).send().await.ok()?;
            (response.status() == status).then_some(())
        })
        .await;
    }
}

/// Runs both faults on a healthy cluster of [`NODES`], and panics on a wrong report.
pub(crate) async fn check(chaos: &ChaosCluster) {
    // The leader is on the small side, so that the large side must replace it.
    let order = leader_first(chaos).await;
    let (minority, majority) = order.split_at(2);
    let mut observers = observe(chaos).await;
    let read = gossip::write(chaos, &order, &Clock::default(), "whole").await;
    for (from, to) in chaos.network.links() {
        if minority.contains(&from) != minority.contains(&to) {
            chaos.network.set(from, to, LinkState::Cut);
        }
    }
    for (side, other, quorum) in [(majority, minority, true), (minority, majority, false)] {
        for at in side {
            let (expected, observer) = (partition(chaos, other, quorum), &mut observers[*at]);
            observer.expect("partition", |event| *event == expected).await;
            for lost in other.iter().map(|at| chaos.id(*at)) {
                let is_suspect =
                    |event: &_| matches!(event, NodeSuspect { node, .. } if *node == lost);
                observer.expect("suspicion", is_suspect).await;
            }
            observer.expect_readiness(quorum).await;
        }
    }
    gossip::write(chaos, minority, &read, "minority").await;
    gossip::write(chaos, majority, &read, "majority").await;
    let old_leader = chaos.id(minority[0]);
    let is_down = |event: &_| matches!(event, NodeDown { node, .. } if *node == old_leader);
    observers[majority[0]].expect("failure", is_down).await;
    write(&observers[majority[0]].client).await;
    let (code, output) = status(chaos, minority[1]).await;
    assert_eq!(code, Some(6), "{output}");
    assert!(output.contains("2 of 5 voters") && output.contains("cluster recover"), "{output}");
    let (code, output) = status(chaos, majority[0]).await;
    assert_eq!(code, Some(0), "{output}");
    heal(chaos, &mut observers, &order).await;
    let both = gossip::expect(chaos, &order, &["minority", "majority"]).await;
    gossip::write(chaos, &order, &both, "merged").await;
    let is_up = |event: &_| matches!(event, NodeUp { node, .. } if *node == old_leader);
    observers[majority[0]].expect("recovery", is_up).await;

    // A follower's frames no longer reach another follower. Relays keep both alive.
    let order = leader_first(chaos).await;
    let ends = [order[1], order[2]];
    let mut observers = observe(chaos).await;
    chaos.network.set(ends[0], ends[1], LinkState::Cut);
    for (at, other) in [(ends[0], ends[1]), (ends[1], ends[0])] {
        let expected = partition(chaos, &[other], true);
        observers[at].expect("one-way cut", |event| *event == expected).await;
        observers[at].expect_readiness(true).await;
    }
    write(&observers[order[0]].client).await;
    heal(chaos, &mut observers, &ends).await;

    // The leader still hears everybody, but nobody hears the leader.
    let order = leader_first(chaos).await;
    let (mute, others) = (order[0], &order[1..]);
    let mut observers = observe(chaos).await;
    others.iter().for_each(|to| chaos.network.set(mute, *to, LinkState::Cut));
    for at in &order {
        let (lost, quorum) = if *at == mute { (others, false) } else { (&order[..1], true) };
        let expected = partition(chaos, lost, quorum);
        observers[*at].expect("one-way partition", |event| *event == expected).await;
        observers[*at].expect_readiness(quorum).await;
    }
    write(&observers[others[0]].client).await;
    heal(chaos, &mut observers, &order).await;
    println!("partitions: every side reported its partition, and healed to the same state");
}

async fn leader_first(chaos: &ChaosCluster) -> Vec<usize> {
    let leader = until_async("a leader", async || chaos.leader().await).await;
    (0..NODES).map(|offset| (leader + offset) % NODES).collect()
}

async fn observe(chaos: &ChaosCluster) -> Vec<Observer> {
    let mut observers = Vec::new();
    for url in chaos.cluster.urls() {
        let client = harness::client([url.clone()], chaos.cluster.token());
        let stream = client.cluster_events(Some(u64::MAX)).await.expect("the node responds");
        observers.push(Observer { url, client, stream, seen: Vec::new() });
    }
    observers
}

/// The report of a node that is cut off from the nodes at these indexes.
fn partition(chaos: &ChaosCluster, lost: &[usize], quorum: bool) -> ClusterEventKind {
    let ids = |is_lost: bool| -> Vec<NodeId> {
        (0..NODES).filter(|at| lost.contains(at) == is_lost).map(|at| chaos.id(at)).collect()
    };
    PartitionDetected { reachable: ids(false), unreachable: ids(true), quorum }
}

/// Changes the replicated state, and leaves no work for the later checks to find.
async fn write(client: &Client) {
    let (namespace, capabilities) = ("partitions".to_owned(), vec!["none".to_owned()]);
    let spec = TaskSpec { namespace, capabilities, ..TaskSpec::default() };
    client.submit(spec).await.expect("the side with a quorum accepts writes");
}

async fn status(chaos: &ChaosCluster, at: usize) -> (Option<i32>, String) {
    let (url, token) = (chaos.cluster.urls()[at].clone(), chaos.cluster.token().to_owned());
    let ran =
        tokio::task::spawn_blocking(move || harness::quorate("cluster status", &[url], &token));
    ran.await.expect("no panic")
}

async fn heal(chaos: &ChaosCluster, observers: &mut [Observer], affected: &[usize]) {
    chaos.network.clear();
    let is_healed =
        |event: &_| matches!(event, PartitionHealed { reachable } if reachable.len() == NODES);
    for at in affected {
        observers[*at].seen.retain(|event| !is_healed(event));
        observers[*at].expect("healing", is_healed).await;
        observers[*at].expect_readiness(true).await;
        write(&observers[*at].client).await;
    }
    verify::common_state(chaos).await.expect("equal digests");
}
