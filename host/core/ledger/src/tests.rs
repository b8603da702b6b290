//! Scenario tests of the ledger, and random histories checked against an oracle.

mod agent_index;
mod batches;
mod caps;
mod compat;
pub(crate) mod digests;
mod edges;
mod entries;
mod fixture;
mod generation_reset;
mod histories;
mod idempotency;
mod levels;
mod limits;
mod old_logs;
mod oracle;
mod shard;
mod system;
mod views;
mod workers;

/// The number of random cases: a few by default, and all in `.ci/soak properties`.
fn sample(few: u32, all: u32) -> u32 {
    if std::env::var_os("QUORATE_ALL_CASES").is_some() { all } else { few }
}

/// Whether the text appears anywhere in a ledger's snapshot.
pub(crate) fn mentions(ledger: &crate::Ledger, text: &str) -> bool {
    String::from_utf8_lossy(&ledger.snapshot()).contains(text)
}
