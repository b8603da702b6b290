//! Peers die, leave, fall silent and come back.

use quorate_transport::PeerState;
use quorate_types::{DisconnectReason, Lane, NodeId, SendError};

use crate::fixture::{Cluster, Node, TIMEOUT, pair};
use crate::proxy::{Mode, Proxy};

/// Waits until `dead` is reported dead. Dropping a node's handle acts like killing its process.
async fn expect_death(survivor: &mut Node, dead: u64) {
    loop {
        match survivor.gone(dead).await {
            DisconnectReason::Refused => return,
            // Its listener may outlive the connection by more than the settling time on a busy machine.
            DisconnectReason::Closed => {}
            DisconnectReason::Timeout => panic!("a dead process on this machine refuses at once"),
        }
    }
}

#[tokio::test]
async fn dead_peer_is_reported_and_reconnects_after_restart() {
    for dead in [1, 2] {
        let cluster = Cluster::of(2);
        let survivor = 3 - dead;
        let (mut node, peer) = {
            let (one, two) = pair(&cluster).await;
            if dead == 1 { (two, one) } else { (one, two) }
        };
        drop(peer);
        expect_death(&mut node, dead).await;
        assert_eq!(node.send(dead, Lane::Vote, "anyone?"), Err(SendError::Unconnected));
        assert_eq!(
            node.transport.peers()[&NodeId(dead)].state,
            PeerState::Gone(DisconnectReason::Refused)
        );

        let mut restarted = cluster.start(dead);
        node.up(dead).await;
        restarted.up(survivor).await;
        node.send(dead, Lane::Vote, "welcome").unwrap();
        assert_eq!(restarted.frame().await, (NodeId(survivor), Lane::Vote, "welcome".into()));
        let refused = node.transport.counts().lane(Lane::Vote).refused_unconnected;
        assert_eq!(refused, 1);
    }
}

#[tokio::test]
async fn shutdown_flushes_frames_and_reports_closed_then_refused() {
    let cluster = Cluster::of(2);
    let (one, mut two) = pair(&cluster).await;
    for sequence in 0..1_000_u32 {
        one.send(2, Lane::Call, sequence.to_be_bytes().to_vec()).unwrap();
    }
    one.transport.shutdown().await;
    assert_eq!(one.send(2, Lane::Call, "late"), Err(SendError::Unconnected));
    for sequence in 0..1_000_u32 {
        assert_eq!(two.frame().await.2, sequence.to_be_bytes().to_vec());
    }
    assert_eq!(two.gone(1).await, DisconnectReason::Closed);
    assert_eq!(two.gone(1).await, DisconnectReason::Refused, "its process no longer listens");
    // A second shutdown has no effect.
    one.transport.shutdown().await;
    let mut restarted = cluster.start(1);
    two.up(1).await;
    restarted.up(2).await;
}

#[tokio::test]
async fn simultaneous_shutdowns_do_not_deadlock() {
    let (one, two) = pair(&Cluster::of(2)).await;
    let left = async { tokio::join!(one.transport.shutdown(), two.transport.shutdown()) };
    tokio::time::timeout(TIMEOUT, left).await.expect("both leave");
    assert_eq!(one.send(2, Lane::Call, "late"), Err(SendError::Unconnected));
    assert_eq!(two.send(1, Lane::Call, "late"), Err(SendError::Unconnected));
    let again = std::net::TcpListener::bind(one.transport.local_addr());
    assert!(again.is_ok(), "its port is free: {again:?}");
}

/// Connects n1 to n2 through a proxy at n2's listed address.
async fn behind_proxy(cluster: &Cluster) -> (Proxy, Node, Node) {
    let mut far = cluster.fast_ping_options(2);
    far.listen.set_port(7999);
    let proxy = Proxy::start(cluster.address(2), far.listen).await;
    // n2 has no working address for n1, so every connection passes through the proxy.
    let nowhere = std::net::SocketAddr::from((cluster.address(1).ip(), 7998));
    far.peers.get_mut(&NodeId(1)).unwrap().address = nowhere.into();
    let (mut one, mut two) =
        (Node::start(cluster.fast_ping_options(1)).unwrap(), Node::start(far).unwrap());
    one.up(2).await;
    two.up(1).await;
    (proxy, one, two)
}

#[tokio::test]
async fn broken_connection_to_live_peer_is_reported_once_and_restored() {
    let cluster = Cluster::of(2);
    let (proxy, mut one, mut two) = behind_proxy(&cluster).await;
    proxy.set(Mode::Cut);
    assert_eq!(one.gone(2).await, DisconnectReason::Closed);
    // n2 probes an address without a listener.
    assert_eq!(two.gone(1).await, DisconnectReason::Refused);
    proxy.set(Mode::Pass);
    one.up(2).await;
    two.up(1).await;
    two.send(1, Lane::Gossip, "back").unwrap();
    assert_eq!(one.frame().await, (NodeId(2), Lane::Gossip, "back".into()));
}

#[tokio::test]
async fn unresponsive_peer_fails_pings() {
    let cluster = Cluster::of(2);
    let (proxy, mut one, mut two) = behind_proxy(&cluster).await;
    proxy.set(Mode::Silent);
    assert_eq!(
        one.gone(2).await,
        DisconnectReason::Timeout,
        "its address answers, its process does not"
    );
    assert_eq!(one.transport.counts().pings_failed, 1);
    assert_eq!(two.gone(1).await, DisconnectReason::Refused);
    proxy.set(Mode::Pass);
    one.up(2).await;
    two.up(1).await;
}

#[tokio::test]
async fn unresponsive_peer_is_reported_again_when_dead() {
    let cluster = Cluster::of(2);
    let (proxy, mut one, _two) = behind_proxy(&cluster).await;
    proxy.set(Mode::Silent);
    assert_eq!(one.gone(2).await, DisconnectReason::Timeout);
    drop(proxy);
    assert_eq!(one.gone(2).await, DisconnectReason::Refused);
    assert_eq!(one.transport.peers()[&NodeId(2)].state, PeerState::Gone(DisconnectReason::Refused));
    // Dialling continues, and failed dials are not reported as losses.
    one.wait_for_status(|peers| {
        peers[&NodeId(2)].problem.as_deref().is_some_and(|problem| problem.contains("refused"))
    })
    .await;
    assert!(one.transport.counts().dials_failed > 0);
    assert!(one.events.try_recv().is_err());
}
