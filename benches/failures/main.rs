//! Failure handling on real node processes: how fast failures are detected and repaired, and what
//! the failure policy costs and saves.
//!
//! `cargo bench -p quorate-cli --bench failures`
//!
//! Options: `--only kills,freezes,partitions,throughput,failing`, `--kills 100`, `--freezes 10`,
//! `--partitions 6`, `--seconds 10` of calls to each binary, `--calls 20000`.
//!
//! Partitions need root, for network namespaces. With `QUORATE_RELEASED_BINARY`, call throughput is
//! also given as a ratio to that binary's. Detection times compare a node's timestamps with this
//! process's, which read the same clock.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a failed step fails the benchmark")]

mod calls;
#[path = "../cluster/mod.rs"]
mod cluster;
mod detection;

// The chaos test's network.
#[allow(dead_code, reason = "the benchmark injects only partitions")]
#[path = "../../tests/processes/chaos/cluster.rs"]
mod chaos;
#[path = "../../tests/processes/harness/mod.rs"]
mod harness;
#[path = "../../tests/processes/mounts/mod.rs"]
mod mounts;
#[path = "../../tests/processes/chaos/netns.rs"]
mod netns;
#[allow(dead_code, reason = "the benchmark injects only partitions")]
#[path = "../../tests/processes/chaos/plan.rs"]
mod plan;
#[path = "../../tests/processes/chaos/proxy.rs"]
mod proxy;
#[allow(dead_code, reason = "the benchmark injects only partitions")]
#[path = "../../tests/processes/chaos/switch.rs"]
mod switch;

use std::time::Duration;

use cluster::args::{list, number, runs_once};
use cluster::percentile::percentile;
use cluster::table::Table;
use serde_json::Value;

const PARTS: [&str; 5] = ["kills", "freezes", "partitions", "throughput", "failing"];

/// The table of results.
struct Results(Table);

impl Results {
    fn latencies(&self, name: &str, mut samples: Vec<Duration>) {
        samples.sort_unstable();
        let ms = |percent| percentile(&samples, percent).expect("a sample").as_secs_f64() * 1e3;
        let name = format!("{name}, ms");
        self.0.row([name.into(), samples.len().into(), ms(50).into(), ms(99).into()]);
    }

    fn figure(&self, name: &str, samples: u64, value: f64) {
        self.0.row([name.into(), samples.into(), value.into(), Value::Null]);
    }
}

fn main() {
    let size = |flag, once, full| number(flag, if runs_once() { once } else { full });
    let parts: Vec<String> = list("--only").unwrap_or_else(|| PARTS.map(str::to_owned).into());
    let headers = ["measurement", "samples", "value or p50", "p99"];
    let results = Results(Table::start("failures", &headers));
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        for part in parts {
            match part.as_str() {
                "kills" => detection::kills(size("--kills", 1, 100), &results).await,
                "freezes" => detection::freezes(size("--freezes", 1, 10), &results).await,
                "partitions" => detection::partitions(size("--partitions", 1, 6), &results).await,
                "throughput" => calls::throughput(size("--seconds", 1, 10), &results).await,
                "failing" => calls::one_failing(size("--calls", 500, 20_000), &results).await,
                other => panic!("--only {other}: one of {PARTS:?}"),
            }
        }
    });
}
