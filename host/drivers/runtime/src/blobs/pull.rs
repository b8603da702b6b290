//! Fetches a blob from peers, one chunk at a time.
//!
//! If a peer stops responding, the transfer resumes at the same offset from the next peer, or from
//! the same one later. If chunks from several peers fail verification, the last peer is asked for
//! the whole blob.
//!
//! A node that has just started connects to its peers one by one. A blob is therefore reported as
//! not found only when too few nodes remain unasked to hold all its copies.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use openraft_rt::AsyncRuntime;
use quorate_types::limits::BLOB_BYTES_MAX;
use quorate_types::{Digest, Disk, Network, NodeId, RequestError};

use super::{BlobExchange, COPIES, Frame, Outcome, REQUEST_TIMEOUT, size_of};

/// Passes over the peers while one that may have the blob is unresponsive.
const ROUNDS: u32 = 3;
/// Pause between passes, long enough to re-establish a connection.
const PAUSE: Duration = Duration::from_secs(1);

pub(super) enum Pulled {
    Whole(Bytes),
    /// The peer does not have the blob, or has different content under its digest.
    Absent,
    TimedOut,
}

impl<RT: AsyncRuntime, D: Disk, W: Network> BlobExchange<RT, D, W> {
    pub(super) async fn fetch(&self, digest: Digest) -> Result<Bytes, RequestError> {
        let mut received = BytesMut::new();
        let own = (!self.is_worker()).then_some(self.0.node);
        let (mut silent, mut without) = (BTreeSet::new(), BTreeSet::from_iter(own));
        for round in 1..=ROUNDS {
            for peer in self.peers_for(digest) {
                match self.pull(peer, digest, &mut received).await {
                    Pulled::Whole(content) => return Ok(content),
                    Pulled::Absent => {
                        silent.remove(&peer);
                        without.insert(peer);
                    }
                    Pulled::TimedOut => drop(silent.insert(peer)),
                }
            }
            let unasked = self.0.members.load(Ordering::Relaxed).saturating_sub(without.len());
            if silent.is_empty() && unasked < COPIES {
                return Err(RequestError::NotFound(format!("blob {digest}")));
            }
            if round < ROUNDS {
                RT::sleep(PAUSE).await;
            }
        }
        let nodes: Vec<String> = silent.iter().map(ToString::to_string).collect();
        let who = if nodes.is_empty() { "nodes that may have it".into() } else { nodes.join(", ") };
        Err(RequestError::Unavailable(format!("blob {}: no answer from {who}", digest.short())))
    }

    /// Resumes a transfer from `received`, which other peers may have filled. The buffer is
    /// retained if the peer stops responding.
    pub(super) async fn pull(
        &self,
        peer: NodeId,
        digest: Digest,
        received: &mut BytesMut,
    ) -> Pulled {
        let mut is_mixed = !received.is_empty();
        loop {
            let offset = size_of(received);
            let pending =
                self.request(peer, REQUEST_TIMEOUT, |id| Frame::Get { id, digest, offset });
            let (total, bytes) = match pending.await {
                Outcome::Part { total, bytes } => (total, bytes),
                Outcome::TimedOut => return Pulled::TimedOut,
                Outcome::Absent | Outcome::Stored | Outcome::Refused(_) => return Pulled::Absent,
            };
            if total > BLOB_BYTES_MAX || (bytes.is_empty() && offset < total) {
                return Pulled::Absent;
            }
            received.extend_from_slice(&bytes);
            if size_of(received) < total {
                continue;
            }
            let content = received.split().freeze();
            if Digest::of_yielding(&content).await == digest {
                return Pulled::Whole(content);
            }
            if !std::mem::take(&mut is_mixed) {
                tracing::warn!(%peer, %digest, "a peer sent a blob that does not match its digest");
                return Pulled::Absent;
            }
        }
    }
}

#[cfg(test)]
mod tests;
