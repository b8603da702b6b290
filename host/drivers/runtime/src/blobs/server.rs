//! Serves the peers' chunk reads and offers, with bounded concurrency.

use bytes::{Bytes, BytesMut};
use openraft_rt::AsyncRuntime;
use quorate_types::limits::{BLOB_BYTES_MAX, BLOB_CHUNK_BYTES};
use quorate_types::{Digest, Disk, Network, NodeId};

use super::pull::Pulled;
use super::{BlobExchange, ChunkRequest, Frame};

pub(super) const SERVED_MAX: usize = 64;
/// Limit on queued chunk reads. Each takes at most milliseconds, so the last is still on time.
/// Further requests are dropped, and their senders try another peer.
const QUEUED_MAX: usize = 1024;
/// Limit on concurrently accepted offers. It is separate from the read limit so that two nodes
/// pulling from each other cannot starve each other's reads.
const ACCEPTED_MAX: usize = 256;
impl<RT: AsyncRuntime, D: Disk, W: Network> BlobExchange<RT, D, W> {
    pub(super) fn serve(&self, request: ChunkRequest) {
        {
            let mut state = self.lock();
            if !try_acquire(&mut state.serving, SERVED_MAX) {
                if state.queued.len() < QUEUED_MAX {
                    state.queued.push_back(request);
                } else {
                    tracing::warn!(from = %request.from, "dropped a blob read: the queue is full");
                }
                return;
            }
        }
        let this = self.clone();
        drop(RT::spawn(async move {
            let mut next = Some(request);
            while let Some(ChunkRequest { from, id, digest, offset }) = next {
                let reply = match this.0.store.part(digest, offset, BLOB_CHUNK_BYTES).await {
                    Ok(Some((total, bytes))) => Frame::Part { id, total, bytes },
                    Ok(None) => Frame::Absent { id },
                    Err(error) => {
                        tracing::warn!(%digest, %error, "cannot read a blob");
                        Frame::Absent { id }
                    }
                };
                this.send(from, &reply);
                next = this.next_request();
            }
        }));
    }

    /// Takes the oldest queued read, or releases this task's permit if there is none.
    fn next_request(&self) -> Option<ChunkRequest> {
        let mut state = self.lock();
        let next = state.queued.pop_front();
        state.serving -= usize::from(next.is_none());
        next
    }

    pub(super) fn handle_offer(
        &self,
        from: NodeId,
        id: u64,
        digest: Digest,
        total: u64,
        inline: Option<Bytes>,
    ) {
        if !try_acquire(&mut self.lock().accepting, ACCEPTED_MAX) {
            let reason = format!("too many concurrent offers; the limit is {ACCEPTED_MAX}");
            return self.send(from, &Frame::Refused { id, reason });
        }
        let this = self.clone();
        drop(RT::spawn(async move {
            let reply = this.accept(from, id, digest, total, inline).await;
            this.send(from, &reply);
            this.lock().accepting -= 1;
        }));
    }

    async fn accept(
        &self,
        from: NodeId,
        id: u64,
        digest: Digest,
        total: u64,
        inline: Option<Bytes>,
    ) -> Frame {
        if total > BLOB_BYTES_MAX {
            let reason = format!("{total} bytes; the limit is {BLOB_BYTES_MAX}");
            return Frame::Refused { id, reason };
        }
        let pulled = match inline {
            Some(content) if Digest::of_yielding(&content).await == digest => {
                Pulled::Whole(content)
            }
            Some(_another) => Pulled::Absent,
            None => self.pull(from, digest, &mut BytesMut::new()).await,
        };
        let content = match pulled {
            Pulled::Whole(content) => content,
            Pulled::Absent => {
                let reason = "no content matching the digest was received".to_owned();
                return Frame::Refused { id, reason };
            }
            Pulled::TimedOut => {
                let reason = "the transfer timed out".to_owned();
                return Frame::Refused { id, reason };
            }
        };
        match self.store_local(digest, content).await {
            // The sender would count this copy, unaware that this node is leaving.
            Ok(()) if !self.is_holder(self.0.node) => {
                Frame::Refused { id, reason: "this node no longer holds blob replicas".to_owned() }
            }
            Ok(()) => Frame::Stored { id },
            Err(error) => Frame::Refused { id, reason: error.to_string() },
        }
    }
}

/// Increments `in_flight` unless it has reached `limit`. Returns whether it did.
fn try_acquire(in_flight: &mut usize, limit: usize) -> bool {
    let available = *in_flight < limit;
    *in_flight += usize::from(available);
    available
}
