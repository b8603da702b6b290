//! Cluster membership: gossip and failure detection, combined in [`Membership`].
//!
//! * *Gossip*: each record has one owner and is ordered by (incarnation, counter); the owner's last
//!   write wins (Scuttlebutt, van Renesse et al. 2008). A node pushes its own records to every
//!   connected peer at most once per flush interval. A digest exchange with one random peer repairs
//!   losses and relays records. The state converges despite loss, reordering and duplication.
//! * *Failure detection*: SWIM (Das et al. 2002) with Lifeguard's local health (Dadgar et al.
//!   2018). A refused connection marks a peer down at once; silence makes it suspect first.
//!   The caller's failure policy assesses a peer whose probes failed, and can delay either step.
//!
//! Unlike in SWIM, another node's accusation only triggers a local probe, so one slow or partly
//! connected node cannot cause a storm. An accusation is a record of the accuser, and its
//! refutation is a newer presence record of the accused; both spread like any other record. Any
//! status may be wrong, which is safe because leases are fenced elsewhere.
//!
//! The crate reads no clock or entropy, resends only when a digest shows a gap, lets no node push
//! another's records, and decides nothing that needs consensus.
//!
//! * `record`: keys, versions, bodies and their limits.
//! * `table`: one owner's records, and delta merging.
//! * `frame`: the wire format.
//! * `gossip`: flushes, digests and watermarks.
//! * `detector`, with `probe`, `indirect_probe`, `health`, `heartbeats` and `suspicion`: failure
//!   detection.
//! * `load`: the latest load samples, by agent.
//! * `membership`: the public state machine.

#![forbid(unsafe_code)]

#[cfg(test)]
mod compat_tests;
mod config;
mod detector;
mod frame;
mod gossip;
mod health;
mod heartbeats;
mod indirect_probe;
mod io;
mod load;
mod membership;
mod probe;
mod record;
mod suspicion;
mod table;

pub use config::{Config, Detection, MEMBERS_MAX};
pub use frame::{FRAME_VERSION, FrameError, FrameFault, GOSSIP_FRAME_BYTES_MAX};
pub use io::{Effect, Input, Link, Reason, Silence, Status};
pub use load::ReadingView;
pub use membership::{Member, Membership};
pub use record::{KEYS_MAX, NodeState, Presence, PublishError, VALUE_BYTES_MAX};
pub use table::DeltaFault;
