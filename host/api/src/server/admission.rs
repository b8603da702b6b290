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
//! A request that waits for a shard's leader or for its input blobs adds no load meanwhile. It
//! waits at a side gate instead, so that it does not keep out the requests that can proceed.
//!
//! A call may run for minutes, so calls pass no gate and only have a limit.

mod permit;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_types::RequestError;
use quorate_types::metrics::Page;
use quorate_types::stream_protocol::permits_for;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::{Instant, sleep};

pub(crate) use self::permit::Permit;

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
/// The same for a side gate, which is 64 MiB.
const SIDE_WAITING_UNITS_MAX: usize = 16_384;
/// Units in flight at a side gate, including requests that lost their leader after they were sent:
/// the gate's own, and those of both main gates. Further such requests keep their places.
const SIDE_UNITS_MAX: usize = 3 * UNITS_MAX;
/// The time between a waiting request's checks for a leader. An election takes longer.
const LEADER_CHECK_INTERVAL: Duration = Duration::from_millis(250);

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
/// The tickets of new requests start here, behind those of all requests that return from a side gate.
const NEW_TICKETS: u64 = 1 << 63;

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
    no_leader: Arc<Gate>,
    input_blobs: Arc<Gate>,
    calls: Arc<Semaphore>,
    bodies: Arc<Semaphore>,
}

impl Admission {
    pub(crate) fn new() -> Self {
        Self {
            submissions: Gate::new("the node's queue of task submissions", WAITING_UNITS_MAX),
            key_writes: Gate::new("the node's queue of key writes", WAITING_UNITS_MAX),
            no_leader: Gate::new(
                "the node's queue of writes to shards without a leader",
                SIDE_WAITING_UNITS_MAX,
            ),
            input_blobs: Gate::new(
                "the node's queue of submissions with input blobs",
                SIDE_WAITING_UNITS_MAX,
            ),
            calls: Arc::new(Semaphore::new(CALL_PERMITS_MAX)),
            bodies: Arc::new(Semaphore::new(BODY_PERMITS_MAX)),
        }
    }

    const fn main_gate(&self, work: NewWork) -> &Arc<Gate> {
        match work {
            NewWork::Submission => &self.submissions,
            NewWork::KeyWrite => &self.key_writes,
        }
    }

    /// Waits until a request of this size may enter the node. Fails with `Busy` before the deadline.
    pub(crate) async fn admit(
        &self,
        work: NewWork,
        bytes: usize,
        deadline_ms: u64,
    ) -> Result<Permit, RequestError> {
        let mut permit = Permit::new(work, 1 + bytes / UNIT_BYTES);
        permit.move_to(self.main_gate(work), deadline_ms).await?;
        permit.was_admitted = true;
        Ok(permit)
    }

    /// Moves a submission aside while its input blobs are checked, which can involve other nodes.
    pub(crate) async fn admit_to_blobs(
        &self,
        permit: &mut Permit,
        deadline_ms: u64,
    ) -> Result<(), RequestError> {
        // A wait for each task of a batch would leave no time for those without a blob.
        if permit.lacks_blobs {
            return Err(busy(self.input_blobs.what));
        }

        let moved = permit.move_to(&self.input_blobs, deadline_ms).await;
        permit.lacks_blobs = moved.is_err();
        moved
    }

    /// Calls `send` with the time that is left, once the request has a place: at its main gate, or
    /// at the side gate if it `lacks_leader`. `deadline_ms` is the request's whole time.
    pub(crate) async fn run<T, F: Future<Output = Result<T, RequestError>>>(
        &self,
        permit: &mut Permit,
        deadline_ms: u64,
        lacks_leader: impl Fn() -> bool,
        send: impl FnOnce(u64) -> F,
    ) -> Result<T, RequestError> {
        if lacks_leader() {
            Box::pin(self.wait_aside(permit, deadline_ms, &lacks_leader)).await?;
        } else {
            permit.move_to(self.main_gate(permit.work), deadline_ms).await?;
        }

        let reply = send(permit.time_left_ms(deadline_ms));
        tokio::select! {
            biased;
            reply = reply => reply,
            never = self.step_aside(permit, &lacks_leader) => match never {},
        }
    }

    /// Waits for a place at the side gate. Another shard's writes can fill that gate for good, so a
    /// request whose shard has elected a leader returns to its main gate.
    async fn wait_aside(
        &self,
        permit: &mut Permit,
        deadline_ms: u64,
        lacks_leader: impl Fn() -> bool,
    ) -> Result<(), RequestError> {
        let started = Instant::now();
        let elected = async {
            while lacks_leader() {
                sleep(LEADER_CHECK_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            moved = permit.move_to(&self.no_leader, deadline_ms) => return moved,
            () = elected => {}
        }

        permit.waited += started.elapsed();
        permit.move_to(self.main_gate(permit.work), deadline_ms).await
    }

    /// Frees the place of a request that has been sent, if its shard loses the leader.
    async fn step_aside(&self, permit: &mut Permit, lacks_leader: impl Fn() -> bool) -> Infallible {
        while !permit.is_at(&self.no_leader) {
            sleep(LEADER_CHECK_INTERVAL).await;
            if lacks_leader()
                && let Some(place) = self.no_leader.take_over(permit.units, permit.tasks)
            {
                permit.place = Some(place);
            }
        }
        std::future::pending().await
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
        let gates = [
            ("submissions", &self.submissions),
            ("key_writes", &self.key_writes),
            ("no_leader", &self.no_leader),
            ("input_blobs", &self.input_blobs),
        ];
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
struct Gate {
    /// The queue's name in a refusal.
    what: &'static str,
    waiting_units_max: usize,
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
    fn new(what: &'static str, waiting_units_max: usize) -> Arc<Self> {
        Arc::new(Self { what, waiting_units_max, state: Mutex::default() })
    }

    /// Returns a place, and the time that the request has waited for it. A request that
    /// `was_admitted` before has had its wait, and goes ahead of the new ones.
    async fn enter(
        self: &Arc<Self>,
        units: usize,
        tasks: Option<usize>,
        was_admitted: bool,
        deadline: Duration,
    ) -> Option<(Place, Duration)> {
        let (place, admitted, timeout) = {
            let mut state = self.state.lock();
            let tasks = tasks.unwrap_or(state.latest_batch);
            let place = |ticket| Place { gate: Arc::clone(self), units, tasks, ticket };
            if state.waiting.is_empty() && state.try_admit(units, tasks) {
                return Some((place(None), Duration::ZERO));
            }
            if state.waiting_units + units > self.waiting_units_max {
                return None;
            }

            let (ticket, admitted) = state.enqueue(units, tasks, was_admitted);
            // An admitted request needs some of its time, or it would end in doubt.
            let most = deadline * 3 / 4;
            let timeout = if state.is_overloaded() { most.min(OVERLOAD_WAIT) } else { most };
            (place(Some(ticket)), admitted, timeout)
        };
        let started = Instant::now();
        let Ok(admitted) = tokio::time::timeout(timeout, admitted).await else {
            self.state.lock().on_timeout(timeout);
            return None;
        };
        admitted.ok()?;
        Some((place, started.elapsed()))
    }

    /// Returns a place for a request that is in the node already, and so cannot wait in the queue.
    fn take_over(self: &Arc<Self>, units: usize, tasks: Option<usize>) -> Option<Place> {
        let mut state = self.state.lock();
        let in_flight = state.units + units.min(REQUEST_UNITS_MAX);
        if in_flight > SIDE_UNITS_MAX {
            return None;
        }

        let tasks = tasks.unwrap_or(0);
        state.units = in_flight;
        state.tasks += tasks;
        Some(Place { gate: Arc::clone(self), units, tasks, ticket: None })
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

    fn enqueue(
        &mut self,
        units: usize,
        tasks: usize,
        was_admitted: bool,
    ) -> (u64, oneshot::Receiver<()>) {
        let (admitted, receiver) = oneshot::channel();
        self.next_ticket += 1;
        let ticket = if was_admitted { self.next_ticket } else { NEW_TICKETS + self.next_ticket };
        self.waiting.insert(ticket, Waiter { units, tasks, admitted });
        self.waiting_units += units;
        let length = self.waiting.len();
        if length > SHORT_QUEUE && self.long_queue.is_none() {
            self.long_queue =
                Some(LongQueue { since: Instant::now(), length, units: 0, standing: 0 });
        }
        (ticket, receiver)
    }

    fn admit_waiting(&mut self) {
        while let Some((_ticket, &Waiter { units, tasks, .. })) = self.waiting.first_key_value() {
            if !self.try_admit(units, tasks) {
                return;
            }
            self.moved_at = Some(Instant::now());
            self.waiting_units -= units;
            if let Some((_ticket, waiter)) = self.waiting.pop_first() {
                // A waiter that has just given up frees the units when it drops its place.
                waiter.admitted.send(()).ok();
            }
        }
        self.long_queue = None;
    }
}

/// A request's place at a gate, in the queue or in flight. Dropping it lets the next request in.
struct Place {
    gate: Arc<Gate>,
    units: usize,
    tasks: usize,
    ticket: Option<u64>,
}

impl Drop for Place {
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
