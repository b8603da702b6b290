//! An attempt of a call at a hosted agent or an external worker, and whether it can finish in time.
//!
//! A call that starts too late takes a slot from one that could succeed, and its timeout makes a
//! healthy agent look broken. So the agent's node measures how long calls run, and refuses a call
//! that has less time left. A call that has hardly waited always starts, because it may be a
//! cheaper one than the others, and because only a call that runs can correct the measurement.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use quorate_dispatch::negligible_wait;
use quorate_types::limits::CALL_BYTES_MAX;
use quorate_types::passthrough::ResponseHead;
use quorate_types::view::CallSpec;
use quorate_types::{AgentId, CallId, Incarnation, NodeId, Time};

use crate::context::Ctx;
use crate::frame::{CallFrame, CallUpdate};

/// Calls that may wait for each slot of an agent, besides the running one (a bulkhead).
pub(super) const QUEUED_PER_SLOT: u32 = 3;
/// A call that has waited this long has found every agent full.
const STARVED_AFTER: Duration = Duration::from_millis(100);

/// An attempt that has reached its agent's node.
pub(crate) struct CallAttempt {
    pub(crate) key: CallKey,
    pub(crate) agent: (AgentId, Incarnation),
    pub(crate) timeout: Duration,
    pub(crate) spec: CallSpec,
}

/// The queue in which a call waits while its agents are full.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Source<'a> {
    pub(super) node: NodeId,
    pub(super) capability: &'a str,
    pub(super) is_http: bool,
}

impl<'a> Source<'a> {
    pub(super) fn of(key: CallKey, spec: &'a CallSpec) -> Self {
        let capability = spec.capabilities.first().map_or("", String::as_str);
        Self { node: key.from, capability, is_http: spec.http.is_some() }
    }
}

impl CallAttempt {
    /// Whether an agent that is at its `limit` takes the attempt all the same. `held` has the source
    /// of each call that the agent has.
    ///
    /// A queue refills a slot as soon as its own call ends, and so would keep that slot for ever.
    /// The calls of another queue may therefore exceed the limit, up to an equal share of it.
    pub(super) fn is_owed_a_slot<'a>(
        &'a self,
        limit: usize,
        held: impl Iterator<Item = Source<'a>>,
    ) -> bool {
        let waited = Duration::from_millis(self.spec.deadline_ms).saturating_sub(self.timeout);
        if !self.key.is_routed() || waited < STARVED_AFTER {
            return false;
        }

        let source = Source::of(self.key, &self.spec);
        let held: Vec<_> = held.collect();
        let own = held.iter().filter(|other| **other == source).count();
        let sources: BTreeSet<_> = held.iter().chain([&source]).collect();
        held.len() < 2 * limit && own < (limit / sources.len()).max(1)
    }
}

/// Identifies one attempt of a call across the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct CallKey {
    pub(crate) from: NodeId,
    pub(crate) call: CallId,
    pub(crate) attempt: u32,
}

impl CallKey {
    /// Whether a balancer chose the agent. The id of a broadcast or a direct call has its top bit set.
    pub(super) const fn is_routed(self) -> bool {
        self.call.0 >> 63 == 0
    }

    pub(super) fn send(self, cx: &mut Ctx<'_>, update: CallUpdate) {
        let Self { from, call, attempt } = self;
        cx.send_call(from, CallFrame::Update { call, attempt, update });
    }

    /// Sends the rest of a reply, of which `sent_bytes` were streamed, and then its end.
    pub(super) fn send_reply(self, cx: &mut Ctx<'_>, sent_bytes: u64, mut rest: Bytes) {
        let total = sent_bytes + u64::try_from(rest.len()).unwrap_or(u64::MAX);
        while !rest.is_empty() {
            if rest.len() <= CALL_BYTES_MAX {
                let last = CallFrame::LastChunk(self.call, self.attempt, total, rest);
                return cx.send_call(self.from, last);
            }
            self.send(cx, CallUpdate::Chunk(rest.split_to(rest.len().min(CALL_BYTES_MAX))));
        }
        self.send(cx, CallUpdate::Done(total));
    }

    /// Refuses an attempt that the agent would not finish in time.
    pub(super) fn refuse_as_late(self, cx: &mut Ctx<'_>) {
        self.send(cx, CallUpdate::TooLate);
    }

    /// Tells the router if an attempt that starts now has lost much of its time in a queue.
    pub(super) fn report_delay(self, cx: &mut Ctx<'_>, budget: Budget) {
        if budget.left(cx.now.mono) < budget.nearly_all() {
            self.send(cx, CallUpdate::Delayed);
        }
    }
}

/// The time that the caller has given a call, across all its attempts.
#[derive(Clone, Copy, Debug)]
pub(super) struct Budget {
    total: Duration,
    deadline: Time,
}

impl Budget {
    /// Returns `None` for a swarm's message, which no other agent can take.
    pub(super) fn of(key: CallKey, spec: &CallSpec, now: Time, left: Duration) -> Option<Self> {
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

/// The meaning of a response's status for its agent's load sample.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum StatusClass {
    /// A status below 400, or a call that has no status.
    #[default]
    Success,
    /// A 4xx is not measured. A server that rejects requests at once would otherwise look fast.
    ClientError,
    ServerError,
}

impl StatusClass {
    pub(super) const fn of(head: &ResponseHead) -> Self {
        if head.is_server_error() {
            Self::ServerError
        } else if head.status >= 400 {
            Self::ClientError
        } else {
            Self::Success
        }
    }
}

/// The moving average of the time that an agent's calls run, without their wait for a slot.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct RunTime(Option<Duration>);

impl RunTime {
    pub(super) fn record(&mut self, took: Duration) {
        self.0 = Some(self.0.map_or(took, |mean| mean - mean / 8 + took / 8));
    }

    /// Notes a call that was cancelled after this time. An agent that hangs soon starts only calls
    /// that have not waited, whose timeouts count against it.
    pub(super) fn record_unfinished(&mut self, ran: Duration) {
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
    pub(super) fn wait_max(self, now: Time, budget: Budget) -> Duration {
        budget.left(now).saturating_sub(self.needed(budget).max(negligible_wait(budget.total)))
    }

    /// Like [`Self::wait_max`], for a queue that cannot ask again when a slot is free. Before the
    /// first measurement, a call returns to its router early enough for a second try.
    pub(super) fn fixed_wait_max(self, now: Time, budget: Budget) -> Duration {
        self.wait_max(now, budget) / if self.0.is_some() { 1 } else { 2 }
    }

    /// Whether a call that starts now is likely to finish in time.
    pub(super) fn can_start(self, now: Time, budget: Budget) -> bool {
        budget.left(now) >= self.needed(budget)
    }

    /// Whether a call is likely to finish in time behind `held` calls, which run or wait.
    pub(super) fn can_finish(self, now: Time, budget: Budget, held: usize, slots: usize) -> bool {
        let narrow = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
        let Some(waiting) = held.checked_sub(slots) else { return self.can_start(now, budget) };
        let wait = self.0.unwrap_or_default().saturating_mul(narrow(waiting + 1));
        wait / narrow(slots.max(1)) < self.wait_max(now, budget)
    }
}
