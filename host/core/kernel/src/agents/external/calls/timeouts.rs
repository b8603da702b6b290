//! Ends the calls of external workers that have gone, stopped polling or run out of time.

use std::time::Duration;

use quorate_dispatch::HTTP_WAIT_MAX;
use quorate_types::Time;
use quorate_types::view::CallSpec;

use super::{Call, Liveness, PICKUP_MAX, Worker, WorkerCalls, has_ended, has_left, slots_of};
use crate::agents::calls::{Budget, CallKey};
use crate::context::Ctx;
use crate::frame::CallUpdate;
use crate::message::ToAgents;

const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// An HTTP request that its worker's polls have not listed for this long never reached the worker.
const UNLISTED_MAX: Duration = Duration::from_secs(5);

impl WorkerCalls {
    /// Refuses a queued call that its worker would not finish in time.
    pub(super) fn refuse_as_late(&mut self, cx: &mut Ctx<'_>, nonce: u64) {
        if let Some(call) = self.remove(nonce) {
            call.key.refuse_as_late(cx);
        }
    }

    /// Returns whether the worker can finish a new call in time. If the queue is one call too long
    /// for that, the oldest call leaves instead, so that the failures of a burst end with the burst.
    pub(super) fn make_time(
        &mut self,
        cx: &mut Ctx<'_>,
        worker: Worker,
        budget: Budget,
        deadline: Time,
    ) -> bool {
        let (now, slots) = (cx.now.mono, slots_of(cx, worker));
        let inbox = self.inbox(now, worker);
        let (held, call_time, oldest) =
            (inbox.held(), inbox.call_time, inbox.queued.front().copied());
        if call_time.can_finish(now, budget, held, slots) {
            return true;
        }
        let is_older = |call: &Call| call.budget.is_some() && call.deadline < deadline;
        let displaced = oldest.filter(|nonce| {
            self.table.get(nonce).is_some_and(is_older)
                && call_time.can_finish(now, budget, held - 1, slots)
        });
        displaced.inspect(|nonce| self.refuse_as_late(cx, *nonce)).is_some()
    }

    pub(in crate::agents::external) const fn check_now(&mut self) {
        self.check_at = Time::ZERO;
    }

    /// Ends the calls that have expired or whose workers have gone. Callers need no notice of a
    /// deadline, because they enforce it with their own clocks.
    pub(in crate::agents::external) fn tick(&mut self, cx: &mut Ctx<'_>, liveness: &Liveness) {
        let now = cx.now.mono;
        while let Some(nonce) = self.start_by.pop_expired(now) {
            self.refuse_as_late(cx, nonce);
        }
        while let Some(nonce) = self.deadlines.pop_expired(now) {
            self.end(cx, nonce, None);
        }
        while let Some(nonce) = self.deferred.pop_expired(now) {
            self.requeue(cx, nonce);
        }
        if self.check_at <= now {
            self.check_at = now + CHECK_INTERVAL;
            for (worker, inbox) in &mut self.inboxes {
                inbox.pulls.retain(|(.., expires)| now < *expires);
                let until = if has_ended(cx, *worker) { Time(u64::MAX) } else { now };
                inbox.one_way.expire(&mut self.one_way, until);
            }
            let stranded = self
                .table
                .iter()
                .filter_map(|(nonce, call)| Some((*nonce, self.verdict(cx, liveness, call)?)));
            // Queued calls go first, so that a freed slot hands none of them out.
            let (queued, taken): (Vec<_>, Vec<_>) = stranded
                .partition(|(_nonce, update)| !matches!(update, CallUpdate::Faulted { .. }));
            for (nonce, update) in queued {
                if let Some(call) = self.remove(nonce) {
                    call.key.send(cx, update);
                }
            }
            for (nonce, update) in taken {
                self.end(cx, nonce, Some(update));
            }
            self.inboxes.retain(|worker, inbox| {
                let is_empty =
                    inbox.pulls.is_empty() && inbox.running.is_empty() && inbox.one_way.is_empty();
                !is_empty || !has_left(cx, *worker)
            });
        }
        if !self.changed.is_empty() {
            cx.post(ToAgents::PublishWorkerLoads);
        }
    }

    /// The answer for a call that should no longer wait for its worker.
    fn verdict(&self, cx: &Ctx<'_>, liveness: &Liveness, call: &Call) -> Option<CallUpdate> {
        let (now, agent) = (cx.now.mono, call.worker.0);
        let lost = |cause: &str| {
            let message = format!("worker {agent} {cause} during the call, which may have run");
            CallUpdate::Faulted { message, crashed: true }
        };
        let can_move = || has_other_agents(cx, liveness, call.key, call.worker, &call.spec, 1);
        let is_down = cx.view.agent(agent).is_some_and(|record| record.down.is_some());
        let is_silent = is_down || liveness.is_suspect(agent);
        let waited = || {
            Duration::from_millis(call.spec.deadline_ms).saturating_sub(call.deadline.since(now))
        };
        let is_unlisted = call.flow.unlisted_since.is_some_and(|since| since + UNLISTED_MAX <= now);
        match (call.taken_by, has_ended(cx, call.worker)) {
            (None, true) => Some(CallUpdate::Unknown),
            (Some(_), true) => Some(lost("was removed or replaced")),
            (None, false) if has_left(cx, call.worker) => Some(CallUpdate::Unknown),
            (None, false) if call.key.is_routed() && cx.state.is_stopping => Some(CallUpdate::Busy),
            // A deferred call first waits out its delay.
            (None, false) if call.key.is_routed() && liveness.is_paused(call.worker) => {
                (call.received_at <= now).then_some(CallUpdate::Busy)
            }
            // The router ends an HTTP request that no agent takes, long before its deadline.
            (None, false) if call.spec.http.is_some() && (is_down || waited() >= HTTP_WAIT_MAX) => {
                Some(CallUpdate::Busy)
            }
            (None, false) => {
                let is_absent = self.inboxes.get(&call.worker)?.is_absent(now);
                let has_waited = call.received_at + PICKUP_MAX <= now;
                ((is_absent || is_silent) && has_waited && can_move()).then_some(CallUpdate::Busy)
            }
            // A reply that has begun cannot move, and its reader should not wait out the deadline.
            (Some(_), false) if call.has_begun() => is_down.then(|| lost("stopped responding")),
            // The same holds for an HTTP request, whose deadline is minutes away.
            (Some(_), false) if is_down && call.spec.http.is_some() => {
                Some(lost("stopped responding"))
            }
            (Some(_), false) if is_unlisted => Some(CallUpdate::Faulted {
                message: format!("worker {agent} does not list the request, which may have run"),
                crashed: false,
            }),
            (Some(_), false) => (is_silent && call.spec.idempotent && can_move())
                .then(|| lost("stopped responding")),
        }
    }
}

/// Whether the call's router can choose among `count` other agents that seem to be alive.
pub(super) fn has_other_agents(
    cx: &Ctx<'_>,
    liveness: &Liveness,
    key: CallKey,
    worker: Worker,
    spec: &CallSpec,
    count: u32,
) -> bool {
    let wanted = spec.requirements();
    let mut others = cx.view.agents_for(&wanted).filter(|other| {
        other.id != worker.0
            && other.takes_calls()
            && (!wanted.passthrough || cx.view.system().profile_of(other).passthrough)
            && !liveness.is_suspect(other.id)
            && !liveness.is_paused((other.id, other.incarnation))
    });
    key.is_routed() && (0..count).all(|_| others.next().is_some())
}
