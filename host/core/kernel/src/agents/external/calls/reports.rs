//! Handles an external worker's report on a call: the end of the reply, a failure, or a request to
//! get the call again later. `output` has the parts of a reply.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use quorate_types::attestation::{AttemptFailure, AttemptResult};
use quorate_types::rng::Rng;
use quorate_types::worker::WorkerCallId;
use quorate_types::{Payload, Reply, RequestError};

use super::{Call, Liveness, ResponseFlow, Worker, WorkerCalls, has_ended, is_one_way};
use crate::agents::calls::StatusClass;
use crate::agents::redelivery_delay;
use crate::context::{Ctx, INTERNAL_TIMEOUT};
use crate::frame::{CallUpdate, Operation};
use crate::message::{CallReport, PendingId, Purpose, Target};

fn not_awaited(id: WorkerCallId) -> RequestError {
    RequestError::Conflict(format!(
        "call {id} awaits no reply: it was answered or cancelled, its deadline has passed, or its \
         worker was replaced; discard the reply"
    ))
}

impl WorkerCalls {
    pub(super) fn awaited(
        &mut self,
        cx: &Ctx<'_>,
        id: WorkerCallId,
    ) -> Result<&mut Call, RequestError> {
        let call = self.table.get_mut(&id.nonce).filter(|call| {
            (id.node, id.agent) == (cx.config.node, call.worker.0)
                && call.taken_by.is_some()
                && cx.now.mono < call.deadline
                && !has_ended(cx, call.worker)
        });
        call.ok_or_else(|| not_awaited(id))
    }

    fn take_awaited(&mut self, cx: &Ctx<'_>, id: WorkerCallId) -> Result<Call, RequestError> {
        self.awaited(cx, id)?;
        self.remove(id.nonce).ok_or_else(|| not_awaited(id))
    }

    /// Sends the rest of a reply, or a failure, to the caller.
    pub(super) fn finish(
        &mut self,
        cx: &mut Ctx<'_>,
        id: WorkerCallId,
        result: Result<Bytes, AttemptFailure>,
    ) -> Result<Worker, RequestError> {
        let mut call = self.take_awaited(cx, id)?;
        call.flow.end(cx);

        // A long stream does not make its worker slow.
        let answered_at = call.flow.first_byte_at.unwrap_or(cx.now.mono);
        let is_ok = result.is_ok() && call.flow.status == StatusClass::Success;
        let inbox = self.inbox(cx.now.mono, call.worker);
        if call.flow.status != StatusClass::ClientError {
            inbox.record(answered_at.since(call.received_at), is_ok);
            inbox.call_time.record(cx.now.mono.since(call.taken_at));
        }
        inbox.active_at = cx.now.mono;
        inbox.replied.insert(id.nonce);

        let last = match result {
            Ok(rest) => {
                call.send_chunk(cx, rest);
                CallUpdate::Done(call.flow.window.sent())
            }
            Err(AttemptFailure { error, retry: true }) => {
                CallUpdate::Faulted { message: error, crashed: false }
            }
            Err(AttemptFailure { error, retry: false }) => CallUpdate::Failed(error),
        };
        call.key.send(cx, last);
        Ok(call.worker)
    }

    /// Frees a call's slot, and keeps the call under a new id or returns it to its router.
    fn defer(
        &mut self,
        cx: &mut Ctx<'_>,
        rng: &mut Rng,
        id: WorkerCallId,
        delay: Duration,
        reason: &str,
    ) -> Result<Worker, RequestError> {
        let call = self.take_awaited(cx, id)?;
        let (key, worker, now) = (call.key, call.worker, cx.now.mono);
        self.inbox(now, worker).active_at = now;
        let until = now + redelivery_delay(delay, call.deferrals);
        let fail = |cx: &mut Ctx<'_>, but: &str| {
            let cause = if reason.is_empty() { String::new() } else { format!(" ({reason})") };
            let ms = delay.as_millis();
            let message = format!("the worker asked for a retry in {ms} ms{cause}, but {but}");
            key.send(cx, CallUpdate::Failed(message));
        };
        if call.has_begun() {
            fail(cx, "part of its reply was already sent");
        } else if key.is_routed() && delay.is_zero() {
            key.send(cx, CallUpdate::Busy);
        } else if call.deadline <= until {
            // Not `Busy`: clients would repeat the call at once, against the worker's request.
            fail(cx, "the deadline is earlier");
        } else {
            let call = Call {
                taken_by: None,
                had_to_wait: true,
                // The delay is not part of the worker's latency.
                received_at: until,
                deferrals: call.deferrals.saturating_add(1),
                flow: ResponseFlow::default(),
                ..call
            };
            let nonce = self.insert(rng, call);
            self.deferred.set(nonce, until);
        }
        Ok(worker)
    }

    /// Puts a deferred call at the front of its worker's queue.
    pub(super) fn requeue(&mut self, cx: &mut Ctx<'_>, nonce: u64) {
        let Some(&Call { worker, budget, .. }) = self.table.get(&nonce) else { return };
        let now = cx.now.mono;
        let inbox = self.inbox(now, worker);
        inbox.queued.push_front(nonce);
        if let Some(wait) = budget.map(|budget| inbox.call_time.wait_max(now, budget)) {
            self.start_by.set(nonce, now + wait);
        }
        self.changed.insert(worker);
        self.hand_out(cx, worker);
    }

    pub(in crate::agents::external) fn on_replies(
        &mut self,
        cx: &mut Ctx<'_>,
        liveness: &mut Liveness,
        id: PendingId,
        replies: Vec<(WorkerCallId, AttemptResult)>,
    ) {
        let mut workers = BTreeSet::new();
        let accept = |(call, result): (WorkerCallId, AttemptResult)| {
            let result = match result {
                Ok(Payload::Inline(body)) => Ok(body),
                Ok(Payload::Blob { .. }) => {
                    let reason = "a call's reply must be inline; send `text` or `base64`";
                    return Err(RequestError::Invalid(reason.to_owned()));
                }
                Err(failure) => Err(failure),
            };
            if !needs_no_report(cx, call) {
                workers.insert(self.finish(cx, call, result)?);
            }
            Ok(())
        };
        let receipts = replies.into_iter().map(accept).collect();
        cx.reply(id, Reply::Reported(receipts));
        workers.into_iter().for_each(|worker| self.on_reported(cx, liveness, worker));
    }

    pub(in crate::agents::external) fn on_call_report(
        &mut self,
        cx: &mut Ctx<'_>,
        liveness: &mut Liveness,
        rng: &mut Rng,
        id: PendingId,
        call: WorkerCallId,
        report: CallReport,
    ) {
        let accepted = match report {
            CallReport::Output { .. } if needs_no_report(cx, call) => {
                return cx.reply(id, Reply::Done);
            }
            CallReport::Defer { .. } if needs_no_report(cx, call) => Err(RequestError::Conflict(
                format!("call {call} is a broadcast without replies, which is delivered only once"),
            )),
            CallReport::Output { part, is_last } => self.stream(cx, call, &part, is_last),
            CallReport::Response { head, part, is_last } => {
                return match self.respond(cx, id, call, head, &part, is_last) {
                    Ok(worker) => self.on_reported(cx, liveness, worker),
                    Err(error) => cx.reject(id, error),
                };
            }
            CallReport::ReadBody { offset } => return self.read_body(cx, id, call, offset),
            CallReport::Defer { delay, reason } => self.defer(cx, rng, call, delay, &reason),
        };
        match accepted {
            Ok(worker) => {
                cx.reply(id, Reply::Done);
                self.on_reported(cx, liveness, worker);
            }
            Err(error) => cx.reject(id, error),
        }
    }

    /// Passes the request for a part of a streamed body on to the caller's node.
    fn read_body(&mut self, cx: &mut Ctx<'_>, id: PendingId, call: WorkerCallId, offset: u64) {
        match self.awaited(cx, call) {
            Ok(Call { key, spec, .. }) if spec.has_streamed_body() => {
                let part = Operation::CallBody { call: key.call, attempt: key.attempt, offset };
                cx.request(Purpose::Relay(id), Target::Node(key.from), part, INTERNAL_TIMEOUT);
            }
            Ok(_inline) => {
                let reason = format!("call {call} has no streamed body; read its `input`");
                cx.reject(id, RequestError::Invalid(reason));
            }
            Err(error) => cx.reject(id, error),
        }
    }

    fn on_reported(&mut self, cx: &mut Ctx<'_>, liveness: &mut Liveness, worker: Worker) {
        liveness.on_contact(cx, worker.0, worker.1);
        self.hand_out(cx, worker);
    }
}

/// Whether the call is a message whose sender waits for nothing, so any report is accepted.
fn needs_no_report(cx: &Ctx<'_>, id: WorkerCallId) -> bool {
    is_one_way(id.nonce) && id.node == cx.config.node
}
