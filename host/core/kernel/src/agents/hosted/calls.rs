//! Runs calls on hosted agents.
//!
//! The hosting node does admission control: beyond an agent's slots and a short queue, a call is
//! rejected as busy and the caller's router picks another agent. A call is cancelled at its
//! deadline even if the caller stays silent. An agent can defer a call until before that deadline.

mod body;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use quorate_types::deadlines::Deadlines;
use quorate_types::passthrough::ResponseHead;
use quorate_types::{Incarnation, NodeId, Payload, Time};

use self::body::StreamedBody;
use super::supervision::CrashCause;
use super::{HostedAgents, role_of};
use crate::agents::calls::{Budget, CallAttempt, CallKey, QUEUED_PER_SLOT, Source, StatusClass};
use crate::agents::redelivery_delay;
use crate::context::Ctx;
use crate::frame::CallUpdate;
use crate::io::{Effect, WorkId, WorkOrder, WorkResult};

#[derive(Debug)]
struct HostedCall {
    key: CallKey,
    /// Kept for redelivery.
    order: WorkOrder,
    body: Option<StreamedBody>,
    received_at: Time,
    deadline: Time,
    started_at: Option<Time>,
    /// Set while a routed call waits for a slot.
    queued: Option<Budget>,
    deferrals: u32,
    /// Bytes of the reply that were streamed before the end.
    sent_bytes: u64,
    /// The start of a paced reply, whose length says nothing about the agent.
    first_part_at: Option<Time>,
    /// Whether the head of an HTTP response was sent.
    has_head: bool,
    status: StatusClass,
}

impl HostedCall {
    fn source(&self) -> Source<'_> {
        let WorkOrder { capability, http, .. } = &self.order;
        Source { node: self.key.from, capability, is_http: http.is_some() }
    }
}

#[derive(Debug, Default)]
pub(super) struct HostedCalls {
    /// Boxed, because removing the oldest call moves the others in its tree node.
    table: BTreeMap<WorkId, Box<HostedCall>>,
    by_key: BTreeMap<CallKey, WorkId>,
    deadlines: Deadlines<WorkId>,
    redeliveries: Deadlines<WorkId>,
}

impl HostedCalls {
    pub(super) fn poll_timeout(&self) -> Option<Time> {
        self.deadlines.earliest().into_iter().chain(self.redeliveries.earliest()).min()
    }

    /// Returns false if the work is not a call.
    pub(super) fn mark_started(&mut self, cx: &mut Ctx<'_>, work: WorkId) -> bool {
        let Some(call) = self.table.get_mut(&work) else { return false };
        (call.started_at, call.order.start_within) = (Some(cx.now.mono), None);
        if let Some(budget) = call.queued.take() {
            call.key.report_delay(cx, budget);
        }
        true
    }

    /// The index of the agent that runs a call.
    pub(super) fn agent_of(&self, work: WorkId) -> Option<usize> {
        self.table.get(&work).map(|call| call.order.agent)
    }

    pub(super) fn send_head(&mut self, cx: &mut Ctx<'_>, work: WorkId, head: ResponseHead) {
        let Some(call) = self.table.get_mut(&work) else { return };
        call.has_head = true;
        call.status = StatusClass::of(&head);
        call.key.send(cx, CallUpdate::Head(Box::new(head)));
    }

    pub(super) fn send_part(&mut self, cx: &mut Ctx<'_>, work: WorkId, part: Bytes) {
        let Some(call) = self.table.get_mut(&work) else { return };
        let offset = call.sent_bytes;
        call.sent_bytes += u64::try_from(part.len()).unwrap_or(u64::MAX);
        call.first_part_at.get_or_insert(cx.now.mono);

        if call.key.is_routed() {
            call.key.send(cx, CallUpdate::Part(offset, part));
        } else {
            // This node collects the reply to a swarm's message, so it has no reader to wait for.
            call.key.send(cx, CallUpdate::Chunk(part));
            cx.emit(Effect::ReplyRead(work, call.sent_bytes));
        }
    }

    pub(super) fn send_chunk(&mut self, cx: &mut Ctx<'_>, work: WorkId, chunk: Bytes) {
        let Some(call) = self.table.get_mut(&work) else { return };
        call.sent_bytes += u64::try_from(chunk.len()).unwrap_or(u64::MAX);
        call.key.send(cx, CallUpdate::Chunk(chunk));
    }
}

impl HostedAgents {
    pub(in crate::agents) fn running_calls(&self) -> impl Iterator<Item = CallKey> {
        self.calls.by_key.keys().copied()
    }

    pub(in crate::agents) fn start_call(
        &mut self,
        cx: &mut Ctx<'_>,
        index: usize,
        attempt: CallAttempt,
    ) {
        let CallAttempt { key, agent: (agent, incarnation), timeout, .. } = attempt;
        // The network promises at-most-once delivery, but a duplicate must never run twice.
        if self.calls.by_key.contains_key(&key) {
            return;
        }
        let streamed_bytes = attempt.spec.http.as_ref().and_then(|http| http.head.streamed_bytes);
        if streamed_bytes.is_some_and(|size| !self.calls.has_space_for_body(size)) {
            return key.send(cx, CallUpdate::Busy);
        }
        let (now, budget) = (cx.now.mono, Budget::of(key, &attempt.spec, cx.now.mono, timeout));
        if budget.is_some_and(|budget| !self.table.can_finish(index, now, budget)) {
            return key.refuse_as_late(cx);
        }
        let start_within = budget.and_then(|budget| self.table.wait_max(index, now, budget));
        let held = self.calls.table.values().filter(|call| call.order.agent == index);
        let may_exceed = |limit| attempt.is_owed_a_slot(limit, held.map(|call| call.source()));
        if !self.table.admit_call(index, QUEUED_PER_SLOT, may_exceed) {
            return key.send(cx, CallUpdate::Busy);
        }

        let spec = attempt.spec;
        let CallKey { from, call, attempt } = key;
        let caller = cx.view.node(from).map_or_else(Incarnation::default, |node| node.incarnation);
        let input = spec.input();
        let mut content_type = spec.content_type;
        // The interface of agents has no field for a broadcast's swarm, which a worker expects.
        if let Some(broadcast) = spec.broadcast.as_ref().filter(|_| self.is_from_source(index)) {
            content_type = format!("{content_type}; quorate-swarm={}", broadcast.swarm);
        }
        let order = WorkOrder {
            agent: index,
            version: self.version_for(cx, index, spec.capabilities.first()),
            incarnation,
            task: None,
            token: None,
            // Call ids restart with each incarnation of the calling node.
            id: format!("{from}-{caller}-{call}"),
            attempt,
            capability: spec.capabilities.first().cloned().unwrap_or_default(),
            content_type,
            input,
            trace: spec.trace,
            parent: spec.parent,
            role: role_of(cx, agent),
            start_within,
            http: spec.http.map(|http| Box::new(http.head)),
            session: None,
            state: None,
            lease: None,
        };
        let (work, deadline, queued) =
            (self.next_work_id(), now + timeout, start_within.and(budget));
        let call = HostedCall {
            key,
            order,
            body: streamed_bytes.map(StreamedBody::new),
            received_at: now,
            deadline,
            started_at: None,
            queued,
            deferrals: 0,
            sent_bytes: 0,
            first_part_at: None,
            has_head: false,
            status: StatusClass::default(),
        };
        if call.body.is_some() {
            call.request_body_part(cx, work);
        } else {
            cx.emit(Effect::StartWork(work, Box::new(call.order.clone())));
        }
        self.calls.table.insert(work, Box::new(call));
        self.calls.by_key.insert(key, work);
        self.calls.deadlines.set(work, deadline);
    }

    pub(in crate::agents) fn on_response_read(&self, cx: &mut Ctx<'_>, key: CallKey, bytes: u64) {
        if let Some(work) = self.calls.by_key.get(&key) {
            cx.emit(Effect::ReplyRead(*work, bytes));
        }
    }

    pub(in crate::agents) fn cancel_call(&mut self, cx: &mut Ctx<'_>, key: CallKey) {
        if let Some(work) = self.calls.by_key.get(&key).copied() {
            self.cancel_call_work(cx, work);
        }
    }

    pub(in crate::agents) fn cancel_calls_from(&mut self, cx: &mut Ctx<'_>, peer: NodeId) {
        let orphaned = self.calls.table.iter().filter(|(_work, call)| call.key.from == peer);
        for work in orphaned.map(|(work, _call)| *work).collect::<Vec<_>>() {
            self.cancel_call_work(cx, work);
        }
    }

    /// Redelivers deferred calls and cancels expired ones. Callers need no notice of the latter,
    /// because they enforce the same deadline with their own clocks.
    pub(crate) fn tick_calls(&mut self, cx: &mut Ctx<'_>) {
        while let Some(work) = self.calls.redeliveries.pop_expired(cx.now.mono) {
            self.deliver_call(cx, work);
        }
        while let Some(work) = self.calls.deadlines.pop_expired(cx.now.mono) {
            self.cancel_call_work(cx, work);
        }
    }

    /// Starts a call that has waited, on the version that its agent has now.
    fn deliver_call(&self, cx: &mut Ctx<'_>, work: WorkId) {
        let Some(order) = self.calls.table.get(&work).map(|call| &call.order) else { return };
        let version = self.version_for(cx, order.agent, Some(&order.capability));
        cx.emit(Effect::StartWork(work, Box::new(WorkOrder { version, ..order.clone() })));
    }

    fn cancel_call_work(&mut self, cx: &mut Ctx<'_>, work: WorkId) {
        if let Some(call) = self.remove_call(work)
            && call.status != StatusClass::ClientError
            && let Some((at, time)) = call.started_at.zip(self.table.call_time(call.order.agent))
        {
            time.record_unfinished(cx.now.mono.since(at));
        }
        cx.emit(Effect::CancelWork(work));
    }

    fn remove_call(&mut self, work: WorkId) -> Option<Box<HostedCall>> {
        let call = self.calls.table.remove(&work)?;
        self.calls.by_key.remove(&call.key);
        self.calls.deadlines.cancel(work);
        self.calls.redeliveries.cancel(work);
        self.table.remove_call(call.order.agent);
        Some(call)
    }

    /// Delivers a call again after `delay`, by the rules for an external worker's deferral.
    fn defer_call(&mut self, cx: &mut Ctx<'_>, work: WorkId, delay: Duration, message: &str) {
        let Some(call) = self.calls.table.get_mut(&work) else { return };
        let key = call.key;
        let until = cx.now.mono + redelivery_delay(delay, call.deferrals);

        let refusal = if call.sent_bytes > 0 || call.has_head {
            CallUpdate::Failed(message.to_owned())
        } else if call.started_at.is_none() || (key.is_routed() && delay.is_zero()) {
            CallUpdate::Busy
        } else if call.deadline <= until {
            // Not `Faulted`: the call would be repeated at once, against the agent's request.
            CallUpdate::Failed(message.to_owned())
        } else {
            call.deferrals = call.deferrals.saturating_add(1);
            // The delay is not part of the agent's latency.
            call.received_at = until;
            return self.calls.redeliveries.set(work, until);
        };

        self.remove_call(work);
        key.send(cx, refusal);
    }

    pub(super) fn on_call_finished(&mut self, cx: &mut Ctx<'_>, work: WorkId, result: WorkResult) {
        if let Err(fault) = &result
            && let Some(delay) = fault.retry_after
        {
            return self.defer_call(cx, work, delay, &fault.message);
        }

        let now = cx.now.mono;
        let Some(call) = self.remove_call(work) else { return };
        let latency = call.first_part_at.unwrap_or(now).since(call.received_at);
        let HostedCall { key, order, started_at, sent_bytes, status, .. } = *call;
        if status != StatusClass::ClientError {
            if let Some((at, time)) = started_at.zip(self.table.call_time(order.agent)) {
                time.record(now.since(at));
            }
            let is_ok = result.is_ok() && status == StatusClass::Success;
            self.table.record(order.agent, latency, is_ok);
        }

        self.supervise(cx, order.agent, CrashCause::Call(order.trace), &result);
        let last = match result {
            Ok(Payload::Inline(rest)) => return key.send_reply(cx, sent_bytes, rest),
            Ok(Payload::Blob { digest, .. }) => CallUpdate::Failed(format!(
                "a call's reply must be inline, but it is blob {digest}"
            )),
            Err(fault) if fault.retry => {
                CallUpdate::Faulted { message: fault.message, crashed: fault.crashed }
            }
            Err(fault) => CallUpdate::Failed(fault.message),
        };
        key.send(cx, last);
    }
}
