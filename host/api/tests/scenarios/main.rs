//! Tests of the HTTP API and the Rust client against an in-memory node.

#![expect(clippy::expect_used, reason = "a failed step fails the test")]

mod audit;
mod backups;
mod call_tokens;
mod calls;
mod client;
mod conditions;
mod dashboard;
mod errors;
mod exchange;
mod idle_streams;
mod input;
mod json_schema;
mod keys;
mod live_reports;
mod mcp;
mod middleware;
mod native;
mod native_outages;
mod openapi;
mod outages;
mod overload;
mod policies;
mod proxies;
mod recovery;
mod roles;
mod secrets;
mod server;
mod signals;
mod stalled_readers;
mod streams;
mod tasks;
mod toy;
mod walks;
