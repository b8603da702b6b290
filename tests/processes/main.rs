//! Tests of the `quorate` binary and of clusters of real node processes.
//!
//! They form one test program, because each further program would link the whole node again.

#![expect(clippy::expect_used, reason = "a test that cannot go on has failed")]

#[path = "../../host/adapters/wasm/tests/guests/mod.rs"]
mod guests;
mod harness;
mod history;
mod lan;
mod mounts;
mod switched;

mod address_space;
mod agent_interfaces;
mod agent_registry;
mod agents;
mod backups;
mod bad_input;
mod byzantine;
mod churn;
mod cli;
mod clocks;
mod compat;
mod complete_flow;
mod council;
mod cut_links;
mod demo;
mod deploy;
mod deployments;
mod discovery;
mod disks;
mod doctor;
mod external_workers;
mod failure_policies;
mod feature_levels;
mod gossip;
mod health;
mod http_api;
mod joining;
mod keys;
mod kills;
mod lifecycle;
mod log_levels;
mod manual;
mod membership;
mod metrics;
mod observability;
mod operating;
mod plugin_trust;
mod queues;
mod readme;
mod resources;
mod surface;
mod swaps;
mod swarms;
mod tasks;
mod tls;
mod tracing;
mod worker_loop;
mod worker_moves;
mod worker_nodes;
mod worker_output;
