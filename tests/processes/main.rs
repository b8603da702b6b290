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

mod agents;
mod api;
mod blobs;
mod cli;
mod cluster;
mod compat;
mod council;
mod doctor;
mod external_workers;
mod faults;
mod keys;
mod manual;
mod node;
mod observability;
mod plugins;
mod surface;
mod tasks;
mod tours;
