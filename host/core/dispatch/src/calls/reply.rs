//! Passes the reply of a call's current attempt on to the caller.
//!
//! An HTTP response with a 5xx status is a failed attempt like any other. But if the failure policy
//! does not retry, the caller gets that response instead of an error of ours.

use bytes::Bytes;
use quorate_policy::Outcome;
use quorate_policy::failure::Cause;
use quorate_policy::failure::guard::Next;
use quorate_types::passthrough::ResponseHead;
use quorate_types::view::CallEvent;
use quorate_types::{CallId, NodeId, RequestError, Time};

use super::{Call, CallCtx, CallEffect, Calls, Delivery};

const GAP: &str = "part of the reply was lost in transit";

/// The part of a reply that the caller has been sent.
#[derive(Debug, Default)]
pub(super) struct ReplyProgress {
    bytes: u64,
    /// The part of `bytes` that the caller has read.
    read_bytes: u64,
    has_head: bool,
    /// Whether the agent waits for the caller to read.
    is_paced: bool,
    /// The arrival of the first byte of a paced reply.
    pub(super) first_byte_at: Option<Time>,
    /// Whether the status is a failure, of which the failure policy has already heard.
    pub(super) is_server_error: bool,
}

impl ReplyProgress {
    pub(super) const fn has_begun(&self) -> bool {
        self.has_head || self.bytes > 0
    }
}

impl Calls {
    /// Handles a response to an attempt. Ignores responses to older attempts and from any node
    /// other than the one that received the attempt.
    pub fn deliver(
        &mut self,
        now: Time,
        from: NodeId,
        (id, attempt): (CallId, u32),
        response: Delivery,
        cx: &mut CallCtx<'_>,
    ) {
        let at_node = |call: &&mut Box<Call>| call.attempts == attempt && call.is_at(from);
        let Some(call) = self.calls.get_mut(&id).filter(at_node) else { return };
        if call.after_wait.take().is_some() {
            self.waiting.cancel(id);
        }

        if call.refusals.is_arriving() {
            return self.on_refusal_part(now, id, response, cx);
        }

        call.reply.is_paced |= matches!(response, Delivery::Part(..));
        let lacks_head = call.spec.http.is_some() && !call.reply.has_head;
        match response {
            Delivery::Head(head) if lacks_head => self.on_head(now, id, head, cx),
            Delivery::Head(_unexpected) => {}
            Delivery::Chunk(_) | Delivery::Part(..) | Delivery::Done(_) if lacks_head => {
                self.cut(now, from, (id, attempt), cx);
            }
            // A client may stop reading at a mark in the body, so it gets nothing after a gap.
            Delivery::Part(offset, _) if offset > call.reply.bytes => {
                self.cut(now, from, (id, attempt), cx);
            }
            Delivery::Part(offset, bytes) if offset < call.reply.bytes || bytes.is_empty() => {
                let read_bytes = call.reply.read_bytes;
                self.on_read(id, read_bytes);
            }
            Delivery::Chunk(bytes) | Delivery::Part(_, bytes) => {
                call.reply.bytes += u64::try_from(bytes.len()).unwrap_or(u64::MAX);
                if call.reply.is_paced {
                    call.reply.first_byte_at.get_or_insert(now);
                }
                let event = Ok(CallEvent::Chunk(bytes));
                self.effects.push_back(CallEffect::Reply { call: id, event });
            }
            Delivery::Done(bytes) if bytes != call.reply.bytes => {
                self.lost(now, id, GAP.to_owned(), cx);
            }
            Delivery::Done(_whole) => {
                let has_failed = call.reply.is_server_error;
                let outcome = if has_failed { Outcome::Error } else { Outcome::Ok };
                let Some((target, policy_epoch)) = self.close(now, id, outcome) else { return };
                if !has_failed {
                    let failures = cx.failures.in_scope(target.failure_scope);
                    failures.succeeded(now, target.agent, target.probe);
                }
                let event =
                    CallEvent::Done { agent: target.agent, policy_epoch, attempts: attempt };
                self.finish(now, id, Ok(event), cx);
            }
            // Another attempt would repeat what the caller already has.
            Delivery::Busy | Delivery::Unknown | Delivery::TooLate if call.reply.has_begun() => {
                self.lost(now, id, "the agent stopped during its reply".to_owned(), cx);
            }
            Delivery::Busy | Delivery::Unknown => self.refused(now, id, true, cx),
            Delivery::TooLate => self.refused(now, id, false, cx),
            Delivery::Delayed => call.current.iter_mut().for_each(|at| at.target.is_delayed = true),
            Delivery::Failed(reason) => {
                if let Some((target, _epoch)) = self.close(now, id, Outcome::Error) {
                    // The agent works. Otherwise one caller's bad input could eject healthy agents.
                    let failures = cx.failures.in_scope(target.failure_scope);
                    failures.succeeded(now, target.agent, target.probe);
                    self.finish(now, id, Err(RequestError::Agent(reason)), cx);
                }
            }
            Delivery::Faulted { message, crashed } => {
                let cause = if crashed { Cause::Crashed } else { Cause::Error };
                self.failed(now, id, (cause, RequestError::Agent(message)), cx);
            }
        }
    }

    /// Fails an attempt that has lost a frame, and stops its agent.
    fn cut(&mut self, now: Time, node: NodeId, (id, attempt): (CallId, u32), cx: &mut CallCtx<'_>) {
        self.effects.push_back(CallEffect::Abandon { call: id, attempt, node });
        self.lost(now, id, GAP.to_owned(), cx);
    }

    fn on_head(&mut self, now: Time, id: CallId, head: Box<ResponseHead>, cx: &mut CallCtx<'_>) {
        let Some(call) = self.calls.get_mut(&id) else { return };
        let Some(attempt) = &mut call.current else { return };
        let target = attempt.target;
        let policy_epoch = attempt.epoch;
        attempt.status = Some(head.status);
        attempt.retry_after_ms = head.retry_after_ms();

        if head.is_refusal() {
            return call.refusals.begin(head, (target.agent, policy_epoch), call.attempts);
        }
        if attempt.was_resting && head.status < 400 {
            self.rests.end(target.agent);
        }
        if head.is_server_error() {
            // The plan ends the probe.
            attempt.target.probe = false;
            let next = call.plan((now, id), target, Cause::Error, cx).next;
            if next != Next::GiveUp {
                let error = RequestError::Agent(format!("the server answered {}", head.status));
                self.abandon(now, id, Outcome::Error);
                return self.follow(now, id, (target, next), error, cx);
            }
            call.reply.is_server_error = true;
        }

        // No further attempt needs the body, which may be large.
        call.spec.body = Bytes::new();
        call.reply.has_head = true;
        call.reply.is_paced = true;
        let event =
            CallEvent::Head { head, agent: target.agent, policy_epoch, attempts: call.attempts };
        self.effects.push_back(CallEffect::Reply { call: id, event: Ok(event) });
    }

    /// Lets the agent send more, because the caller has read `bytes` of the reply.
    pub fn on_read(&mut self, id: CallId, bytes: u64) {
        if let Some(call) = self.calls.get_mut(&id)
            && let Some(current) = &call.current
        {
            call.reply.read_bytes = bytes;
            if !call.reply.is_paced {
                return;
            }

            let node = current.target.node;
            let attempt = call.attempts;
            self.effects.push_back(CallEffect::Acknowledge { call: id, attempt, node, bytes });
        }
    }
}
