//! Memory under churn in external workers, swarms, deployments and watches.
//!
//! Three tables grow by design until they reach their bounds: the log until the next snapshot, the
//! records of retired agents, and the recent events. The test allows for what they hold and for
//! nothing else, so over a long run its budget becomes a plateau.

use std::time::Duration;

use quorate_client::{Client, Message};
use quorate_types::deployment::{DeploymentName, DeploymentSpec, DeploymentState, Replicas};
use quorate_types::http::{Exchange, Registration};
use quorate_types::service::Consistency;
use quorate_types::swarm::Gather;
use quorate_types::{Digest, LoadSample};

use crate::guests;
use crate::harness::{TestCluster, client, http, scale, until_async, worker};

const KIB: u64 = 1 << 10;
const ENTRY_BYTES: u64 = KIB;
/// An agent's record in each index, and the events of its start and end.
const AGENT_BYTES: u64 = 3 * KIB;
const AGENTS_MAX: u64 = 65_536;
/// The allocator keeps freed pages for a while.
const SLACK_BYTES: u64 = 12 * KIB * KIB;
const WORKERS_PER_ROUND: u64 = 4;
const SAMPLES: u64 = 10;

#[derive(Clone, Copy, Debug)]
struct Usage {
    rss: u64,
    files: u64,
    entries: u64,
}

async fn usage(node: &Client) -> Usage {
    let page = node.metrics().await.expect("metrics");
    let sum = |name: &str| -> u64 {
        let lines = page.lines().filter(|line| line.split([' ', '{']).next() == Some(name));
        lines.filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok()).sum()
    };
    Usage {
        rss: sum("process_resident_memory_bytes"),
        files: sum("process_open_fds"),
        entries: sum("quorate_raft_last_log_index") - sum("quorate_raft_purged_index"),
    }
}

/// Creates, uses and removes one of everything, under names that are never used again.
async fn round(node: &Client, (url, token): (&str, &str), component: Digest, number: u64) {
    let name = format!("churn-{number}");
    let mut workers = Vec::new();
    for index in 0..WORKERS_PER_ROUND {
        let mut registration = Registration::new(format!("{name}-{index}"), [name.as_str()], 1);
        (registration.calls, registration.swarms) = (true, [name.clone()].into());
        let worker = node.register_worker(&registration).await.expect("registered");
        let load = LoadSample { in_flight: 0, load: 0, latency_us: 1, success_ppm: 1_000_000 };
        node.heartbeat(worker.id, worker.incarnation, Some(load)).await.expect("a heartbeat");
        node.exchange(worker.id, &Exchange::new(worker.incarnation, 1, 0)).await.expect("a poll");
        workers.push(worker);
    }
    let leaders = node.watch_swarm_leader("default", &name).await.expect("a watch");
    let events = node.events(None).await.expect("a watch");
    let gossip = node.gossip_watch("default", &name, true).await.expect("a watch");
    let keys = http().get(format!("{url}/v1/kv:watch?prefix={name}/")).bearer_auth(token);
    let keys = keys.send().await.and_then(reqwest::Response::error_for_status).expect("a watch");
    node.broadcast(&name, &Message::new("hello"), Gather::Nothing).await.expect("delivered");

    let (id, spec) =
        (DeploymentName::new("default", &name), DeploymentSpec::new(Replicas::Count(1)));
    node.deploy(&id, component, &spec).await.expect("deployed");
    let state = async || {
        tokio::time::sleep(Duration::from_millis(20)).await;
        node.deployment(&id, Consistency::Linearizable).await.ok().map(|view| view.state)
    };
    until_async("a replica", async || state().await.filter(|it| *it == DeploymentState::Running))
        .await;
    node.undeploy(&id).await.expect("removed");
    for worker in workers {
        node.deregister(worker.id, worker.incarnation).await.expect("deregistered");
    }
    drop((leaders, events, gossip, keys));
}

/// `QUORATE_CHURN_ROUNDS` sets the length of the run, and `QUORATE_CHURN_PAUSE_MS` slows it down.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "soak suite: processes"]
async fn memory_grows_only_by_the_bounded_tables() {
    let rounds = scale("QUORATE_CHURN_ROUNDS", 2_000) / SAMPLES;
    let pause = Duration::from_millis(scale("QUORATE_CHURN_PAUSE_MS", 0));
    let cluster = TestCluster::with_workers(3, &[worker(&[], Vec::new())]).await;
    let (urls, token) = (cluster.urls(), cluster.token());
    let nodes: Vec<Client> = urls.iter().map(|url| client([url.clone()], token)).collect();
    let component = guests::agent(&[], "(call $inline (i32.const 400) (i32.const 0))");
    let component = nodes[0].put_blob(component.into()).await.expect("stored").sha256;
    // Each node loads the compiler and reserves its instance pool before the first sample.
    let (id, spec) =
        (DeploymentName::new("default", "stays"), DeploymentSpec::new(Replicas::EveryNode));
    nodes[0].deploy(&id, component, &spec).await.expect("deployed");

    let mut samples: Vec<Vec<Usage>> = Vec::new();
    for sample in 0..SAMPLES {
        let numbers = sample * rounds..(sample + 1) * rounds;
        for (number, (node, url)) in numbers.zip(nodes.iter().zip(&urls).cycle()) {
            round(node, (url, token), component, number).await;
            tokio::time::sleep(pause).await;
        }
        let mut now = Vec::new();
        for node in &nodes {
            now.push(usage(node).await);
        }
        println!("after {} rounds: {now:?}", (sample + 1) * rounds);
        samples.push(now);
    }

    // The first samples include the warm-up.
    let (warm, last) = (&samples[1], samples.last().expect("samples"));
    let agents = ((SAMPLES - 2) * rounds * (WORKERS_PER_ROUND + 1)).min(AGENTS_MAX);
    for (index, (warm, last)) in warm.iter().zip(last).enumerate() {
        let entries = samples.iter().map(|all| all[index].entries).max().unwrap_or_default();
        let budget = (entries - warm.entries) * ENTRY_BYTES + agents * AGENT_BYTES + SLACK_BYTES;
        assert!(warm.rss > 0 && last.rss <= warm.rss + budget, "{warm:?} {last:?}");
        assert!(last.files <= warm.files + 32, "closed watches stay open: {warm:?} {last:?}");
    }
}
