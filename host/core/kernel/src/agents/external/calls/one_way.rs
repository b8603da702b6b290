//! Broadcasts that want no reply, on their way to external workers.
//!
//! Such a message needs no slot, timer or outcome. So it is stored once for all members on this
//! node, and each member's queue holds only a reference to it.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use quorate_types::broadcast::{BroadcastDelivery, BroadcastHead};
use quorate_types::limits::CALL_BYTES_MAX;
use quorate_types::rng::Rng;
use quorate_types::span::SpanId;
use quorate_types::time::micros;
use quorate_types::worker::{EXCHANGE_ITEMS_MAX, WorkerCall, WorkerCallId};
use quorate_types::{AgentId, NodeId, Time, TraceId};

use super::{CALL_OVERHEAD_BYTES, HELD_BYTES_MAX, Worker, WorkerCalls};
use crate::context::Ctx;

/// The bodies in one queue, as in a mailbox. A full queue refuses further messages.
const BYTES_MAX: usize = 16 * CALL_BYTES_MAX;

/// A broadcast that wants no reply.
#[derive(Clone, Debug)]
pub(crate) struct OneWay {
    pub(crate) received_at: Time,
    pub(crate) deadline: Time,
    pub(crate) swarm: Option<String>,
    /// Without one, the message is for the only capability of each member.
    pub(crate) capability: Option<String>,
    pub(crate) content_type: String,
    pub(crate) body: Bytes,
    pub(crate) trace: TraceId,
    pub(crate) parent: Option<SpanId>,
}

impl OneWay {
    pub(super) const fn size(&self) -> usize {
        self.body.len() + self.content_type.len() + CALL_OVERHEAD_BYTES
    }

    fn head(&self) -> BroadcastHead {
        BroadcastHead {
            swarm: self.swarm.clone(),
            capability: self.capability.clone(),
            content_type: self.content_type.clone(),
            trace: self.trace,
            parent: self.parent,
        }
    }
}

/// A message that the queues of all members share.
#[derive(Debug)]
pub(super) struct Stored {
    /// The nonce of its call ids.
    nonce: u64,
    message: OneWay,
    encoded_head: Bytes,
}

pub(super) type Shared = Arc<Stored>;

impl Stored {
    fn id(&self, cx: &Ctx<'_>, agent: AgentId) -> WorkerCallId {
        WorkerCallId { node: cx.config.node, agent, nonce: self.nonce }
    }

    fn deadline_ms(&self, cx: &Ctx<'_>) -> u64 {
        micros(self.message.deadline.since(cx.now.mono)) / 1000
    }

    /// The form for a stream, which copies nothing.
    pub(super) fn delivery(
        &self,
        cx: &Ctx<'_>,
        agent: AgentId,
        after_calls: usize,
    ) -> BroadcastDelivery {
        BroadcastDelivery {
            after_calls,
            id: self.id(cx, agent),
            deadline_ms: self.deadline_ms(cx),
            head: self.encoded_head.clone(),
            body: self.message.body.clone(),
        }
    }

    /// The form for any other poll.
    pub(super) fn call(&self, cx: &Ctx<'_>, agent: AgentId) -> WorkerCall {
        let first = || cx.view.agent(agent)?.spec.capabilities.names().first().cloned();
        let mut head = self.message.head();
        head.capability = head.capability.or_else(first);
        head.into_call(self.id(cx, agent), self.message.body.clone(), self.deadline_ms(cx))
    }
}

/// The totals over all queues.
#[derive(Debug, Default)]
pub(super) struct Totals {
    /// The size of the messages that any queue holds.
    pub(super) bytes: usize,
    /// The deliveries that expired, or whose workers have gone.
    pub(super) dropped: u64,
}

impl Totals {
    pub(super) fn release(&mut self, message: Shared) {
        if let Some(last) = Arc::into_inner(message) {
            self.bytes -= last.message.size();
        }
    }
}

/// The messages for one worker, oldest first.
#[derive(Debug, Default)]
pub(super) struct Queue {
    waiting: VecDeque<Shared>,
    /// The messages that a poll at some node may still return.
    handed: VecDeque<(NodeId, Shared)>,
    bytes: usize,
}

impl Queue {
    /// Returns false if the queue is full.
    pub(super) fn push(&mut self, shared: &Shared) -> bool {
        let bytes = self.bytes + shared.message.body.len();
        if self.waiting.len() + self.handed.len() >= EXCHANGE_ITEMS_MAX || bytes > BYTES_MAX {
            return false;
        }
        self.bytes = bytes;
        self.waiting.push_back(Arc::clone(shared));
        true
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.handed.is_empty()
    }

    pub(super) fn oldest(&self) -> Option<&OneWay> {
        self.waiting.front().map(|shared| &shared.message)
    }

    /// Hands the oldest message to a poll at `node`, or drops it if it has expired.
    pub(super) fn hand(&mut self, now: Time, totals: &mut Totals, node: NodeId) -> Option<&Stored> {
        let shared = self.waiting.pop_front()?;
        if shared.message.deadline <= now {
            totals.dropped += 1;
            self.release(totals, shared);
            return None;
        }

        self.handed.push_back((node, shared));
        self.handed.back().map(|(_node, shared)| &**shared)
    }

    fn remove_handed(&mut self, node: NodeId, nonce: u64) -> Option<Shared> {
        let at =
            self.handed.iter().position(|(to, shared)| (*to, shared.nonce) == (node, nonce))?;
        self.handed.remove(at).map(|(_node, message)| message)
    }

    fn release(&mut self, totals: &mut Totals, shared: Shared) {
        self.bytes -= shared.message.body.len();
        totals.release(shared);
    }

    /// Forgets a message that has reached its worker. Returns whether `node` had it.
    pub(super) fn on_taken(&mut self, totals: &mut Totals, node: NodeId, nonce: u64) -> bool {
        self.remove_handed(node, nonce).map(|message| self.release(totals, message)).is_some()
    }

    /// Puts a message back at the front. Returns whether `node` had it.
    pub(super) fn on_returned(&mut self, node: NodeId, nonce: u64) -> bool {
        self.remove_handed(node, nonce).map(|message| self.waiting.push_front(message)).is_some()
    }

    /// Drops the messages whose deadline is not after `now`.
    pub(super) fn expire(&mut self, totals: &mut Totals, now: Time) {
        let mut expired = Vec::new();
        let mut is_live = |shared: &Shared| {
            expired.extend((shared.message.deadline <= now).then(|| Arc::clone(shared)));
            now < shared.message.deadline
        };
        self.waiting.retain(&mut is_live);
        self.handed.retain(|(_node, message)| is_live(message));
        for message in expired {
            totals.dropped += 1;
            self.release(totals, message);
        }
    }
}

/// The messages that wait for one worker. They count against the limits of its mailbox.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Backlog {
    pub(crate) messages: usize,
    pub(crate) bytes: usize,
    /// The size of the messages for all workers.
    pub(crate) node_bytes: usize,
}

impl WorkerCalls {
    /// Queues a message for workers of this node, and returns those whose queues are full. Returns
    /// `None`, and queues nothing, if the node holds too much.
    pub(in crate::agents::external) fn broadcast(
        &mut self,
        cx: &mut Ctx<'_>,
        rng: &mut Rng,
        message: OneWay,
        workers: &[Worker],
    ) -> Option<Vec<AgentId>> {
        if self.held_bytes + self.one_way.bytes + message.size() > HELD_BYTES_MAX {
            return None;
        }
        self.one_way.bytes += message.size();
        let encoded_head = message.head().encode();
        let message = Arc::new(Stored { nonce: rng.next_u64() | 1, message, encoded_head });

        let mut full = Vec::new();
        for &worker in workers {
            let inbox = self.inbox(cx.now.mono, worker);
            if !inbox.one_way.push(&message) {
                full.push(worker.0);
            } else if !inbox.pulls.is_empty() {
                self.hand_out(cx, worker);
            }
        }
        self.one_way.release(message);
        Some(full)
    }

    pub(in crate::agents::external) fn take_broadcasts(
        &mut self,
        is_wanted: impl Fn(AgentId) -> bool,
    ) -> Vec<(Worker, OneWay)> {
        let mut taken = Vec::new();
        if self.one_way.bytes == 0 {
            return taken;
        }

        for (worker, inbox) in
            self.inboxes.iter_mut().filter(|(worker, _inbox)| is_wanted(worker.0))
        {
            while let Some(shared) = inbox.one_way.waiting.pop_front() {
                taken.push((*worker, shared.message.clone()));
                inbox.one_way.release(&mut self.one_way, shared);
            }
        }
        taken
    }

    pub(in crate::agents::external) const fn dropped_broadcasts(&self) -> u64 {
        self.one_way.dropped
    }

    pub(in crate::agents::external) fn backlog(&self, worker: Worker) -> Backlog {
        let queue = self.inboxes.get(&worker).map(|inbox| &inbox.one_way);
        Backlog {
            messages: queue.map_or(0, |it| it.waiting.len() + it.handed.len()),
            bytes: queue.map_or(0, |it| it.bytes),
            node_bytes: self.one_way.bytes,
        }
    }
}
