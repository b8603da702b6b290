//! Finishes a step that its function drops while it runs, as `select!` does with a loser.
//!
//! The step's future may borrow from the function, so it cannot move to another task, and its
//! destructor is the last place at which it can run. Other functions get other threads
//! meanwhile, so blocking there delays only that function.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use quorate_worker::OperationId;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::submit;
use crate::worker_loop::failure::JobError;
use crate::worker_loop::workflow::run::Run;

/// The time within which the destructor notices that the attempt has ended.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// A try of a step, from its start until its function has returned or was aborted.
pub(super) struct RunningTry<'a, T, F>
where
    T: Serialize + DeserializeOwned,
    F: Future<Output = Result<T, JobError>>,
{
    run: &'a Run,
    id: OperationId,
    function: Pin<&'a mut F>,
    has_ended: bool,
}

impl<'a, T, F> RunningTry<'a, T, F>
where
    T: Serialize + DeserializeOwned,
    F: Future<Output = Result<T, JobError>>,
{
    pub(super) const fn new(run: &'a Run, id: OperationId, function: Pin<&'a mut F>) -> Self {
        Self { run, id, function, has_ended: false }
    }

    pub(super) fn function(&mut self) -> Pin<&mut F> {
        self.function.as_mut()
    }

    pub(super) const fn on_ended(&mut self) {
        self.has_ended = true;
    }

    /// Returns `None` if the deadline passes or the attempt ends first.
    fn finish(&mut self, deadline: Instant) -> Option<Result<T, JobError>> {
        let waker = Waker::from(Arc::new(Unpark(thread::current())));
        while !self.run.port.is_stopped() {
            if let Poll::Ready(outcome) = self.function().poll(&mut Context::from_waker(&waker)) {
                return Some(outcome);
            }
            thread::park_timeout(
                deadline.checked_duration_since(Instant::now())?.min(CHECK_INTERVAL),
            );
        }
        None
    }
}

impl<T, F> Drop for RunningTry<'_, T, F>
where
    T: Serialize + DeserializeOwned,
    F: Future<Output = Result<T, JobError>>,
{
    fn drop(&mut self) {
        let run = self.run;
        let id = self.id;
        // A task that the function has spawned would block a thread of the runtime.
        if self.has_ended || !run.activity().is_polling_caller() {
            return;
        }
        let Ok(Some(time)) = run.with(|core| core.on_step_dropped(id, run.activity().polls()))
        else {
            return;
        };

        match self.finish(Instant::now() + time) {
            Some(outcome) => drop(submit(run, id, outcome)),
            None => drop(run.with(|run| run.cut_step(id))),
        }
    }
}

struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}
