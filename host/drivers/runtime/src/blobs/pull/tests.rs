//! Tests of transfers from peers that stall, reconnect or send wrong data.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_sim_runtime::SimRuntime;
use quorate_storage::{Blobs, MemoryDisk};
use quorate_types::limits::BLOB_CHUNK_BYTES;
use quorate_types::{Lane, SendError, cbor};

use super::*;

type LinkedExchange = BlobExchange<SimRuntime, MemoryDisk, Endpoint>;

#[derive(Default)]
struct Links {
    nodes: BTreeMap<NodeId, LinkedExchange>,
    /// Chunks that each node may still send; unlimited if absent.
    left: BTreeMap<NodeId, u32>,
    parts: BTreeMap<NodeId, u32>,
    frames: usize,
    disks: BTreeMap<NodeId, MemoryDisk>,
}

#[derive(Clone)]
pub(in crate::blobs) struct Endpoint {
    node: NodeId,
    links: Arc<Mutex<Links>>,
}

impl Network for Endpoint {
    fn send(&self, to: NodeId, _lane: Lane, frame: Bytes) -> Result<(), SendError> {
        let mut links = self.links.lock();
        let (_version, decoded) = cbor::decode::<(u16, Frame)>(&frame, 1 << 20).expect("a frame");
        links.frames += 1;
        if matches!(decoded, Frame::Part { .. }) {
            if let Some(left) = links.left.get_mut(&self.node) {
                let Some(fewer) = left.checked_sub(1) else { return Ok(()) };
                *left = fewer;
            }
            *links.parts.entry(self.node).or_default() += 1;
        }
        let (from, receiver) = (self.node, links.nodes.get(&to).cloned());
        drop(SimRuntime::spawn(async move {
            if let Some(receiver) = receiver {
                receiver.deliver(from, &frame);
            }
        }));
        Ok(())
    }
}

pub(in crate::blobs) const READER: NodeId = NodeId(1);

/// The reader and two peers.
pub(in crate::blobs) struct BlobNodes(Arc<Mutex<Links>>);

impl BlobNodes {
    async fn new() -> Self {
        let links: Arc<Mutex<Links>> = Arc::default();
        for node in [1, 2, 3].map(NodeId) {
            let disk = MemoryDisk::new();
            let store = Blobs::open(disk.clone()).await.expect("opens");
            links.lock().disks.insert(node, disk);
            let end = Endpoint { node, links: Arc::clone(&links) };
            let exchange = LinkedExchange::new(node, [1, 2, 3].map(NodeId).into(), store, end);
            links.lock().nodes.insert(node, exchange);
        }
        let fixture = Self(links);
        for peer in [2, 3].map(NodeId) {
            fixture.node(READER).peer_up(peer);
        }
        fixture
    }

    pub(in crate::blobs) fn node(&self, node: NodeId) -> LinkedExchange {
        self.0.lock().nodes[&node].clone()
    }

    pub(in crate::blobs) async fn store_local(&self, nodes: &[NodeId], content: &Bytes) -> Digest {
        let blob = self.node(READER).0.store.hash(content.clone()).await.expect("within the limit");
        for node in nodes {
            self.node(*node).store_local(&blob).await.expect("stored");
        }
        blob.digest()
    }

    pub(in crate::blobs) fn frames(&self) -> usize {
        self.0.lock().frames
    }

    pub(in crate::blobs) fn disk(&self, node: NodeId) -> MemoryDisk {
        self.0.lock().disks[&node].clone()
    }

    pub(in crate::blobs) fn stall(&self, node: NodeId, after_parts: u32) {
        self.0.lock().left.insert(node, after_parts);
    }

    fn parts(&self, node: NodeId) -> u32 {
        self.0.lock().parts.get(&node).copied().unwrap_or(0)
    }
}

/// Returns sixteen distinct chunks.
pub(in crate::blobs) fn content() -> Bytes {
    let chunk = |number: u8| vec![number; BLOB_CHUNK_BYTES];
    (0..16).flat_map(chunk).collect::<Vec<u8>>().into()
}

pub(in crate::blobs) fn run(scenario: impl AsyncFnOnce(BlobNodes)) {
    SimRuntime::with_seed(4).block_on(async { scenario(BlobNodes::new().await).await });
}

#[test]
fn transfer_resumes_from_another_peer() {
    run(async |fixture| {
        let content = content();
        let peers = fixture.node(READER).peers_for(Digest::of(&content));
        let digest = fixture.store_local(&peers, &content).await;
        fixture.stall(peers[0], 10);
        assert_eq!(fixture.node(READER).get(digest).await, Ok(content));
        assert_eq!([fixture.parts(peers[0]), fixture.parts(peers[1])], [10, 6]);
    });
}

#[test]
fn transfer_resumes_after_reconnect() {
    run(async |fixture| {
        let (content, peer) = (content(), NodeId(2));
        let digest = fixture.store_local(&[peer], &content).await;
        fixture.stall(peer, 10);
        let reader = fixture.node(READER);
        let reads = SimRuntime::spawn(async move { reader.get(digest).await });
        while fixture.parts(peer) < 10 {
            SimRuntime::sleep(Duration::from_millis(1)).await;
        }
        fixture.node(READER).peer_gone(peer);
        SimRuntime::sleep(Duration::from_millis(500)).await;
        fixture.stall(peer, 6);
        fixture.node(READER).peer_up(peer);
        assert_eq!(reads.await.expect("no panic"), Ok(content));
    });
}

#[test]
fn corrupt_prefix_is_fetched_again() {
    run(async |fixture| {
        let content = content();
        let digest = Digest::of(&content);
        let peers = fixture.node(READER).peers_for(digest);
        fixture.store_local(&peers[1..], &content).await;
        // The first peer's chunks, as read from a corrupt disk.
        let mut received = BytesMut::from(&vec![9; 3 * BLOB_CHUNK_BYTES][..]);
        let pulled = fixture.node(READER).pull(peers[1], digest, &mut received).await;
        assert!(matches!(pulled, Pulled::Whole(whole) if *whole.content() == content));
        assert_eq!(fixture.parts(peers[1]), 13 + 16);
    });
}

#[test]
fn not_found_requires_answers_from_all_peers() {
    run(async |fixture| {
        let digest = Digest::of(b"nowhere");
        let refused = fixture.node(READER).get(digest).await;
        assert!(matches!(refused, Err(RequestError::NotFound(_))), "{refused:?}");
        let digest = fixture.store_local(&[NodeId(3)], &content()).await;
        fixture.stall(NodeId(3), 5);
        let refused = fixture.node(READER).get(digest).await;
        let Err(RequestError::Unavailable(reason)) = refused else { panic!("{refused:?}") };
        assert!(
            reason.contains("no answer from n3") || reason.contains("no answer from 3"),
            "{reason}"
        );
    });
}

#[test]
fn fetch_waits_for_unconnected_holders() {
    run(async |fixture| {
        let content = content();
        let digest = fixture.store_local(&[NodeId(3)], &content).await;
        let reader = fixture.node(READER);
        reader.peer_gone(NodeId(3));
        let refused = reader.get(digest).await;
        assert!(matches!(refused, Err(RequestError::Unavailable(_))), "{refused:?}");
        let asked_again = crate::blobs::now::<SimRuntime>();
        assert_eq!(reader.get(digest).await, refused);
        assert!(crate::blobs::now::<SimRuntime>() - asked_again < PAUSE, "it has waited once");

        // Another server connects, as after a start.
        reader.peer_up(NodeId(2));
        let reads = SimRuntime::spawn(async move { reader.get(digest).await });
        SimRuntime::sleep(Duration::from_millis(100)).await;
        fixture.node(READER).peer_up(NodeId(3));
        assert_eq!(reads.await.expect("no panic"), Ok(content));
    });
}

#[test]
fn unreferenced_blob_is_not_found_once_a_majority_of_the_voters_lack_it() {
    run(async |fixture| {
        let reader = fixture.node(READER);
        reader.peer_gone(NodeId(3));
        reader.set_voters([1, 2, 3].map(NodeId).into());
        let nowhere = reader.get(Digest::of(b"nowhere")).await;
        assert!(matches!(nowhere, Err(RequestError::NotFound(_))), "{nowhere:?}");

        reader.set_voters([NodeId(3)].into());
        let unknown = reader.get(Digest::of(b"nowhere")).await;
        assert!(matches!(unknown, Err(RequestError::Unavailable(_))), "{unknown:?}");
    });
}

#[test]
fn full_store_serves_a_peers_copy() {
    run(async |fixture| {
        let digest = fixture.store_local(&[NodeId(2)], &content()).await;
        fixture.disk(READER).fill_after(0);
        assert_eq!(fixture.node(READER).get(digest).await, Ok(content()));
        assert!(!fixture.node(READER).has(digest).await);
    });
}

#[test]
fn excess_reads_are_queued() {
    run(async |fixture| {
        let peer = NodeId(2);
        let readers: Vec<_> =
            (0..3 * SERVED_MAX).map(|number| Bytes::from(format!("blob {number}"))).collect();
        for content in &readers {
            fixture.store_local(&[peer], content).await;
        }
        let reads: Vec<_> = readers
            .iter()
            .map(|content| {
                let (reader, digest) = (fixture.node(READER), Digest::of(content));
                SimRuntime::spawn(async move { reader.get(digest).await })
            })
            .collect();
        for (read, content) in reads.into_iter().zip(readers) {
            assert_eq!(read.await.expect("no panic"), Ok(content));
        }
        assert_eq!(fixture.node(peer).lock().load.chunk_reads(), 0);
    });
}
