//! End-to-end puts to node processes on loopback, from closed-loop clients: over the native stream,
//! over HTTP with keep-alive, and in batches over the stream. Every write is fsynced on a quorum.
//! The `raft` benchmark measures the disk's fsync rate, which is the limit.
//!
//! `cargo bench -p quorate-cli --bench kv`
//!
//! Options: `--nodes 3,5,7`, `--seconds 5`, `--clients 1,64`, `--way stream,http,batch64`.
//! `--against FILE` reads etcd's JSON rows and adds a comparison; see `benches/peers/etcd`.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a failed step fails the benchmark")]

mod clients;
#[path = "../cluster/mod.rs"]
mod cluster;

use std::time::Duration;

use clients::Mode;
use cluster::BenchCluster;
use cluster::args::{list, number, runs_once, value};
use cluster::etcd_comparison::{Row, compare};
use cluster::table::{Table, note};
use quorate_cli::load::Report;
use serde_json::json;
use tokio::runtime::Builder;

const P99_MS_MAX: f64 = 100.0;

/// The cases to run.
struct Plan {
    nodes: Vec<u8>,
    duration: Duration,
    clients: Vec<u32>,
    modes: Vec<Mode>,
}

impl Plan {
    fn read() -> Self {
        let once = runs_once();
        let clients = if once { vec![1, 16] } else { vec![1, 16, 64, 256, 1024] };
        let modes = value("--way").map_or(Mode::ALL.to_vec(), |text| {
            text.split(',')
                .map(|one| Mode::named(one).expect("--way is stream, http or batch64"))
                .collect()
        });
        Self {
            nodes: list("--nodes").unwrap_or_else(|| vec![3]),
            duration: Duration::from_secs(number("--seconds", if once { 1 } else { 5 })),
            clients: list("--clients").unwrap_or(clients),
            modes,
        }
    }
}

fn main() {
    let plan = Plan::read();
    let theirs = value("--against").map(|file| std::fs::read_to_string(file).unwrap());
    let runtime = Builder::new_multi_thread().enable_all().build().unwrap();
    let headers = ["nodes", "way", "clients", "puts", "puts/s", "p50 ms", "p99 ms", "failed"];
    let table = Table::start("kv", &headers);
    let mut ours: Vec<(u8, Row)> = Vec::new();
    for nodes in &plan.nodes {
        let rows = runtime.block_on(measure(*nodes, &plan, &table));
        ours.extend(rows.into_iter().map(|row| (*nodes, row)));
    }

    if plan.nodes.len() > 1 {
        show_best_rates(&plan.nodes, &ours);
    }
    if let Some(theirs) = theirs {
        let rows = theirs.lines().filter_map(Row::read);
        // The etcd cluster has three nodes.
        let ours = ours.into_iter().filter(|(nodes, _)| *nodes == 3).map(|(_, row)| row);
        note(&format!("\n{}", compare(&rows.chain(ours).collect::<Vec<_>>())));
    }
}

/// For each number of voters, shows the fastest case whose p99 stays below the limit.
fn show_best_rates(sizes: &[u8], rows: &[(u8, Row)]) {
    note(&format!("\nThe highest rates with a p99 under {P99_MS_MAX} ms:\n"));
    let table = Table::start("kv-best", &["voters", "way", "clients", "operations/s", "p99 ms"]);

    for size in sizes {
        let eligible = rows.iter().filter(|(nodes, row)| nodes == size && row.p99 < P99_MS_MAX);
        let best = eligible.map(|(_nodes, row)| row).max_by(|a, b| a.rate.total_cmp(&b.rate));
        if let Some(Row { mode, clients, rate, p99, .. }) = best {
            let cells = [json!(size), json!(mode), json!(clients), json!(rate), json!(p99)];
            table.row(cells);
        }
    }
}

async fn measure(nodes: u8, plan: &Plan, table: &Table) -> Vec<Row> {
    let cluster = BenchCluster::start(nodes, 1, "default").await;
    let urls = cluster.leader_first().await;
    let mut rows = Vec::new();
    for mode in &plan.modes {
        for clients in &plan.clients {
            let token = cluster.local.token();
            let measured =
                clients::measure(&urls, token, *mode, *clients, plan.duration).await.unwrap();
            let row = row(*mode, *clients, &measured);
            table.row([
                nodes.into(),
                row.mode.as_str().into(),
                row.clients.into(),
                measured.succeeded.into(),
                row.rate.into(),
                row.p50.into(),
                row.p99.into(),
                measured.failed.into(),
            ]);
            rows.push(row);
        }
    }
    cluster.stop();
    rows
}

fn row(mode: Mode, clients: u32, measured: &Report) -> Row {
    Row {
        mode: mode.name().to_owned(),
        clients: clients.into(),
        rate: measured.rate(),
        p50: measured.ms(50).unwrap_or_default(),
        p99: measured.ms(99).unwrap_or_default(),
    }
}
