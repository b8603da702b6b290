//! The send queue of one lane to one peer, filled by any thread and drained by the lane's writer.
//!
//! The queue accepts frames only while the peer is connected. A disconnect clears it, so that stale
//! frames never reach the peer's next incarnation.

use std::collections::VecDeque;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use quorate_types::limits::FRAME_BYTES_MAX;
use quorate_types::{Lane, SendError};
use tokio::sync::Notify;

use crate::options::QueueBound;

/// Approximate size of a batch of frames, which the writer joins into one write.
pub(crate) const BATCH_BYTES: usize = 64 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum QueueMode {
    Closed,
    Open,
    /// The node is shutting down; queued frames are still sent.
    Draining,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Next {
    Write,
    /// Flush and wait.
    Wait,
    /// Write the close marker and stop.
    Leave,
}

struct State {
    mode: QueueMode,
    frames: VecDeque<Bytes>,
    bytes: usize,
}

pub(crate) struct LaneQueue {
    state: Mutex<State>,
    ready: Notify,
    bound: QueueBound,
}

impl LaneQueue {
    pub(crate) fn new(bound: QueueBound) -> Self {
        let state = State { mode: QueueMode::Closed, frames: VecDeque::new(), bytes: 0 };
        Self { state: Mutex::new(state), ready: Notify::new(), bound }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    pub(crate) fn push(&self, frame: Bytes) -> Result<(), SendError> {
        if frame.len() > FRAME_BYTES_MAX {
            return Err(SendError::TooLarge);
        }
        let mut state = self.state();
        if state.mode != QueueMode::Open {
            return Err(SendError::Unconnected);
        }
        let idle = state.frames.is_empty();
        let over = state.frames.len() >= self.bound.frames_max
            || state.bytes + frame.len() > self.bound.bytes_max;
        if over && !idle {
            return Err(SendError::Full);
        }
        state.bytes += frame.len();
        state.frames.push_back(frame);
        drop(state);
        if idle {
            self.ready.notify_one();
        }
        Ok(())
    }

    /// Moves at least one frame and about [`BATCH_BYTES`] into `batch`, which must be empty.
    pub(crate) fn take(&self, batch: &mut Vec<Bytes>) -> Next {
        assert!(batch.is_empty(), "the last batch was written");
        let mut state = self.state();
        let mut bytes = 0;
        while bytes < BATCH_BYTES {
            let Some(frame) = state.frames.pop_front() else { break };
            bytes += frame.len();
            batch.push(frame);
        }
        state.bytes -= bytes;
        match (batch.is_empty(), state.mode) {
            (false, _) => Next::Write,
            (true, QueueMode::Draining) => Next::Leave,
            (true, QueueMode::Open | QueueMode::Closed) => Next::Wait,
        }
    }

    /// Waits until [`take`](Self::take) may return something new.
    pub(crate) async fn ready(&self) {
        self.ready.notified().await;
    }

    pub(crate) fn open(&self) {
        self.state().mode = QueueMode::Open;
    }

    pub(crate) fn drain(&self) {
        self.state().mode = QueueMode::Draining;
        self.ready.notify_one();
    }

    /// Rejects further frames, and returns the number of queued frames that were dropped.
    pub(crate) fn close(&self) -> usize {
        let mut state = self.state();
        state.mode = QueueMode::Closed;
        state.bytes = 0;
        std::mem::take(&mut state.frames).len()
    }
}

pub(crate) struct PeerQueues([LaneQueue; Lane::ALL.len()]);

impl PeerQueues {
    pub(crate) fn new(bound: QueueBound) -> Self {
        Self(std::array::from_fn(|_| LaneQueue::new(bound)))
    }

    pub(crate) fn lane(&self, lane: Lane) -> &LaneQueue {
        &self.0[usize::from(lane.number())]
    }

    pub(crate) fn open(&self) {
        self.0.iter().for_each(LaneQueue::open);
    }

    pub(crate) fn drain(&self) {
        self.0.iter().for_each(LaneQueue::drain);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn queue(frames_max: usize, bytes_max: usize) -> LaneQueue {
        let queue = LaneQueue::new(QueueBound { frames_max, bytes_max });
        queue.open();
        queue
    }

    fn frame(bytes: usize) -> Bytes {
        Bytes::from(vec![7; bytes])
    }

    #[test]
    fn rejects_frames_while_disconnected() {
        let queue = LaneQueue::new(QueueBound::default());
        assert_eq!(queue.push(frame(1)), Err(SendError::Unconnected));
        queue.open();
        assert_eq!(queue.push(frame(1)), Ok(()));
        assert_eq!(queue.close(), 1, "the frame that waited is lost");
        assert_eq!(queue.push(frame(1)), Err(SendError::Unconnected));
        queue.open();
        assert_eq!(queue.take(&mut Vec::new()), Next::Wait, "the new connection starts empty");
    }

    #[test]
    fn enforces_count_and_byte_limits() {
        let by_count = queue(2, 1_000);
        assert_eq!(by_count.push(frame(1)), Ok(()));
        assert_eq!(by_count.push(frame(1)), Ok(()));
        assert_eq!(by_count.push(frame(1)), Err(SendError::Full));
        let mut batch = Vec::new();
        assert_eq!(by_count.take(&mut batch), Next::Write);
        assert_eq!(batch.len(), 2);
        assert_eq!(by_count.push(frame(1)), Ok(()));

        let by_bytes = queue(100, 10);
        assert_eq!(by_bytes.push(frame(6)), Ok(()));
        assert_eq!(by_bytes.push(frame(5)), Err(SendError::Full));
        assert_eq!(by_bytes.push(frame(4)), Ok(()));
    }

    #[test]
    fn empty_queue_accepts_any_legal_frame() {
        let queue = queue(4, 10);
        assert_eq!(queue.push(frame(FRAME_BYTES_MAX + 1)), Err(SendError::TooLarge));
        assert_eq!(
            queue.push(frame(FRAME_BYTES_MAX)),
            Ok(()),
            "a small bound must not wedge a lane"
        );
        assert_eq!(queue.push(frame(1)), Err(SendError::Full));
    }

    #[test]
    fn batch_is_bounded_and_ordered() {
        let queue = queue(100, 1 << 20);
        for byte in 0..4_u8 {
            queue.push(Bytes::from(vec![byte; BATCH_BYTES / 2])).unwrap();
        }
        let mut batch = Vec::new();
        assert_eq!(queue.take(&mut batch), Next::Write);
        assert_eq!(batch.iter().map(|frame| frame[0]).collect::<Vec<_>>(), [0, 1]);
    }

    #[test]
    fn draining_queue_sends_backlog_and_rejects_new_frames() {
        let queue = queue(4, 100);
        queue.push(frame(1)).unwrap();
        queue.drain();
        assert_eq!(queue.push(frame(1)), Err(SendError::Unconnected));
        let mut batch = Vec::new();
        assert_eq!(queue.take(&mut batch), Next::Write);
        batch.clear();
        assert_eq!(queue.take(&mut batch), Next::Leave);
    }
}
