//! An in-process network: bounded, ordered lanes between each pair of nodes, with no delay or loss,
//! so that only Quorate's own cost is measured.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use openraft_rt_tokio::TokioRuntime;
use quorate_raft::Raft;
use quorate_types::{Disk, Lane, Network, NodeId, SendError};
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::mpsc::{Receiver, Sender, channel};
use tokio::task::JoinHandle;

/// Frames that a lane can queue, as in the real transport.
const QUEUE_MAX: usize = 256;
/// The lanes that Raft uses.
const LANES: [Lane; 3] = [Lane::Append, Lane::Vote, Lane::Snapshot];

type Key = (NodeId, NodeId, Lane);

/// The lanes of a cluster. Frames sent before [`Mesh::spawn_lanes`] wait in their queues.
pub(crate) struct Mesh {
    senders: Arc<BTreeMap<Key, Sender<Bytes>>>,
    receivers: Vec<(Key, Receiver<Bytes>)>,
}

impl Mesh {
    pub(crate) fn between(nodes: &[NodeId]) -> Self {
        let (mut senders, mut receivers) = (BTreeMap::new(), Vec::new());
        for from in nodes {
            for to in nodes.iter().filter(|to| *to != from) {
                for lane in LANES {
                    let (sender, receiver) = channel(QUEUE_MAX);
                    senders.insert((*from, *to, lane), sender);
                    receivers.push(((*from, *to, lane), receiver));
                }
            }
        }
        Self { senders: Arc::new(senders), receivers }
    }

    /// The sending side for one node.
    pub(crate) fn network(&self, from: NodeId) -> MeshNetwork {
        MeshNetwork { from, senders: Arc::clone(&self.senders) }
    }

    /// Spawns one task per lane that delivers its frames.
    pub(crate) fn spawn_lanes<D: Disk>(
        self,
        groups: &BTreeMap<NodeId, Raft<TokioRuntime, D>>,
    ) -> Vec<JoinHandle<()>> {
        let spawn = |((from, to, lane), mut receiver): (Key, Receiver<Bytes>)| {
            let group = groups[&to].clone();
            tokio::spawn(async move {
                while let Some(frame) = receiver.recv().await {
                    group.deliver(from, lane, frame).await;
                }
            })
        };
        self.receivers.into_iter().map(spawn).collect()
    }
}

/// One node's sending side of the mesh.
#[derive(Clone)]
pub(crate) struct MeshNetwork {
    from: NodeId,
    senders: Arc<BTreeMap<Key, Sender<Bytes>>>,
}

impl Network for MeshNetwork {
    fn send(&self, to: NodeId, lane: Lane, frame: Bytes) -> Result<(), SendError> {
        let sender = self.senders.get(&(self.from, to, lane)).ok_or(SendError::Unconnected)?;
        sender.try_send(frame).map_err(|error| match error {
            TrySendError::Full(_) => SendError::Full,
            TrySendError::Closed(_) => SendError::Unconnected,
        })
    }
}
