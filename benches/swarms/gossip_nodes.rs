//! Gossip keys on real node processes: batched writes, and spreading to many nodes.

use std::time::{Duration, Instant};

use quorate_cli::Launch;
use quorate_cli::local::{LocalCluster, LocalClusterSpec, LocalWorker};
use quorate_client::Client;
use quorate_types::gossip::{GossipEntry, GossipWrite};
use quorate_types::http::GossipOutcome;
use quorate_types::rng::Rng;
use tokio::sync::mpsc;
use tokio::time::{sleep, sleep_until, timeout};

use crate::Results;
use crate::cluster::{BenchCluster, TIMEOUT, program};
use crate::gossip_core::{UPDATE_PAUSE, most_of, status};
use crate::harness::{client, http, until_async};
use crate::mesh::NAMESPACE;

const BATCH: usize = 1_000;

/// One client for each of three nodes sends batches. The clock stops when all nodes agree.
pub(crate) async fn batches(duration: Duration, results: &Results) {
    let cluster = BenchCluster::start(3, 1, "default").await;
    let clients: Vec<Client> =
        cluster.local.urls().into_iter().map(|url| cluster.client([url])).collect();
    let mut events = clients[0].cluster_events(Some(u64::MAX)).await.unwrap();
    let started = Instant::now();
    let load = clients.iter().cloned().zip(1..).map(|(client, seed)| {
        tokio::spawn(async move {
            let (mut rng, mut accepted) = (Rng::new(seed), 0);
            while started.elapsed() < duration {
                let writes = (0..BATCH).map(|_| status(&mut rng)).collect();
                let done = client.gossip_batch(NAMESPACE, writes).await.unwrap();
                assert!(done.iter().all(|result| matches!(result, GossipOutcome::Done(_))));
                accepted += done.len() as u64;
            }
            accepted
        })
    });
    let mut accepted = 0;
    for task in load.collect::<Vec<_>>() {
        accepted += task.await.unwrap();
    }
    let rate = accepted as f64 / started.elapsed().as_secs_f64();
    results.figure("updates accepted/s by 3 nodes, batches of 1,000", accepted, rate);
    until_async("the nodes agree", async || {
        let first = everything(&clients[0]).await;
        (first == everything(&clients[1]).await && first == everything(&clients[2]).await)
            .then_some(())
    })
    .await;
    let rate = accepted as f64 / started.elapsed().as_secs_f64();
    results.figure("the same, until a listing of all nodes agrees", accepted, rate);
    let mut suspicions = 0;
    while timeout(UPDATE_PAUSE, events.next()).await.is_ok_and(|event| event.is_some()) {
        suspicions += 1;
    }
    results.figure("failure events under that load", 1, f64::from(suspicions));
    cluster.stop();
}

async fn everything(client: &Client) -> Vec<GossipEntry> {
    let (mut entries, mut cursor) = (Vec::new(), None);
    loop {
        let page = client.gossip_list(NAMESPACE, "", cursor.as_deref(), 1_000).await.unwrap();
        entries.extend(page.entries);
        cursor = page.cursor;
        if cursor.is_none() {
            return entries;
        }
    }
}

/// Times each update from its request until watches on 99 % of the nodes have delivered it.
pub(crate) async fn spreading(nodes: usize, updates: u64, results: &Results) {
    let folder = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let (dir, agents) = (Some(folder.path().to_owned()), Vec::new());
    let spec =
        LocalClusterSpec { nodes: 3, shards: 1, dir, first_api_port: None, agents, signed: false };
    let mut cluster = LocalCluster::create(&spec, Launch::with_binary(program())).unwrap();
    cluster.add_workers(&vec![LocalWorker::default(); nodes - 3]).unwrap();
    cluster.start().unwrap();
    cluster.wait_all_ready(5 * TIMEOUT).await.unwrap();
    let clients: Vec<Client> =
        cluster.urls().into_iter().map(|url| client([url], cluster.token())).collect();
    let (sender, mut arrivals) = mpsc::channel(nodes);
    let mut watches = tokio::task::JoinSet::new();
    for client in &clients {
        let mut changes = client.gossip_watch(NAMESPACE, "update/", false).await.unwrap();
        let sender = sender.clone();
        watches.spawn(async move {
            while let Some(Ok(_entry)) = changes.next().await {
                sender.send(Instant::now()).await.ok();
            }
        });
    }
    // The workers are still connecting to each other.
    sleep(Duration::from_secs(3)).await;
    let (before, began, mut times) = (bytes_sent(&cluster).await, Instant::now(), Vec::new());
    for (update, client) in (0..updates).zip(clients.iter().cycle()) {
        let started = Instant::now();
        let write = GossipWrite::put(format!("update/{update}"), "load=00000000042");
        client.gossip_write(NAMESPACE, &write).await.unwrap();
        let mut arrived = Vec::new();
        while arrived.len() < nodes {
            arrived.push(
                timeout(TIMEOUT, arrivals.recv()).await.expect("every node gets it").unwrap(),
            );
        }
        arrived.sort_unstable();
        times.push(arrived[most_of(nodes) - 1] - started);
        sleep_until((started + UPDATE_PAUSE).into()).await;
    }
    let seconds = began.elapsed().as_secs_f64();
    let [gossip, all] = bytes_sent(&cluster).await;
    let rate = |bytes: f64| bytes / 1e3 / nodes as f64 / seconds;
    results.latencies(&format!("processes: PUT to watches on 99 % of {nodes}"), times);
    results.figure("processes: KB/s a node, gossip keys", updates, rate(gossip - before[0]));
    results.figure("processes: KB/s a node, all frames", updates, rate(all - before[1]));
    drop(watches);
    cluster.stop(Duration::from_secs(10));
}

/// The bytes that all nodes have sent on the lane of the gossip keys, and on all lanes.
async fn bytes_sent(cluster: &LocalCluster) -> [f64; 2] {
    let (http, mut sent) = (http(), [0.0; 2]);
    for url in cluster.urls() {
        let response = http.get(format!("{url}/metrics")).bearer_auth(cluster.token()).send();
        let page = response.await.unwrap().text().await.unwrap();
        for line in
            page.lines().filter(|line| line.starts_with("quorate_transport_sent_bytes_total"))
        {
            let bytes: f64 = line.rsplit(' ').next().unwrap().parse().unwrap();
            sent[0] += if line.contains("\"blob\"") { bytes } else { 0.0 };
            sent[1] += bytes;
        }
    }
    assert!(sent[1] > 0.0, "the metric exists");
    sent
}
