//! Connects the runtime to the libp2p transport.

use std::collections::BTreeMap;

use quorate_runtime::boot::{Connector, OnFormerMembers};
use quorate_runtime::{Contact, Dial};
use quorate_transport::{PeerAddress, StartError, Transport, TransportOptions};
use quorate_types::{Inbox, NodeId};

use crate::config::NodeConfig;

/// Opens transports to the configured members, using the node's key.
pub(crate) struct TransportConnector<'a> {
    pub(crate) config: &'a NodeConfig,
    pub(crate) key: &'a [u8; 32],
}

impl TransportConnector<'_> {
    fn addresses(&self) -> impl Iterator<Item = (NodeId, PeerAddress)> {
        self.config.members.iter().map(|member| {
            let peer = PeerAddress { peer_id: member.peer.clone(), address: member.address };
            (NodeId(member.id), peer)
        })
    }
}

impl Connector for TransportConnector<'_> {
    type Network = Transport;
    type Error = StartError;

    fn configured_members(&self) -> BTreeMap<NodeId, Contact> {
        let contact =
            |peer: PeerAddress| Contact { peer: peer.peer_id, address: peer.address.to_string() };
        self.addresses().map(|(node, peer)| (node, contact(peer))).collect()
    }

    async fn connect(
        &self,
        inbox: impl Inbox,
        on_former_members: OnFormerMembers,
    ) -> Result<(Transport, Dial), StartError> {
        let (own, peers) = (&self.config.node, self.addresses().collect());
        let options = TransportOptions::new(*self.key, self.config.id(), own.listen, peers);
        let transport = Transport::start_on_current_runtime(options, inbox).await?;
        let former_members = crate::disaster_recovery::former_members(&own.data_dir);
        Ok((transport.clone(), dial(transport, former_members, on_former_members)))
    }

    async fn disconnect(&self, transport: Transport) {
        transport.shutdown().await;
    }
}

/// Returns the callback that passes member lists to the transport. Former members may connect too,
/// but only to be rejected by admission, which learns of them through `on_former_members`.
fn dial(
    transport: Transport,
    former_members: BTreeMap<NodeId, PeerAddress>,
    on_former_members: OnFormerMembers,
) -> Dial {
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
        let away = former_members.iter().filter(is_new);
        let away: BTreeMap<_, _> = away.map(|(node, former)| (*node, former.clone())).collect();
        on_former_members(away.keys().copied().collect());
        peers.extend(away);
        transport.set_peers(peers);
    })
}
