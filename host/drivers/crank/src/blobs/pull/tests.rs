//! Tests of transfers from peers that stall, reconnect or send wrong data.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use openraft_rt_sim::SimRuntime;
use quorate_storage::{Blobs, MemoryDisk};
use quorate_types::limits::BLOB_CHUNK_BYTES;
use quorate_types::{Lane, SendError, cbor};

use super::super::server::SERVED_MAX;
use super::*;

type Exchange = BlobExchange<SimRuntime, MemoryDisk, End>;

/// State shared by all endpoints.
#[derive(Default)]
struct Between {
    nodes: BTreeMap<NodeId, Exchange>,
    /// Chunks that each node may still send; unlimited if absent.
    left: BTreeMap<NodeId, u32>,
    parts: BTreeMap<NodeId, u32>,
}

#[derive(Clone)]
struct End {
    node: NodeId,
    between: Arc<Mutex<Between>>,
}

impl Wire for End {
    fn send(&self, to: NodeId, _lane: Lane, frame: Bytes) -> Result<(), SendError> {
        let mut between = self.between.lock().expect("no test has failed");
        let (_version, decoded) = cbor::decode::<(u16, Frame)>(&frame, 1 << 20).expect("a frame");
        if matches!(decoded, Frame::Part { .. }) {
            if let Some(left) = between.left.get_mut(&self.node) {
                let Some(fewer) = left.checked_sub(1) else { return Ok(()) };
                *left = fewer;
            }
            *between.parts.entry(self.node).or_default() += 1;
        }
        let (from, receiver) = (self.node, between.nodes.get(&to).cloned());
        drop(SimRuntime::spawn(async move {
            if let Some(receiver) = receiver {
                receiver.deliver(from, &frame);
            }
        }));
        Ok(())
    }
}

const READER: NodeId = NodeId(1);

/// The reader and two peers.
struct House(Arc<Mutex<Between>>);

impl House {
    async fn new() -> Self {
        let between: Arc<Mutex<Between>> = Arc::default();
        for node in [1, 2, 3].map(NodeId) {
            let store = Blobs::open(MemoryDisk::new()).await.expect("opens");
            let end = End { node, between: Arc::clone(&between) };
            let exchange = Exchange::new(node, 3, store, end);
            between.lock().expect("held by nobody").nodes.insert(node, exchange);
        }
        let house = Self(between);
        for peer in [2, 3].map(NodeId) {
            house.node(READER).peer_up(peer);
        }
        house
    }

    fn node(&self, node: NodeId) -> Exchange {
        self.0.lock().expect("held by nobody").nodes[&node].clone()
    }

    async fn keep(&self, nodes: &[NodeId], content: &Bytes) -> Digest {
        let digest = Digest::of(content);
        for node in nodes {
            self.node(*node).keep(digest, content.clone()).await.expect("kept");
        }
        digest
    }

    fn silence(&self, node: NodeId, after_parts: u32) {
        self.0.lock().expect("held by nobody").left.insert(node, after_parts);
    }

    fn parts(&self, node: NodeId) -> u32 {
        self.0.lock().expect("held by nobody").parts.get(&node).copied().unwrap_or(0)
    }
}

/// Returns sixteen distinct chunks.
fn content() -> Bytes {
    let chunk = |number: u8| vec![number; BLOB_CHUNK_BYTES];
    (0..16).flat_map(chunk).collect::<Vec<u8>>().into()
}

fn run(scenario: impl AsyncFnOnce(House)) {
    SimRuntime::with_seed(4).block_on(async { scenario(House::new().await).await });
}

#[test]
fn another_peer_goes_on_where_one_falls_silent_and_nothing_is_sent_twice() {
    run(async |house| {
        let content = content();
        let peers = house.node(READER).peers_for(Digest::of(&content));
        let digest = house.keep(&peers, &content).await;
        house.silence(peers[0], 10);
        assert_eq!(house.node(READER).get(digest).await, Ok(content));
        assert_eq!([house.parts(peers[0]), house.parts(peers[1])], [10, 6]);
    });
}

#[test]
fn a_peer_whose_connection_was_lost_goes_on_when_it_is_back() {
    run(async |house| {
        let (content, peer) = (content(), NodeId(2));
        let digest = house.keep(&[peer], &content).await;
        house.silence(peer, 10);
        let reader = house.node(READER);
        let reads = SimRuntime::spawn(async move { reader.get(digest).await });
        while house.parts(peer) < 10 {
            SimRuntime::sleep(Duration::from_millis(1)).await;
        }
        house.node(READER).peer_gone(peer);
        SimRuntime::sleep(Duration::from_millis(500)).await;
        house.silence(peer, 6);
        house.node(READER).peer_up(peer);
        assert_eq!(reads.await.expect("it ran"), Ok(content));
    });
}

#[test]
fn what_another_peer_sent_wrongly_is_asked_for_again() {
    run(async |house| {
        let content = content();
        let digest = Digest::of(&content);
        let peers = house.node(READER).peers_for(digest);
        house.keep(&peers[1..], &content).await;
        // The first peer's chunks, as read from a corrupt disk.
        let mut begun = BytesMut::from(&vec![9; 3 * BLOB_CHUNK_BYTES][..]);
        let pulled = house.node(READER).pull(peers[1], digest, &mut begun).await;
        assert!(matches!(pulled, Pulled::Whole(whole) if whole == content));
        assert_eq!(house.parts(peers[1]), 13 + 16);
    });
}

#[test]
fn only_what_every_peer_says_it_does_not_have_is_not_to_be_found() {
    run(async |house| {
        let digest = Digest::of(b"nowhere");
        let refused = house.node(READER).get(digest).await;
        assert!(matches!(refused, Err(Refusal::NotFound(_))), "{refused:?}");
        let digest = house.keep(&[NodeId(3)], &content()).await;
        house.silence(NodeId(3), 5);
        let refused = house.node(READER).get(digest).await;
        let Err(Refusal::Unavailable(why)) = refused else { panic!("{refused:?}") };
        assert!(why.contains("no answer from n3") || why.contains("no answer from 3"), "{why}");
    });
}

#[test]
fn a_node_that_reaches_its_peers_one_by_one_waits_for_those_that_may_have_it() {
    run(async |house| {
        let content = content();
        let digest = house.keep(&[NodeId(3)], &content).await;
        let reader = house.node(READER);
        reader.set_members(4);
        reader.peer_gone(NodeId(3));
        let refused = reader.get(digest).await;
        assert!(matches!(refused, Err(Refusal::Unavailable(_))), "{refused:?}");
        let reads = SimRuntime::spawn(async move { reader.get(digest).await });
        SimRuntime::sleep(Duration::from_millis(100)).await;
        house.node(READER).peer_up(NodeId(3));
        assert_eq!(reads.await.expect("it ran"), Ok(content));
        let nowhere = house.node(READER).get(Digest::of(b"nowhere")).await;
        assert!(
            matches!(nowhere, Err(Refusal::NotFound(_))),
            "one unreachable node cannot hold both copies"
        );
    });
}

#[test]
fn more_reads_than_are_served_at_once_wait_for_their_turn() {
    run(async |house| {
        let peer = NodeId(2);
        let readers: Vec<_> =
            (0..3 * SERVED_MAX).map(|number| Bytes::from(format!("blob {number}"))).collect();
        for content in &readers {
            house.keep(&[peer], content).await;
        }
        let reads: Vec<_> = readers
            .iter()
            .map(|content| {
                let (reader, digest) = (house.node(READER), Digest::of(content));
                SimRuntime::spawn(async move { reader.get(digest).await })
            })
            .collect();
        for (read, content) in reads.into_iter().zip(readers) {
            assert_eq!(read.await.expect("it ran"), Ok(content));
        }
        assert_eq!(house.node(peer).lock().serving, 0);
    });
}
