//! Who turns the kernel over: takes inputs, has the kernel settle, carries out
//! effects. Generic over the runtime, the disk and the wire, so that the code that
//! orders *persist before send* in `node` is the code that `sim` runs.
//!
//! * [`boot`]: from a data directory to groups that run.
//! * [`crank`]: the loop and what carries each effect out.
//! * [`handle`]: the node as its doors see it.
//! * [`admission`]: whether a node may vote from its data directory, and whom its log hears.
//! * [`contacts`]: whom a node connects to; [`era`]: which era of the cluster it is of.
//! * [`groups`]: a node's Raft groups.
//! * [`post`]: where frames go: raft lanes to the raft room, blobs to the exchange,
//!   the rest to the kernel.
//! * [`events`]: what the log ordered, kept for a while for watchers.
//! * `watching`, `bell`: watches of keys.
//! * `dialect`: frames of another version.
//! * `backup`: the whole cluster's state and content, as one stream.
//! * [`blobs`]: content between nodes.
//! * [`repair`]: a damaged log or snapshot fetched anew from the others.
//! * [`queue`]: a bounded queue for any runtime.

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
