//! Decides whether an agent can still finish a routed call before its deadline.
//!
//! A call that starts too late takes a slot from one that could succeed, and its timeout makes a
//! healthy agent look broken. So the agent's node measures how long calls run, and refuses a call
//! that has less time left. A call that has hardly waited always starts, because it may be a
//! cheaper one than the others, and because only a call that runs can correct the measurement.

use std::time::Duration;

use quorate_dispatch::negligible_wait;
use quorate_types::Time;
use quorate_types::view::CallSpec;

use super::CallKey;
use crate::context::Ctx;
use crate::frame::CallUpdate;

/// The feature level that adds `CallUpdate::TooLate` and `CallUpdate::Delayed`.
const FEATURE_LEVEL_CALL_TIMING: u32 = 17;

impl CallKey {
    fn knows_timing(self, cx: &Ctx<'_>) -> bool {
        self.from == cx.config.node || cx.supports(FEATURE_LEVEL_CALL_TIMING)
    }

    /// Refuses an attempt that the agent would not finish in time.
    pub(in crate::agents) fn refuse_as_late(self, cx: &mut Ctx<'_>) {
        let update = if self.knows_timing(cx) { CallUpdate::TooLate } else { CallUpdate::Busy };
        self.send(cx, update);
    }

    /// Tells the router if an attempt that starts now has lost much of its time in a queue.
    pub(in crate::agents) fn report_delay(self, cx: &mut Ctx<'_>, budget: Budget) {
        if budget.left(cx.now.mono) < budget.nearly_all() && self.knows_timing(cx) {
            self.send(cx, CallUpdate::Delayed);
        }
    }
}

/// The time that the caller has given a call, across all its attempts.
#[derive(Clone, Copy, Debug)]
pub(in crate::agents) struct Budget {
    total: Duration,
    deadline: Time,
}

impl Budget {
    /// Returns `None` for a swarm's message, which no other agent can take.
    pub(in crate::agents) fn of(
        key: CallKey,
        spec: &CallSpec,
        now: Time,
        left: Duration,
    ) -> Option<Self> {
        let total = Duration::from_millis(spec.deadline_ms).max(left);
        key.is_routed().then_some(Self { total, deadline: now + left })
    }

    fn left(self, now: Time) -> Duration {
        self.deadline.since(now)
    }

    fn nearly_all(self) -> Duration {
        self.total - negligible_wait(self.total)
    }
}

/// The moving average of the time that an agent's calls run, without their wait for a slot.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::agents) struct RunTime(Option<Duration>);

impl RunTime {
    pub(in crate::agents) fn record(&mut self, took: Duration) {
        self.0 = Some(self.0.map_or(took, |mean| mean - mean / 8 + took / 8));
    }

    /// Notes a call that was cancelled after this time. An agent that hangs soon starts only calls
    /// that have not waited, whose timeouts count against it.
    pub(in crate::agents) fn record_unfinished(&mut self, ran: Duration) {
        let mean = self.0.unwrap_or_default();
        if ran > mean {
            self.0 = Some(mean + (ran - mean) / 4);
        }
    }

    /// The time that a call needs to have left when it starts, with a quarter to spare.
    fn needed(self, budget: Budget) -> Duration {
        (self.0.unwrap_or_default() * 5 / 4).min(budget.nearly_all())
    }

    /// The time for which a call may wait for a slot. The refusal then still reaches its router
    /// before the deadline.
    pub(in crate::agents) fn wait_max(self, now: Time, budget: Budget) -> Duration {
        budget.left(now).saturating_sub(self.needed(budget).max(negligible_wait(budget.total)))
    }

    /// Like [`Self::wait_max`], for a queue that cannot ask again when a slot is free. Before the
    /// first measurement, a call returns to its router early enough for a second try.
    pub(in crate::agents) fn fixed_wait_max(self, now: Time, budget: Budget) -> Duration {
        self.wait_max(now, budget) / if self.0.is_some() { 1 } else { 2 }
    }

    /// Whether a call that starts now is likely to finish in time.
    pub(in crate::agents) fn can_start(self, now: Time, budget: Budget) -> bool {
        budget.left(now) >= self.needed(budget)
    }

    /// Whether a call is likely to finish in time behind `held` calls, which run or wait.
    pub(in crate::agents) fn can_finish(
        self,
        now: Time,
        budget: Budget,
        held: usize,
        slots: usize,
    ) -> bool {
        let narrow = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
        let Some(waiting) = held.checked_sub(slots) else { return self.can_start(now, budget) };
        let wait = self.0.unwrap_or_default().saturating_mul(narrow(waiting + 1));
        wait / narrow(slots.max(1)) < self.wait_max(now, budget)
    }
}
