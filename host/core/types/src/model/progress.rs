//! Updates that an agent sends before its work finishes: start, reply chunks and progress.

use std::sync::Arc;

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
    /// A task's progress.
    Progress(Progress),
    /// The head of the response to an HTTP request, before any part of its body.
    Head(ResponseHead),
    /// The agent's metrics, which replace those that it reported before.
    Metrics(Metrics),
}

/// A callback that receives an agent's updates. An error means that the update was dropped.
pub type Listener = Arc<dyn Fn(AgentUpdate) -> Result<(), RequestError> + Send + Sync>;
