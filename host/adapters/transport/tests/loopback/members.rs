//! The list of peers may change while transports run.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Instant;

use quorate_transport::{PeerAddress, PeerState};
use quorate_types::{DisconnectReason, Lane, NodeId, SendError};

use crate::fixture::{Cluster, Node, TIMEOUT, pair};

fn listed(cluster: &Cluster, nodes: &[u64]) -> BTreeMap<NodeId, PeerAddress> {
    let nodes = nodes.iter().map(|node| NodeId(*node));
    nodes.map(|node| (node, cluster.peers[&node].clone())).collect()
}

/// Three nodes of which the third is not on the others' list.
async fn two_and_a_newcomer() -> (Cluster, Node, Node, Node) {
    let cluster = Cluster::of(3);
    let start = |node: u64, known: &[u64]| {
        let mut options = cluster.options(node);
        options.peers = listed(&cluster, known);
        Node::start(options).unwrap()
    };
    let (mut one, mut two) = (start(1, &[1, 2]), start(2, &[1, 2]));
    one.up(2).await;
    two.up(1).await;
    let third = start(3, &[1, 2, 3]);
    (cluster, one, two, third)
}

#[tokio::test]
async fn added_peer_connects_and_removed_peer_disconnects() {
    let (cluster, mut one, mut two, mut third) = two_and_a_newcomer().await;
    third.wait_for_status(|peers| peers[&NodeId(1)].problem.is_some()).await;
    assert_eq!(one.send(3, Lane::Call, "early"), Err(SendError::Unconnected));
    for node in [&one, &two] {
        node.transport.set_peers(listed(&cluster, &[1, 2, 3]));
    }
    one.up(3).await;
    two.up(3).await;
    let mut up = [third.next().await, third.next().await].map(|event| format!("{event:?}"));
    up.sort_unstable();
    assert_eq!(up, ["PeerUp(NodeId(1))", "PeerUp(NodeId(2))"]);
    one.send(3, Lane::Call, "welcome").unwrap();
    assert_eq!(third.frame().await, (NodeId(1), Lane::Call, "welcome".into()));

    let before = one.transport.counts().unknown_peers_refused;
    let since = Instant::now();
    one.transport.set_peers(listed(&cluster, &[1, 2]));
    assert_eq!(one.gone(3).await, DisconnectReason::Closed);
    assert_eq!(third.gone(1).await, DisconnectReason::Closed);
    if std::env::var_os("QUORATE_SOAK_TIMING").is_some() {
        assert!(since.elapsed() < TIMEOUT / 10, "{:?}", since.elapsed());
    }
    assert_eq!(one.send(3, Lane::Call, "late"), Err(SendError::Unconnected));
    assert!(!one.transport.peers().contains_key(&NodeId(3)));
    // The removed node keeps dialling and is rejected, while the others keep working.
    third.wait_for_status(|peers| peers[&NodeId(1)].problem.is_some()).await;
    while one.transport.counts().unknown_peers_refused == before {
        one.send(2, Lane::Gossip, "still here").unwrap();
        assert_eq!(two.frame().await.1, Lane::Gossip);
    }
    two.send(3, Lane::Call, "and so are we").unwrap();
    assert_eq!(third.frame().await.0, NodeId(2));

    one.transport.set_peers(listed(&cluster, &[1, 2, 3]));
    one.up(3).await;
}

#[tokio::test]
async fn moved_member_is_redialled_at_new_address() {
    let cluster = Cluster::of(2);
    let (mut one, two) = pair(&cluster).await;
    two.transport.shutdown().await;
    assert_eq!(one.gone(2).await, DisconnectReason::Closed);
    let moved = SocketAddr::new(cluster.address(2).ip(), 7_499);
    let mut peers = cluster.peers.clone();
    peers.get_mut(&NodeId(2)).unwrap().address = moved.into();
    let mut options = cluster.options(2);
    // The moved node does not dial, so its peer must find it.
    (options.listen, options.peers) = (moved, peers.clone());
    options.redial_first = TIMEOUT;
    let mut two = Node::start(options).unwrap();
    one.transport.set_peers(peers.clone());
    loop {
        match one.next().await {
            quorate_types::NetworkEvent::PeerUp(NodeId(2)) => break,
            // The probe of the old address reports the peer as dead.
            quorate_types::NetworkEvent::PeerDown(..) => {}
            other => panic!("{other:?}"),
        }
    }
    two.up(1).await;
    assert_eq!(one.transport.peers()[&NodeId(2)].address, moved.into());
    assert_eq!(one.transport.peers()[&NodeId(2)].state, PeerState::Up);
    // The same list again changes nothing.
    one.transport.set_peers(peers);
    one.send(2, Lane::Call, "there you are").unwrap();
    assert_eq!(two.frame().await, (NodeId(1), Lane::Call, "there you are".into()));
}
