//! Frames between nodes over TCP, noise and yamux. This is the only crate that uses libp2p.
//!
//! A [`Transport`] sends to the members of a changeable list and delivers to an
//! [`Inbox`](quorate_types::Inbox). For each peer the inbox receives `PeerUp`, then frames, then
//! `PeerDown`; `PeerUp` means that all lanes are open in both directions. Unlisted peers complete
//! the handshake but get no stream; they may only ask to `join`. A lost peer is redialled indefinitely, and its address is
//! probed at once, so a killed process is reported as `DisconnectReason::Refused` within milliseconds.
//!
//! Each peer has one connection, with one stream per lane and direction, so lanes share only
//! bandwidth. The transport never retries, stores or interprets frames.
//!
//! `transport` is the handle and `service` its thread. There `driver` runs the libp2p `swarm`, and
//! one `peer` task per member dials, detects loss and moves frames. The `locator` finds the addresses
//! to dial. `bulk` is a second thread, for large transfers.

#![forbid(unsafe_code)]

mod bulk;
mod counters;
mod driver;
mod join;
mod locator;
mod members;
mod options;
mod peer;
mod service;
mod status;
mod swarm;
mod transport;

#[cfg(test)]
mod tests;

pub use counters::{Counts, LaneCounts};
pub use join::{JoinConnection, JoinRequest};
pub use locator::resolve;
pub use members::peer_id_of;
pub use options::{PeerAddress, PingLimits, QueueBound, StartError, TransportOptions};
pub use status::{PeerState, PeerStatus, Peers};
pub use transport::Transport;
