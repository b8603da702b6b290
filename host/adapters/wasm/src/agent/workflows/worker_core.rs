//! Runs the worker core on the node, where no guest can block it.
//!
//! The core has no I/O. A [`Hosted`] core gets the time, its timers, its blobs and the node's
//! answers from [`Hosted::drive`], which runs beside the guest.

mod node;
mod redaction;

use std::convert::Infallible;
use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use parking_lot::Mutex;
use quorate_types::worker_stream::{WorkAnswer, WorkRequest};
use quorate_types::{Digest, Time};
use quorate_worker::{Event, Fault, JobId, Ticket, Worker};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

pub(in crate::agent) use self::node::{Answer, Node};

/// Stands for a timer that is not set, whose time an `Instant` could not hold.
const SLEEP_MAX: Duration = Duration::from_secs(3_600);

/// A worker, with the layer that takes the events for its handlers.
pub(in crate::agent) trait Core {
    fn worker(&mut self) -> &mut Worker;

    /// The next event about a blob.
    fn poll_transfer(&mut self, now: Time) -> Option<Event>;

    fn poll_timeout(&self) -> Time;

    fn on_timeout(&mut self, now: Time);
}

/// The core's time, which must never go back.
#[derive(Clone, Copy)]
pub(in crate::agent) struct Clock {
    wall: Time,
    started: Instant,
}

impl Clock {
    pub(in crate::agent) fn starting_at(now_ms: u64) -> Self {
        Self { wall: Time::from_millis(now_ms), started: Instant::now() }
    }

    pub(in crate::agent) fn now(self) -> Time {
        self.wall + self.started.elapsed()
    }

    fn instant_of(self, time: Time) -> Instant {
        let latest = self.started.elapsed() + SLEEP_MAX;
        self.started + time.since(self.wall).min(latest)
    }
}

enum Reply {
    Answered(Result<WorkAnswer, Fault>),
    Fetched(Result<Bytes, Fault>),
    Stored(Result<(Digest, u64), Fault>),
}

/// A core that its guest's calls and its driver share.
pub(in crate::agent) struct Hosted<C> {
    /// The core, and the time of its latest input. Its time stands still between inputs, so that
    /// it cannot go on while nobody is told.
    state: Mutex<(C, Time)>,
    clock: Clock,
    /// Tells the driver that the core may have a request or an earlier timer.
    was_used: Notify,
    /// Tells those who wait for the core that it has had an input.
    has_changed: Notify,
}

impl<C: Core> Hosted<C> {
    pub(in crate::agent) fn new(clock: Clock, core: C) -> Self {
        let state = Mutex::new((core, clock.now()));
        Self { state, clock, was_used: Notify::new(), has_changed: Notify::new() }
    }

    /// Gives the core an input.
    pub(in crate::agent) fn with<T>(&self, act: impl FnOnce(&mut C, Time) -> T) -> T {
        let result = self.input(act);
        self.was_used.notify_one();
        result
    }

    fn input<T>(&self, act: impl FnOnce(&mut C, Time) -> T) -> T {
        let result = {
            let (core, now) = &mut *self.state.lock();
            *now = self.clock.now();
            act(core, *now)
        };

        self.has_changed.notify_waiters();
        result
    }

    /// Calls `check` after each input, until it finds something.
    pub(in crate::agent) async fn until<T>(
        &self,
        mut check: impl FnMut(&mut C, Time) -> Option<T>,
    ) -> T {
        loop {
            let changed = self.has_changed.notified();
            if let Some(found) = self.look(&mut check) {
                return found;
            }
            changed.await;
        }
    }

    /// The core is lazy, so even a question can make it go on.
    pub(in crate::agent) fn look<T>(&self, act: impl FnOnce(&mut C, Time) -> T) -> T {
        let (core, now) = &mut *self.state.lock();
        let result = act(core, *now);

        self.was_used.notify_one();
        result
    }

    /// Serves the core until the future is dropped, which also ends its requests. `serve` answers a
    /// request that has lost its secrets, in most cases through [`Node::send`].
    pub(in crate::agent) async fn drive(
        &self,
        node: &Node,
        mut serve: impl FnMut(JobId, WorkRequest) -> Answer,
    ) -> Infallible {
        // The core has a few requests at most for each job.
        let mut in_flight = FuturesUnordered::new();
        let mut timer = pin!(sleep_until(self.clock.instant_of(Time(u64::MAX))));
        let mut timer_at = None;

        loop {
            let due = {
                let (core, now) = &mut *self.state.lock();
                let now = *now;

                while let Some((ticket, mut request)) = core.worker().poll_request(now) {
                    redaction::redact(&node.redactor, &mut request);
                    let answer = serve(ticket.job(), request).map(Reply::Answered);
                    in_flight.push(answer.map(move |reply| (ticket, reply)).boxed());
                }
                while let Some(event) = core.poll_transfer(now) {
                    in_flight.extend(transfer(node, event));
                }
                core.poll_timeout()
            };
            if timer_at.replace(due) != Some(due) {
                timer.as_mut().reset(self.clock.instant_of(due));
            }

            tokio::select! {
                biased;
                Some((ticket, reply)) = in_flight.next() => self.on_reply(ticket, reply),
                () = &mut timer => {
                    timer_at = None;
                    self.input(C::on_timeout);
                }
                () = self.was_used.notified() => {}
            }
        }
    }

    fn on_reply(&self, ticket: Ticket, reply: Reply) {
        self.input(|core, now| match reply {
            Reply::Answered(answer) => core.worker().on_answer(now, ticket, answer),
            Reply::Fetched(blob) => core.worker().on_fetched(now, ticket, blob),
            Reply::Stored(blob) => core.worker().on_stored(now, ticket, blob),
        });
    }
}

/// A cancelled transfer runs on, and the core ignores its outcome.
fn transfer(node: &Node, event: Event) -> Option<BoxFuture<'static, (Ticket, Reply)>> {
    if let Event::Fetch(ticket, digest) = event {
        return Some(node.fetch(digest).map(move |blob| (ticket, Reply::Fetched(blob))).boxed());
    }

    let Event::Store(ticket, content, _busy_max) = event else { return None };
    Some(node.store(content).map(move |blob| (ticket, Reply::Stored(blob))).boxed())
}
