//! The cost of idle worker nodes: their own CPU time and memory, and the servers' commit rate with
//! and without them.
//!
//! Options: `--workers 57`, `--seconds 5`.

use std::time::{Duration, Instant};

use quorate_cli::local::LocalWorker;
use quorate_types::NodeId;
use quorate_types::kv::Value;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::cluster::args::{number, runs_once};
use crate::cluster::table::Table;
use crate::cluster::usage::{Usage, mebibytes};
use crate::cluster::{BenchCluster, TIMEOUT};

const SERVERS: u8 = 3;
const CLIENTS: usize = 64;
const VALUE_BYTES: usize = 256;
/// Time for connections to open or close after the workers have started or left.
const SETTLE_TIME: Duration = Duration::from_secs(3);

pub(crate) async fn run() {
    let once = runs_once();
    let workers = usize::try_from(number("--workers", if once { 2 } else { 57 })).unwrap();
    let duration = Duration::from_secs(number("--seconds", if once { 1 } else { 5 }));
    let mut cluster = BenchCluster::start(SERVERS, 1, "default").await;
    let servers = cluster.local.urls();
    let before = puts_per_second(&cluster, &servers, duration).await;

    cluster.local.add_workers(&vec![LocalWorker::default(); workers]).unwrap();
    cluster.local.wait_all_ready(TIMEOUT).await.unwrap();
    let indexes = servers.len()..servers.len() + workers;
    let pids: Vec<u32> = indexes.clone().map(|index| cluster.local.pid(index).unwrap()).collect();
    sleep(SETTLE_TIME).await;
    // CPU time is counted in ticks of 10 ms, so only the sum over all workers is precise.
    let cpu = || pids.iter().map(|pid| Usage::of(*pid).cpu).sum::<Duration>();
    let (started, used) = (Instant::now(), cpu());
    sleep(2 * duration).await;
    let share = (cpu() - used).as_secs_f64() / started.elapsed().as_secs_f64() / workers as f64;
    let rss = pids.iter().map(|pid| mebibytes(Usage::of(*pid).rss)).sum::<f64>() / workers as f64;
    let attached = puts_per_second(&cluster, &servers, duration).await;

    // Measuring alone both before and after cancels a drift of the machine's speed.
    let client = cluster.client(servers.clone());
    for index in indexes {
        cluster.local.kill_node(index).unwrap();
        client.remove_member(NodeId(index as u64 + 1)).await.unwrap();
    }
    sleep(SETTLE_TIME).await;
    let alone = f64::midpoint(before, puts_per_second(&cluster, &servers, duration).await);
    cluster.stop();

    let headers = ["workers", "puts/s alone", "puts/s", "ratio", "CPU % each", "RSS MiB each"];
    let cells = [alone, attached, attached / alone, 100.0 * share, rss].map(Into::into);
    Table::start("idle-workers", &headers).row([workers.into()].into_iter().chain(cells));
}

/// Durable puts from closed-loop clients on one native stream to the leader.
async fn puts_per_second(cluster: &BenchCluster, servers: &[String], duration: Duration) -> f64 {
    let nodes = cluster.client(servers.to_vec()).cluster().await.unwrap();
    let leader = nodes.iter().find_map(|node| node.groups.first()?.leader).expect("a leader");
    let url = servers[usize::try_from(leader.0).unwrap() - 1].clone();
    let stream = cluster.client([url]).connect_stream().await.unwrap();
    let (started, mut clients) = (Instant::now(), JoinSet::new());
    for client in 0..CLIENTS {
        let (stream, key) = (stream.clone(), format!("bench/{client}"));
        let value = Value(vec![b'v'; VALUE_BYTES].into());
        clients.spawn(async move {
            let mut puts = 0_u32;
            while started.elapsed() < duration {
                stream.put("default", &key, value.clone()).await.unwrap();
                puts += 1;
            }
            puts
        });
    }
    f64::from(clients.join_all().await.into_iter().sum::<u32>()) / started.elapsed().as_secs_f64()
}
