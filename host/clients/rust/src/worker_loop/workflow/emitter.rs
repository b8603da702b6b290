//! The methods with which a function emits events.

use std::sync::Arc;

use quorate_worker::TryId;
use serde::Serialize;

use super::run::Run;
use super::step::current_try;
use crate::json::encode;
use crate::worker_loop::failure::JobError;
use crate::worker_loop::job::Job;

/// Emits events from any task or thread, for the step in which [`Job::emitter`] was called.
#[derive(Clone, Debug)]
pub struct Emitter {
    run: Option<Arc<Run>>,
    /// The try of the step, if any.
    origin: Option<TryId>,
}

impl Emitter {
    /// Like [`Job::emit`]. Once the step's try has ended, its events are ignored.
    pub fn emit(&self, value: &(impl Serialize + ?Sized)) -> Result<(), JobError> {
        let data = encode("the event", value).map_err(JobError::invalid)?;
        let Some(run) = &self.run else { return Ok(()) };

        // An emitter from outside may be used in a step, which a replay skips.
        let origin = current_try().or(self.origin);
        run.with(|run| run.emit(origin, data))?.map_err(JobError)
    }
}

impl Job {
    /// Emits a value as JSON, which the task's readers get at once.
    ///
    /// A step's events are stored with its result, and dropped if its try fails. Outside a step,
    /// every attempt must emit the same events, and a replay leaves out those that are stored. A new
    /// [version](crate::Worker::version) may add or remove events.
    ///
    /// Fails beyond 64 KiB for one event or 1 MiB for one step, and in a call. A spawned task or a
    /// thread needs an [`Self::emitter`].
    pub fn emit(&self, value: &(impl Serialize + ?Sized)) -> Result<(), JobError> {
        self.emitter()?.emit(value)
    }

    /// Returns a handle for a task or a thread that the caller starts. Call it inside the step to
    /// which the events belong.
    pub fn emitter(&self) -> Result<Emitter, JobError> {
        let step = current_try();
        let reason = match &self.run {
            None if self.port.is_some() => {
                "only a task has events; submit this work as a task, or use `job.write`"
            }
            Some(run) if step.is_none() && !run.is_own_future() => {
                "the step of a spawned task or a thread is unknown; call `job.emitter()` before \
                 starting it, and emit with that"
            }
            run => {
                return Ok(Emitter { run: run.clone(), origin: step });
            }
        };
        Err(JobError::needs_repair(reason))
    }
}
