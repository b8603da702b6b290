//! Calls to healthy agents, and to a pool in which one agent of ten fails.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use quorate_client::{CallRequest, PolicySource};
use quorate_types::rollout::Plan;
use quorate_types::service::Consistency;
use tokio::task::JoinSet;

use crate::Results;
use crate::cluster::{BenchCluster, program};
use crate::harness::{agent, until_async};

const CLIENTS: usize = 32;
const SLOTS: u32 = 64;
/// The two binaries take turns, so that a change in the machine's speed affects both.
const TURN: Duration = Duration::from_secs(1);

/// Sends calls that may run only once to all nodes, while `goes_on` allows the next call's number.
/// Returns the numbers of calls that succeeded and that failed.
async fn load(
    cluster: &BenchCluster,
    goes_on: impl Fn(u64) -> bool + Copy + Send + 'static,
) -> (u64, u64) {
    let (started, mut running) = (Arc::new(AtomicU64::new(0)), JoinSet::new());
    for url in cluster.local.urls().into_iter().cycle().take(CLIENTS) {
        let (client, started) = (cluster.client([url]), Arc::clone(&started));
        running.spawn(async move {
            let (call, mut succeeded, mut failed) = (CallRequest::new("echo", vec![7; 256]), 0, 0);
            while goes_on(started.fetch_add(1, Ordering::Relaxed)) {
                match client.call(&call).await {
                    Ok(_reply) => succeeded += 1,
                    Err(_error) => failed += 1,
                }
            }
            (succeeded, failed)
        });
    }
    running.join_all().await.into_iter().fold((0, 0), |sum, one| (sum.0 + one.0, sum.1 + one.1))
}

/// Starts three nodes that share these plugins' agents, and waits until all are registered.
async fn start(program: &str, plugins: &[&str]) -> BenchCluster {
    let mut agents = vec![Vec::new(); 3];
    for (number, plugin) in plugins.iter().enumerate() {
        agents[number % 3].push(agent(&format!("echo-{number}"), plugin, SLOTS));
    }
    let cluster = BenchCluster::start_with(program, 3, 1, "default", agents).await;
    let client = cluster.client(cluster.local.urls());
    until_async("every agent registers", async || {
        let agents = client.agents(&[], Consistency::Linearizable).await.ok()?;
        (agents.len() == plugins.len()).then_some(())
    })
    .await;
    cluster
}

pub(crate) async fn throughput(seconds: u64, results: &Results) {
    let released = std::env::var("QUORATE_RELEASED_BINARY").ok();
    let mut clusters = Vec::new();
    for program in [program()].iter().chain(&released) {
        let cluster = start(program, &["dev-echo"; 3]).await;
        load(&cluster, |call| call < 2_000).await;
        clusters.push((cluster, 0, Duration::ZERO));
    }
    for _turn in 0..seconds {
        for (cluster, calls, time) in &mut clusters {
            let started = Instant::now();
            let (succeeded, failed) = load(cluster, move |_call| started.elapsed() < TURN).await;
            assert_eq!(failed, 0, "calls to healthy agents failed");
            (*calls, *time) = (*calls + succeeded, *time + started.elapsed());
        }
    }
    let rates =
        clusters.iter().map(|(_, calls, time)| (*calls, *calls as f64 / time.as_secs_f64()));
    let rates: Vec<(u64, f64)> = rates.collect();
    results.figure("healthy calls/s", rates[0].0, rates[0].1);
    if let [(calls, rate), (released_calls, released)] = rates[..] {
        results.figure("healthy calls/s, released binary", released_calls, released);
        results.figure("× released binary", calls, rate / released);
    } else {
        eprintln!("Set QUORATE_RELEASED_BINARY to compare call throughput with a release.");
    }
    clusters.into_iter().for_each(|(cluster, ..)| cluster.stop());
}

/// Round-robin ignores failures, so there only the circuit breaker protects the callers.
pub(crate) async fn one_failing(calls: u64, results: &Results) {
    let folder = tempfile::tempdir().unwrap();
    let failing = folder.path().join("always-fails.wasm");
    std::fs::write(&failing, quorate_node::testing::FAILING_AGENT).unwrap();
    let mut plugins = ["dev-echo"; 10];
    plugins[9] = failing.to_str().unwrap();
    for balancer in [None, Some("round-robin")] {
        let cluster = start(&program(), &plugins).await;
        if let Some(name) = balancer {
            let (source, plan) = (PolicySource::Builtin(name.to_owned()), Plan::default());
            let client = cluster.client(cluster.local.urls());
            client.apply_policy("balancer", source, Plan { soak_ms: 0, ..plan }).await.unwrap();
        }
        let (_succeeded, failed) = load(&cluster, move |call| call < calls).await;
        let name = balancer.unwrap_or("default balancer");
        let name = format!("failed calls with one of ten agents failing, {name}, %");
        results.figure(&name, calls, 100.0 * failed as f64 / calls as f64);
        cluster.stop();
    }
}
