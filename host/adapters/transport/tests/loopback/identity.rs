//! Only members can connect, and each only under its own identity.

use std::sync::Arc;

use futures::StreamExt;
use libp2p::swarm::dial_opts::DialOpts;
use libp2p::swarm::{NetworkBehaviour, SwarmEvent};
use libp2p::{Multiaddr, Swarm, SwarmBuilder, identify, noise, tcp, yamux};
use quorate_transport::{PeerState, StartError, peer_id_of};
use quorate_types::{Lane, NodeId};
use tokio::time::timeout;

use crate::fixture::{Cluster, Node, TIMEOUT, key, pair};

#[derive(NetworkBehaviour)]
struct IdentifyOnly {
    identify: identify::Behaviour,
}

/// A peer with the right protocols and an unknown key.
fn unknown_peer() -> Swarm<IdentifyOnly> {
    SwarmBuilder::with_new_identity()
        .with_tokio()
        .with_tcp(tcp::Config::new(), noise::Config::new, yamux::Config::default)
        .unwrap()
        .with_behaviour(|key| IdentifyOnly {
            identify: identify::Behaviour::new(identify::Config::new(
                "/quorate/1".to_owned(),
                key.public(),
            )),
        })
        .unwrap()
        .build()
}

#[tokio::test]
async fn unknown_peer_is_disconnected_without_a_stream() {
    let cluster = Cluster::of(2);
    let (one, mut two) = pair(&cluster).await;
    let mut unknown_peer = unknown_peer();
    let address = Multiaddr::from(cluster.address(1).ip())
        .with(libp2p::multiaddr::Protocol::Tcp(cluster.address(1).port()));
    unknown_peer.dial(DialOpts::unknown_peer_id().address(address).build()).unwrap();
    let cut_off = async {
        loop {
            match unknown_peer.select_next_some().await {
                SwarmEvent::ConnectionClosed { num_established: 0, .. }
                | SwarmEvent::OutgoingConnectionError { .. } => return,
                SwarmEvent::Behaviour(IdentifyOnlyEvent::Identify(
                    identify::Event::Received { .. } | identify::Event::Sent { .. },
                )) => panic!("an unknown peer got a stream"),
                _ => {}
            }
        }
    };
    timeout(TIMEOUT, cut_off).await.expect("the unknown peer is disconnected");

    one.send(2, Lane::Call, "still here").unwrap();
    assert_eq!(two.frame().await, (NodeId(1), Lane::Call, "still here".into()));
    assert_eq!(one.transport.counts().unknown_peers_refused, 1);
    assert_eq!(one.transport.peers().len(), 1, "only members are listed");
}

#[tokio::test]
async fn wrong_key_at_member_address_is_rejected() {
    let cluster = Cluster::of(2);
    let mut one = cluster.start(1);
    // The impostor uses n2's address and node id, but not n2's key.
    let mut options = cluster.options(2);
    options.key = key(9);
    options.peers.remove(&NodeId(2));
    let impostor = Node::start(options).unwrap();
    one.wait_for_status(|peers| {
        let problem = peers[&NodeId(2)].problem.as_deref().unwrap_or("");
        problem.contains(&peer_id_of(&key(9))) && problem.contains("list of members")
    })
    .await;
    assert!(one.transport.counts().wrong_identity > 0);
    assert_eq!(one.transport.peers()[&NodeId(2)].state, PeerState::Connecting);
    impostor.transport.shutdown().await;

    let mut two = cluster.start(2);
    one.up(2).await;
    two.up(1).await;
}

#[tokio::test]
async fn invalid_options_return_specific_errors() {
    let cluster = Cluster::of(2);
    let _one = cluster.start(1);
    let taken = Node::start(cluster.options(1)).err().unwrap();
    assert!(matches!(taken, StartError::PortTaken { .. }));
    assert!(taken.to_string().contains(&cluster.address(1).to_string()), "{taken}");

    let mut options = cluster.options(2);
    options.listen = "192.0.2.1:7000".parse().unwrap();
    let unassigned = Node::start(options).err().unwrap();
    assert!(matches!(unassigned, StartError::Listen { .. }), "{unassigned}");

    let mut options = cluster.options(2);
    options.key = key(3);
    let foreign = Node::start(options).err().unwrap();
    assert!(matches!(foreign, StartError::NotOurKey { .. }), "{foreign}");
}

#[tokio::test]
async fn port_zero_selects_a_free_port() {
    let mut options = Cluster::of(1).options(1);
    options.listen.set_port(0);
    let node = Node::start(options).unwrap();
    assert_ne!(node.transport.local_addr().port(), 0);
    assert_eq!(node.transport.peer_id(), peer_id_of(&key(1)));
}

#[tokio::test]
async fn send_to_unknown_or_stopped_node_fails() {
    let cluster = Arc::new(Cluster::of(2));
    let one = cluster.start(1);
    let refused = one.send(7, Lane::Call, "hello");
    assert_eq!(refused, Err(quorate_types::SendError::Unconnected));
    let refused = one.send(2, Lane::Call, "hello");
    assert_eq!(refused, Err(quorate_types::SendError::Unconnected), "n2 does not run");
}
