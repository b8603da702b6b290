//! Task submission: validates, deduplicates, checks capacity, then enqueues.

use std::time::Duration;

use quorate_types::view::Submitted;
use quorate_types::{Digest, RequestError, Submission, TaskId, TaskSpec, Time};

use super::Shard;
use super::spec::SubmitNonce;
use super::task::Task;
use crate::entry::ApplyAt;
use crate::limits::{BUSY_RETRY_MS, check_task};
use crate::outcome::{Events, Outcome};
use crate::set_hash::digest_of;

/// The digest of a specification, which stands for it in the task's hash.
pub(super) fn body_digest(spec: &TaskSpec) -> Digest {
    digest_of("task-spec", spec)
}

/// Compares two specifications, ignoring the trace id, which differs for every request.
fn same_but_trace(one: &TaskSpec, other: &TaskSpec) -> bool {
    *one == TaskSpec { trace: one.trace, ..other.clone() }
}

struct Duplicate {
    id: TaskId,
    /// True if the idempotency key matched, and false if a node proposed the same nonce again.
    by_key: bool,
}

impl Shard {
    pub(super) fn submit(
        &mut self,
        at: ApplyAt,
        submissions: Vec<Submission>,
        events: &mut Events,
    ) -> Outcome {
        let responses = submissions.into_iter().map(|one| self.submit_one(at, one, events));
        Outcome::Submitted(responses.collect())
    }

    pub(super) fn submit_one(
        &mut self,
        at: ApplyAt,
        Submission { mut spec, nonce, counts_lost, delay_ms }: Submission,
        events: &mut Events,
    ) -> Result<Submitted, RequestError> {
        check_task(&spec)?;
        if delay_ms > 0 {
            // A repetition counts from the first submission, so that it has the same spec.
            let first = self.indexes.identities.by_key(&spec).and_then(|id| self.task(id));
            let submitted = self.clock.display(first.map_or(at.now, |task| task.created));
            spec.not_before = Some(submitted + Duration::from_millis(delay_ms));
        }
        let body = body_digest(&spec);
        if let Some(Duplicate { id, by_key }) = self.prior(&spec, nonce, body)? {
            return Ok(Submitted { id, existed: by_key });
        }
        self.admit(&spec, at.civil)?;
        let id = TaskId::new(self.number, self.counters.tasks);
        let mut task = Task::new(id, at.now, self.specs.compact(spec, Some(nonce)), body);
        if counts_lost {
            task.recovery_mut().counts_lost = true;
        }
        self.counters.tasks += 1;
        events.push(task.event(None, None));
        self.store(task);
        Ok(Submitted { id, existed: false })
    }

    fn prior(
        &self,
        spec: &TaskSpec,
        nonce: SubmitNonce,
        body: Digest,
    ) -> Result<Option<Duplicate>, RequestError> {
        let Some(key) = &spec.idempotency_key else {
            let prior = self.indexes.identities.by_nonce(nonce);
            return Ok(prior.map(|id| Duplicate { id, by_key: false }));
        };
        let Some(task) = self.indexes.identities.by_key(spec).and_then(|id| self.task(id)) else {
            return Ok(None);
        };
        if task.body != body && !same_but_trace(&task.spec.expand(), spec) {
            return Err(RequestError::Conflict(format!(
                "idempotency key `{key}` already belongs to task {} with another body; use \
                 another key, or resend the original request",
                task.id
            )));
        }
        Ok(Some(Duplicate { id: task.id, by_key: true }))
    }

    /// Checks that the deadline has not passed and that the queue has capacity.
    fn admit(&self, spec: &TaskSpec, now: Time) -> Result<(), RequestError> {
        if spec.deadline.is_some_and(|deadline| deadline <= now) {
            return Err(RequestError::Invalid(format!(
                "the deadline has passed; the time is now {now}"
            )));
        }
        self.check_capacity()
    }

    pub(super) fn check_capacity(&self) -> Result<(), RequestError> {
        let full = |what: &str| RequestError::Busy {
            what: what.to_owned(),
            retry_after_ms: BUSY_RETRY_MS,
        };
        let limits = self.task_limits();
        if self.open_count() >= limits.open_max {
            return Err(full("the queue"));
        }
        if self.indexes.open_bytes >= limits.open_bytes_max {
            return Err(full("the queue's inline content"));
        }
        Ok(())
    }
}
