//! Hands queued calls to the polls that pull them, and tells those polls of cancelled calls.

use quorate_types::http::traceparent;
use quorate_types::time::micros;
use quorate_types::worker::{EXCHANGE_ITEMS_MAX, Work, WorkerCall, WorkerCallId};
use quorate_types::{AgentId, Incarnation, NodeId, Time};

use super::{Inbox, Worker, WorkerCalls, held_size, is_one_way, slots_of};
use crate::agents::external::call_polls::PULL_INTERVAL;
use crate::context::Ctx;
use crate::frame::{CallUpdate, PendingId, Pull, RelayFrame};

/// A poll takes no further call once it has this much. With the largest call, it still fits a frame.
const HAND_BYTES_MAX: usize = 1 << 20;

impl Inbox {
    /// Whether a call that the worker lists as running has ended.
    fn is_cancelled(&self, cx: &Ctx<'_>, id: &WorkerCallId) -> bool {
        if id.node == cx.config.node {
            return !self.running.contains(&id.nonce);
        }
        // Any other node answers for its own calls, for as long as it runs.
        let is_down = cx.view.node(id.node).is_some_and(|node| node.down.is_some());
        is_down && !cx.state.connected.contains(&id.node)
    }

    /// The place of the oldest pull that takes calls, if there are any to take.
    fn next_pull(&self) -> Option<usize> {
        if self.queued.is_empty() && self.one_way.oldest().is_none() {
            return None;
        }
        self.pulls.iter().position(|(_node, pull, _expires)| pull.max > 0)
    }
}

impl WorkerCalls {
    pub(super) fn hand_out(&mut self, cx: &mut Ctx<'_>, worker: Worker) {
        while let Some(at) = self.inboxes.get(&worker).and_then(Inbox::next_pull)
            && self.answer_pull(cx, worker, at)
        {}
    }

    /// Ends a pull with the calls that it can take and those that were cancelled, if there are any.
    pub(super) fn answer_pull(&mut self, cx: &mut Ctx<'_>, worker: Worker, at: usize) -> bool {
        let Some(inbox) = self.inboxes.get_mut(&worker) else { return false };
        let Some((node, pull, _expires)) = inbox.pulls.get(at) else { return false };
        let node = *node;
        let poll = pull.poll;
        let now = cx.now.mono;

        let listed = pull.running.iter().copied();
        let cancelled: Vec<_> = listed.clone().filter(|id| inbox.is_cancelled(cx, id)).collect();
        let held_elsewhere = listed.filter(|id| id.node != cx.config.node).count();
        let slots = slots_of(cx, worker).saturating_sub(held_elsewhere);

        let max = usize::try_from(pull.max).unwrap_or(usize::MAX).min(EXCHANGE_ITEMS_MAX);
        let mut calls = Vec::new();
        let mut bytes = 0;
        let mut late = Vec::new();
        let mut heads = Vec::new();
        let mut broadcasts = Vec::new();
        while calls.len() + broadcasts.len() < max && bytes < HAND_BYTES_MAX {
            let next = inbox.queued.front().and_then(|it| Some((*it, self.table.get_mut(it)?)));
            // The two queues are merged in their order of arrival.
            if let Some(message) = inbox.one_way.oldest()
                && next
                    .as_ref()
                    .is_none_or(|(_nonce, call)| message.received_at <= call.received_at)
            {
                let size = message.size();
                let Some(handed) = inbox.one_way.hand(now, &mut self.one_way, node) else {
                    continue;
                };

                bytes += size;
                if pull.feeds_stream {
                    broadcasts.push(handed.delivery(cx, worker.0, calls.len()));
                } else {
                    calls.push(handed.call(cx, worker.0));
                }
                continue;
            }
            let can_start = |nonce| is_one_way(nonce) || inbox.running.len() < slots;
            let Some((nonce, call)) = next.filter(|(nonce, _call)| can_start(*nonce)) else {
                break;
            };
            inbox.queued.pop_front();
            if call.budget.is_some_and(|budget| !inbox.call_time.can_start(now, budget)) {
                late.push(nonce);
                continue;
            }
            if let Some(budget) = call.budget.filter(|_budget| call.had_to_wait) {
                call.key.report_delay(cx, budget);
            }
            self.start_by.cancel(nonce);
            inbox.running.extend((!is_one_way(nonce)).then_some(nonce));
            (call.taken_by, call.taken_at) = (Some(node), now);
            bytes += held_size(&call.spec);
            let id = WorkerCallId { node: cx.config.node, agent: worker.0, nonce };
            heads.extend(call.spec.http.as_ref().map(|http| (id, http.head.clone())));
            calls.push(WorkerCall {
                id,
                input: call.spec.input(),
                content_type: call.spec.content_type.clone(),
                capabilities: call.spec.capabilities.clone(),
                deadline_ms: micros(call.deadline.since(now)) / 1000,
                attempt: call.key.attempt,
                trace: call.spec.trace,
                traceparent: call.spec.parent.map(|span| traceparent(call.spec.trace, span.0)),
                reply: !is_one_way(nonce),
                swarm: call.spec.broadcast.as_ref().map(|broadcast| broadcast.swarm.clone()),
            });
        }

        // The worker knows of its own replies, so those do not end its poll.
        let is_news = |id: &WorkerCallId| !inbox.replied.contains(&id.nonce);
        let is_answered =
            !calls.is_empty() || !broadcasts.is_empty() || cancelled.iter().any(is_news);
        if is_answered {
            inbox.pulls.remove(at);
            inbox.active_at = now;
            RelayFrame::Hand { poll, calls, cancelled, heads, broadcasts }.send(cx, node);
        }
        late.into_iter().for_each(|nonce| self.refuse_as_late(cx, nonce));
        is_answered
    }

    pub(in crate::agents::external) fn on_pull(
        &mut self,
        cx: &mut Ctx<'_>,
        from: NodeId,
        pull: Pull,
    ) {
        let now = cx.now.mono;
        let Pull { poll, worker, confirm, .. } = pull;

        let is_this = |(node, known, _): &(NodeId, Pull, Time)| (*node, known.poll) == (from, poll);
        if !self.inbox(now, worker).pulls.iter().any(is_this) {
            self.note_unlisted(now, &pull);
        }
        let inbox = self.inbox(now, worker);
        inbox.pulls.retain(|known| !is_this(known));
        if !inbox.replied.is_empty() {
            let listed = pull.running.iter().map(|id| id.nonce);
            inbox.replied = listed.filter(|nonce| inbox.replied.contains(nonce)).collect();
        }
        inbox.pulls.push_back((from, pull, now + 3 * PULL_INTERVAL));
        inbox.active_at = now;
        let at = inbox.pulls.len() - 1;
        if !self.answer_pull(cx, worker, at) && confirm {
            let Work { calls, cancelled, heads, broadcasts, .. } = Work::default();
            RelayFrame::Hand { poll, calls, cancelled, heads, broadcasts }.send(cx, from);
        }
    }

    pub(in crate::agents::external) fn on_withdrawn(
        &mut self,
        now: Time,
        from: NodeId,
        poll: PendingId,
        worker: Worker,
    ) {
        if let Some(inbox) = self.inboxes.get_mut(&worker) {
            inbox.pulls.retain(|(node, pull, _)| (*node, pull.poll) != (from, poll));
            inbox.active_at = now;
        }
    }

    /// Ends a call that needs no reply, if it was handed to `from`.
    pub(in crate::agents::external) fn on_taken(
        &mut self,
        cx: &mut Ctx<'_>,
        from: NodeId,
        id: WorkerCallId,
    ) {
        let mut inboxes = self.inboxes.range_mut(incarnations_of(id.agent));
        if !inboxes.any(|(_worker, it)| it.one_way.on_taken(&mut self.one_way, from, id.nonce))
            && self.table.get(&id.nonce).is_some_and(|call| call.taken_by == Some(from))
        {
            self.end(cx, id.nonce, Some(CallUpdate::Done(0)));
        }
    }

    /// Puts calls back at the front of their queue.
    pub(in crate::agents::external) fn on_returned(
        &mut self,
        cx: &mut Ctx<'_>,
        from: NodeId,
        ids: &[WorkerCallId],
    ) {
        let mut returned = None;
        for id in ids.iter().rev() {
            if let Some(call) = self.table.get_mut(&id.nonce)
                && call.taken_by.take_if(|node| *node == from).is_some()
                && let Some(inbox) = self.inboxes.get_mut(&call.worker)
            {
                inbox.running.remove(&id.nonce);
                inbox.queued.push_front(id.nonce);
                call.flow.unlisted_since = None;
                returned = Some(call.worker);
            }
            for (worker, inbox) in self.inboxes.range_mut(incarnations_of(id.agent)) {
                returned =
                    returned.or(inbox.one_way.on_returned(from, id.nonce).then_some(*worker));
            }
        }
        if let Some(worker) = returned {
            self.hand_out(cx, worker);
        }
    }
}

fn incarnations_of(agent: AgentId) -> std::ops::RangeInclusive<Worker> {
    (agent, Incarnation(0))..=(agent, Incarnation(u64::MAX))
}
