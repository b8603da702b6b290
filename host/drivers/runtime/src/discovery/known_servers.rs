//! A view of the known servers for code outside the runtime, which also works before admission.

use std::sync::Arc;

use quorate_types::{Generation, Network};

use super::{Contact, Discovery};

/// The other servers in the newest member list that a node has.
#[derive(Clone, Debug)]
pub struct KnownServers {
    /// The node's generation, or `None` until a joining node has learned it.
    pub generation: Option<Generation>,
    /// The servers.
    pub contacts: Vec<Contact>,
}

/// Returns the known servers, or `None` once the node has stopped.
pub type ServerSource = Box<dyn Fn() -> Option<KnownServers> + Send + Sync>;

impl<W: Network> Discovery<W> {
    /// Returns a source that keeps neither the network nor the disk alive.
    pub(crate) fn server_source(&self) -> ServerSource {
        let shared = Arc::downgrade(&self.0);
        Box::new(move || {
            let shared = shared.upgrade()?;
            let generation = shared.generation.get();
            let state = shared.state();
            let listed = state.listed.iter();
            let servers =
                listed.filter(|(node, _)| **node != shared.node && !state.workers.contains(node));
            let contacts = servers.map(|(_node, contact)| contact.clone()).collect();
            Some(KnownServers { generation, contacts })
        })
    }
}
