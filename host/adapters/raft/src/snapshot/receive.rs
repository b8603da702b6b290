//! Puts the chunks of an incoming snapshot in order.
//!
//! A transfer starts with a header that carries the snapshot id and no data; the reply gives the
//! offset to resume from. Received data survives a lost connection, so any leader that sends the
//! same snapshot resumes there. Chunks may repeat after a lost reply. If the last chunk repeats
//! during or after installation, the latest request gets the result. Each chunk has a checksum, and
//! the id contains that of the whole body. Memory grows only as data arrives, and an oversized
//! snapshot is rejected at its header.

use std::sync::Arc;

use crc32fast::Hasher;
use quorate_ledger::Ledger;
use quorate_types::NodeId;

use super::decode::Decoder;
use crate::rpc::client::to_u64;
use crate::rpc::message::{Chunk, Received, SnapshotHead};
use crate::types::Vote;

/// Maximum snapshot size, deliberately more than a node can hold in memory: a follower that
/// rejected its leader's snapshot could never catch up.
const SNAPSHOT_BYTES_MAX: u64 = 1 << 36;

#[derive(Debug)]
pub(crate) enum Step {
    Reply(Received),
    /// Decode the new data before the reply, so that the sender cannot run ahead of the decoder.
    Decode(Arc<Decoder>, Received),
    /// The snapshot is complete: install it, then call `finished`.
    Install(Box<SnapshotHead>, Arc<Decoder>),
    /// The reply is sent when the installation ends.
    Wait,
}

enum Stage {
    Receiving {
        head: Box<SnapshotHead>,
        body: Arc<Decoder>,
        received: u64,
        sum: Hasher,
    },
    /// Holds the id of the latest request, which gets the result.
    Installing {
        request_id: u64,
    },
    Installed(Vote),
}

struct IncomingSnapshot {
    from: NodeId,
    transfer: u64,
    total: u64,
    stage: Stage,
}

/// The one snapshot being received. Only one leader sends at a time, so a new transfer replaces it.
pub(crate) struct SnapshotReceiver {
    incoming: Option<IncomingSnapshot>,
    /// The group's ledger before its first entry.
    empty: Box<Ledger>,
}

impl SnapshotReceiver {
    pub(crate) fn new(empty: Ledger) -> Self {
        Self { incoming: None, empty: Box::new(empty) }
    }

    /// Handles a chunk that `from` sent as request `id`.
    pub(crate) fn take(&mut self, from: NodeId, id: u64, mut chunk: Chunk) -> Step {
        if crc32fast::hash(&chunk.data) != chunk.sum {
            tracing::warn!(%from, offset = chunk.offset, "snapshot chunk has a bad checksum");
            return Step::Reply(Received::Refused);
        }
        if let Some(head) = chunk.head.take() {
            if !is_valid(&head, chunk.total) {
                tracing::warn!(%from, bytes = chunk.total, "rejected an invalid snapshot header");
                return Step::Reply(Received::Refused);
            }
            self.start(from, &chunk, head);
        }
        let Some(incoming) = self.incoming.as_mut() else { return Step::Reply(Received::Refused) };
        if (incoming.from, incoming.transfer) != (from, chunk.transfer) {
            return Step::Reply(Received::Refused);
        }
        let step = incoming.take(id, chunk);
        if matches!(step, Step::Reply(Received::Refused)) {
            self.incoming = None;
        }
        step
    }

    /// Resumes a partly received snapshot, or starts a new one.
    fn start(&mut self, from: NodeId, chunk: &Chunk, head: Box<SnapshotHead>) {
        let Chunk { transfer, total, .. } = *chunk;
        let known =
            self.incoming.as_mut().filter(|old| (old.transfer, old.total) == (transfer, total));
        match known.map(|incoming| (&mut incoming.from, &mut incoming.stage)) {
            Some((sender, Stage::Receiving { head: old_head, .. })) => {
                (*sender, *old_head) = (from, head);
            }
            Some((sender, Stage::Installing { .. })) => *sender = from,
            Some((_, Stage::Installed(_))) | None => {
                let body = Decoder::new(&self.empty);
                let stage = Stage::Receiving { head, body, received: 0, sum: Hasher::new() };
                self.incoming = Some(IncomingSnapshot { from, transfer, total, stage });
            }
        }
    }

    /// Records the end of an installation; `vote` is openraft's vote on success. Returns the
    /// recipient, request id and body of the reply.
    pub(crate) fn finished(
        &mut self,
        transfer: u64,
        vote: Option<Vote>,
    ) -> Option<(NodeId, u64, Received)> {
        let incoming = self.incoming.as_mut().filter(|incoming| incoming.transfer == transfer)?;
        let Stage::Installing { request_id } = incoming.stage else { return None };
        let from = incoming.from;
        let Some(vote) = vote else {
            self.incoming = None;
            return Some((from, request_id, Received::Refused));
        };
        incoming.stage = Stage::Installed(vote);
        Some((from, request_id, Received::Installed(vote)))
    }
}

impl IncomingSnapshot {
    fn take(&mut self, id: u64, chunk: Chunk) -> Step {
        let (head, body, received, sum) = match &mut self.stage {
            Stage::Installed(vote) => return Step::Reply(Received::Installed(*vote)),
            Stage::Installing { request_id } => {
                *request_id = id;
                return Step::Wait;
            }
            Stage::Receiving { head, body, received, sum } => (head, body, received, sum),
        };
        let end = chunk.offset.saturating_add(to_u64(chunk.data.len()));
        if chunk.total != self.total || end > self.total {
            return Step::Reply(Received::Refused);
        }

        let is_next = chunk.offset == *received && !chunk.data.is_empty();
        if is_next {
            sum.update(&chunk.data);
            body.enqueue(chunk.data);
            *received = end;
        }
        if *received < self.total {
            let reply = Received::Upto(*received);
            return if is_next {
                Step::Decode(Arc::clone(body), reply)
            } else {
                Step::Reply(reply)
            };
        }

        if u64::from(sum.clone().finalize()) != self.transfer >> 32 {
            tracing::warn!(from = %self.from, "snapshot checksum mismatch");
            return Step::Reply(Received::Refused);
        }
        let install = Step::Install(head.clone(), Arc::clone(body));
        self.stage = Stage::Installing { request_id: id };
        install
    }
}

/// Rejects headers that no correct peer sends, on which openraft would panic.
fn is_valid(head: &SnapshotHead, total: u64) -> bool {
    let term = head.last.as_ref().map_or(0, |last| last.leader_id.term);
    total <= SNAPSHOT_BYTES_MAX && term <= head.vote.leader_id.term
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use quorate_types::Faults;

    use super::*;
    use crate::rpc::client::snapshot_id;
    use crate::types::{CommittedLeaderId, LogId, StoredMembership};

    const FROM: NodeId = NodeId(1);
    const WHOLE: &[u8] = b"abcdefgh";

    /// A step, with the bytes that its decoder has got.
    #[derive(Debug, PartialEq)]
    enum Taken {
        Reply(Received),
        Install(Box<SnapshotHead>, Vec<u8>),
        Wait,
    }

    fn take(receiver: &mut SnapshotReceiver, from: NodeId, id: u64, chunk: Chunk) -> Taken {
        match receiver.take(from, id, chunk) {
            Step::Reply(reply) | Step::Decode(_, reply) => Taken::Reply(reply),
            Step::Install(head, body) => Taken::Install(head, body.pending()),
            Step::Wait => Taken::Wait,
        }
    }

    fn last(term: u64) -> LogId {
        LogId::new(CommittedLeaderId::new(term), 9)
    }

    fn head(term: u64) -> Box<SnapshotHead> {
        let membership = StoredMembership::default();
        let vote = Vote::new_committed(3, 1);
        Box::new(SnapshotHead { vote, last: Some(last(term)), membership })
    }

    fn header(whole: &[u8]) -> Chunk {
        let transfer = snapshot_id(Some(&last(2)), whole.len(), crc32fast::hash(whole));
        let (head, data) = (Some(head(2)), Bytes::new());
        Chunk { transfer, offset: 0, total: to_u64(whole.len()), head, data, sum: 0 }
    }

    fn chunk(from: usize, to: usize) -> Chunk {
        let data = Bytes::from_static(&WHOLE[from..to]);
        let sum = crc32fast::hash(&data);
        Chunk { offset: to_u64(from), head: None, data, sum, ..header(WHOLE) }
    }

    fn upto(offset: u64) -> Taken {
        Taken::Reply(Received::Upto(offset))
    }

    const REFUSED: Taken = Taken::Reply(Received::Refused);

    #[test]
    fn reassembles_snapshot_despite_duplicate_chunks() {
        let mut receiver = SnapshotReceiver::new(Ledger::new(&Faults::none()));
        let transfer = header(WHOLE).transfer;
        assert_eq!(take(&mut receiver, FROM, 1, header(WHOLE)), upto(0));
        assert_eq!(take(&mut receiver, FROM, 2, chunk(0, 3)), upto(3));
        assert_eq!(take(&mut receiver, FROM, 3, chunk(0, 3)), upto(3), "duplicate chunk");
        assert_eq!(take(&mut receiver, FROM, 4, chunk(3, 6)), upto(6));
        let install = Taken::Install(head(2), WHOLE.to_vec());
        assert_eq!(take(&mut receiver, FROM, 5, chunk(6, 8)), install);
        assert_eq!(take(&mut receiver, FROM, 6, chunk(6, 8)), Taken::Wait);
        let vote = Vote::new_committed(3, 1);
        let installed = Received::Installed(vote);
        assert_eq!(receiver.finished(transfer, Some(vote)), Some((FROM, 6, installed)));
        assert_eq!(take(&mut receiver, FROM, 7, chunk(6, 8)), Taken::Reply(installed));
        assert_eq!(take(&mut receiver, FROM, 8, header(WHOLE)), upto(0), "a new header restarts");
    }

    #[test]
    fn empty_snapshot_installs_from_header() {
        let mut receiver = SnapshotReceiver::new(Ledger::new(&Faults::none()));
        let install = Taken::Install(head(2), Vec::new());
        assert_eq!(take(&mut receiver, FROM, 1, header(b"")), install);
    }

    #[test]
    fn transfer_resumes_with_any_sender() {
        let mut receiver = SnapshotReceiver::new(Ledger::new(&Faults::none()));
        assert_eq!(take(&mut receiver, FROM, 1, header(WHOLE)), upto(0));
        assert_eq!(take(&mut receiver, FROM, 2, chunk(0, 6)), upto(6));
        let next = NodeId(2);
        assert_eq!(
            take(&mut receiver, next, 3, chunk(6, 8)),
            REFUSED,
            "no header from this sender"
        );
        assert_eq!(take(&mut receiver, next, 4, header(WHOLE)), upto(6));
        assert_eq!(take(&mut receiver, FROM, 5, chunk(6, 8)), REFUSED, "the sender changed");
        let install = Taken::Install(head(2), WHOLE.to_vec());
        assert_eq!(take(&mut receiver, next, 6, chunk(6, 8)), install);
    }

    #[test]
    fn gaps_are_rerequested_and_invalid_chunks_rejected() {
        let mut receiver = SnapshotReceiver::new(Ledger::new(&Faults::none()));
        assert_eq!(take(&mut receiver, FROM, 1, chunk(3, 6)), REFUSED, "no head");
        assert_eq!(take(&mut receiver, FROM, 2, header(WHOLE)), upto(0));
        assert_eq!(take(&mut receiver, FROM, 3, chunk(6, 8)), upto(0), "a gap");
        let longer = Chunk { total: 7, ..chunk(6, 8) };
        assert_eq!(take(&mut receiver, FROM, 4, longer), REFUSED);
        let large = Chunk { total: SNAPSHOT_BYTES_MAX + 1, ..header(WHOLE) };
        assert_eq!(take(&mut receiver, FROM, 5, large), REFUSED);
        let ahead = Chunk { head: Some(head(4)), ..header(WHOLE) };
        assert_eq!(take(&mut receiver, FROM, 6, ahead), REFUSED, "newer than its leader");
    }

    #[test]
    fn checksums_cover_chunks_and_whole_body() {
        let mut receiver = SnapshotReceiver::new(Ledger::new(&Faults::none()));
        assert_eq!(take(&mut receiver, FROM, 1, header(WHOLE)), upto(0));
        assert_eq!(take(&mut receiver, FROM, 2, chunk(0, 3)), upto(3));
        let flipped = Chunk { data: Bytes::from_static(b"xyz"), ..chunk(3, 6) };
        assert_eq!(take(&mut receiver, FROM, 3, flipped), REFUSED);
        assert_eq!(take(&mut receiver, FROM, 4, chunk(3, 6)), upto(6), "valid data is retained");
        // Every chunk matches its own checksum, but the body does not match the snapshot id.
        let data = Bytes::from_static(b"xy");
        let other = Chunk { sum: crc32fast::hash(&data), data, ..chunk(6, 8) };
        assert_eq!(take(&mut receiver, FROM, 5, other), REFUSED);
        assert_eq!(take(&mut receiver, FROM, 6, chunk(0, 3)), REFUSED, "forgotten since");
    }

    #[test]
    fn newer_snapshot_replaces_older() {
        let mut receiver = SnapshotReceiver::new(Ledger::new(&Faults::none()));
        let older = header(b"older").transfer;
        assert_eq!(take(&mut receiver, FROM, 1, header(b"older")), upto(0));
        assert_eq!(take(&mut receiver, FROM, 2, header(WHOLE)), upto(0));
        let install = Taken::Install(head(2), WHOLE.to_vec());
        assert_eq!(take(&mut receiver, FROM, 3, chunk(0, 8)), install);
        assert_eq!(receiver.finished(older, None), None, "the older one is ignored");
        let refused = Some((FROM, 3, Received::Refused));
        assert_eq!(receiver.finished(header(WHOLE).transfer, None), refused);
        assert_eq!(take(&mut receiver, FROM, 4, chunk(6, 8)), REFUSED);
    }
}
