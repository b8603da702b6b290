//! Runs a BFT replica inside a node, with a log, a disk, peer sessions and a client service.
//! Generic over the async runtime, the disk and the network, like the `runtime` crate.
//!
//! * [`event_loop`]: feeds inputs and time to the replica and executes its effects.
//! * [`inbox`]: diverts council frames from the network.
//! * `peer_auth`: maps keys to nodes and authenticates frames.
//! * `log_writer`, `last_signed`: persist records and the last-signed position.
//! * `archive`, `archiver`: store all decisions.
//! * `restore`: writes the archive of a backup, and resumes from an archive without a log.
//! * `repair`: finds damaged decisions and fetches them from other members. `epochs` verifies
//!   them, and `height_set` holds their heights.
//! * `service`: serves client requests. `metrics` holds the counters.
//!
//! All consensus logic is in `bft`. No vote is sent before `log_writer` has made it durable.

#![forbid(unsafe_code)]

mod archive;
mod archiver;
mod epochs;
pub mod event_loop;
mod height_set;
pub mod inbox;
mod last_signed;
mod log_writer;
mod metrics;
mod peer_auth;
mod repair;
mod restore;
mod service;

pub use event_loop::{CouncilParts, OpenError, open};
pub use inbox::{CouncilInbox, CouncilQueue};
pub use metrics::CouncilMetrics;
pub use peer_auth::RandomSource;
pub use restore::{ArchiveWriter, is_first_decision_of};
pub use service::CouncilHandle;
