//! Gossip keys: a replicated map that accepts writes on every node, without I/O.
//!
//! * Each key is a dotted version vector set (Preguiça et al., 2010), whose merge is a join
//!   (`entry`). The `store` holds the keys, with their expiry and their tombstones.
//! * A node numbers all of its writes with one counter, so one vector clock summarises all that a
//!   node has seen (`knowledge`). A value that this clock covers and the store lacks was deleted.
//!   Tombstones therefore only make repairs cheaper, and collecting them resurrects nothing.
//! * A write is pushed along a tree of the connected peers ([`Gossip`]). Anti-entropy (`repair`)
//!   compares the nodes' clocks and fetches whatever the pushes missed.
//! * A restricted worker node exchanges only the keys of its namespaces (`scope`).

#![forbid(unsafe_code)]

mod config;
mod entry;
mod frame;
mod gossip;
mod knowledge;
mod repair;
mod scope;
mod store;
#[cfg(test)]
mod tests;
mod write;

pub use config::{ConfigError, GossipConfig};
pub use frame::is_frame;
pub use gossip::{Counts, Gossip};
pub use store::{Lagged, Usage};
