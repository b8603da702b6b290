//! Many agents and many nodes: registry lookups, the cost of routing a call, idle worker nodes, and
//! the memory of deployed agents.
//!
//! `cargo bench -p quorate-cli --bench agents`
//!
//! Options: `--only lookup,routing,idle-workers,memory`, and those at the top of each module.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a failed step fails the benchmark")]

#[path = "../cluster/mod.rs"]
mod cluster;
#[path = "../component.rs"]
mod component;
mod idle_workers;
mod lookup;
mod memory;
mod routing;

use cluster::args;

#[tokio::main]
async fn main() {
    let only = args::list::<String>("--only");
    let runs = |part: &str| only.as_ref().is_none_or(|only| only.iter().any(|one| one == part));
    if runs("lookup") {
        lookup::run();
    }
    if runs("routing") {
        routing::run();
    }
    if runs("idle-workers") {
        idle_workers::run().await;
    }
    if runs("memory") {
        memory::run().await;
    }
}
