//! Finding members by name, by the config file and among seeds, and the join protocol.

use std::net::SocketAddr;

use quorate_transport::{JoinConnection, peer_id_of};
use quorate_types::{Lane, NodeId};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::fixture::{Cluster, Node, key, pair};

/// The list with every address changed to a port on which nothing listens.
fn outdated(cluster: &Cluster) -> Cluster {
    let mut peers = cluster.peers.clone();
    peers.values_mut().for_each(|peer| peer.address = peer.address.with_port(7_498));
    Cluster { peers }
}

#[tokio::test]
async fn member_is_dialled_by_name() {
    let cluster = outdated(&Cluster::of(2));
    let mut options = cluster.options(2);
    options.listen = "127.0.0.1:0".parse().unwrap();
    let two = Node::start(options).unwrap();
    let mut options = cluster.options(1);
    options.listen.set_port(0);
    let name = format!("localhost:{}", two.transport.local_addr().port());
    options.peers.get_mut(&NodeId(2)).unwrap().address = name.parse().unwrap();
    Node::start(options).unwrap().up(2).await;
}

#[tokio::test]
async fn configured_address_outlives_an_outdated_list() {
    let cluster = Cluster::of(2);
    let mut one = cluster.start(1);
    let stored = outdated(&cluster).peers;
    one.transport.set_peers(stored.clone());
    one.wait_for_status(|peers| peers.get(&NodeId(2)).is_some_and(|it| it.address.port() == 7_498))
        .await;
    let mut options = cluster.options(2);
    options.peers = stored;
    let _two = Node::start(options).unwrap();
    one.up(2).await;
}

#[tokio::test]
async fn seeds_reconnect_members_without_disturbing_or_admitting_others() {
    let cluster = Cluster::of(4);
    let seeds: Vec<_> = cluster.peers.values().map(|peer| peer.address.clone()).collect();
    let start = |node, members: &[u64]| {
        let mut options = cluster.options(node);
        options.peers = outdated(&cluster).peers;
        options.peers.retain(|id, _peer| members.contains(&id.0));
        options.seeds = seeds.clone();
        Node::start(options).unwrap()
    };
    let (mut one, mut two) = (start(1, &[1, 2, 3]), start(2, &[1, 2, 3]));
    one.up(2).await;
    two.up(1).await;
    // Both go on looking for n3 at every seed, where n4 answers without being a member.
    let _four = start(4, &[1, 4]);
    one.wait_for_status(|_peers| {
        let counts = one.transport.counts();
        counts.dials_failed > 3 && counts.unknown_peers_refused > 0
    })
    .await;
    two.send(1, Lane::Call, "still here").unwrap();
    assert_eq!(one.frame().await, (NodeId(2), Lane::Call, "still here".into()));
    assert_eq!(one.transport.counts().connections, 1);
    let _three = start(3, &[1, 2, 3]);
    one.up(3).await;
}

async fn ask(address: SocketAddr, request: &[u8]) -> std::io::Result<Option<Vec<u8>>> {
    let connection = JoinConnection::open(&key(9), address).await?;
    assert_eq!(connection.peer_id(), peer_id_of(&key(1)));
    connection.exchange(request).await
}

#[tokio::test]
async fn unknown_peer_gets_one_bounded_exchange() {
    let cluster = Cluster::of(2);
    let (mut one, _two) = pair(&cluster).await;
    let address = cluster.address(1);
    assert_eq!(ask(address, b"early").await.unwrap(), None, "the node is still starting");
    let mut requests = one.transport.join_requests();
    assert!(ask(address, &[0; 3_000]).await.is_err(), "the request is too large");
    let serve = async {
        let request = requests.recv().await.unwrap();
        assert_eq!((request.peer, &request.body[..]), (peer_id_of(&key(9)), &b"hello"[..]));
        request.response.send(b"welcome".to_vec()).unwrap();
    };
    let (response, ()) = tokio::join!(ask(address, b"hello"), serve);
    assert_eq!(response.unwrap().unwrap(), b"welcome");

    let mut silent = tokio::net::TcpStream::connect(address).await.unwrap();
    silent.write_all(b"J").await.unwrap();
    assert_eq!(silent.read(&mut [0]).await.unwrap_or(0), 0, "a stalled handshake is closed");
    assert!(one.events.try_recv().is_err(), "the node's inbox saw none of this");
}
