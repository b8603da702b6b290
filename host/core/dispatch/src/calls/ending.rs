//! Ends attempts and calls, and reports their outcomes to the balancer, the statistics and the metrics.

use quorate_policy::{Observation, Outcome};
use quorate_types::routing::Rejection;
use quorate_types::time::micros;
use quorate_types::view::CallEvent;
use quorate_types::{CallId, PolicyEpoch, RequestError, Time};

use super::{Call, CallCtx, CallEffect, Calls, Target};

impl Calls {
    /// Ends the current attempt, and reports its outcome to the balancer.
    pub(super) fn close(
        &mut self,
        now: Time,
        id: CallId,
        outcome: Outcome,
    ) -> Option<(Target, PolicyEpoch)> {
        let call = self.calls.get_mut(&id)?;
        let attempt = call.current.take()?;
        if call.after_wait.take().is_some() {
            self.waiting.cancel(id);
        }
        call.refusals.on_attempt_ended(outcome);

        // A long stream does not make its agent slow.
        let answered_at = call.reply.first_byte_at.unwrap_or(now);
        let first_byte = answered_at.since(attempt.target.started_at);
        let was_busy = outcome == Outcome::Refused && attempt.status.is_none();
        if !was_busy {
            let has_ended = outcome != Outcome::Unused;
            self.backlog.on_slot_freed(&call.wanted, attempt.target.agent, has_ended);
            if let Some(server) = &attempt.server {
                let status = attempt.status;
                self.traffic.count_attempt(now, &call.wanted, &server.name, status, first_byte);
            }
        }

        // A server that answers 4xx at once must not look like a fast one.
        let is_client_error = matches!(attempt.status, Some(400..500));
        let outcome = if is_client_error { Outcome::Refused } else { outcome };
        let ran = match outcome {
            Outcome::Refused | Outcome::Unused => false,
            Outcome::Ok | Outcome::Error | Outcome::Timeout => true,
        };
        let mut ended = Observation::new(0, 0, outcome);
        ended.status = attempt.status;
        ended.retry_after_ms = attempt.retry_after_ms;
        if ran {
            ended.latency_us = micros(first_byte);
            ended.duration_us = micros(now.since(attempt.target.started_at));
        }

        if let Some(recorder) = self.recorder.get_mut(attempt.scope) {
            recorder.ended(attempt.recorded, ended.latency_us, outcome, attempt.status);
        }
        let Some(decided) = attempt.decided else { return Some((attempt.target, attempt.epoch)) };
        // If the pool has been closed, no policy is left to observe the outcome.
        if let Some(pool) = self.pools.of(attempt.pool) {
            pool.close_with(decided, ended);
        }

        if ran || outcome == Outcome::Refused && !was_busy {
            call.decided_by = None;
            self.states.count_finished();
            let total_us = micros(answered_at.since(call.started_at));
            match self.version_stats.get_mut(attempt.scope) {
                Some(stats) if is_client_error => {
                    stats.turned_away(attempt.epoch, attempt.status == Some(429));
                }
                Some(stats) => stats.ended(attempt.epoch, call.key, total_us, outcome),
                None => {}
            }
        }
        Some((attempt.target, attempt.epoch))
    }

    /// Ends a call that its policy has rejected.
    pub(super) fn reject(
        &mut self,
        now: Time,
        id: CallId,
        rejection: Rejection,
        cx: &mut CallCtx<'_>,
    ) {
        let Some(call) = self.calls.get(&id) else { return };
        if call.spec.http.is_none() {
            return self.finish(now, id, Err(rejection.into()), cx);
        }

        if !call.refusals.has_response() {
            self.traffic.count_rejection(now, &call.wanted, rejection.status);
        }
        self.finish(now, id, Ok(CallEvent::Rejected(rejection)), cx);
    }

    /// Stops waiting for the current attempt, if there is one, and returns its recipient.
    pub(super) fn abandon(&mut self, now: Time, id: CallId, outcome: Outcome) -> Option<Target> {
        let closed = self.close(now, id, outcome);
        let call = self.calls.get(&id)?;
        if let Some((Target { node, .. }, _epoch)) = closed {
            self.effects.push_back(CallEffect::Abandon { call: id, attempt: call.attempts, node });
        } else if let Some((scope, epoch)) = call.decided_by
            && outcome == Outcome::Timeout
            && let Some(stats) = self.version_stats.get_mut(scope)
        {
            // The version chose only busy agents, or none, which counts against it.
            stats.ended(epoch, call.key, micros(now.since(call.started_at)), outcome);
        }
        closed.map(|(target, _epoch)| target)
    }

    pub(super) fn finish(
        &mut self,
        now: Time,
        id: CallId,
        event: Result<CallEvent, RequestError>,
        cx: &mut CallCtx<'_>,
    ) {
        if let Some(mut call) = self.remove(id) {
            let took = call.reply.first_byte_at.unwrap_or(now).since(call.started_at);
            let is_done = matches!(event, Ok(CallEvent::Done { .. }));
            let succeeded = is_done && !call.reply.is_server_error;
            let scope = cx.failures.scope_of(&call.wanted);
            cx.failures.in_scope(scope).call_ended(id, took, succeeded);

            // No attempt has run since this refusal, and it says more than an error of ours.
            if let Some(refusal) = call.refusals.take_last() {
                let events = refusal.into_events().map(Ok);
                return self
                    .effects
                    .extend(events.map(|event| CallEffect::Reply { call: id, event }));
            }
        }
        self.effects.push_back(CallEffect::Reply { call: id, event });
    }

    pub(super) fn remove(&mut self, id: CallId) -> Option<Box<Call>> {
        self.deadlines.cancel(id);
        self.waiting.cancel(id);
        self.decoding.cancel(id);
        let call = self.calls.remove(&id)?;
        self.backlog.remove(&call.wanted, id);
        Some(call)
    }
}
