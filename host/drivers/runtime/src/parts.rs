//! The components that the event loop and the node's handle share.

use std::sync::Arc;

use openraft_rt::AsyncRuntime;
use quorate_types::{Disk, Network, Time};

use crate::blobs::BlobExchange;
use crate::groups::Groups;
use crate::inbox::Mailbox;
use crate::plugin_host::PluginHost;

/// Returns wall time in microseconds since 1970-01-01 UTC. Injected so that it can be simulated.
pub type WallClock = Arc<dyn Fn() -> Time + Send + Sync>;

/// The components that the event loop drives.
pub struct Parts<RT: AsyncRuntime, D: Disk, W: Network> {
    /// The kernel's input queue.
    pub mailbox: Mailbox,
    /// The replicated groups.
    pub groups: Groups<RT, D>,
    /// The blob exchange.
    pub blobs: BlobExchange<RT, D, W>,
    /// The connection to the peers.
    pub network: W,
    /// The host of agents and policies.
    pub plugins: Arc<dyn PluginHost>,
    /// The wall clock.
    pub wall: WallClock,
}

impl<RT: AsyncRuntime, D: Disk, W: Network> Clone for Parts<RT, D, W> {
    fn clone(&self) -> Self {
        Self {
            mailbox: self.mailbox.clone(),
            groups: self.groups.clone(),
            blobs: self.blobs.clone(),
            network: self.network.clone(),
            plugins: Arc::clone(&self.plugins),
            wall: Arc::clone(&self.wall),
        }
    }
}
