//! The worker's core behind a lock, which the driver and the threads of the functions share.
//!
//! The thread that gives an input also wakes the functions that have news, before the lock is
//! released. So a function that finds itself idle under the lock has missed nothing.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Poll, Waker};
use std::time::SystemTime;

use bytes::Bytes;
use futures::task::AtomicWaker;
use quorate_types::Time;
use quorate_types::time::micros;
use quorate_worker::{Config, Event, Failure, JobId, Transmit, WaitId, Worker};
use tokio::sync::Notify;
use tokio::time::Instant;

use super::network::Engine;
use super::workflow::Activity;

/// A function that blocks does so on one of its latest waits. Waking all of a wide join would keep it
/// busy until the next probe.
const PROBED_MAX: usize = 32;

pub(crate) struct Core {
    inner: Mutex<Inner>,
    /// The wall clock at `started`.
    epoch: Time,
    started: Instant,
    /// Wakes the driver.
    has_work: Notify,
}

struct Inner {
    worker: Worker,
    /// The functions that have started and not ended.
    functions: BTreeMap<JobId, Function>,
    /// The events that only the driver can execute.
    for_driver: Vec<Order>,
    /// The time at which the driver wakes up by itself.
    driver_due: Time,
}

struct Function {
    signals: Arc<Signals>,
    wakers: Wakers,
}

/// The wakers of a function's branches.
pub(super) type Wakers = BTreeMap<WaitId, Waker>;

/// The core's news for one function, which it reads without the lock.
#[derive(Default)]
pub(super) struct Signals {
    pub(super) activity: Arc<Activity>,
    /// The number of times that the core has probed the function.
    pub(super) probes: AtomicU64,
    is_stopped: AtomicBool,
    on_stop: AtomicWaker,
    changed: Notify,
}

/// A thing for the driver to do.
pub(super) enum Order {
    Start(quorate_worker::Start, Arc<Signals>),
    Other(Event),
}

impl Core {
    pub(super) fn new(config: Config) -> Arc<Self> {
        let epoch = Time(micros(SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default()));
        let inner = Inner {
            worker: Worker::new(epoch, config),
            functions: BTreeMap::new(),
            for_driver: Vec::new(),
            driver_due: Time::ZERO,
        };
        Arc::new(Self {
            inner: Mutex::new(inner),
            epoch,
            started: Instant::now(),
            has_work: Notify::new(),
        })
    }

    /// Gives the core an input.
    pub(crate) fn with<T>(&self, input: impl FnOnce(&mut Worker, Time) -> T) -> T {
        self.change(|inner, now| input(&mut inner.worker, now))
    }

    fn change<T>(&self, change: impl FnOnce(&mut Inner, Time) -> T) -> T {
        let (mut inner, now) = self.lock();
        let result = change(&mut inner, now);
        inner.dispatch(now);

        let due =
            if inner.for_driver.is_empty() { inner.worker.poll_timeout() } else { Time::ZERO };
        if due < inner.driver_due {
            inner.driver_due = due;
            drop(inner);
            self.has_work.notify_one();
        }
        result
    }

    /// The time is read under the lock, so that it never goes back.
    fn lock(&self) -> (MutexGuard<'_, Inner>, Time) {
        let inner = self.inner.lock().unwrap_or_else(PoisonError::into_inner);
        (inner, self.epoch + self.started.elapsed())
    }

    /// Takes all that the driver has to do now. Also returns the time at which it has to come back.
    pub(super) fn take_orders(&self) -> (Vec<Order>, Vec<Transmit>, Instant) {
        let (mut inner, now) = self.lock();
        inner.worker.on_timeout(now);
        let transmits = std::iter::from_fn(|| inner.worker.poll_transmit(now)).collect();
        inner.dispatch(now);

        inner.driver_due = inner.worker.poll_timeout();
        let wake_at = self.started + inner.driver_due.since(self.epoch);
        (std::mem::take(&mut inner.for_driver), transmits, wake_at)
    }

    /// Cancels every function, because the driver is gone.
    pub(super) fn stop_functions(&self) {
        self.lock().0.functions.values_mut().for_each(Function::stop);
    }
}

impl Engine for Core {
    fn input(&self, input: impl FnOnce(&mut Worker, Time)) {
        self.with(input);
    }

    fn has_work(&self) -> &Notify {
        &self.has_work
    }
}

impl Inner {
    fn dispatch(&mut self, now: Time) {
        while let Some(event) = self.worker.poll_event(now) {
            match event {
                Event::Start(start) => {
                    let signals = Arc::<Signals>::default();
                    let function =
                        Function { signals: Arc::clone(&signals), wakers: Wakers::new() };
                    self.functions.insert(start.job, function);
                    self.for_driver.push(Order::Start(start, signals));
                }
                Event::Stop(job) => self.tell(job, Function::stop),
                Event::Wake(job, wait) => self.tell(job, |function| function.wake(wait)),
                Event::Probe(job) => self.tell(job, Function::probe),
                Event::Changed(job) => {
                    self.tell(job, |function| function.signals.changed.notify_waiters())
                }
                Event::Fetch(..)
                | Event::Store(..)
                | Event::CancelTransfer(_)
                | Event::Log(_)
                | Event::Registered(_)
                | Event::Checked(..)
                | Event::Exited(_) => self.for_driver.push(Order::Other(event)),
            }
        }
    }

    fn tell(&mut self, job: JobId, news: impl FnOnce(&mut Function)) {
        self.functions.get_mut(&job).map(news);
    }
}

impl Function {
    fn wake(&self, wait: WaitId) {
        self.wakers.get(&wait).into_iter().for_each(Waker::wake_by_ref);
        // The branch may be one that the function has set aside, and the core has to learn that.
        self.signals.activity.wake_function();
    }

    fn probe(&mut self) {
        self.signals.probes.fetch_add(1, Ordering::Relaxed);
        self.wakers.values().rev().take(PROBED_MAX).for_each(Waker::wake_by_ref);
    }

    /// Also fails the methods in any task that the function has spawned.
    fn stop(&mut self) {
        self.signals.is_stopped.store(true, Ordering::SeqCst);
        self.signals.on_stop.wake();
        self.signals.changed.notify_waiters();
        self.wakers.values().for_each(Waker::wake_by_ref);
    }
}

/// One job's access to the core.
pub(crate) struct Port {
    core: Arc<Core>,
    job: JobId,
    pub(super) signals: Arc<Signals>,
}

impl std::fmt::Debug for Port {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Port").field(&self.job).finish()
    }
}

/// A [`crate::Job`] is unwind safe. No code of the function runs while the core is locked.
impl std::panic::RefUnwindSafe for Port {}

impl Port {
    pub(super) const fn new(core: Arc<Core>, job: JobId, signals: Arc<Signals>) -> Self {
        Self { core, job, signals }
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.signals.is_stopped.load(Ordering::SeqCst)
    }

    /// Returns `None` once the job has ended.
    pub(crate) fn with<T>(&self, input: impl FnOnce(&mut Worker, JobId) -> Option<T>) -> Option<T> {
        self.core.with(|worker, _now| input(worker, self.job)).filter(|_result| !self.is_stopped())
    }

    /// Returns `None` once the attempt has ended.
    pub(super) fn with_run<T>(
        &self,
        input: impl FnOnce(&mut quorate_worker::Run, &mut Wakers) -> T,
    ) -> Option<T> {
        self.core.change(|inner, now| {
            let function =
                inner.functions.get_mut(&self.job).filter(|_function| !self.is_stopped())?;
            Some(input(inner.worker.run(now, self.job)?, &mut function.wakers))
        })
    }

    /// Polls the core again at each change of the job. Returns `None` once the job has ended.
    pub(crate) async fn until<T>(
        &self,
        mut poll: impl FnMut(&Self) -> Option<Poll<T>>,
    ) -> Option<T> {
        loop {
            let changed = self.signals.changed.notified();
            if let Poll::Ready(result) = poll(self)? {
                return Some(result);
            }
            changed.await;
        }
    }

    /// Runs the job's function until it returns or is cancelled, and then frees its slot.
    pub(crate) async fn run(&self, function: impl Future<Output = Result<Bytes, Failure>>) {
        // Declared first, so that the slot is free only once the function has been dropped.
        let mut ending = Ending { port: self, outcome: None };
        let mut function = std::pin::pin!(function);

        let unless_stopped = std::future::poll_fn(|context| {
            self.signals.on_stop.register(context.waker());
            if self.is_stopped() {
                Poll::Ready(None)
            } else {
                function.as_mut().poll(context).map(Some)
            }
        });
        ending.outcome = unless_stopped.await;
    }
}

/// Tells the core that a function has ended, even if one of its destructors panics.
struct Ending<'a> {
    port: &'a Port,
    outcome: Option<Result<Bytes, Failure>>,
}

impl Drop for Ending<'_> {
    fn drop(&mut self) {
        let job = self.port.job;
        let has_panicked = std::thread::panicking();
        let outcome = if has_panicked {
            Some(Err(Failure::crashed("panic: a destructor panicked", &[])))
        } else {
            self.outcome.take()
        };

        self.port.core.change(|inner, now| {
            inner.functions.remove(&job).iter_mut().for_each(Function::stop);
            match outcome {
                Some(outcome) => inner.worker.on_returned(now, job, outcome),
                None => inner.worker.on_stopped(now, job),
            }
        });
    }
}
