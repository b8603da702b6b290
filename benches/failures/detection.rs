//! The time to detect a killed node, a frozen node and a partition, and to recover from each.

use std::time::{Duration, SystemTime};

use futures::future::join_all;
use quorate_client::{Client, ClusterEventStream};
use quorate_types::deployment::{DeploymentName, DeploymentSpec, Replicas};
use quorate_types::health::ClusterEventKind::{
    self, AgentPromoted, NodeDown, NodeSuspect, NodeUp, PartitionDetected, PartitionHealed,
};
use quorate_types::service::Consistency::Linearizable;
use quorate_types::{AgentId, EventKind, NodeId, TaskSpec, Time};
use tokio::time::{sleep, timeout};

use crate::Results;
use crate::chaos::ChaosCluster;
use crate::cluster::{BenchCluster, TIMEOUT};
use crate::harness::{client, until_async};
use crate::mounts::{need, signal};
use crate::plan::Plan;
use crate::switch::LinkState;

/// The lengths of partitions. Connections survive the first two, and are closed during the last.
const PARTITION_MS: [u64; 3] = [2_000, 3_500, 8_000];
/// The time for the nodes' local health to recover, and for their timers to lose their alignment.
const REST: Duration = Duration::from_millis(1_030);
const WRITE_INTERVAL: Duration = Duration::from_millis(20);

fn now() -> Time {
    Time::ZERO + SystemTime::UNIX_EPOCH.elapsed().unwrap()
}

fn node_id(index: usize) -> NodeId {
    NodeId(u64::try_from(index).unwrap() + 1)
}

async fn new_events(client: &Client) -> ClusterEventStream {
    client.cluster_events(Some(u64::MAX)).await.unwrap()
}

/// The node's timestamp of the next event that matches.
async fn next(
    events: &mut ClusterEventStream,
    is_wanted: impl Fn(&ClusterEventKind) -> bool,
) -> Time {
    loop {
        let event = timeout(TIMEOUT, events.next()).await.expect("an event").unwrap().unwrap();
        if is_wanted(&event.kind) {
            return event.at;
        }
    }
}

/// Runs one replica on the node with this index, and returns its agent.
async fn deploy(
    client: &Client,
    name: &DeploymentName,
    node: usize,
    mut spec: DeploymentSpec,
) -> AgentId {
    let component = quorate_node::builtin::find("dev-echo").unwrap().bytes;
    let digest = client.put_blob(component.into()).await.unwrap().sha256;
    spec.on.insert("name".to_owned(), format!("node-{}", node + 1));
    client.deploy(name, digest, &spec).await.unwrap();
    let agent = async || client.deployment(name, Linearizable).await.ok()?.replicas.first()?.agent;
    until_async("the replica registers", agent).await
}

/// Kills a follower whose hosted agent holds a task and has a standby on the other follower.
pub(crate) async fn kills(rounds: u64, results: &Results) {
    let mut cluster = BenchCluster::start(3, 1, "default").await;
    let (mut detected, mut requeued, mut promoted) = (Vec::new(), Vec::new(), Vec::new());
    for round in 0..rounds {
        let leader = cluster.leader().await;
        let victim = (leader + 1) % 3;
        let at_leader = cluster.client([cluster.local.urls()[leader].clone()]);
        let capabilities = vec![format!("work-{round}")];
        let names = ["primary", "standby"]
            .map(|role| DeploymentName::new("default", &format!("{role}-{round}")));
        let mut spec = DeploymentSpec::new(Replicas::Count(1));
        spec.capabilities = Some(capabilities.clone().into());
        deploy(&at_leader, &names[0], victim, spec.clone()).await;
        spec.standby_for = Some(names[0].replica(1));
        let standby = deploy(&at_leader, &names[1], (leader + 2) % 3, spec).await;

        // The agent would finish its task at once, so its node is frozen until the kill.
        signal(cluster.local.pid(victim).unwrap(), "STOP");
        let spec = TaskSpec { capabilities, ..TaskSpec::default() };
        let task = at_leader.submit(spec).await.unwrap().id;
        let lease = async || at_leader.task(task, Linearizable).await.ok()?.task.lease;
        assert_ne!(until_async("the primary holds the task", lease).await.agent, standby);
        let mut log = at_leader.events(None).await.unwrap();
        let mut events = new_events(&at_leader).await;
        let is_requeued = tokio::spawn(async move {
            loop {
                let kind = log.next().await.unwrap().unwrap().kind;
                if matches!(kind, EventKind::Task { task: id, .. } if id == task) {
                    return now();
                }
            }
        });

        let killed = now();
        cluster.local.kill_node(victim).unwrap();
        let victim_id = node_id(victim);
        let down =
            next(&mut events, |it| matches!(it, NodeDown { node, .. } if *node == victim_id)).await;
        detected.push(down.since(killed));
        let at =
            next(&mut events, |it| matches!(it, AgentPromoted { agent, .. } if *agent == standby));
        promoted.push(at.await.since(down));
        requeued.push(timeout(TIMEOUT, is_requeued).await.unwrap().unwrap().since(down));

        cluster.local.start_node(victim).unwrap();
        cluster.local.wait_all_ready(TIMEOUT).await.unwrap();
        for name in &names {
            at_leader.undeploy(name).await.unwrap();
        }
    }
    results.latencies("killed node detected", detected);
    results.latencies("task requeued after detection", requeued);
    results.latencies("standby promoted after detection", promoted);
    cluster.stop();
}

/// Stops a follower with SIGSTOP, so that no connection breaks.
pub(crate) async fn freezes(rounds: u64, results: &Results) {
    let cluster = BenchCluster::start(3, 1, "default").await;
    let mut suspected = Vec::new();
    for _round in 0..rounds {
        sleep(REST).await;
        let leader = cluster.leader().await;
        let victim = (leader + 1) % 3;
        let mut events = new_events(&cluster.client([cluster.local.urls()[leader].clone()])).await;
        let (pid, victim, frozen) = (cluster.local.pid(victim).unwrap(), node_id(victim), now());
        signal(pid, "STOP");
        let at = next(&mut events, |it| matches!(it, NodeSuspect { node, .. } if *node == victim));
        suspected.push(at.await.since(frozen));
        signal(pid, "CONT");
        next(&mut events, |it| matches!(it, NodeUp { node, .. } if *node == victim)).await;
    }
    results.latencies("frozen node suspected", suspected);
    cluster.stop();
}

/// Splits five nodes three to two, with the leader among the two, by dropping their packets.
pub(crate) async fn partitions(rounds: u64, results: &Results) {
    let folder = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let started = ChaosCluster::start(folder.path(), &Plan::read(&[])).await;
    let Some(chaos) = need("network namespaces, which partitions need", started) else { return };
    let connect = |url| client([url], chaos.cluster.token());
    let clients: Vec<Client> = chaos.cluster.urls().into_iter().map(connect).collect();
    let (mut reported, mut writable) = (Vec::new(), Vec::new());
    for (_round, length_ms) in (0..rounds).zip(PARTITION_MS.into_iter().cycle()) {
        sleep(REST).await;
        let leader = until_async("a leader", async || chaos.leader().await).await;
        let is_minor = |node| node == leader || node == (leader + 1) % chaos.nodes;
        let mut streams = join_all(clients.iter().map(new_events)).await;
        let cut = now();
        for (from, to) in chaos.network.links() {
            if is_minor(from) != is_minor(to) {
                chaos.network.set(from, to, LinkState::Cut);
            }
        }
        let mut last = cut;
        for (node, events) in streams.iter_mut().enumerate() {
            let side = if is_minor(node) { (2, false) } else { (3, true) };
            let is_exact = |it: &_| matches!(it, PartitionDetected { reachable, quorum, .. } if (reachable.len(), *quorum) == side);
            last = last.max(next(events, is_exact).await);
        }
        reported.push(last.since(cut));
        sleep(Duration::from_millis(length_ms).saturating_sub(now().since(cut))).await;

        chaos.network.clear();
        let healed = now();
        join_all(clients.iter().map(first_write)).await;
        writable.push(now().since(healed));
        for events in &mut streams {
            next(events, |it| matches!(it, PartitionHealed { .. })).await;
        }
    }
    results.latencies("partition reported by all five nodes", reported);
    results.latencies("write accepted by all five nodes after healing", writable);
}

/// Starts a write at each interval until one is acknowledged, so that no retry delay is measured.
async fn first_write(client: &Client) {
    let mut running = tokio::task::JoinSet::new();
    until_async("a write", async || {
        let client = client.clone();
        let spec = TaskSpec { capabilities: vec!["none".to_owned()], ..TaskSpec::default() };
        running.spawn(async move { client.submit(spec).await });
        timeout(WRITE_INTERVAL, running.join_next()).await.ok()??.unwrap().ok()
    })
    .await;
}
