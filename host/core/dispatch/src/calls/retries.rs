//! Asks the failure policy after each failed attempt of a call, and retries or ends the call.

use std::time::Duration;

use quorate_policy::Outcome;
use quorate_policy::failure::Cause;
use quorate_policy::failure::guard::{CALL_ATTEMPTS_MAX, Next};
use quorate_types::{CallId, NodeId, RequestError, Time};

use super::routing::REFUSALS_MAX;
use super::{BUSY_WAIT, Call, CallCtx, Calls, OVERLOAD_RETRY_MS, Target, pool_busy};
use crate::failure::{FailedAttempt, Member, Planned, Subject};

impl Call {
    /// Whether an attempt that may have run can be repeated.
    const fn is_repeatable(&self) -> bool {
        self.spec.idempotent && !self.reply.has_begun()
    }

    /// Describes an attempt that may have run, and says so unless a repetition is harmless.
    pub(super) fn in_doubt(&self, reason: String) -> String {
        if self.spec.idempotent { reason } else { RequestError::with_doubt(&reason) }
    }

    pub(super) fn is_at(&self, node: NodeId) -> bool {
        self.current.as_ref().is_some_and(|attempt| attempt.target.node == node)
    }

    pub(super) fn plan(
        &mut self,
        (now, id): (Time, CallId),
        Target { agent, node, failure_scope, probe, started_at, .. }: Target,
        cause: Cause,
        cx: &mut CallCtx<'_>,
    ) -> Planned {
        let attempt = self.failures + 1;
        self.failures += u32::from(cause != Cause::Refused);
        let registry = cx.registry;
        let pool = || -> Vec<Member> {
            registry.eligible(&self.wanted).map(|one| (one.agent, one.node)).collect()
        };
        let failed = FailedAttempt {
            subject: Subject::Call(id),
            agent,
            node,
            cause,
            started_at,
            attempt,
            attempts_max: CALL_ATTEMPTS_MAX,
            left: Some(self.deadline.since(now)),
            repeatable: self.is_repeatable(),
            probe,
            pool: &pool,
        };
        cx.failures.in_scope(failure_scope).plan(now, &failed)
    }
}

impl Calls {
    /// Ends all attempts on a lost node. They may or may not have run.
    pub fn lost_node(&mut self, now: Time, node: NodeId, cx: &mut CallCtx<'_>) {
        for id in self.select(|call| call.is_at(node)) {
            self.lost(now, id, format!("node {node} was lost during the call"), cx);
        }
    }

    /// Asks the policy about the attempts on a node that is silent but still connected. Only calls
    /// that can move to another node are affected: for the others, waiting is the only chance.
    pub fn suspect_node(&mut self, now: Time, node: NodeId, cx: &mut CallCtx<'_>) {
        let can_move = |call: &Call| {
            call.is_at(node)
                && call.is_repeatable()
                && call.after_wait.is_none()
                && cx.registry.eligible(&call.wanted).any(|other| other.node != node)
        };
        for id in self.select(can_move) {
            let Some(call) = self.calls.get_mut(&id) else { continue };
            let Some(attempt) = &mut call.current else { continue };
            let target = attempt.target;
            attempt.target.probe = false;
            let Planned { next, wait_ms, .. } = call.plan((now, id), target, Cause::Lost, cx);
            call.after_wait = Some(match next {
                Next::Retry { after_ms, elsewhere } => {
                    Next::Retry { after_ms: after_ms.saturating_sub(wait_ms), elsewhere }
                }
                Next::GiveUp => Next::GiveUp,
            });
            self.waiting.set(id, now + Duration::from_millis(wait_ms.into()));
        }
    }

    fn select(&self, matches: impl Fn(&Call) -> bool) -> Vec<CallId> {
        self.calls.iter().filter(|(_id, call)| matches(call)).map(|(id, _call)| *id).collect()
    }

    /// Continues a call whose delay is over.
    pub(super) fn resume(&mut self, now: Time, id: CallId, cx: &mut CallCtx<'_>) {
        let Some(call) = self.calls.get_mut(&id) else { return };
        if self.backlog.get(&call.wanted).is_some_and(|queue| queue.contains(id)) {
            return self.backlog.wake(&call.wanted);
        }
        if let Some(next) = call.after_wait.take()
            && let Some(target) = self.abandon(now, id, Outcome::Timeout)
        {
            let reason = format!("node {} stopped responding during the call", target.node);
            self.follow(now, id, (target, next), RequestError::Unavailable(reason), cx);
        } else {
            self.route(now, id, cx).ok();
        }
    }

    /// Ends an attempt whose reply will not arrive.
    pub(super) fn lost(&mut self, now: Time, id: CallId, reason: String, cx: &mut CallCtx<'_>) {
        let Some(call) = self.calls.get(&id) else { return };
        let error = RequestError::Unavailable(call.in_doubt(reason));
        self.failed(now, id, (Cause::Lost, error), cx);
    }

    /// Ends a call whose deadline has passed.
    pub(super) fn expire(&mut self, now: Time, id: CallId, cx: &mut CallCtx<'_>) {
        // A long stream or a slow reader is not the agent's fault.
        let is_flowing = self.calls.get(&id).is_some_and(|it| it.reply.first_byte_at.is_some());
        let outcome = if is_flowing { Outcome::Unused } else { Outcome::Timeout };
        let target = self.abandon(now, id, outcome);
        let Some(call) = self.calls.get(&id) else { return };

        let mut reason = match call.attempts {
            0 => self.wait_reason(&call.wanted),
            count => format!("no reply after {count} attempt(s) on agents with {}", call.wanted),
        };
        if let Some((target, call)) = target.zip(self.calls.get_mut(&id)) {
            if target.is_delayed || is_flowing {
                cx.failures.in_scope(target.failure_scope).unused(now, target.agent, target.probe);
            } else {
                // No time is left for a retry, but the policy may eject an agent that hangs.
                call.plan((now, id), target, Cause::Timeout, cx);
            }
            reason = call.in_doubt(reason);
        }
        self.finish(now, id, Err(RequestError::Timeout(reason)), cx);
    }

    /// Ends the current attempt. The caller gets `error` unless the policy retries.
    pub(super) fn failed(
        &mut self,
        now: Time,
        id: CallId,
        (cause, error): (Cause, RequestError),
        cx: &mut CallCtx<'_>,
    ) {
        let Some((target, _epoch)) = self.close(now, id, Outcome::Error) else { return };
        let Some(call) = self.calls.get_mut(&id) else { return };
        let next = call.plan((now, id), target, cause, cx).next;
        self.follow(now, id, (target, next), error, cx);
    }

    /// Tries the other agents after a refusal. The policy is asked once all of them have refused.
    /// `was_busy` is false if the agent would not have finished the call in time.
    pub(super) fn refused(&mut self, now: Time, id: CallId, was_busy: bool, cx: &mut CallCtx<'_>) {
        let Some((target, _epoch)) = self.close(now, id, Outcome::Refused) else { return };
        cx.failures.in_scope(target.failure_scope).unused(now, target.agent, target.probe);

        let Some(call) = self.calls.get_mut(&id) else { return };
        if was_busy {
            call.busy.insert(target.agent);
            self.backlog.on_busy(now, &call.wanted, target.agent);
        } else {
            call.too_late_for.insert(target.agent);
            // A younger call may have the slot that this one was sent for.
            self.backlog.on_slot_freed(&call.wanted, target.agent, false);
        }
        if self.route(now, id, cx).is_ok() {
            return;
        }

        let Some(call) = self.calls.get_mut(&id) else { return };
        let queue = self.backlog.get(&call.wanted);
        let is_worth_waiting = queue.is_some_and(|it| it.has_busy_agent(&call.too_late_for));
        if !is_worth_waiting || call.too_late_for.len() >= REFUSALS_MAX {
            return self.refuse_as_overloaded(now, id, cx);
        }
        match call.plan((now, id), Target { probe: false, ..target }, Cause::Refused, cx).next {
            Next::Retry { after_ms: 0, .. } => {}
            Next::Retry { after_ms, .. } => {
                self.waiting.set(id, now + Duration::from_millis(after_ms.into()));
            }
            // Less time is left than a retry needs, so the call is about to time out.
            Next::GiveUp if call.deadline <= now + BUSY_WAIT => {}
            Next::GiveUp => {
                let busy = pool_busy(&call.wanted, 50);
                self.finish(now, id, Err(busy), cx);
            }
        }
    }

    pub(super) fn refuse_as_overloaded(&mut self, now: Time, id: CallId, cx: &mut CallCtx<'_>) {
        let Some(call) = self.calls.get(&id) else { return };
        let busy = pool_busy(&call.wanted, OVERLOAD_RETRY_MS);
        self.abandon(now, id, Outcome::Timeout);
        self.finish(now, id, Err(busy), cx);
    }

    pub(super) fn follow(
        &mut self,
        now: Time,
        id: CallId,
        (target, next): (Target, Next),
        error: RequestError,
        cx: &mut CallCtx<'_>,
    ) {
        let Next::Retry { after_ms, elsewhere } = next else {
            return self.finish(now, id, Err(error), cx);
        };
        if let Some(call) = self.calls.get_mut(&id) {
            call.failed_on.push(target.agent);
            call.goes_elsewhere = elsewhere;
        }
        self.retry(now, id, after_ms, cx);
    }

    pub(super) fn retry(&mut self, now: Time, id: CallId, after_ms: u32, cx: &mut CallCtx<'_>) {
        self.retried += 1;
        if after_ms == 0 {
            self.route(now, id, cx).ok();
        } else {
            self.waiting.set(id, now + Duration::from_millis(after_ms.into()));
        }
    }
}
