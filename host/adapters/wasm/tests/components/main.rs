//! Integration tests that run built-in and malicious components on a real engine.
//!
//! All tests share one binary, because each binary would link the compiler again.

#![expect(clippy::unwrap_used, clippy::expect_used, reason = "a failed step is a failed test")]

#[path = "../guests/mod.rs"]
mod guests;

mod actions;
mod agents;
mod agreement;
mod builtins;
mod cluster;
mod code_index;
mod conformance;
mod detailed;
mod failure;
mod fallback;
mod files;
mod hostile;
mod metrics;
mod passthrough;
mod programs;
mod routing_builtins;
mod wasi;

/// Whether to assert wall-clock speed, which needs an idle machine. `.ci/soak timing` sets the variable.
fn checks_timing() -> bool {
    std::env::var_os("QUORATE_SOAK_TIMING").is_some()
}
