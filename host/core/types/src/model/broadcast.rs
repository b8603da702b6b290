//! Broadcasts that want no reply, as a worker's stream carries them.
//!
//! A node encodes such a message once. Each member's delivery then shares those bytes.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::cbor::{self, DecodeError};
use crate::http::traceparent;
use crate::id::TraceId;
use crate::limits::FRAME_BYTES_MAX;
use crate::span::SpanId;
use crate::task::Payload;
use crate::worker::{Work, WorkerCall, WorkerCallId};

/// All of a message but its body, which is the same for every member on a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BroadcastHead {
    /// The swarm.
    #[serde(rename = "s")]
    pub swarm: Option<String>,
    /// Without one, the message is for the only capability of each member.
    #[serde(rename = "c", default, skip_serializing_if = "Option::is_none")]
    pub capability: Option<String>,
    /// Media type of the body.
    #[serde(rename = "m")]
    pub content_type: String,
    /// The trace id.
    #[serde(rename = "t")]
    pub trace: TraceId,
    /// The span under which the members' work is recorded.
    #[serde(rename = "p", default, skip_serializing_if = "Option::is_none")]
    pub parent: Option<SpanId>,
}

impl BroadcastHead {
    /// Encodes the head for [`BroadcastDelivery::head`].
    pub fn encode(&self) -> Bytes {
        cbor::encode(self).into()
    }

    /// The call that a message with this head is for one member.
    pub fn into_call(self, id: WorkerCallId, body: Bytes, deadline_ms: u64) -> WorkerCall {
        WorkerCall {
            id,
            input: Payload::Inline(body),
            content_type: self.content_type,
            capabilities: Vec::from_iter(self.capability),
            deadline_ms,
            attempt: 1,
            trace: self.trace,
            traceparent: self.parent.map(|span| traceparent(self.trace, span.0)),
            reply: false,
            swarm: self.swarm,
        }
    }
}

/// One member's delivery of a message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BroadcastDelivery {
    /// The number of calls that come before the message, among those that are delivered with it.
    #[serde(rename = "a")]
    pub after_calls: usize,
    /// The id of the call that the message is for this member.
    #[serde(rename = "i")]
    pub id: WorkerCallId,
    /// The time for which the message may still run, milliseconds.
    #[serde(rename = "d")]
    pub deadline_ms: u64,
    /// An encoded [`BroadcastHead`].
    #[serde(rename = "h")]
    pub head: Bytes,
    /// The body.
    #[serde(rename = "b")]
    pub body: Bytes,
}

impl BroadcastDelivery {
    /// The call that the message is for its member.
    fn into_call(self) -> Result<WorkerCall, DecodeError> {
        let head: BroadcastHead = cbor::decode_input(&self.head, FRAME_BYTES_MAX)?;
        Ok(head.into_call(self.id, self.body, self.deadline_ms))
    }
}

impl Work {
    /// Moves the broadcasts into `calls`, each to its place.
    pub fn decode_broadcasts(&mut self) -> Result<(), DecodeError> {
        if self.broadcasts.is_empty() {
            return Ok(());
        }

        let mut calls = std::mem::take(&mut self.calls).into_iter();
        let mut placed = 0;
        for delivery in std::mem::take(&mut self.broadcasts) {
            let earlier = delivery.after_calls.saturating_sub(placed);
            self.calls.extend(calls.by_ref().take(earlier));
            placed += earlier;
            self.calls.push(delivery.into_call()?);
        }

        self.calls.extend(calls);
        Ok(())
    }
}
