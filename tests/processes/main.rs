//! Tests of the `quorate` binary and of clusters of real node processes.
//!
//! They form one test program, because each further program would link the whole node again.

#![expect(clippy::expect_used, reason = "a test that cannot go on has failed")]

#[path = "../../host/adapters/wasm/tests/guests/mod.rs"]
mod guests;
mod history;
mod mounts;
mod harness;

mod agents;
mod backups;
mod bad_input;
mod cli;
mod compat;
mod council;
mod demo;
mod disks;
mod keys;
mod kills;
mod feature_levels;
mod byzantine;
mod lifecycle;
mod membership;
mod metrics;
mod readme;
mod plugin_trust;
mod surface;
mod swaps;
mod tracing;
