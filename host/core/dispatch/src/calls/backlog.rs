//! The calls that wait because every agent of their pool was busy.
//!
//! A retry asks every agent again, so thousands of waiting calls that each retried on a timer would
//! leave no time for the work. Once its delay is over, a call therefore joins its pool's queue. The
//! oldest calls leave it: one for each attempt that ends, and a few on a timer, which find the
//! capacity that other nodes' calls have freed. The call table's limit bounds the queues.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_types::{CallId, Requirements, Time};

use super::BUSY_WAIT;

/// Calls that each pool retries per `BUSY_WAIT`, besides one for each attempt that ends.
const RETRIES_PER_WAIT: usize = 8;
/// The period over which a pool's rate is measured. The older half is forgotten when it is over.
const RATE_PERIOD: Duration = Duration::from_secs(4);

#[derive(Debug)]
struct PoolQueue {
    /// The start of each waiting call. Ids ascend, so the oldest call is first.
    calls: BTreeMap<CallId, Time>,
    /// The calls that may leave now.
    retries: usize,
    refill_at: Time,
    /// The attempts that have run to an end since `counted_from`.
    ended: u32,
    counted_from: Time,
}

impl PoolQueue {
    fn refill(&mut self, now: Time) {
        self.retries += RETRIES_PER_WAIT;
        self.refill_at = now + BUSY_WAIT;
        let period = now.since(self.counted_from);
        if period > RATE_PERIOD {
            self.ended /= 2;
            self.counted_from += period / 2;
        }
    }

    /// The time that the waiting calls need to start, at the recent rate.
    fn expected_wait(&self, now: Time) -> Duration {
        let calls = u32::try_from(self.calls.len()).unwrap_or(u32::MAX);
        now.since(self.counted_from).saturating_mul(calls) / self.ended.max(1)
    }
}

/// The queues of the pools that were busy recently.
#[derive(Debug, Default)]
pub(super) struct Backlog(BTreeMap<Arc<Requirements>, PoolQueue>);

impl Backlog {
    pub(super) fn push(&mut self, now: Time, pool: &Arc<Requirements>, id: CallId, started: Time) {
        let queue = self.0.entry(Arc::clone(pool)).or_insert_with(|| PoolQueue {
            calls: BTreeMap::new(),
            retries: RETRIES_PER_WAIT,
            refill_at: now + BUSY_WAIT,
            ended: 0,
            counted_from: now,
        });
        queue.calls.insert(id, started);
    }

    pub(super) fn remove(&mut self, pool: &Requirements, id: CallId) {
        if let Some(queue) = self.0.get_mut(pool) {
            queue.calls.remove(&id);
        }
    }

    /// Lets one call leave, because an attempt has given its place on an agent back.
    pub(super) fn on_attempt_ended(&mut self, pool: &Requirements) {
        if let Some(queue) = self.0.get_mut(pool) {
            queue.retries += 1;
            queue.ended = queue.ended.saturating_add(1);
        }
    }

    /// Whether a new call should be refused: the queue has stood for a tenth of the call's timeout,
    /// so it is no mere burst, and would take more than half of it.
    pub(super) fn is_overloaded(&self, now: Time, pool: &Requirements, timeout: Duration) -> bool {
        self.0.get(pool).is_some_and(|queue| {
            let oldest = queue.calls.values().next();
            oldest.is_some_and(|started| now.since(*started) > timeout / 10)
                && queue.expected_wait(now) > timeout / 2
        })
    }

    pub(super) fn poll_timeout(&self) -> Option<Time> {
        let waiting = self.0.values().filter(|queue| !queue.calls.is_empty());
        waiting.map(|queue| if queue.retries > 0 { Time::ZERO } else { queue.refill_at }).min()
    }

    /// Removes the calls that may be retried now.
    pub(super) fn take_due(&mut self, now: Time) -> Vec<CallId> {
        let mut due = Vec::new();
        self.0.retain(|_pool, queue| {
            if queue.refill_at <= now {
                if queue.calls.is_empty() {
                    return false;
                }
                queue.refill(now);
            }
            while queue.retries > 0
                && let Some((id, _started)) = queue.calls.pop_first()
            {
                queue.retries -= 1;
                due.push(id);
            }
            true
        });
        due
    }
}
