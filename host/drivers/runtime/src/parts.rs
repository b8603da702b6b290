//! The components that the event loop and the node's handle share.

use std::sync::Arc;

use openraft_rt::AsyncRuntime;
use quorate_types::{Disk, Time, Wire};

use crate::blobs::BlobExchange;
use crate::groups::Groups;
use crate::inbox::Mailbox;
use crate::plugin_host::Guests;

/// Returns wall time in microseconds since 1970-01-01 UTC. Injected so that it can be simulated.
pub type WallClock = Arc<dyn Fn() -> Time + Send + Sync>;

/// The components that the event loop drives.
pub struct Parts<RT: AsyncRuntime, D: Disk, W: Wire> {
    /// The kernel's input queue.
    pub mailbox: Mailbox,
    /// The replicated groups.
    pub groups: Groups<RT, D>,
    /// The blob exchange.
    pub blobs: BlobExchange<RT, D, W>,
    /// The connection to the peers.
    // RENAME: network
    pub wire: W,
    /// The host of agents and policies.
    // RENAME: plugins
    pub guests: Arc<dyn Guests>,
    /// The wall clock.
    pub wall: WallClock,
}

impl<RT: AsyncRuntime, D: Disk, W: Wire> Clone for Parts<RT, D, W> {
    fn clone(&self) -> Self {
        Self {
            mailbox: self.mailbox.clone(),
            groups: self.groups.clone(),
            blobs: self.blobs.clone(),
            wire: self.wire.clone(),
            guests: Arc::clone(&self.guests),
            wall: Arc::clone(&self.wall),
        }
    }
}
