//! Streams that a server produces for a worker node: events, key watches, backups and council
//! requests. They need state that a worker lacks, and bypass the kernel on a server too.
//!
//! The worker pulls one part at a time, so a slow reader holds back only its own stream. It repeats
//! an unanswered pull, and the server repeats its last part, so lost frames do no harm. A watch
//! knows its position, and continues there when the worker follows another server.
//!
//! Frames are on the `Blob` lane, where bulk data delays nothing urgent: a magic prefix, then CBOR.
//! Only workers open streams.

mod client;
mod message;
mod server;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_types::limits::FRAME_BYTES_MAX;
use quorate_types::restriction::{Restriction, Restrictions};
use quorate_types::{Lane, Network, NodeId, SendError, cbor};
use serde::{Deserialize, Serialize};

use crate::queue::Queue;
pub(crate) use client::Client;
use message::Open;
pub(crate) use server::serve;

/// Magic prefix and version.
const MAGIC: &[u8] = b"tun1";
/// Streams that a server produces at once. A worker retries one that is refused.
const SERVED_MAX: usize = 65_536;
/// Frames queued for one stream. Only repetitions can exceed one, and those may be dropped.
const QUEUED_MAX: usize = 4;

#[derive(Debug, Serialize, Deserialize)]
enum Frame {
    /// Asks for a part. The pull of part 0 opens the stream.
    Pull {
        id: u64,
        sequence: u64,
        open: Option<Open>,
    },
    Close {
        id: u64,
    },
    Part {
        id: u64,
        part: Part,
    },
    /// The server does not have the stream.
    Gone {
        id: u64,
    },
}

/// A piece of an encoded message.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Part {
    sequence: u64,
    bytes: Bytes,
    is_last: bool,
}

/// A stream to start, with the queue of its pulls, or `None` to refuse it.
type Accepted = (NodeId, u64, Option<(Open, Queue<u64>)>);

#[derive(Debug)]
struct Opened {
    server: NodeId,
    /// Whether the stream can continue at another server.
    is_movable: bool,
    parts: Queue<Part>,
}

#[derive(Debug, Default)]
struct Streams {
    /// The server that this worker follows.
    server: Option<NodeId>,
    last_id: u64,
    opened: BTreeMap<u64, Opened>,
    served: BTreeMap<(NodeId, u64), Queue<u64>>,
    restrictions: Arc<Restrictions>,
}

/// A node's open streams, in both directions. Closing a stream's queue ends it. Clones share state.
#[derive(Clone, Debug)]
pub(crate) struct Tunnel {
    streams: Arc<Mutex<Streams>>,
    accepted: Queue<Accepted>,
}

impl Default for Tunnel {
    fn default() -> Self {
        Self { streams: Arc::default(), accepted: Queue::new(SERVED_MAX) }
    }
}

impl Tunnel {
    /// Makes the ids of this run differ from those of earlier runs.
    pub(crate) fn start_ids_at(&self, first: u64) {
        self.streams.lock().last_id = first;
    }

    pub(crate) fn server(&self) -> Option<NodeId> {
        self.streams.lock().server
    }

    /// Notes the server that this worker follows, and moves the watches there.
    pub(crate) fn follow(&self, server: Option<NodeId>) {
        let mut streams = self.streams.lock();
        streams.server = server;
        let has_moved =
            |one: &&Opened| one.is_movable && server.is_some_and(|new| new != one.server);
        streams.opened.values().filter(has_moved).for_each(|one| one.parts.close());
    }

    /// Ends the streams of the workers whose restriction has changed. A watch is then opened again.
    pub(crate) fn set_restrictions(&self, new: Arc<Restrictions>) {
        let mut streams = self.streams.lock();
        let old = std::mem::replace(&mut streams.restrictions, Arc::clone(&new));
        let changed =
            streams.served.iter().filter(|((node, _id), _)| old.get(node) != new.get(node));
        changed.for_each(|(_key, pulls)| pulls.abandon());
    }

    fn restriction(&self, worker: NodeId) -> Option<Arc<Restriction>> {
        self.streams.lock().restrictions.get(&worker).cloned()
    }

    pub(crate) fn peer_gone(&self, peer: NodeId) {
        let mut streams = self.streams.lock();
        streams.opened.values().filter(|one| one.server == peer).for_each(|one| one.parts.close());
        streams
            .served
            .extract_if((peer, 0)..=(peer, u64::MAX), |_key, _pulls| true)
            .for_each(|(_key, pulls)| pulls.close());
    }

    /// Ends every stream, because the node stops.
    pub(crate) fn close(&self) {
        self.accepted.abandon();
        let streams = self.streams.lock();
        streams.opened.values().for_each(|one| one.parts.close());
        streams.served.values().for_each(Queue::close);
    }

    /// Handles a frame of the blob lane. Returns false if it belongs to another protocol.
    pub(crate) fn deliver(&self, from: NodeId, frame: &[u8]) -> bool {
        let Some(body) = frame.strip_prefix(MAGIC) else { return false };
        match cbor::decode(body, FRAME_BYTES_MAX) {
            Ok(frame) => self.handle(from, frame),
            Err(error) => {
                tracing::warn!(%from, %error, "cannot decode a frame of a worker's stream")
            }
        }
        true
    }

    fn handle(&self, from: NodeId, frame: Frame) {
        let mut streams = self.streams.lock();
        match frame {
            Frame::Pull { id, sequence, open } => {
                if !streams.served.contains_key(&(from, id)) {
                    let open = open.filter(|_open| streams.served.len() < SERVED_MAX);
                    let stream = open.map(|open| (open, Queue::new(QUEUED_MAX)));
                    let pulls = stream.as_ref().map(|(_open, pulls)| pulls.clone());
                    if self.accepted.push((from, id, stream)).is_ok() {
                        streams.served.extend(pulls.map(|pulls| ((from, id), pulls)));
                    }
                }
                if let Some(pulls) = streams.served.get(&(from, id)) {
                    pulls.push(sequence).ok();
                }
            }
            Frame::Close { id } => {
                streams.served.get(&(from, id)).into_iter().for_each(Queue::close)
            }
            Frame::Part { id, part } => {
                if let Some(one) = streams.opened.get(&id).filter(|one| one.server == from) {
                    one.parts.push(part).ok();
                }
            }
            Frame::Gone { id } => {
                streams
                    .opened
                    .get(&id)
                    .filter(|one| one.server == from)
                    .into_iter()
                    .for_each(|one| one.parts.close());
            }
        }
    }
}

fn send(network: &impl Network, to: NodeId, frame: &Frame) -> Result<(), SendError> {
    network.send(to, Lane::Blob, [MAGIC, &cbor::encode(frame)].concat().into())
}
