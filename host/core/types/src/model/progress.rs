//! Updates that an agent sends before its work finishes: start, reply chunks and progress.

use std::future::poll_fn;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Poll, Waker};

use bytes::Bytes;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::error::RequestError;
use crate::passthrough::ResponseHead;
use crate::routing::Metrics;

/// A task's progress report.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Progress {
    /// The completed share, parts per million.
    pub done_ppm: u32,
    /// A free-form status message.
    pub note: String,
}

/// An update from a running agent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AgentUpdate {
    /// The work has left the agent's queue and started.
    Started,
    /// A chunk of a call's reply.
    Chunk(Bytes),
    /// A chunk from an agent that waits for its [`ReadPosition`] before it sends much more. An
    /// empty one asks the caller's node to repeat the position.
    Part(Bytes),
    /// A task's progress.
    Progress(Progress),
    /// The head of the response to an HTTP request, before any part of its body.
    Head(ResponseHead),
    /// The agent's metrics, which replace those that it reported before.
    Metrics(Metrics),
}

/// A callback that receives an agent's updates. An error means that the update was dropped.
pub type Listener = Arc<dyn Fn(AgentUpdate) -> Result<(), RequestError> + Send + Sync>;

/// The bytes of a reply that its caller has read, for which one task can wait. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct ReadPosition(Arc<Mutex<PositionState>>);

#[derive(Debug, Default)]
struct PositionState {
    bytes: u64,
    writer: Option<Waker>,
}

impl ReadPosition {
    /// Notes that the caller has read at least this many bytes.
    pub fn advance_to(&self, bytes: u64) {
        let mut state = self.lock();
        state.bytes = state.bytes.max(bytes);
        let writer = state.writer.take();
        drop(state);
        writer.into_iter().for_each(Waker::wake);
    }

    /// Waits until the caller has read this many bytes.
    pub fn reached(&self, bytes: u64) -> impl Future<Output = ()> {
        poll_fn(move |cx| {
            let mut state = self.lock();
            if state.bytes >= bytes {
                return Poll::Ready(());
            }
            state.writer = Some(cx.waker().clone());
            Poll::Pending
        })
    }

    fn lock(&self) -> MutexGuard<'_, PositionState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
