//! The time from the death of a swarm's leader until a watcher at another node sees the next one.

use std::time::{Duration, Instant};

use quorate_cli::local::LocalAgent;
use quorate_client::{Client, LeaderStream, Message};
use quorate_types::http::{Exchange, Registration};
use quorate_types::service::Consistency;
use quorate_types::swarm::{Gather, SwarmLeader};
use tokio::task::JoinHandle;

use crate::Results;
use crate::cluster::{BenchCluster, TIMEOUT, program};
use crate::harness::{agent, until_async};

/// Time for a restarted node or a new poll to settle before the next death.
const SETTLE: Duration = Duration::from_millis(200);

async fn next_leader(leaders: &mut LeaderStream) -> SwarmLeader {
    let next = tokio::time::timeout(TIMEOUT, leaders.next()).await.unwrap();
    next.unwrap().unwrap().leader.unwrap()
}

/// Kills the node of the leading agent, which in some rounds also leads Raft.
async fn hosted(cluster: &mut BenchCluster, kills: u64, results: &Results) {
    let (urls, mut samples) = (cluster.local.urls(), [Vec::new(), Vec::new()]);
    let any = cluster.client(urls.clone());
    for _kill in 0..kills {
        until_async("every member is up", async || {
            let report = any.broadcast("hosted", &Message::new(""), Gather::All).await.ok()?;
            (report.replies?.len() == 3).then_some(())
        })
        .await;
        tokio::time::sleep(SETTLE).await;
        let leader = any.swarm_leader("default", "hosted", Consistency::Linearizable).await;
        let node: usize = leader.unwrap().unwrap().name["on-".len()..].parse().unwrap();
        let leads_raft = cluster.leader().await == node;
        let watcher = cluster.client([urls[(node + 1) % 3].clone()]);
        let mut leaders = watcher.watch_swarm_leader("default", "hosted").await.unwrap();
        next_leader(&mut leaders).await;
        let killed = cluster.local.kill_node(node).unwrap();
        next_leader(&mut leaders).await;
        samples[usize::from(leads_raft)].push(killed.elapsed());
        cluster.local.start_node(node).unwrap();
        cluster.local.wait_ready(node, TIMEOUT).await.unwrap();
    }
    let names = ["a Raft follower", "the Raft leader"];
    for (name, samples) in names.into_iter().zip(samples).filter(|(_, all)| !all.is_empty()) {
        results.latencies(&format!("new swarm leader after killing {name}"), samples);
    }
}

/// Registers a member that polls until its task is aborted, which closes its connection.
async fn poller(client: Client, number: usize) -> JoinHandle<()> {
    let mut member = Registration::new(format!("external-{number}"), ["lead"], 1);
    member.swarms = ["external".to_owned()].into();
    let registered = client.register_worker(&member).await.unwrap();
    let poll = Exchange::new(registered.incarnation, 1, 30_000);
    tokio::spawn(async move { while client.exchange(registered.id, &poll).await.is_ok() {} })
}

async fn external(cluster: &BenchCluster, kills: u64, results: &Results) {
    let urls = cluster.local.urls();
    let at = |number: usize| cluster.client([urls[number % 3].clone()]);
    let mut leading = poller(at(0), 0).await;
    let mut leaders = at(0).watch_swarm_leader("default", "external").await.unwrap();
    next_leader(&mut leaders).await;
    let mut samples = Vec::new();
    for number in 1..=usize::try_from(kills).unwrap() {
        let next = poller(at(number), number).await;
        tokio::time::sleep(SETTLE).await;
        let killed = Instant::now();
        std::mem::replace(&mut leading, next).abort();
        assert_eq!(next_leader(&mut leaders).await.name, format!("external-{number}"));
        samples.push(killed.elapsed());
    }
    leading.abort();
    results.latencies("new swarm leader after an external worker's death", samples);
}

pub(crate) async fn run(kills: u64, results: &Results) {
    let member = |node| {
        let hosted = agent(&format!("on-{node}"), "dev-echo", 1);
        vec![LocalAgent { swarms: vec!["hosted".to_owned()], ..hosted }]
    };
    let agents = (0..3).map(member).collect();
    let mut cluster = BenchCluster::start_with(&program(), 3, 1, "default", agents).await;
    external(&cluster, kills, results).await;
    hosted(&mut cluster, kills, results).await;
    cluster.stop();
}
