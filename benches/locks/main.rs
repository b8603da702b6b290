//! Latency of locks and elections over the native stream, with every write fsynced: acquiring a
//! free lock, winning an uncontested election, and taking over a lock whose holder is killed.
//!
//! `cargo bench -p quorate-cli --bench locks`
//!
//! Options: `--rounds 200`, `--nodes 1,3`.
//!
//! The holder is a child process that runs this same binary. SIGKILL closes its connection, which
//! ends its lease. The nodes use the `lan` timing profile.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a failed step fails the benchmark")]

#[path = "../cluster/mod.rs"]
mod cluster;

use std::io::{BufRead as _, BufReader};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use cluster::args::{list, number, runs_once, value};
use cluster::percentile::percentile;
use cluster::table::{Table, line};
use cluster::{BenchCluster, TIMEOUT};
use quorate_client::{Client, ClientOptions, StreamSession};
use quorate_types::kv::{LockKind, Value};
use tokio::runtime::Builder;
use tokio::time::sleep;

const NAMESPACE: &str = "default";
const NAME: &str = "bench/lock";
/// Much longer than any round, so that no lock is released by expiry.
const TTL: Duration = Duration::from_secs(30);
/// Internal flag: hold the lock in this process, through the given node.
const HOLD: &str = "--hold";
const TOKEN: &str = "QUORATE_TOKEN";
const POLL_INTERVAL: Duration = Duration::from_millis(2);

fn main() {
    let runtime = Builder::new_multi_thread().enable_all().build().unwrap();
    if let Some(url) = value(HOLD) {
        return runtime.block_on(hold(url));
    }
    let rounds = number("--rounds", if runs_once() { 2 } else { 200 });
    let headers = ["nodes", "operation", "rounds", "p50 ms", "p99 ms", "max ms"];
    let table = Table::start("locks", &headers);
    for nodes in list("--nodes").unwrap_or_else(|| vec![1, 3]) {
        runtime.block_on(measure(nodes, rounds, &table));
    }
}

async fn measure(nodes: u8, rounds: u64, table: &Table) {
    let cluster = BenchCluster::start(nodes, 1, "lan").await;
    let urls = cluster.leader_first().await;
    let url = |nth: usize| urls[nth % urls.len()].clone();
    // The waiter and the holder each connect to a follower, if the cluster has any.
    let link = cluster.client([url(1)]).connect_stream().await.unwrap();
    let (mut locks, mut elections, mut takeovers) = (Vec::new(), Vec::new(), Vec::new());
    for _round in 0..rounds {
        let started = Instant::now();
        let guard = link.lock(NAMESPACE, NAME, TTL).await.unwrap();
        locks.push(started.elapsed());
        guard.release().await.unwrap();
        let started = Instant::now();
        let campaign = link.campaign(NAMESPACE, NAME, TTL, Value::default()).await.unwrap();
        elections.push(started.elapsed());
        campaign.resign().await.unwrap();
        takeovers.push(take_over(&link, &url(2), cluster.local.token()).await);
    }
    for (operation, mut latencies) in
        [("lock", locks), ("election", elections), ("holder killed", takeovers)]
    {
        latencies.sort_unstable();
        let ms = |percent| percentile(&latencies, percent).expect("a round").as_secs_f64() * 1e3;
        table.row([
            nodes.into(),
            operation.into(),
            rounds.into(),
            ms(50).into(),
            ms(99).into(),
            ms(100).into(),
        ]);
    }
    cluster.stop();
}

/// Queues behind a holder, kills the holder, and returns the time until the lock is acquired.
async fn take_over(link: &StreamSession, url: &str, token: &str) -> Duration {
    let mut holder = Holder::start(url, token);
    let waiter = link.clone();
    let waiting = tokio::spawn(async move {
        let guard = waiter.lock(NAMESPACE, NAME, TTL).await.unwrap();
        (Instant::now(), guard)
    });
    let until = Instant::now() + TIMEOUT;
    while link.lock_info(NAMESPACE, LockKind::Lock, NAME).await.unwrap().0.waiting.is_empty() {
        assert!(Instant::now() < until, "the waiter never queued for the lock");
        sleep(POLL_INTERVAL).await;
    }
    let killed = Instant::now();
    holder.0.kill().unwrap();
    let (acquired, guard) = waiting.await.unwrap();
    guard.release().await.unwrap();
    acquired - killed
}

/// A process that holds the lock until it is killed.
struct Holder(Child);

impl Holder {
    /// Starts the process and waits until it holds the lock.
    fn start(url: &str, token: &str) -> Self {
        let mut child = Command::new(std::env::current_exe().unwrap())
            .args([HOLD, url])
            .env(TOKEN, token)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut output = String::new();
        BufReader::new(child.stdout.take().unwrap()).read_line(&mut output).unwrap();
        assert!(output.starts_with("held"), "the holder did not acquire the lock: {output:?}");
        Self(child)
    }
}

impl Drop for Holder {
    fn drop(&mut self) {
        // This fails only if the process is already dead.
        self.0.kill().ok();
        self.0.wait().ok();
    }
}

async fn hold(url: String) {
    let client = Client::new(ClientOptions::new([url], std::env::var(TOKEN).ok())).unwrap();
    let link = client.connect_stream().await.unwrap();
    let guard = link.lock(NAMESPACE, NAME, TTL).await.unwrap();
    line(&format!("held {}", guard.token()));
    // Exit when the parent process closes standard input.
    tokio::task::spawn_blocking(|| std::io::stdin().lines().for_each(drop)).await.unwrap();
}
