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

mod address_space;
mod agents;
mod backups;
mod bad_input;
mod byzantine;
mod cli;
mod compat;
mod council;
mod demo;
mod deploy;
mod discovery;
mod disks;
mod failure_policies;
mod feature_levels;
mod health;
mod http_api;
mod joining;
mod keys;
mod kills;
mod lifecycle;
mod membership;
mod metrics;
mod operating;
mod plugin_trust;
mod readme;
mod resources;
mod surface;
mod swaps;
mod tasks;
mod tracing;
