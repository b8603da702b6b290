//! Tests of the HTTP API and the Rust client against an in-memory node.

#![expect(clippy::expect_used, reason = "a failed step fails the test")]

mod backups;
mod calls;
mod client;
mod conditions;
mod errors;
mod exchange;
mod input;
mod keys;
mod middleware;
mod native;
mod outages;
mod policies;
mod recovery;
mod roles;
mod server;
mod streams;
mod tasks;
mod toy;
mod walks;
