//! Gossip keys, broadcast and the replacement of a swarm's leader. It takes about three minutes.
//!
//! `cargo bench -p quorate-cli --bench swarms`
//!
//! Options: `--only simulated,merge,batches,processes,broadcast,leader`, `--nodes 60`,
//! `--updates 200` whose spreading is timed, `--seconds 3` of each throughput measurement,
//! `--merges 1000` batches and `--kills 15` of leaders.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a failed step fails the benchmark")]

mod broadcast;
#[path = "../cluster/mod.rs"]
mod cluster;
mod gossip_core;
mod gossip_nodes;
#[path = "../../tests/processes/harness/mod.rs"]
mod harness;
mod leader;
#[path = "../../host/core/gossip/src/tests/mesh.rs"]
mod mesh;
#[path = "../raw/nats.rs"]
mod nats;
#[path = "../raw/socket.rs"]
mod socket;
#[allow(dead_code, reason = "a broadcast needs no reply")]
#[path = "../raw/stream_worker.rs"]
mod stream_worker;

use std::time::Duration;

use cluster::args::{list, number, runs_once};
use cluster::percentile::percentile;
use cluster::table::Table;
use quorate_gossip::{Gossip, GossipConfig};
use serde_json::Value;

const PARTS: [&str; 6] = ["simulated", "merge", "batches", "processes", "broadcast", "leader"];

/// The table of results.
struct Results(Table);

impl Results {
    fn latencies(&self, name: &str, mut samples: Vec<Duration>) {
        samples.sort_unstable();
        let ms = |percent| percentile(&samples, percent).expect("a sample").as_secs_f64() * 1e3;
        let (name, count) = (format!("{name}, ms"), samples.len());
        self.0.row([name.into(), count.into(), ms(50).into(), ms(99).into()]);
    }

    fn figure(&self, name: &str, samples: u64, value: f64) {
        self.0.row([name.into(), samples.into(), value.into(), Value::Null]);
    }
}

/// The value of a flag. Its default is `once` in a smoke test, and otherwise `full`.
fn size(flag: &str, once: u64, full: u64) -> u64 {
    number(flag, if runs_once() { once } else { full })
}

fn main() {
    let parts: Vec<String> = list("--only").unwrap_or_else(|| PARTS.map(str::to_owned).into());
    let headers = ["measurement", "samples", "value or p50", "p99"];
    let results = Results(Table::start("swarms", &headers));
    let nodes = usize::try_from(size("--nodes", 5, 60)).unwrap();
    let (updates, seconds) = (size("--updates", 3, 200), size("--seconds", 1, 3));
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        for part in parts {
            match part.as_str() {
                "simulated" => gossip_core::spreading(nodes, updates, &results),
                "merge" => gossip_core::merging(size("--merges", 100, 1_000), &results),
                "batches" => gossip_nodes::batches(Duration::from_secs(seconds), &results).await,
                "processes" => gossip_nodes::spreading(nodes, updates, &results).await,
                "broadcast" => broadcast::run(Duration::from_secs(seconds), &results).await,
                "leader" => leader::run(size("--kills", 1, 15), &results).await,
                other => panic!("--only {other}: one of {PARTS:?}"),
            }
        }
    });
}
