//! The native client-to-node stream protocol, opened by `GET /v1/stream` with `Upgrade: quorate/1`.
//!
//! A frame is a length (u32, big-endian, at most [`FRAME_BYTES_MAX`]) followed by a CBOR
//! [`ClientFrame`] or [`ServerFrame`]. The client numbers its requests, and responses arrive in any
//! order. An idle node sends empty frames as heartbeats. When the stream is reset, its watches and
//! the leases bound to it end.

use std::time::Duration;

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::cbor::{self, DecodeError};
use crate::error::RequestError;
use crate::http::{Exchange, Exchanged};
use crate::id::{AgentId, PolicyEpoch};
use crate::kv::{Changes, KvRead, KvReadResult, KvRequest, KvResponse, KvWatch, LeaseId};
use crate::limits::FRAME_BYTES_MAX;
use crate::passthrough::{RequestHead, ResponseHead};
use crate::query::Consistency;
use crate::swarm::{BroadcastReport, Envelope};
use crate::task::TaskSpec;
use crate::view::{CallSpec, Submitted};
use crate::worker::{OutputPart, WorkerCall, WorkerCallId};

/// The path to upgrade at.
pub const PATH: &str = "/v1/stream";
/// The protocol to upgrade to.
pub const PROTOCOL: &str = "quorate/1";
/// The length before each frame, bytes.
const HEADER_BYTES: usize = 4;
/// The empty frame, which an idle node sends as a heartbeat.
pub const HEARTBEAT: &[u8] = &[0; HEADER_BYTES];
/// The longest time between two frames from a node.
pub const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(500);

/// The permits that a stream has for calls and exchanges. A node refuses further ones as busy.
pub const WORK_PERMITS_MAX: usize = 4096;

/// The permits that a request of this size takes: one, and one more for each 16 KiB.
pub fn permits_for(bytes: usize) -> u32 {
    u32::try_from(1 + (bytes >> 14)).unwrap_or(u32::MAX)
}

/// A frame from client to node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ClientFrame {
    /// Key-value operations, answered by `ServerFrame::Kv`.
    #[serde(rename = "k")]
    Kv {
        /// The request number, and the timeout in milliseconds.
        #[serde(rename = "i")]
        header: (u64, u64),
        /// The operations.
        #[serde(rename = "r")]
        request: KvRequest,
    },
    /// Key-value reads, answered by `ServerFrame::Read`.
    #[serde(rename = "r")]
    Read {
        /// The request number, and the timeout in milliseconds.
        #[serde(rename = "i")]
        header: (u64, u64),
        /// The reads.
        reads: Vec<KvRead>,
        /// The consistency level.
        consistency: Consistency,
    },
    /// A lease keepalive, answered by `ServerFrame::Renewed`.
    #[serde(rename = "Keep")]
    KeepAlive {
        /// The request number, and the timeout in milliseconds.
        #[serde(rename = "ask")]
        header: (u64, u64),
        /// The lease.
        lease: LeaseId,
    },
    /// Binds a lease to this stream, so that it ends with the stream. Not answered.
    Bind {
        /// The lease's namespace.
        namespace: String,
        /// The lease.
        lease: LeaseId,
    },
    /// Reverses `Bind`. Not answered.
    Unbind {
        /// The lease.
        lease: LeaseId,
    },
    /// Task submissions, answered by `ServerFrame::Submitted`.
    Submit {
        /// The request number, and the timeout in milliseconds.
        #[serde(rename = "ask")]
        header: (u64, u64),
        /// The tasks, each with an idempotency key.
        specs: Vec<TaskSpec>,
    },
    /// Starts a watch. The node sends `ServerFrame::Changed` frames until one carries an error.
    Watch {
        /// The watch's number.
        id: u64,
        /// The target and start revision.
        watch: KvWatch,
    },
    /// Cancels a watch. Not answered.
    Unwatch {
        /// The number of the watch.
        id: u64,
    },
    /// A call to an agent, answered by `ServerFrame::Called`.
    Call {
        /// The request number.
        id: u64,
        /// The call, with its deadline.
        spec: Box<CallSpec>,
        /// The affinity key.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        key: Option<String>,
    },
    /// A worker's reports and its next poll, answered by `ServerFrame::Exchanged`.
    Exchange {
        /// The request number, and the timeout in milliseconds, not counting the wait.
        header: (u64, u64),
        /// The worker.
        agent: AgentId,
        /// The reports and the poll.
        exchange: Box<Exchange>,
    },
    /// Cancels a call, an exchange or a proxy's request, which may then go unanswered. Not answered.
    Cancel {
        /// The number of the request.
        id: u64,
    },
    /// A request of 0.1.0's `quorate agent proxy`, answered by `ServerFrame::Proxy`.
    #[serde(rename = "p")]
    Proxy {
        /// The request number, and the timeout in milliseconds, not counting a poll's wait.
        #[serde(rename = "i")]
        header: (u64, u64),
        /// The request.
        #[serde(rename = "r")]
        request: ProxyRequest,
    },
    /// A message to a swarm, answered by `ServerFrame::Broadcast`.
    #[serde(rename = "b")]
    Broadcast {
        /// The request number, and the message's deadline in milliseconds.
        #[serde(rename = "i")]
        header: (u64, u64),
        /// The message, whose recipients must be a swarm.
        #[serde(rename = "e")]
        envelope: Box<Envelope>,
        /// Whether the node first checks that it knows the latest members.
        #[serde(rename = "c")]
        consistency: Consistency,
    },
}

/// A request of a worker that serves HTTP requests.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ProxyRequest {
    /// A poll for calls only, without reports. Answered by `ProxyAnswer::Calls`.
    Poll(AgentId, Box<Exchange>),
    /// A part of a response. Answered by `ProxyAnswer::Accepted` once the next part may follow.
    #[serde(rename = "r")]
    Respond {
        /// The call.
        call: WorkerCallId,
        /// The head, which the first part must have.
        head: Option<ResponseHead>,
        /// The part of the body.
        part: OutputPart,
        /// Whether the part ends the response.
        is_last: bool,
    },
}

/// The answer to a [`ProxyRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ProxyAnswer {
    /// To `Poll`.
    Calls {
        /// The new calls, each with its head if it is an HTTP request.
        calls: Vec<(Option<RequestHead>, WorkerCall)>,
        /// The calls that the poll listed as running, and that have ended.
        cancelled: Vec<WorkerCallId>,
    },
    /// To `Respond`.
    Accepted,
}

/// An agent's whole reply to a call.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CallOutput {
    /// The reply body.
    pub body: Bytes,
    /// The agent.
    pub agent: AgentId,
    /// The policy epoch that chose the agent.
    pub policy_epoch: PolicyEpoch,
    /// Attempts made, from 1.
    pub attempts: u32,
}

/// A frame from node to client. The first field is the number of the request or watch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ServerFrame {
    /// To `Kv`.
    #[serde(rename = "k")]
    Kv(u64, Result<KvResponse, RequestError>),
    /// To `Read`; the flag marks a stale read.
    #[serde(rename = "r")]
    Read(u64, Result<(Vec<Result<KvReadResult, RequestError>>, bool), RequestError>),
    /// To `KeepAlive`: the lease's TTL from now, milliseconds.
    #[serde(rename = "Kept")]
    Renewed(u64, Result<u64, RequestError>),
    /// To `Submit`, in order.
    Submitted(u64, Result<Vec<Result<Submitted, RequestError>>, RequestError>),
    /// To `Watch`.
    Changed(u64, Result<Changes, RequestError>),
    /// To `Call`.
    Called(u64, Result<CallOutput, RequestError>),
    /// To `Exchange`.
    Exchanged(u64, Result<Exchanged, RequestError>),
    /// To `Proxy`.
    #[serde(rename = "p")]
    Proxy(u64, Result<ProxyAnswer, RequestError>),
    /// To `Broadcast`.
    #[serde(rename = "b")]
    Broadcast(u64, Result<BroadcastReport, RequestError>),
}

/// An error from encoding or decoding a frame.
#[derive(Debug, thiserror::Error)]
pub enum FrameError {
    /// The frame exceeds the limit. Nothing was allocated for it.
    #[error("frame too large: {got} bytes, limit {FRAME_BYTES_MAX}")]
    TooLong {
        /// The frame's declared length, bytes.
        got: usize,
    },
    /// The frame's body does not decode.
    #[error("cannot decode frame: {0}")]
    Malformed(#[from] DecodeError),
}

/// Appends a frame to `out`. On `TooLong`, `out` is unchanged.
pub fn put_frame<T: Serialize>(out: &mut BytesMut, body: &T) -> Result<(), FrameError> {
    let start = out.len();
    out.put_u32(0);
    cbor::append(out, body);
    let got = out.len() - start - HEADER_BYTES;
    match u32::try_from(got) {
        Ok(length) if got <= FRAME_BYTES_MAX => {
            if let Some(head) = out.get_mut(start..start + HEADER_BYTES) {
                head.copy_from_slice(&length.to_be_bytes());
            }
            Ok(())
        }
        Ok(_) | Err(_) => {
            out.truncate(start);
            Err(FrameError::TooLong { got })
        }
    }
}

/// Removes the first frame if it is complete. An oversized length fails before its body arrives.
pub fn take_frame(buffer: &mut BytesMut) -> Result<Option<Bytes>, FrameError> {
    let Some(head) = buffer.first_chunk::<HEADER_BYTES>() else { return Ok(None) };
    let got = usize::try_from(u32::from_be_bytes(*head)).unwrap_or(usize::MAX);
    if got > FRAME_BYTES_MAX {
        return Err(FrameError::TooLong { got });
    }
    if buffer.len() < HEADER_BYTES + got {
        buffer.reserve(HEADER_BYTES + got - buffer.len());
        return Ok(None);
    }
    buffer.advance(HEADER_BYTES);
    Ok(Some(buffer.split_to(got).freeze()))
}

/// Decodes a frame's body, within the nesting limit for input.
pub fn read_frame<T: DeserializeOwned>(frame: &[u8]) -> Result<T, FrameError> {
    Ok(cbor::decode_input(frame, FRAME_BYTES_MAX)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_decode_when_split_at_any_byte() {
        let frames = [
            ClientFrame::KeepAlive { header: (1, 2), lease: LeaseId::new(0, 3) },
            ClientFrame::Unwatch { id: u64::MAX },
        ];
        let mut whole = BytesMut::new();
        for frame in &frames {
            put_frame(&mut whole, frame).expect("within the limit");
        }
        let mut buffer = BytesMut::new();
        let mut read = Vec::new();
        for byte in whole {
            buffer.put_u8(byte);
            while let Some(frame) = take_frame(&mut buffer).expect("within the limit") {
                read.push(read_frame::<ClientFrame>(&frame).expect("decodes"));
            }
        }
        assert_eq!(read, frames);
    }

    #[test]
    fn frame_beyond_the_nesting_limit_is_rejected() {
        // `{"Unwatch": {"id": 1, "x": [[…0…]]}}`
        let frame = |levels: usize| {
            let head = b"\xa1\x67Unwatch\xa2\x62id\x01\x61x";
            read_frame::<ClientFrame>(&[&head[..], &vec![0x81; levels - 2], &[0]].concat())
        };
        assert_eq!(frame(crate::parse::NESTING_MAX).ok(), Some(ClientFrame::Unwatch { id: 1 }));
        assert!(matches!(frame(crate::parse::NESTING_MAX + 1), Err(FrameError::Malformed(_))));
    }

    #[test]
    fn oversized_length_is_rejected_before_the_body_arrives() {
        let mut buffer = BytesMut::from(u32::MAX.to_be_bytes().as_slice());
        assert!(matches!(take_frame(&mut buffer), Err(FrameError::TooLong { .. })));
        let value = crate::kv::Value(vec![7; FRAME_BYTES_MAX].into());
        let mut out = BytesMut::new();
        assert!(matches!(put_frame(&mut out, &value), Err(FrameError::TooLong { .. })));
        assert!(out.is_empty(), "no partial frame remains");
    }

    #[test]
    fn largest_frame_is_accepted_with_one_allocation() {
        let mut whole = BytesMut::new();
        whole.put_u32(u32::try_from(FRAME_BYTES_MAX).expect("it fits"));
        whole.put_bytes(7, FRAME_BYTES_MAX);
        let mut few = BytesMut::from(&whole[..9]);
        assert!(take_frame(&mut few).is_ok_and(|frame| frame.is_none()), "incomplete");
        assert!(few.capacity() >= whole.len(), "the whole frame is reserved");
        let mut most = BytesMut::from(&whole[..whole.len() - 1]);
        assert!(take_frame(&mut most).is_ok_and(|frame| frame.is_none()), "incomplete");
        for buffer in [&few, &most] {
            assert!(buffer.capacity() <= 2 * whole.len(), "the reservation is bounded");
        }
        let frame = take_frame(&mut whole).expect("within the limit").expect("complete");
        assert_eq!((frame.len(), whole.len()), (FRAME_BYTES_MAX, 0));
    }
}
