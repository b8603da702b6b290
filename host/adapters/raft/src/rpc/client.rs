//! openraft's network client, with one instance per peer and purpose.
//!
//! Replication uses the append lane. Heartbeats, votes and leadership transfers use the vote lane,
//! so that bulk traffic never delays them.

use std::sync::Arc;
use std::time::Duration;

use bytes::{BufMut, Bytes};
use futures::Stream;
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{Backoff, RPCOption};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderError,
    TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::{OptionalSend, RaftNetworkFactory, RaftNetworkV2};
use openraft_rt::{AsyncRuntime, Instant, Select2};
use quorate_types::{Lane, NodeId, SendError};

use crate::rpc::message::{
    Ballot, Chunk, Message, Received, SnapshotHead, Transfer, Transferred, Voted,
};
use crate::rpc::outbox::{Outbox, RequestError};
use crate::rpc::pipeline::Pipeline;
use crate::settings::{BACKOFF, CHUNK_RETRY, Timing};
use crate::snapshot::SnapshotBody;
use crate::types::{LogId, Snapshot, Tc, Vote};

/// Size of a snapshot chunk. Each chunk waits for the previous reply, so a transfer occupies one
/// frame of its lane and this much buffer space on the peer.
pub(crate) const CHUNK_BYTES: usize = 1 << 20;

/// The rate at which a slow and busy follower decodes and stores a snapshot.
const INSTALL_BYTES_PER_S: u64 = 8 << 20;

pub(crate) struct ClientFactory<RT: AsyncRuntime> {
    pub(crate) outbox: Arc<Outbox<RT>>,
    pub(crate) timing: Timing,
    pub(crate) snapshot_bytes_per_s: u64,
}

impl<RT: AsyncRuntime> ClientFactory<RT> {
    fn client(&self, peer: u64, append_lane: Lane, append_timeout: Duration) -> Client<RT> {
        let (outbox, snapshot_bytes_per_s) = (Arc::clone(&self.outbox), self.snapshot_bytes_per_s);
        Client { outbox, peer: NodeId(peer), append_lane, append_timeout, snapshot_bytes_per_s }
    }
}

impl<RT: AsyncRuntime> RaftNetworkFactory<Tc<RT>> for ClientFactory<RT> {
    type Network = Client<RT>;

    async fn new_client(&mut self, target: u64, _node: &()) -> Client<RT> {
        self.client(target, Lane::Append, self.timing.append_timeout())
    }

    async fn new_heartbeat_client(&mut self, target: u64, _node: &()) -> Client<RT> {
        self.client(target, Lane::Vote, self.timing.reply_timeout())
    }
}

pub(crate) struct Client<RT: AsyncRuntime> {
    outbox: Arc<Outbox<RT>>,
    peer: NodeId,
    append_lane: Lane,
    append_timeout: Duration,
    snapshot_bytes_per_s: u64,
}

impl<RT: AsyncRuntime> Client<RT> {
    async fn request(
        &self,
        lane: Lane,
        message: Message,
        timeout: Duration,
    ) -> Result<Message, RPCError<Tc<RT>>> {
        let reply = self.outbox.request_with_timeout(self.peer, lane, &message, timeout).await;
        reply.map_err(unreachable)
    }

    async fn request_vote(
        &self,
        message: Message,
        option: RPCOption,
    ) -> Result<VoteResponse<Tc<RT>>, RPCError<Tc<RT>>> {
        let reply = self.request(Lane::Vote, message, option.hard_ttl()).await?;
        let Message::Voted(Voted { vote, granted, last }) = reply else {
            return Err(unreachable(RequestError::UnexpectedReply));
        };
        Ok(VoteResponse::new(vote, last, granted))
    }

    /// Resends a chunk until it is answered or `timeout` passes. The peer tolerates duplicates.
    async fn send_chunk(&self, chunk: Chunk, timeout: Duration) -> Result<Message, RequestError> {
        let deadline = RT::Instant::now() + timeout;
        let message = Message::Chunk(chunk);
        loop {
            let pending =
                self.outbox.request_with_timeout(self.peer, Lane::Snapshot, &message, CHUNK_RETRY);
            let error = match pending.await {
                Err(error) if RT::Instant::now() < deadline => error,
                result => return result,
            };
            match error {
                RequestError::Timeout => {}
                // Other groups send snapshots on the same lane.
                RequestError::NotSent(SendError::Full) => {
                    RT::sleep(send_duration(CHUNK_BYTES, self.snapshot_bytes_per_s)).await;
                }
                RequestError::NotSent(_) | RequestError::Gone | RequestError::UnexpectedReply => {
                    return Err(error);
                }
            }
        }
    }

    /// Resends `header` until the peer is reachable. Waiting here avoids openraft's retries, each
    /// of which reads the snapshot from disk and blocks applies meanwhile.
    async fn wait_until_reachable(&self, header: Chunk) {
        let message = Message::Chunk(header);
        loop {
            RT::sleep(BACKOFF).await;
            let pending =
                self.outbox.request_with_timeout(self.peer, Lane::Snapshot, &message, CHUNK_RETRY);
            if !pending.await.is_err_and(RequestError::is_disconnected) {
                return;
            }
        }
    }

    /// Sends the part that the peer lacks, rate-limited. The last reply comes after installation.
    async fn send_snapshot(
        &self,
        vote: Vote,
        snapshot: Snapshot,
        timeout: Duration,
    ) -> Result<SnapshotResponse<Tc<RT>>, RPCError<Tc<RT>>> {
        let Snapshot { meta, snapshot: SnapshotBody::Outgoing(mut body) } = snapshot else {
            unreachable!("openraft sends only what `get_current_snapshot` returns");
        };
        let (last, membership) = (meta.last_log_id, meta.last_membership);
        let transfer = snapshot_id(last.as_ref(), body.bytes, body.sum);
        let head = Some(Box::new(SnapshotHead { vote, last, membership }));
        let (total, data) = (to_u64(body.bytes), Bytes::new());
        let header = Chunk { transfer, offset: 0, total, head, data, sum: 0 };
        let mut chunk = header.clone();
        let mut may_send = RT::Instant::now();
        loop {
            let sent = chunk.offset + to_u64(chunk.data.len());
            let is_head = chunk.head.is_some();
            // The reply to the last chunk, or to a header that resumes, awaits the installation.
            let installed = if is_head || sent == total { body.bytes } else { 0 };
            let timeout = timeout + send_duration(installed, INSTALL_BYTES_PER_S);
            let reply = match self.send_chunk(chunk, timeout).await {
                Ok(reply) => reply,
                Err(error) => {
                    drop(body);
                    if error.is_disconnected() {
                        self.wait_until_reachable(header).await;
                    }
                    return Err(unreachable(error));
                }
            };
            let Message::Received(received) = reply else { break };
            let offset = match received {
                Received::Upto(offset) if offset < total => offset,
                Received::Installed(vote) => return Ok(SnapshotResponse::new(vote)),
                Received::Upto(_) | Received::Refused => break,
            };
            if is_head && offset > 0 {
                tracing::info!(peer = %self.peer, offset, total, "resuming snapshot transfer");
            } else if !is_head && offset < sent {
                // The chunk did not arrive intact. The next attempt resumes from this offset.
                break;
            }
            // The next attempt finds the file corrupt, and rebuilds it.
            let data = body.chunk_at(offset, CHUNK_BYTES).await;
            let data =
                data.map_err(|error| RPCError::Unreachable(Unreachable::from_string(error)))?;
            let sum = crc32fast::hash(&data);
            RT::sleep_until(may_send).await;
            may_send = RT::Instant::now() + send_duration(data.len(), self.snapshot_bytes_per_s);
            chunk = Chunk { transfer, offset, total, head: None, data, sum };
        }
        Err(unreachable(RequestError::UnexpectedReply))
    }
}

fn send_duration(bytes: usize, bytes_per_s: u64) -> Duration {
    Duration::from_micros(to_u64(bytes).saturating_mul(1_000_000) / bytes_per_s)
}

/// Widens a length for the wire.
pub(crate) fn to_u64(length: usize) -> u64 {
    u64::try_from(length).unwrap_or(u64::MAX)
}

/// A snapshot's id: the body's CRC-32 in the high half, that of its position and length in the low.
pub(crate) fn snapshot_id(last: Option<&LogId>, body_bytes: usize, body_sum: u32) -> u64 {
    let mut position = Vec::with_capacity(24);
    position.put_u64(last.map_or(0, |last| last.leader_id.term));
    position.put_u64(last.map_or(u64::MAX, |last| last.index));
    position.put_u64(to_u64(body_bytes));
    u64::from(body_sum) << 32 | u64::from(crc32fast::hash(&position))
}

fn unreachable<RT: AsyncRuntime>(error: RequestError) -> RPCError<Tc<RT>> {
    RPCError::Unreachable(Unreachable::from_string(error))
}

impl<RT: AsyncRuntime> RaftNetworkV2<Tc<RT>> for Client<RT> {
    type SnapshotData = SnapshotBody;

    /// Unused: openraft calls `stream_append` instead.
    async fn append_entries(
        &mut self,
        _request: AppendEntriesRequest<Tc<RT>>,
        _option: RPCOption,
    ) -> Result<AppendResult<Tc<RT>>, RPCError<Tc<RT>>> {
        Err(unreachable(RequestError::UnexpectedReply))
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        _option: RPCOption,
    ) -> BoxFuture<
        's,
        Result<BoxStream<'s, Result<AppendResult<Tc<RT>>, RPCError<Tc<RT>>>>, RPCError<Tc<RT>>>,
    >
    where
        S: Stream<Item = AppendEntriesRequest<Tc<RT>>> + OptionalSend + Unpin + 'static,
    {
        let outbox = Arc::clone(&self.outbox);
        let stream = Pipeline::new(outbox, self.peer, self.append_lane, self.append_timeout, input);
        Box::pin(std::future::ready(Ok(Box::pin(stream) as BoxStream<'s, _>)))
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Tc<RT>>,
        option: RPCOption,
    ) -> Result<VoteResponse<Tc<RT>>, RPCError<Tc<RT>>> {
        self.request_vote(Message::Vote(ballot(request)), option).await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<Tc<RT>>,
        option: RPCOption,
    ) -> Result<VoteResponse<Tc<RT>>, RPCError<Tc<RT>>> {
        self.request_vote(Message::PreVote(ballot(request)), option).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<Tc<RT>>, StreamingError<Tc<RT>>> {
        let sending = self.send_snapshot(vote, snapshot, option.hard_ttl());
        match RT::select2(cancel, sending).await {
            Select2::First(closed) => Err(closed.into()),
            Select2::Second(sent) => sent.map_err(StreamingError::from),
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Tc<RT>>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<Tc<RT>>, RPCError<Tc<RT>>> {
        let (from, to) = (*request.from_leader(), *request.to_node_id());
        let transfer = Transfer { from, to, last: request.last_log_id().copied() };
        let message = Message::Transfer(transfer);
        let reply = self.request(Lane::Vote, message, option.hard_ttl()).await?;
        let Message::Transferred(transferred) = reply else {
            return Err(unreachable(RequestError::UnexpectedReply));
        };
        Ok(outcome(transferred))
    }

    fn backoff(&self) -> Option<Backoff> {
        Some(Backoff::new(std::iter::repeat(BACKOFF)))
    }
}

fn ballot<RT: AsyncRuntime>(request: VoteRequest<Tc<RT>>) -> Ballot {
    let VoteRequest { vote, last_log_id, leadership_transfer_from } = request;
    Ballot { vote, last: last_log_id, transfer: leadership_transfer_from.is_some() }
}

fn outcome<RT: AsyncRuntime>(transferred: Transferred) -> TransferLeaderResponse<Tc<RT>> {
    match transferred {
        Transferred::Accepted => Ok(()),
        Transferred::VoteChanged { expected, actual } => {
            Err(TransferLeaderError::VoteChanged { expected, actual })
        }
        Transferred::NotFlushed { expected, actual } => {
            Err(TransferLeaderError::LogNotFlushed { expected, actual })
        }
    }
}

#[cfg(test)]
mod tests;
