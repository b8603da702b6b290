//! The slots for one kind of job. A function keeps its slot until it stops, even if it is cancelled.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::{Either, select};
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::timeout;

use super::failure::JobError;
use super::job::Job;
use super::{Function, threads};
use crate::http::trace::with_traceparent;
use crate::tasks::sessions::OWN_SESSION;

/// A cancelled function that has not stopped after this long counts as stuck.
pub(super) const STOP_GRACE: Duration = Duration::from_millis(500);

type Outcome = Result<Bytes, JobError>;

pub(super) struct Slots {
    count: u32,
    free: Arc<Semaphore>,
    stuck: Arc<AtomicU32>,
}

/// A taken slot.
pub(super) struct Slot {
    _permit: OwnedSemaphorePermit,
    stuck: Arc<AtomicU32>,
}

impl Slots {
    pub(super) fn new(count: u32) -> Self {
        let count = count.min(u32::try_from(Semaphore::MAX_PERMITS).unwrap_or(u32::MAX));
        Self { count, free: Arc::new(Semaphore::new(count as usize)), stuck: Arc::default() }
    }

    pub(super) fn is_full(&self) -> bool {
        self.free.available_permits() == 0
    }

    /// Waits for a free slot, in order of arrival.
    pub(super) async fn take(&self) -> Slot {
        match Arc::clone(&self.free).acquire_owned().await {
            Ok(permit) => Slot { _permit: permit, stuck: Arc::clone(&self.stuck) },
            Err(_closed) => unreachable!("nothing closes the semaphore"),
        }
    }

    /// The number of jobs to ask for besides the `accepted` ones, if stuck functions hold slots.
    /// Otherwise the node's own count is right.
    pub(super) fn limit(&self, accepted: usize) -> Option<u32> {
        let stuck = self.stuck.load(Ordering::Relaxed);
        let accepted = u32::try_from(accepted).unwrap_or(u32::MAX);
        (stuck > 0).then(|| self.count.saturating_sub(stuck).saturating_sub(accepted))
    }

    /// Waits until every function has stopped.
    pub(super) async fn stopped(&self) {
        drop(self.free.acquire_many(self.count).await);
    }
}

impl Slot {
    /// Runs a function. Dropping the future cancels it, as soon as it does not block its thread.
    pub(super) async fn run(self, function: Function, job: Job) -> Outcome {
        let (finished, outcome) = oneshot::channel();
        let (cancel, cancelled) = oneshot::channel::<()>();
        let (id, capability) = (job.id.clone(), job.capability.clone());
        let traceparent = job.traceparent.clone().unwrap_or_default();
        let session = job.session_id().cloned();
        let call = with_traceparent(&traceparent, async move {
            match job.run.clone() {
                Some(run) => run.observe(function(job)).await,
                None => function(job).await,
            }
        });
        let call = OWN_SESSION.scope(session, call);

        let task = async move {
            let ended = select(cancelled, threads::catch_panic(call).boxed()).await;
            // The function's future is dropped before `finished`, whose end frees the slot.
            let outcome = match ended {
                Either::Left((_cancelled, call)) => return drop(call),
                Either::Right((outcome, _cancelled)) => outcome,
            };
            finished.send(outcome).ok();
        };
        threads::spawn(task.boxed())?;
        let held = Held { slot: self, outcome, id, capability };
        let mut running = Running { held: Some(held), runtime: Handle::current(), _cancel: cancel };
        running.finish().await
    }
}

/// A slot, and the function that holds it.
struct Held {
    slot: Slot,
    outcome: oneshot::Receiver<Outcome>,
    id: String,
    capability: String,
}

impl Held {
    /// Keeps the slot of a cancelled function until it stops.
    async fn linger(self) {
        let Self { slot, mut outcome, id, capability } = self;
        if timeout(STOP_GRACE, &mut outcome).await.is_ok() {
            return;
        }
        slot.stuck.fetch_add(1, Ordering::Relaxed);
        tracing::warn!(
            job = %id,
            capability,
            "a cancelled job is stuck, and keeps its slot until its function stops blocking"
        );
        outcome.await.ok();
        slot.stuck.fetch_sub(1, Ordering::Relaxed);
        tracing::info!(job = %id, "the cancelled job has stopped");
    }
}

/// Cancels its function when it is dropped.
struct Running {
    /// Empty once the function has stopped.
    held: Option<Held>,
    runtime: Handle,
    _cancel: oneshot::Sender<()>,
}

impl Running {
    async fn finish(&mut self) -> Outcome {
        let outcome = match &mut self.held {
            Some(held) => (&mut held.outcome).await.ok(),
            None => None,
        };
        self.held = None;
        outcome.unwrap_or_else(|| Err(JobError::panicked("a destructor panicked", None)))
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        if let Some(held) = self.held.take() {
            self.runtime.spawn(held.linger());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;

    use super::*;

    async fn run(slots: &Slots, function: Function) -> Outcome {
        slots.take().await.run(function, Job::default()).await
    }

    /// The test's runtime has one thread, which a function that blocked it would never give back.
    #[tokio::test]
    async fn blocked_function_keeps_its_slot_but_not_the_runtime() {
        let (slots, release) = (Slots::new(2), Arc::new(Barrier::new(2)));
        let started = Arc::new(Semaphore::new(0));
        let (own_release, own_started) = (Arc::clone(&release), Arc::clone(&started));
        let blocking: Function = Arc::new(move |_job| {
            own_started.add_permits(1);
            own_release.wait();
            std::future::pending().boxed()
        });
        tokio::select! {
            _ended = run(&slots, blocking) => panic!("the function cannot end"),
            _started = started.acquire() => {}
        }
        while slots.limit(0).is_none() {
            tokio::time::sleep(STOP_GRACE / 10).await;
        }
        assert_eq!([0, 1, 2].map(|accepted| slots.limit(accepted)), [Some(1), Some(0), Some(0)]);
        assert_eq!(slots.free.available_permits(), 1);

        let uses_runtime: Function = Arc::new(|_job| {
            let spawned = tokio::spawn(tokio::time::sleep(Duration::from_millis(1)));
            spawned.map(|joined| joined.map(|()| Bytes::from("ok")).map_err(JobError::from)).boxed()
        });
        assert_eq!(run(&slots, uses_runtime).await.expect("a result"), "ok");

        release.wait();
        slots.stopped().await;
        assert_eq!(slots.limit(0), None);
    }

    #[tokio::test]
    async fn panic_while_dropping_a_payload_fails_only_the_job() {
        struct Bomb;
        impl Drop for Bomb {
            fn drop(&mut self) {
                panic!("on purpose");
            }
        }
        let slots = Slots::new(1);
        let function: Function = Arc::new(|_job| std::panic::panic_any(Bomb));
        let error = run(&slots, function).await.expect_err("a panic");
        assert_eq!((error.reason.as_str(), error.retry), ("panic: a destructor panicked", true));
        assert!(!slots.is_full());
    }
}
