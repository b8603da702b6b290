//! Integration tests that run built-in and malicious components on a real engine.
//!
//! All tests share one binary, because each binary would link the compiler again.

#![expect(clippy::unwrap_used, clippy::expect_used, reason = "a failed step is a failed test")]

#[path = "../guests/mod.rs"]
mod guests;

mod actions;
mod agents;
mod agreement;
mod balancers;
mod builtins;
mod cluster;
mod code_index;
mod conformance;
mod detailed;
mod evaluators;
mod failure;
mod fallback;
mod files;
mod hostile;
mod layers;
mod metrics;
mod passthrough;
mod programs;
mod proposals;
mod routing_builtins;
mod shared_instances;
mod sockets;
mod source_worker;
mod wasi;
mod worker_core;

use std::path::Path;
use std::sync::Arc;

use quorate_wasm::CompileCache;

/// Whether to assert wall-clock speed, which needs an idle machine. `.ci/soak timing` sets the variable.
fn checks_timing() -> bool {
    std::env::var_os("QUORATE_SOAK_TIMING").is_some()
}

/// Whether to run every case instead of a sample. `.ci/soak properties` sets the variable.
fn runs_all_cases() -> bool {
    std::env::var_os("QUORATE_ALL_CASES").is_some()
}

/// The compile cache that these tests share with the real-process tests. The soak suite has none,
/// so that it also compares separate compilations.
fn shared_cache() -> Option<Arc<CompileCache>> {
    let directory = Path::new(env!("CARGO_TARGET_TMPDIR")).join("compiled");
    (!runs_all_cases()).then(|| CompileCache::open(&directory).unwrap().into())
}
