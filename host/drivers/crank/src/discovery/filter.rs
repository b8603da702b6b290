//! The outermost inbound filter, which handles member discovery.

use quorate_types::{Inbox, Lane, Wire, WireEvent};

use super::{CLUSTER, Contacts, HEAD};

/// Inbound filter that consumes discovery messages and hides unlisted peers.
#[derive(Clone, Debug)]
pub struct Usher<I, W> {
    /// The receiver of discovery messages.
    pub contacts: Contacts<W>,
    /// The receiver of all other events.
    pub inside: I,
}

impl<I: Inbox, W: Wire> Inbox for Usher<I, W> {
    async fn deliver(&self, event: WireEvent) {
        let contacts = &self.contacts.0;
        match &event {
            WireEvent::Frame { from, lane, frame } => {
                if *lane == Lane::Control
                    && let Some((kind, body)) =
                        frame.strip_prefix(&HEAD).and_then(<[u8]>::split_first)
                    && *kind != CLUSTER
                {
                    contacts.hear(*from, *kind, body);
                    if contacts.is_introduced(*from) {
                        self.inside.deliver(WireEvent::PeerUp(*from)).await;
                    }
                    return;
                }
                if contacts.is_stranger(*from) {
                    return;
                }
            }
            WireEvent::PeerUp(peer) => {
                let is_stranger = contacts.meet(*peer);
                contacts.ask(*peer);
                if is_stranger {
                    return;
                }
            }
            WireEvent::PeerGone(peer, _how) => {
                if contacts.part(*peer) {
                    return;
                }
            }
        }
        self.inside.deliver(event).await;
    }
}
