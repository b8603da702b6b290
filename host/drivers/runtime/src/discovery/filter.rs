//! The inbound filter that handles member discovery.

use quorate_types::{Inbox, Lane, Network, NetworkEvent};

use super::{CLUSTER, Discovery, MAGIC};

/// Inbound filter that consumes discovery messages and hides unlisted peers.
#[derive(Clone, Debug)]
pub struct DiscoveryFilter<I, W> {
    /// The receiver of discovery messages.
    pub discovery: Discovery<W>,
    /// The receiver of all other events.
    pub inner: I,
}

impl<I: Inbox, W: Network> Inbox for DiscoveryFilter<I, W> {
    async fn deliver(&self, event: NetworkEvent) {
        let discovery = &self.discovery.0;
        match &event {
            NetworkEvent::Frame { from, lane, frame } => {
                if *lane == Lane::Control
                    && let Some((kind, body)) =
                        frame.strip_prefix(&MAGIC).and_then(<[u8]>::split_first)
                    && *kind != CLUSTER
                {
                    discovery.handle_message(*from, *kind, body);
                    if discovery.reveal(*from) {
                        self.inner.deliver(NetworkEvent::PeerUp(*from)).await;
                    }
                    return;
                }
                if discovery.is_unlisted(*from) {
                    return;
                }
            }
            NetworkEvent::PeerUp(peer) => {
                let is_unlisted = discovery.peer_up(*peer);
                if !discovery.state().workers.contains(peer) {
                    discovery.request(*peer);
                }
                if is_unlisted {
                    return;
                }
            }
            NetworkEvent::PeerDown(peer, _how) => {
                if discovery.peer_down(*peer) {
                    return;
                }
            }
        }
        self.inner.deliver(event).await;
    }
}
