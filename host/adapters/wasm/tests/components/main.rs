//! Real components on a real engine: those that ship, and those that mean harm.
//!
//! One program for all of it: each would link the compiler again.

#![expect(clippy::unwrap_used, clippy::expect_used, reason = "a failed step is a failed test")]

#[path = "../guests/mod.rs"]
mod guests;

mod agents;
mod agreement;
mod builtins;
mod check;
mod code_index;
mod guarded;
mod hostile;

/// Whether to assert wall-clock speed, which needs an idle machine. `.ci/soak timing` sets the variable.
fn checks_timing() -> bool {
    std::env::var_os("QUORATE_SOAK_TIMING").is_some()
}
