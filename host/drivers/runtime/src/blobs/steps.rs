//! Carries the requests of a compaction's coordinator to the task that serves them on each node.

use openraft_rt::AsyncRuntime;
use quorate_types::{Digest, Disk, Network, NodeId, Time, cbor};

use super::frame::{Frame, Step, StepStatus};
use super::{BlobExchange, REQUEST_TIMEOUT};
use crate::queue::Queue;

/// Each compaction has one request in flight. A coordinator repeats one that is dropped.
pub(super) const STEP_REQUESTS_MAX: usize = 64;

pub(crate) struct StepRequest {
    pub(crate) run: u64,
    pub(crate) step: Step,
    pub(crate) answer: Queue<StepStatus>,
}

impl<RT: AsyncRuntime, D: Disk, W: Network> BlobExchange<RT, D, W> {
    /// A number that differs between all compactions.
    pub(crate) fn new_run_id(&self, wall: Time) -> u64 {
        let mut state = self.lock();
        state.last_id += 1;
        let digest = Digest::of(&cbor::encode(&(self.0.node, wall, state.last_id)));
        digest.0.first_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes))
    }

    /// Has a node take a step, and returns its status. Returns `None` if the node does not answer.
    pub(crate) async fn request_step(
        &self,
        node: NodeId,
        run: u64,
        step: Step,
    ) -> Option<StepStatus> {
        if node == self.0.node {
            let answer = Queue::new(1);
            self.0.step_requests.push(StepRequest { run, step, answer: answer.clone() }).ok()?;
            return RT::timeout(REQUEST_TIMEOUT, answer.pop()).await.ok()?;
        }

        let response = self.request(node, REQUEST_TIMEOUT, |id| Frame::Compact { id, run, step });
        let Frame::Compacting { status, .. } = response.await? else { return None };
        Some(status)
    }

    pub(crate) async fn next_step_request(&self) -> Option<StepRequest> {
        self.0.step_requests.pop().await
    }
}
