//! Effect of hostile plugins on write latency. Four clients send puts, first undisturbed and then
//! while hostile components are applied to the balancer slot one after another. The two phases
//! alternate, because a machine's speed drifts from minute to minute.
//!
//! `cargo bench -p quorate-cli --bench hostile`

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a failed step fails the benchmark")]

#[path = "../cluster/mod.rs"]
mod cluster;
#[path = "../../host/adapters/wasm/tests/guests/mod.rs"]
mod guests;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use cluster::BenchCluster;
use cluster::args::runs_once;
use cluster::percentile::percentile;
use cluster::table::Table;
use quorate_client::{Client, ClientError, PolicyOptions, PolicySource, StreamSession};
use quorate_types::kv::{Op, Value};
use quorate_types::rollout::Plan;

const CLIENTS: usize = 4;
/// Hostile components applied between two undisturbed phases.
const COMPONENTS_PER_PHASE: usize = 7;

fn main() {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
    runtime.block_on(measure());
}

async fn measure() {
    let cluster = BenchCluster::start(3, 1, "default").await;
    let client = cluster.client(cluster.local.urls());
    let table = Table::start("hostile", &["phase", "puts", "p50 ms", "p99 ms", "p99 ratio"]);
    let (mut undisturbed, mut attacked) = (Vec::new(), Vec::new());
    let mut components = guests::corpus::hostile();
    components.extend(guests::corpus::slow());
    let count = if runs_once() { 2 } else { components.len() };
    for phase in components[..count].chunks(COMPONENTS_PER_PHASE) {
        let quiet = Duration::from_secs(if runs_once() { 1 } else { 5 });
        undisturbed.extend(during(&client, tokio::time::sleep(quiet)).await);
        attacked.extend(during(&client, attack(&client, phase)).await);
    }
    undisturbed.sort_unstable();
    attacked.sort_unstable();
    let ms = |latencies: &[Duration], percent| {
        percentile(latencies, percent).unwrap().as_secs_f64() * 1e3
    };
    for (phase, latencies) in [("undisturbed", &undisturbed), ("hostile plugins", &attacked)] {
        let ratio = ms(latencies, 99) / ms(&undisturbed, 99);
        table.row([
            phase.into(),
            latencies.len().into(),
            ms(latencies, 50).into(),
            ms(latencies, 99).into(),
            ratio.into(),
        ]);
    }
    cluster.stop();
}

async fn attack(client: &Client, components: &[(&str, Vec<u8>)]) {
    for (behaviour, component) in components {
        let source = PolicySource::Component(component.clone().into(), "hostile".to_owned());
        let plan = Plan { soak_ms: 0, ..Plan::default() };
        // Force activation, so that components that fail the pre-activation check also run.
        let terms = PolicyOptions { force: true, plan, ..PolicyOptions::default() };
        match client.apply_policy("balancer", source, terms).await {
            Ok(_) | Err(ClientError::Refused(_)) => {}
            Err(error) => panic!("applying the component that {behaviour}: {error}"),
        }
    }
}

/// Returns the latencies of the puts sent while `activity` runs.
async fn during(client: &Client, activity: impl Future<Output = ()>) -> Vec<Duration> {
    let done = Arc::new(AtomicBool::new(false));
    let mut clients = Vec::new();
    for number in 0..CLIENTS {
        let link = client.connect_stream().await.unwrap();
        clients.push(tokio::spawn(put(link, number, Arc::clone(&done))));
    }
    activity.await;
    done.store(true, Ordering::Relaxed);
    let mut latencies = Vec::new();
    for client in clients {
        latencies.extend(client.await.unwrap());
    }
    latencies
}

async fn put(link: StreamSession, number: usize, done: Arc<AtomicBool>) -> Vec<Duration> {
    let mut latencies = Vec::new();
    while !done.load(Ordering::Relaxed) {
        let (key, value) = (format!("bench/{number}"), Value::from("value"));
        let started = Instant::now();
        link.op("default", Op::Put { key, value, lease: None, expect: None }).await.unwrap();
        latencies.push(started.elapsed());
    }
    latencies
}
