//! The ledger by scenario, and by a model that random histories are held against.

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
