//! Scenario tests of the ledger, and random histories checked against an oracle.

mod compared;
mod compat;
mod council;
mod delivery;
pub(crate) mod digests;
mod edges;
mod entries;
mod fixture;
mod histories;
mod levels;
mod library;
mod limits;
mod oracle;
mod rebirth;
mod registry;
mod rollouts;
mod roster;
mod shards;
mod time;
