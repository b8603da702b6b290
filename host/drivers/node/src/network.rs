//! Connects the runtime to the libp2p transport.

use std::collections::BTreeMap;

use quorate_crank::boot::{Network, NoteFormers};
use quorate_crank::{Contact, Dial};
use quorate_transport::{PeerAddress, StartError, Transport, TransportOptions};
use quorate_types::{Inbox, NodeId};

use crate::config::NodeConfig;

/// Opens transports to the configured members, using the node's key.
pub(crate) struct Peers<'a> {
    pub(crate) config: &'a NodeConfig,
    pub(crate) key: &'a [u8; 32],
}

impl Peers<'_> {
    fn addresses(&self) -> impl Iterator<Item = (NodeId, PeerAddress)> {
        self.config.members.iter().map(|member| {
            let peer = PeerAddress { peer_id: member.peer.clone(), address: member.address };
            (NodeId(member.id), peer)
        })
    }
}

impl Network for Peers<'_> {
    type Wire = Transport;
    type Error = StartError;

    fn file(&self) -> BTreeMap<NodeId, Contact> {
        let contact =
            |peer: PeerAddress| Contact { peer: peer.peer_id, address: peer.address.to_string() };
        self.addresses().map(|(node, peer)| (node, contact(peer))).collect()
    }

    async fn connect(
        &self,
        inbox: impl Inbox,
        note: NoteFormers,
    ) -> Result<(Transport, Dial), StartError> {
        let (own, peers) = (&self.config.node, self.addresses().collect());
        let options = TransportOptions::new(*self.key, self.config.id(), own.listen, peers);
        let transport = Transport::start_here(options, inbox).await?;
        let formers = crate::disaster_recovery::formers(&own.data_dir);
        Ok((transport.clone(), dial(transport, formers, note)))
    }

    async fn disconnect(&self, transport: Transport) {
        transport.shutdown().await;
    }
}

/// Returns the callback that passes member lists to the transport. Former members may connect too,
/// but only to be rejected by admission, which learns of them through `note`.
fn dial(transport: Transport, formers: BTreeMap<NodeId, PeerAddress>, note: NoteFormers) -> Dial {
    Box::new(move |list| {
        let mut peers = BTreeMap::new();
        for (node, Contact { peer: peer_id, address }) in list {
            match address.parse() {
                Ok(address) => {
                    peers.insert(node, PeerAddress { peer_id, address });
                }
                Err(error) => {
                    tracing::warn!(%node, %error, "cannot dial a member: invalid address")
                }
            }
        }
        let is_new = |(node, former): &(&NodeId, &PeerAddress)| {
            let is_back = peers.values().any(|peer| peer.peer_id == former.peer_id);
            !is_back && !peers.contains_key(node)
        };
        let away: BTreeMap<NodeId, PeerAddress> =
            formers.iter().filter(is_new).map(|(node, former)| (*node, former.clone())).collect();
        note(away.keys().copied().collect());
        peers.extend(away);
        transport.set_peers(peers);
    })
}
