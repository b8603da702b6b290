//! Admission control for new work: task submissions, key writes and calls.
//!
//! Submissions and key writes each pass a [`Gate`], which lets a fixed amount into the node and
//! queues the rest in order. The node's own queues stay short, so polls, completions, heartbeats
//! and probes, which pass no gate, stay fast.
//!
//! A gate tells a burst from overload as CoDel does: overload is a queue that does not shrink.
//! A request that arrives during overload waits only briefly before it is refused.
//!
//! A shard's leader delays submissions while they would slow down the tasks that are finishing. The
//! gate limits the tasks in flight, so that this delay stays short and the surplus waits here.
//!
//! A call may run for minutes, so calls pass no gate and only have a limit.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_types::RequestError;
use quorate_types::metrics::Page;
use quorate_types::stream_protocol::permits_for;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::Instant;

/// Units in flight behind a gate: enough to fill a group commit, and few enough to apply in a
/// fraction of an election timeout. Further requests wait.
const UNITS_MAX: usize = 512;
/// A request takes one unit, and one more for each of this many bytes.
const UNIT_BYTES: usize = 4 << 10;
/// The most units that one request takes, so that 16 of the largest can overlap.
const REQUEST_UNITS_MAX: usize = UNITS_MAX / 16;
/// Submitted tasks in flight. One batch counts with at most half, so that two can overlap.
const TASKS_MAX: usize = 1_024;
/// Units that may wait at a gate, which is 256 MiB. Further requests are refused at once.
const WAITING_UNITS_MAX: usize = 65_536;

/// A queue of at most this many requests is back pressure on a few clients, unless they time out.
const SHORT_QUEUE: usize = 256;
/// A longer queue is watched in windows of at least this time and this many admitted units or tasks.
/// An election or a stalled disk admits nothing, so it falls into one window however long it lasts.
const WINDOW_TIME: Duration = Duration::from_millis(500);
const WINDOW_UNITS: usize = 4 * UNITS_MAX;
/// Overload starts after this many consecutive windows in which the queue has not shrunk.
const OVERLOAD_WINDOWS: u32 = 2;
/// The wait of a request that arrives during overload. An immediate refusal would let clients that
/// ignore `Retry-After` use up the CPU.
const OVERLOAD_WAIT: Duration = Duration::from_millis(500);
/// Overload also starts when a request times out after at least this wait in a queue that moves.
const LONG_WAIT: Duration = Duration::from_secs(2);
const RETRY_AFTER_MS: u64 = 1_000;

/// Permits for calls in flight: 512 MiB of bodies, or half of the node's mailbox. Further calls are
/// refused at once.
const CALL_PERMITS_MAX: usize = 32_768;
/// Permits for the streamed bodies of HTTP requests: 256 MiB. Further bodies become blobs.
const BODY_PERMITS_MAX: usize = 16_384;

/// The kinds of new work that have a gate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NewWork {
    Submission,
    KeyWrite,
}

/// The limits on the new work that one node accepts.
pub(crate) struct Admission {
    submissions: Arc<Gate>,
    key_writes: Arc<Gate>,
    calls: Arc<Semaphore>,
    bodies: Arc<Semaphore>,
}

impl Admission {
    pub(crate) fn new() -> Self {
        Self {
            submissions: Arc::default(),
            key_writes: Arc::default(),
            calls: Arc::new(Semaphore::new(CALL_PERMITS_MAX)),
            bodies: Arc::new(Semaphore::new(BODY_PERMITS_MAX)),
        }
    }

    /// Waits until a request of this size may enter the node. Fails with `Busy` before the deadline.
    pub(crate) async fn admit(
        &self,
        work: NewWork,
        bytes: usize,
        deadline_ms: u64,
    ) -> Result<Permit, RequestError> {
        let (gate, what) = match work {
            NewWork::Submission => (&self.submissions, "the node's queue of task submissions"),
            NewWork::KeyWrite => (&self.key_writes, "the node's queue of key writes"),
        };
        let permit = gate.enter(1 + bytes / UNIT_BYTES, Duration::from_millis(deadline_ms)).await;
        permit.ok_or_else(|| {
            gate.state.lock().refused += 1;
            busy(what)
        })
    }

    /// Admits a call with a body of this size.
    pub(crate) fn admit_call(&self, bytes: usize) -> Result<OwnedSemaphorePermit, RequestError> {
        let permit = Arc::clone(&self.calls).try_acquire_many_owned(permits_for(bytes));
        permit.map_err(|_full| busy("the node's buffer for calls"))
    }

    /// Counts a body against the budget until the last slice of the result is dropped. Returns
    /// `None` if it does not fit.
    pub(crate) fn hold_body(&self, body: &Bytes) -> Option<Bytes> {
        let permit =
            Arc::clone(&self.bodies).try_acquire_many_owned(permits_for(body.len())).ok()?;
        Some(Bytes::from_owner(HeldBody { body: body.clone(), _permit: permit }))
    }

    pub(crate) fn write_metrics(&self, page: &mut Page) {
        let gates = [("submissions", &self.submissions), ("key_writes", &self.key_writes)];
        page.gauges(
            "quorate_api_admission_waiting",
            "Requests that wait to enter the node.",
            gates.map(|(work, gate)| ([("work", work)], gate.state.lock().waiting.len())),
        );
        page.counters(
            "quorate_api_admission_refused_total",
            "Requests that were refused because the node was overloaded.",
            gates.map(|(work, gate)| ([("work", work)], gate.state.lock().refused)),
        );
    }
}

struct HeldBody {
    body: Bytes,
    _permit: OwnedSemaphorePermit,
}

impl AsRef<[u8]> for HeldBody {
    fn as_ref(&self) -> &[u8] {
        &self.body
    }
}

fn busy(what: &str) -> RequestError {
    RequestError::Busy { what: what.to_owned(), retry_after_ms: RETRY_AFTER_MS }
}

/// A limit on the requests in flight, with a queue in front of it.
#[derive(Default)]
struct Gate {
    state: Mutex<GateState>,
}

#[derive(Default)]
struct GateState {
    units: usize,
    tasks: usize,
    /// The size of the latest batch of tasks, which stands in for batches that are not parsed yet.
    latest_batch: usize,
    /// The queue, by ticket.
    waiting: BTreeMap<u64, Waiter>,
    waiting_units: usize,
    next_ticket: u64,
    /// The time at which a request last left the queue for the node.
    moved_at: Option<Instant>,
    /// Set from the time at which the queue becomes long until it is empty.
    long_queue: Option<LongQueue>,
    refused: u64,
}

/// The trend of a long queue.
struct LongQueue {
    /// The start of the current window, the queue's length then, and the units admitted since.
    since: Instant,
    length: usize,
    units: usize,
    /// The consecutive windows in which the queue has not shrunk.
    standing: u32,
}

impl LongQueue {
    fn is_overloaded(&self) -> bool {
        self.standing >= OVERLOAD_WINDOWS
    }

    fn on_admitted(&mut self, units: usize, length: usize) {
        // Refusals shorten the queue, so overload ends only when the queue is empty.
        if self.is_overloaded() {
            return;
        }
        self.units += units;
        if self.units >= WINDOW_UNITS && self.since.elapsed() >= WINDOW_TIME {
            let has_shrunk = length < self.length - self.length / 16;
            let standing = if has_shrunk { 0 } else { self.standing + 1 };
            *self = Self { since: Instant::now(), length, units: 0, standing };
        }
    }
}

struct Waiter {
    units: usize,
    tasks: usize,
    admitted: oneshot::Sender<()>,
}

impl Gate {
    async fn enter(self: &Arc<Self>, units: usize, deadline: Duration) -> Option<Permit> {
        let (mut permit, admitted, timeout) = {
            let mut state = self.state.lock();
            let tasks = state.latest_batch;
            let permit = |ticket| Permit {
                gate: Arc::clone(self),
                units,
                tasks,
                ticket,
                waited: Duration::ZERO,
            };
            if state.waiting.is_empty() && state.try_admit(units, tasks) {
                return Some(permit(None));
            }
            let (ticket, admitted) = state.enqueue(units, tasks)?;
            // An admitted request needs some of its time, or it would end in doubt.
            let most = deadline * 3 / 4;
            let timeout = if state.is_overloaded() { most.min(OVERLOAD_WAIT) } else { most };
            (permit(Some(ticket)), admitted, timeout)
        };
        let started = Instant::now();
        let Ok(admitted) = tokio::time::timeout(timeout, admitted).await else {
            self.state.lock().on_timeout(timeout);
            return None;
        };
        admitted.ok()?;
        permit.waited = started.elapsed();
        Some(permit)
    }
}

impl GateState {
    fn is_overloaded(&self) -> bool {
        self.long_queue.as_ref().is_some_and(LongQueue::is_overloaded)
    }

    fn on_timeout(&mut self, waited: Duration) {
        if waited >= LONG_WAIT && self.moved_at.is_some_and(|at| at.elapsed() < LONG_WAIT) {
            let (since, length) = (Instant::now(), self.waiting.len());
            self.long_queue =
                Some(LongQueue { since, length, units: 0, standing: OVERLOAD_WINDOWS });
        }
    }

    fn try_admit(&mut self, units: usize, tasks: usize) -> bool {
        let units = units.min(REQUEST_UNITS_MAX);
        if self.units + units > UNITS_MAX || self.tasks + tasks > TASKS_MAX {
            return false;
        }
        self.units += units;
        self.tasks += tasks;
        if let Some(queue) = &mut self.long_queue {
            queue.on_admitted(units.max(tasks), self.waiting.len());
        }
        true
    }

    fn enqueue(&mut self, units: usize, tasks: usize) -> Option<(u64, oneshot::Receiver<()>)> {
        if self.waiting_units + units > WAITING_UNITS_MAX {
            return None;
        }
        let (admitted, receiver) = oneshot::channel();
        self.next_ticket += 1;
        self.waiting.insert(self.next_ticket, Waiter { units, tasks, admitted });
        self.waiting_units += units;
        let length = self.waiting.len();
        if length > SHORT_QUEUE && self.long_queue.is_none() {
            self.long_queue =
                Some(LongQueue { since: Instant::now(), length, units: 0, standing: 0 });
        }
        Some((self.next_ticket, receiver))
    }

    fn admit_waiting(&mut self) {
        while let Some((_ticket, &Waiter { units, tasks, .. })) = self.waiting.first_key_value() {
            if !self.try_admit(units, tasks) {
                return;
            }
            self.moved_at = Some(Instant::now());
            self.waiting_units -= units;
            if let Some((_ticket, waiter)) = self.waiting.pop_first() {
                // A waiter that has just given up frees the units when it drops its permit.
                waiter.admitted.send(()).ok();
            }
        }
        self.long_queue = None;
    }
}

/// A request's place at a gate, in the queue or in flight. Dropping it lets the next request in.
pub(crate) struct Permit {
    gate: Arc<Gate>,
    units: usize,
    tasks: usize,
    ticket: Option<u64>,
    waited: Duration,
}

impl Permit {
    /// Replaces the estimate of the request's tasks with their number.
    pub(crate) fn count_tasks(&mut self, tasks: usize) {
        let (mut state, tasks) = (self.gate.state.lock(), tasks.min(TASKS_MAX / 2));
        state.tasks = state.tasks - self.tasks + tasks;
        (self.tasks, state.latest_batch) = (tasks, tasks);
        state.admit_waiting();
    }

    /// The part of a deadline that is left after the wait at the gate.
    pub(crate) fn time_left_ms(&self, deadline_ms: u64) -> u64 {
        let waited_ms = u64::try_from(self.waited.as_millis()).unwrap_or(u64::MAX);
        deadline_ms.saturating_sub(waited_ms).max(1)
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut state = self.gate.state.lock();
        if self.ticket.and_then(|ticket| state.waiting.remove(&ticket)).is_some() {
            state.waiting_units -= self.units;
        } else {
            state.tasks -= self.tasks;
            state.units -= self.units.min(REQUEST_UNITS_MAX);
        }
        state.admit_waiting();
    }
}

#[cfg(test)]
mod tests;
