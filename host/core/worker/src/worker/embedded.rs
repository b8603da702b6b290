//! The inputs and the outputs of a core that runs inside a node.
//!
//! The node registers the agent, keeps its leases and decides when work has ended. So it hands each
//! job to the core, and answers the core's requests itself.

use std::time::Duration;

use quorate_types::Time;
use quorate_types::view::LeaseGrant;
use quorate_types::worker::WorkerCall;
use quorate_types::worker_stream::{WorkAnswer, WorkRequest};

use super::Worker;
use crate::cancel_watch::CancelWatch;
use crate::context::Shared;
use crate::event::JobId;
use crate::functions::Functions;
use crate::jobs::Jobs;
use crate::net::{Fault, Requests, Ticket};
use crate::run::Cache;

/// The node times the requests, so this limits only the wait of an upload for space.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// A node has a core for each instance, so each caches few journals.
const CACHE_BYTES_MAX: usize = 2 << 20;

impl Worker {
    /// Creates a worker without a network, a registration, renewals or a limit on its slots.
    pub fn embedded(_now: Time, functions: Functions, seed: u64) -> Self {
        let mut shared = Shared::new(functions, Requests::new(REQUEST_TIMEOUT), u32::MAX, seed);
        shared.renews_leases = false;
        shared.cache = Cache::new(CACHE_BYTES_MAX);

        Self {
            shared,
            net: None,
            jobs: Jobs::default(),
            agent: None,
            cancel_watch: CancelWatch::default(),
            wake_at: None,
            home: None,
            has_exited: false,
        }
    }

    /// Adds an attempt at a task.
    pub fn accept_task(&mut self, now: Time, grant: LeaseGrant) -> JobId {
        self.jobs.add_task(now, &mut self.shared, grant)
    }

    /// Adds a call or a broadcast.
    pub fn accept_call(&mut self, now: Time, call: WorkerCall) -> JobId {
        self.jobs.add_call(now, &mut self.shared, call, None)
    }

    /// The next request for the node. Each gets an [`Self::on_answer`], in any order.
    pub fn poll_request(&mut self, now: Time) -> Option<(Ticket, WorkRequest)> {
        self.settle(now);
        self.shared.requests.take_queued()
    }

    /// Takes the answer to a request. After a fault that may pass, the core asks again.
    pub fn on_answer(&mut self, now: Time, ticket: Ticket, answer: Result<WorkAnswer, Fault>) {
        self.shared.requests.on_answer(now, ticket, answer);
    }

    /// The job's lease or call has ended.
    pub fn cancel(&mut self, now: Time, job: JobId) {
        self.jobs.end(now, &mut self.shared, job, false);
    }

    /// Makes every workflow give its task back before its next step.
    pub fn hand_over(&mut self) {
        self.shared.drain.begin(Time::ZERO, Duration::ZERO);
        self.shared.dirty.extend(self.jobs.ids());
    }

    /// Whether a node hosts the worker.
    pub const fn is_embedded(&self) -> bool {
        self.net.is_none()
    }

    /// The number of jobs of which anything is left, if only a handler that has yet to stop.
    pub fn job_count(&self) -> usize {
        self.jobs.len()
    }

    /// Whether anything is left of a job.
    pub fn has_job(&self, job: JobId) -> bool {
        self.jobs.get(job).is_some()
    }

    /// Whether a job has not ended for the cluster.
    pub fn is_running(&self, job: JobId) -> bool {
        self.jobs.get(job).is_some_and(|job| job.work.is_some())
    }
}
