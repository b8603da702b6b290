//! The node runtime: feeds inputs to the kernel and executes its effects. It is generic over the
//! async runtime, the disk and the network, so the simulator runs the same code as production.
//!
//! * [`boot`]: the startup sequence, from a data directory to running Raft [`groups`].
//! * [`event_loop`]: the loop that owns the kernel, and the [`parts`] that it drives.
//! * [`handle`]: the service that the API calls, including key watches and backups.
//! * [`inbox`]: routes incoming frames and applied entries to their consumers.
//! * [`recovery`]: admission of data directories, and repair of corrupt logs and snapshots.
//! * [`discovery`]: the peers to connect to. [`generation`]: the cluster generation.
//! * [`blobs`]: blob transfer, replication and garbage collection.
//! * [`plugin_host`]: the interface to agents and policies.
//! * [`queue`]: a bounded queue for any async runtime.

#![forbid(unsafe_code)]

pub mod admission;
mod backlog;
mod backup;
mod bell;
pub mod blobs;
pub mod boot;
pub mod contacts;
pub mod crank;
mod dialect;
pub mod era;
pub mod events;
pub mod groups;
pub mod guests;
pub mod handle;
mod members;
pub mod post;
pub mod queue;
pub mod repair;
#[cfg(test)]
#[path = "../../../../tests/fixtures/samples.rs"]
mod samples;
mod watching;

pub use admission::AdmissionError;
pub use backup::Origin;
pub use blobs::BlobExchange;
pub use contacts::{Contact, Contacts, Dial, Listener, Listing, Usher};
pub use crank::{Crank, Parts, WallClock};
pub use era::OwnEra;
pub use events::EventLog;
pub use groups::Groups;
pub use guests::Guests;
pub use handle::{AskOrigin, Figures, Handle};
pub use post::{Mailbox, Post};
