//! The member list that decides which peers may connect: validated at startup, replaceable later.

use std::collections::{BTreeMap, VecDeque};

use libp2p::PeerId;
use libp2p::identity::{Keypair, PublicKey};
use parking_lot::{Mutex, MutexGuard};
use quorate_types::NodeId;
use quorate_types::address::Address;

use crate::options::{PeerAddress, StartError, TransportOptions};

/// Removed peers that are remembered: one whole cluster. Beyond this, the oldest is forgotten.
const FORMER_MAX: usize = 256;

#[expect(clippy::expect_used, reason = "every 32 bytes are an ed25519 seed")]
pub(crate) fn keypair_of(seed: &[u8; 32]) -> Keypair {
    let mut seed = *seed;
    Keypair::ed25519_from_bytes(&mut seed).expect("32 bytes are a seed")
}

/// The peer id of the node whose ed25519 key has this seed.
pub fn peer_id_of(seed: &[u8; 32]) -> String {
    keypair_of(seed).public().to_peer_id().to_string()
}

/// Parses a peer id and requires an ed25519 key in it. Many short strings parse as peer ids, so
/// without this check a truncated id would only show as a peer that never connects.
fn ed25519_peer(text: &str) -> Result<PeerId, String> {
    let peer: PeerId = text.parse().map_err(|error| format!("{error}"))?;
    let key = PublicKey::try_decode_protobuf(peer.as_ref().digest())
        .map_err(|error| format!("no public key: {error}"))?;
    key.try_into_ed25519().map_err(|error| format!("not an ed25519 key: {error}"))?;
    Ok(peer)
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Member {
    pub(crate) node: NodeId,
    pub(crate) peer: PeerId,
    pub(crate) address: Address,
}

/// All other nodes, indexed by node id and by peer id, which correspond one to one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Table {
    by_node: BTreeMap<NodeId, Member>,
    by_peer: BTreeMap<PeerId, NodeId>,
}

impl Table {
    /// Builds a table from `listed`, and calls `bad` for each invalid entry.
    fn read(
        own: (NodeId, PeerId),
        listed: &BTreeMap<NodeId, PeerAddress>,
        mut bad: impl FnMut(StartError) -> Result<(), StartError>,
    ) -> Result<Self, StartError> {
        let (own, own_peer) = own;
        let mut table = Self::default();
        table.by_peer.insert(own_peer, own);
        for (&node, PeerAddress { peer_id, address }) in listed {
            let peer = match ed25519_peer(peer_id) {
                Ok(peer) => peer,
                Err(reason) => {
                    bad(StartError::BadPeerId { node, text: peer_id.clone(), reason })?;
                    continue;
                }
            };
            if node == own {
                if peer != own_peer {
                    let (listed, own) = (peer.to_string(), own_peer.to_string());
                    bad(StartError::NotOurKey { node, listed, own })?;
                }
                continue;
            }
            if let Some(&first) = table.by_peer.get(&peer) {
                let peer_id = peer.to_string();
                bad(StartError::SharedPeerId { first, second: node, peer_id })?;
                continue;
            }
            table.by_peer.insert(peer, node);
            table.by_node.insert(node, Member { node, peer, address: address.clone() });
        }
        table.by_peer.remove(&own_peer);
        Ok(table)
    }

    pub(crate) fn get(&self, node: NodeId) -> Option<Member> {
        self.by_node.get(&node).cloned()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Member> {
        self.by_node.values()
    }
}

/// The current member list, read and replaced on the transport's thread.
#[derive(Debug)]
pub(crate) struct Members {
    own: NodeId,
    own_peer: PeerId,
    table: Mutex<Table>,
    /// The peers that have left the list, the latest first.
    former: Mutex<VecDeque<PeerId>>,
}

impl Members {
    pub(crate) fn from_options(options: &TransportOptions) -> Result<Self, StartError> {
        let own_peer = keypair_of(&options.key).public().to_peer_id();
        let table = Table::read((options.node, own_peer), &options.peers, Err)?;
        Ok(Self { own: options.node, own_peer, table: Mutex::new(table), former: Mutex::default() })
    }

    /// Builds the table for an updated list. Invalid entries are skipped, because the list is
    /// already committed and its other members must stay connected.
    pub(crate) fn read(&self, listed: &BTreeMap<NodeId, PeerAddress>) -> Table {
        let leave_out = |error: StartError| {
            tracing::warn!(%error, "skipping an invalid member entry");
            Ok(())
        };
        Table::read((self.own, self.own_peer), listed, leave_out).unwrap_or_default()
    }

    pub(crate) fn replace(&self, table: Table) {
        let (mut current, mut former) = (self.table(), self.former.lock());
        let left = current.by_peer.keys().filter(|peer| !table.by_peer.contains_key(peer));
        left.for_each(|peer| former.push_front(*peer));
        former.truncate(FORMER_MAX);
        *current = table;
    }

    /// Whether the peer was a member earlier in the life of this process.
    pub(crate) fn was_listed(&self, peer: &PeerId) -> bool {
        self.former.lock().contains(peer)
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        self.table.lock()
    }

    /// Whether this node, rather than `node`, chooses among duplicate connections.
    pub(crate) fn decides(&self, node: NodeId) -> bool {
        self.own < node
    }

    pub(crate) fn now(&self) -> Table {
        self.table().clone()
    }

    pub(crate) fn get(&self, node: NodeId) -> Option<Member> {
        self.table().get(node)
    }

    pub(crate) fn node_of(&self, peer: &PeerId) -> Option<NodeId> {
        self.table().by_peer.get(peer).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(peers: &[(u64, String)]) -> TransportOptions {
        let address = std::net::SocketAddr::from(([127, 0, 0, 1], 7000));
        let entry = |id: &String| PeerAddress { peer_id: id.clone(), address: address.into() };
        let peers = peers.iter().map(|(node, id)| (NodeId(*node), entry(id))).collect();
        TransportOptions::new([1; 32], NodeId(1), address, peers)
    }

    #[test]
    fn own_entry_is_not_a_peer() {
        let listed = [(1, peer_id_of(&[1; 32])), (2, peer_id_of(&[2; 32]))];
        let members = Members::from_options(&options(&listed)).unwrap();
        let nodes: Vec<NodeId> = members.now().iter().map(|member| member.node).collect();
        assert_eq!(nodes, [NodeId(2)]);
        assert_eq!(members.node_of(&keypair_of(&[1; 32]).public().to_peer_id()), None);
        assert_eq!(members.node_of(&keypair_of(&[2; 32]).public().to_peer_id()), Some(NodeId(2)));
    }

    #[test]
    fn updated_list_skips_invalid_entries() {
        let members = Members::from_options(&options(&[(2, peer_id_of(&[2; 32]))])).unwrap();
        let later = [
            (3, peer_id_of(&[3; 32])),
            (4, "12D3KooBogus".to_owned()),
            (5, peer_id_of(&[3; 32])),
            (6, peer_id_of(&[1; 32])),
        ];
        members.replace(members.read(&options(&later).peers));
        let nodes: Vec<NodeId> = members.now().iter().map(|member| member.node).collect();
        assert_eq!(nodes, [NodeId(3)]);
        assert_eq!(members.node_of(&keypair_of(&[2; 32]).public().to_peer_id()), None);
    }

    #[test]
    fn invalid_lists_return_specific_errors() {
        let error_text = |listed: &[(u64, String)]| {
            Members::from_options(&options(listed)).unwrap_err().to_string()
        };
        let text = error_text(&[(2, "12D3KooBogus".to_owned())]);
        assert!(text.contains("n2") && text.contains("12D3KooBogus"), "{text}");
        let text = error_text(&[(1, peer_id_of(&[9; 32]))]);
        assert!(text.contains(&peer_id_of(&[1; 32])) && text.contains("own key"), "{text}");
        let text = error_text(&[(2, peer_id_of(&[2; 32])), (3, peer_id_of(&[2; 32]))]);
        assert!(text.contains("n2 and n3"), "{text}");
        let text = error_text(&[(2, peer_id_of(&[1; 32]))]);
        assert!(text.contains("n1 and n2"), "{text}");
    }
}
