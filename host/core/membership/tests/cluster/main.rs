//! Scenarios of whole clusters on an event heap: no runtime, no sockets, one seed each.

#![expect(clippy::unwrap_used, reason = "a scenario that cannot go on has failed")]

mod convergence;
mod detection;
mod harness;
mod hostile;
mod links;
mod members;
mod policy;

/// The number of cases: a few by default, and all in `.ci/soak properties`.
fn sample(few: u32, all: u32) -> u32 {
    if std::env::var_os("QUORATE_ALL_CASES").is_some() { all } else { few }
}
