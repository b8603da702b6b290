//! The inbound filter that drops the frames which no honest worker node sends.

use std::sync::Arc;

use quorate_types::{Inbox, Lane, NetworkEvent, NodeId};

use crate::discovery::workers::{Rights, WorkerRights};
use crate::generation::LocalGeneration;
use crate::recovery::{admission, repair};

/// Drops a worker's Raft and repair frames, and a restricted worker's verdicts on data directories
/// and generations, which could stop this node.
#[derive(Clone)]
pub(crate) struct WorkerFilter<I> {
    pub(crate) rights: Arc<WorkerRights>,
    pub(crate) generation: LocalGeneration,
    pub(crate) inner: I,
}

impl<I> WorkerFilter<I> {
    fn accepts(&self, from: NodeId, lane: Lane, frame: &[u8]) -> bool {
        match (lane, self.rights.of(from)) {
            (_, Rights::Server)
            | (Lane::Gossip | Lane::Call, _)
            | (Lane::Control, Rights::Worker) => true,
            (Lane::Append | Lane::Vote | Lane::Snapshot, _) => false,
            (Lane::Blob, _) => !repair::is_frame(frame),
            (Lane::Control, Rights::Restricted) => {
                admission::is_harmless(frame, self.generation.get())
            }
        }
    }
}

impl<I: Inbox> Inbox for WorkerFilter<I> {
    async fn deliver(&self, event: NetworkEvent) {
        if let NetworkEvent::Frame { from, lane, frame } = &event
            && !self.accepts(*from, *lane, frame)
        {
            return tracing::debug!(%from, ?lane, "dropping a frame that a worker may not send");
        }
        self.inner.deliver(event).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_servers_send_raft_and_repair_frames() {
        let (rights, nodes) = (Arc::new(WorkerRights::default()), [1, 2, 3].map(NodeId));
        rights.update(
            |_node| true,
            &[nodes[1], nodes[2]].into(),
            &[(nodes[2], Arc::default())].into(),
        );
        let filter = WorkerFilter { rights, generation: LocalGeneration::default(), inner: () };
        let accepted = |lane, frame: &[u8]| nodes.map(|node| filter.accepts(node, lane, frame));
        for lane in [Lane::Append, Lane::Vote, Lane::Snapshot, Lane::Blob] {
            assert_eq!(accepted(lane, b"fix2"), [true, false, false], "{lane:?}");
        }
        for lane in [Lane::Gossip, Lane::Call, Lane::Control, Lane::Blob] {
            assert_eq!(accepted(lane, b"tun1"), [true; 3], "{lane:?}");
        }
    }
}
