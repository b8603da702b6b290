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
mod oracle;
mod shard;
mod system;
mod views;
mod workers;
