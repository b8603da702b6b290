//! The context that journals, attempts and schedules borrow while a command is applied, with the
//! steps that they share: creating a task, ending its lease, and ending it.

use std::sync::Arc;
use std::time::Duration;

use quorate_types::{Faults, RequestError, Submission, TaskDefinition, TaskId, TaskState, Token};

use super::archive::Archive;
use super::listing::Listing;
use super::spec::{SpecCache, body_digest};
use super::store::TaskStore;
use super::task::{Phase, Task, TaskLease};
use super::tasks::Tasks;
use crate::clock::{ApplyAt, CivilClock};
use crate::command::SubmitNonce;
use crate::outcome::Events;

pub(super) struct Ctx<'a> {
    pub(super) at: ApplyAt,
    pub(super) events: &'a mut Events,
    pub(super) store: TaskStore<'a>,
    pub(super) specs: &'a mut SpecCache,
    pub(super) archive: &'a Archive,
    pub(super) clock: &'a CivilClock,
    pub(super) faults: &'a Faults,
}

/// Reads.
impl Ctx<'_> {
    pub(super) const fn tasks(&self) -> &Tasks {
        self.store.tasks()
    }

    pub(super) fn task(&self, id: TaskId) -> Option<&Arc<Task>> {
        self.tasks().get(id)
    }

    pub(super) const fn listing(&self) -> Listing<'_> {
        Listing { tasks: self.tasks(), archive: self.archive }
    }

    pub(super) fn find(&self, id: TaskId) -> Result<Arc<Task>, RequestError> {
        self.listing().find(id)
    }

    pub(super) fn check_token<'t>(
        &self,
        task: &'t Task,
        token: Token,
    ) -> Result<&'t TaskLease, RequestError> {
        self.store.leases().check_token(task, token, self.faults)
    }

    /// Checks that the deadline has not passed and that the quotas and the queue have capacity.
    pub(super) fn admit(
        &self,
        spec: &TaskDefinition,
        journal_bytes: u64,
    ) -> Result<(), RequestError> {
        let now = self.at.civil;
        if spec.deadline.is_some_and(|deadline| deadline <= now) {
            return Err(RequestError::Invalid(format!(
                "the deadline has passed; the time is now {now}"
            )));
        }

        self.store.limiter().check_waiting(spec)?;
        self.tasks().check_capacity(journal_bytes)
    }
}

/// Transitions, each with its event.
impl Ctx<'_> {
    /// Creates a task of a workflow, which the caller has validated and admitted.
    pub(super) fn create(
        &mut self,
        submission: Submission,
        nonce: Option<SubmitNonce>,
        prepare: impl FnOnce(&mut Task),
    ) -> TaskId {
        let Submission { mut spec, nonce: _, counts_lost, delay_ms } = submission;
        let now = self.at.now;
        if delay_ms > 0 {
            spec.not_before = Some(self.clock.display(now) + Duration::from_millis(delay_ms));
        }

        let body = body_digest(&spec);
        let spec = self.specs.compact(spec, nonce);
        let mut task = Task::new(self.tasks().next_id(), now, spec, body);
        prepare(&mut task);
        self.insert_new(task, counts_lost)
    }

    pub(super) fn insert_new(&mut self, mut task: Task, counts_lost: bool) -> TaskId {
        let id = task.id;
        if counts_lost {
            task.recovery_mut().counts_lost = true;
        }

        self.events.push(task.event(None, None));
        self.store.put_new(task);
        id
    }

    /// Ends a lease without a result. If results are compared, updates the excluded nodes.
    pub(super) fn release(
        &mut self,
        mut task: Task,
        lease: &TaskLease,
        stage: Phase,
        reason: String,
    ) {
        task.progress_mut().stage = stage;
        if lease.attester.is_some() {
            task.exclude_nodes();
        }

        self.events.push(task.event(Some(lease), Some(reason)));
        self.store.put(task);
    }

    /// Finishes a task without its agent, ending its lease if it has one.
    pub(super) fn end(&mut self, task: &Task, stage: Phase, reason: &str) {
        assert!(task.finished().is_none(), "{} ended again at index {}", task.id, self.at.index);
        let lease = task.lease();

        let mut task = task.clone();
        task.progress_mut().stage = stage;
        if let Some(lease) = lease {
            task.attempt_ended(lease.token, format!("ended: {reason}"));
        }
        if task.state() == TaskState::DeadLetter {
            task.progress_mut().error = Some(reason.to_owned());
        }

        self.events.push(task.event(lease, Some(reason.to_owned())));
        self.store.put(task);
    }

    pub(super) fn end_if_open(&mut self, id: TaskId, stage: Phase, reason: &str) {
        if let Some(task) = self.tasks().unfinished(id).cloned() {
            self.end(&task, stage, reason);
        }
    }
}
