//! Dispatches incoming frames: requests to the local openraft instance, replies to their waiters.
//!
//! Appends stay in order and are submitted several at a time, so that the log batches their writes.
//! Votes, transfers and heartbeats each run in their own task and never queue behind appends.
//! Snapshot chunks are reassembled by [`crate::snapshot::receive`] and then installed.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesOrdered;
use openraft::EntryPayload;
use openraft::base::BoxFuture;
use openraft::raft::{
    AppendEntriesRequest, TransferLeaderError, TransferLeaderRequest, VoteRequest,
};
use openraft_rt::{AsyncRuntime, Mpsc, MpscReceiver, MpscSender, Select2};
use parking_lot::Mutex;
use quorate_ledger::Command;
use quorate_types::{Disk, GroupId, Lane, NodeId};

use crate::allow_list::AllowList;
use crate::instance::{Instance, InstanceSlot};
use crate::leadership::successor;
use crate::log::LogStore;
use crate::rpc::message::{
    Append, Appended, Ballot, Chunk, Frame, FrameError, Message, Transfer, Transferred, Voted,
};
use crate::rpc::outbox::{NO_REPLY_ID, Outbox};
use crate::rpc::pipeline::appended;
use crate::settings::Timing;
use crate::snapshot::SnapshotBody;
use crate::snapshot::receive::{SnapshotReceiver, Step};
use crate::state_machine::run_blocking;
use crate::types::{Entry, LogId, MpscRx, MpscTx, Snapshot, SnapshotMeta, Tc};

/// Maximum queued appends. The one leader has at most 32 in flight, so the queue fills only during
/// a leader change. A full queue applies backpressure to the peer's lane.
const APPENDS_QUEUED_MAX: usize = 64;

/// Maximum appends submitted to openraft and not yet answered.
const APPENDS_TAKEN_MAX: usize = 64;

/// Maximum votes, heartbeats and transfers handled concurrently. Each peer has only a few in
/// flight; any excess is dropped like a lost frame.
const URGENT_MAX: usize = 256;

#[derive(Clone, Copy)]
enum Truncation {
    Nothing,
    /// The entries after this one.
    After(LogId),
    /// All entries. The rest of the request still counts, notably the commit index.
    All,
}

struct Queued<RT: AsyncRuntime> {
    from: NodeId,
    lane: Lane,
    id: u64,
    request: AppendEntriesRequest<Tc<RT>>,
    cut: Truncation,
}

pub(crate) struct Inbound<RT: AsyncRuntime, D: Disk> {
    slot: Arc<InstanceSlot<RT, D>>,
    outbox: Arc<Outbox<RT>>,
    allow_list: AllowList,
    log: LogStore<RT, D>,
    appends: MpscTx<RT, Queued<RT>>,
    urgent: Arc<AtomicUsize>,
    receiver: Arc<Mutex<SnapshotReceiver>>,
    timing: Timing,
}

impl<RT: AsyncRuntime, D: Disk> Inbound<RT, D> {
    /// Also spawns the append task, which ends when this value is dropped.
    pub(crate) fn new(
        slot: Arc<InstanceSlot<RT, D>>,
        outbox: Arc<Outbox<RT>>,
        allow_list: AllowList,
        log: LogStore<RT, D>,
        timing: Timing,
        receiver: SnapshotReceiver,
    ) -> Self {
        let (appends, queue) = RT::Mpsc::channel(APPENDS_QUEUED_MAX);
        drop(RT::spawn(take_appends(Arc::clone(&slot), Arc::clone(&outbox), queue)));
        let urgent = Arc::default();
        let receiver = Arc::new(Mutex::new(receiver));
        Self { slot, outbox, allow_list, log, appends, urgent, receiver, timing }
    }

    /// Handles one frame. Waits only while the append queue is full.
    pub(crate) async fn deliver(
        &self,
        from: NodeId,
        lane: Lane,
        frame: &Bytes,
    ) -> Result<(), FrameError> {
        let Frame { id, message, group } = Frame::decode(frame)?;
        if group != self.outbox.group() {
            return Err(FrameError::Group { got: group, own: self.outbox.group() });
        }

        let id = if self.withholds_reply(&message) { NO_REPLY_ID } else { id };
        match message {
            // The leader resends an unacknowledged append. Accepting it would block openraft,
            // including votes and heartbeats, until the disk has space.
            Message::Append(append) if lane == Lane::Append && self.log.is_full() => {
                tracing::debug!(%from, entries = append.entries.len(), "the disk is full");
            }
            Message::Append(mut append) if lane == Lane::Append => {
                let cut = self.cut_unadmitted(from, &mut append);
                let queued = Queued { from, lane, id, request: request(append), cut };
                if self.appends.send(queued).await.is_err() {
                    tracing::debug!(%from, "append dropped: raft has stopped");
                }
            }
            Message::Append(_) | Message::Vote(_) | Message::PreVote(_) | Message::Transfer(_) => {
                self.answer_urgent(from, lane, id, message)
            }
            Message::Chunk(chunk) => self.take_chunk(from, lane, id, chunk),
            Message::Voted(voted) => {
                if let Some(raft) = self.slot.current() {
                    successor::after_tie(&raft, from, &voted);
                }
                self.outbox.complete(from, id, message);
            }
            Message::Appended(_) | Message::Transferred(_) | Message::Received(_) => {
                self.outbox.complete(from, id, message);
            }
        }
        Ok(())
    }

    /// Whether `message` is a heartbeat and the local disk hangs. openraft would answer it,
    /// and the leader would then count on this node for a transfer or a new voter set.
    fn withholds_reply(&self, message: &Message) -> bool {
        matches!(message, Message::Append(append) if append.entries.is_empty())
            && self.log.unsynced_for().is_some_and(|age| age > self.timing.election_max())
    }

    /// Truncates `append` at the first entry that names a voter which was never a member. The local
    /// list may only lag behind another group, so the sender retries.
    ///
    /// In the system group a member counts as soon as its entry is appended, as a voter does.
    /// Waiting for the apply would deadlock when a new leader needs this replica to commit its
    /// first entry, because until then the leader cannot advance the commit index.
    fn cut_unadmitted(&self, from: NodeId, append: &mut Append) -> Truncation {
        let is_unknown = |at: usize, voter: &NodeId| {
            let before = append.entries.get(..at).unwrap_or_default();
            let admits = |entry: &Entry| match &entry.payload {
                EntryPayload::Normal(command) => Command::admits(command.entry(), *voter),
                EntryPayload::Blank | EntryPayload::Membership(_) => false,
            };
            !self.allow_list.has_admitted(*voter)
                && !before.iter().any(admits)
                && !self.log.admits(*voter)
        };
        let names_unadmitted = |(at, entry): (usize, &Entry)| match &entry.payload {
            EntryPayload::Membership(membership) => {
                let mut voters = membership.voter_ids().map(NodeId);
                Some((at, voters.find(|voter| is_unknown(at, voter))?))
            }
            EntryPayload::Blank | EntryPayload::Normal(_) => None,
        };
        let first = append.entries.iter().enumerate().find_map(names_unadmitted);
        let Some((at, voter)) = first else { return Truncation::Nothing };
        let group = self.outbox.group();
        if group == GroupId::SYSTEM {
            tracing::warn!(%group, %from, %voter, "rejected a voter set that names a non-member");
        } else {
            // On a joining server, a shard often runs ahead of the system group.
            tracing::info!(%group, %from, %voter, "a voter set waits until its voter is a known member");
        }

        append.entries.truncate(at);
        append.entries.last().map_or(Truncation::All, |entry| Truncation::After(entry.log_id))
    }

    fn answer_urgent(&self, from: NodeId, lane: Lane, id: u64, message: Message) {
        let Some(raft) = self.slot.current() else { return };
        let Some(permit) = Permit::take(&self.urgent) else {
            tracing::warn!(%from, "too many concurrent votes and heartbeats; dropping one");
            return;
        };
        let outbox = Arc::clone(&self.outbox);
        drop(RT::spawn(async move {
            if let Some(reply) = answer(&raft, message).await {
                outbox.reply(from, lane, id, &reply);
            }
            drop(permit);
        }));
    }

    fn take_chunk(&self, from: NodeId, lane: Lane, id: u64, chunk: Chunk) {
        let Some(raft) = self.slot.current() else { return };
        let transfer = chunk.transfer;
        let (head, body) = match self.receiver.lock().take(from, id, chunk) {
            Step::Install(head, body) => (head, body),
            Step::Wait => return,
            Step::Decode(body, received) => {
                let outbox = Arc::clone(&self.outbox);
                return drop(RT::spawn(async move {
                    if run_blocking::<RT, _>(move || body.decode_pending()).await.is_ok() {
                        outbox.reply(from, lane, id, &Message::Received(received));
                    }
                }));
            }
            Step::Reply(received) => {
                return self.outbox.reply(from, lane, id, &Message::Received(received));
            }
        };
        let (receiver, outbox) = (Arc::clone(&self.receiver), Arc::clone(&self.outbox));
        drop(RT::spawn(async move {
            let meta = SnapshotMeta { last_log_id: head.last, last_membership: head.membership };
            let Ok(ledger) = run_blocking::<RT, _>(move || body.finish()).await else { return };
            let snapshot = Snapshot { meta, snapshot: SnapshotBody::Received(ledger) };
            let installed = raft.install_full_snapshot(head.vote, snapshot).await;
            if let Err(error) = &installed {
                tracing::warn!(%from, %error, "a snapshot was not installed");
            }
            let vote = installed.ok().map(|response| response.vote);
            let answer = receiver.lock().finished(transfer, vote);
            if let Some((sender, id, received)) = answer {
                outbox.reply(sender, lane, id, &Message::Received(received));
            }
        }));
    }
}

/// One of the `URGENT_MAX` permits, released on drop.
struct Permit(Arc<AtomicUsize>);

impl Permit {
    fn take(count: &Arc<AtomicUsize>) -> Option<Self> {
        let before = count.fetch_add(1, Ordering::Relaxed);
        let permit = Self(Arc::clone(count));
        (before < URGENT_MAX).then_some(permit)
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// A reply with its destination; `None` if there is nothing to send.
type AddressedReply = Option<(NodeId, Lane, u64, Message)>;

/// Submits appends to openraft and replies, both in arrival order.
async fn take_appends<RT: AsyncRuntime, D: Disk>(
    slot: Arc<InstanceSlot<RT, D>>,
    outbox: Arc<Outbox<RT>>,
    mut queue: MpscRx<RT, Queued<RT>>,
) {
    let mut taken: FuturesOrdered<BoxFuture<'static, AddressedReply>> = FuturesOrdered::new();
    loop {
        let next = if taken.is_empty() {
            Select2::First(queue.recv().await)
        } else if taken.len() < APPENDS_TAKEN_MAX {
            RT::select2(queue.recv(), taken.next()).await
        } else {
            Select2::Second(taken.next().await)
        };
        match next {
            Select2::First(None) => return,
            Select2::First(Some(queued)) => {
                if let Some(raft) = slot.current() {
                    taken.push_back(Box::pin(async move {
                        let Queued { from, lane, id, request, cut } = queued;
                        let answer = append(&raft, request).await?;
                        let appended = match (answer, cut) {
                            (Appended::Whole, Truncation::After(end)) => Appended::Upto(Some(end)),
                            // Withholding the reply makes the sender back off.
                            (Appended::Whole, Truncation::All) => return None,
                            (
                                unchanged,
                                Truncation::Nothing | Truncation::After(_) | Truncation::All,
                            ) => unchanged,
                        };
                        Some((from, lane, id, Message::Appended(appended)))
                    }));
                }
            }
            Select2::Second(Some(Some((from, lane, id, reply)))) => {
                outbox.reply(from, lane, id, &reply);
            }
            Select2::Second(Some(None) | None) => {}
        }
    }
}

/// Submits an append; `None` if openraft has stopped.
async fn append<RT: AsyncRuntime, D: Disk>(
    raft: &Instance<RT, D>,
    request: AppendEntriesRequest<Tc<RT>>,
) -> Option<Appended> {
    raft.append_entries(request).await.ok().map(appended::<RT>)
}

/// openraft's reply; `None` if it has stopped, which looks like a lost frame to the requester.
async fn answer<RT: AsyncRuntime, D: Disk>(
    raft: &Instance<RT, D>,
    message: Message,
) -> Option<Message> {
    match message {
        Message::Append(heartbeat) => append(raft, request(heartbeat)).await.map(Message::Appended),
        Message::Vote(ballot) => {
            raft.vote(vote_request(raft, ballot).await?).await.ok().map(voted::<RT>)
        }
        Message::PreVote(ballot) => {
            raft.pre_vote(vote_request(raft, ballot).await?).await.ok().map(voted::<RT>)
        }
        Message::Transfer(Transfer { from, to, last }) => {
            let request = TransferLeaderRequest::new(from, to, last);
            let response = raft.handle_transfer_leader(request).await.ok()?;
            Some(Message::Transferred(response.map_or_else(
                |error| match error {
                    TransferLeaderError::VoteChanged { expected, actual } => {
                        Transferred::VoteChanged { expected, actual }
                    }
                    TransferLeaderError::LogNotFlushed { expected, actual } => {
                        Transferred::NotFlushed { expected, actual }
                    }
                },
                |()| Transferred::Accepted,
            )))
        }
        Message::Appended(_)
        | Message::Voted(_)
        | Message::Transferred(_)
        | Message::Chunk(_)
        | Message::Received(_) => None,
    }
}

fn request<RT: AsyncRuntime>(append: Append) -> AppendEntriesRequest<Tc<RT>> {
    let Append { vote, prev, commit, entries } = append;
    AppendEntriesRequest { vote, prev_log_id: prev, entries, leader_commit: commit }
}

/// Converts a ballot; `None` if openraft has stopped.
///
/// openraft lets a transfer override the lease of the leader that the request names. A ballot only
/// has a flag, so it overrides the lease of whichever leader this node follows. That is safe
/// because reads never rely on leases.
async fn vote_request<RT: AsyncRuntime, D: Disk>(
    raft: &Instance<RT, D>,
    ballot: Ballot,
) -> Option<VoteRequest<Tc<RT>>> {
    let mut request = VoteRequest::new(ballot.vote, ballot.last);
    if ballot.transfer {
        // The vote in the metrics lags until it is flushed.
        let followed = raft.with_raft_state(|state| *state.vote_ref()).await.ok()?;
        request.leadership_transfer_from = Some(followed);
    }
    Some(request)
}

fn voted<RT: AsyncRuntime>(response: openraft::raft::VoteResponse<Tc<RT>>) -> Message {
    let openraft::raft::VoteResponse { vote, vote_granted, last_log_id } = response;
    Message::Voted(Voted { vote, granted: vote_granted, last: last_log_id })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urgent_permits_are_bounded() {
        let count = Arc::default();
        let mut permits: Vec<_> = (0..URGENT_MAX).map(|_| Permit::take(&count)).collect();
        assert!(permits.iter().all(Option::is_some));
        assert!(Permit::take(&count).is_none() && Permit::take(&count).is_none());
        permits.pop();
        assert!(Permit::take(&count).is_some(), "one has ended");
    }
}
