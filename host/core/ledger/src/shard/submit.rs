//! Task submission: validates, deduplicates, checks capacity, then enqueues.

use std::time::Duration;

use quorate_types::view::Submitted;
use quorate_types::{Digest, RequestError, Submission, TaskId, TaskSpec, Time};

use super::Shard;
use super::archive::Fingerprint;
use super::spec::Template;
use super::task::Task;
use crate::clock::ApplyAt;
use crate::command::{BatchedTask, SubmitNonce, TaskBatch};
use crate::limits::{BUSY_RETRY_MS, TaskLimits, check_task};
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

/// The treatment of a task whose idempotency key belongs to a graph.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum GraphKeys {
    /// The task passes for a repetition of the graph's first task. Entries below feature level 26
    /// must keep this outcome.
    Shared,
    /// The task is a conflict.
    Exclusive,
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

    pub(super) fn submit_batches(
        &mut self,
        at: ApplyAt,
        batches: Vec<TaskBatch>,
        graph_keys: GraphKeys,
        events: &mut Events,
    ) -> Outcome {
        let mut responses = Vec::with_capacity(batches.iter().map(|batch| batch.tasks.len()).sum());
        events.reserve(responses.capacity());
        for TaskBatch { template: spec, counts_lost, delay_ms, tasks } in batches {
            let mut submission = Submission { spec, nonce: (0, 0, 0), counts_lost, delay_ms };
            let mut template = None;
            for BatchedTask { input, idempotency_key, trace, nonce } in tasks {
                let Submission { spec, nonce: current, .. } = &mut submission;
                (spec.input, spec.idempotency_key, spec.trace) = (input, idempotency_key, trace);
                *current = nonce;
                responses.push(self.submit_like(
                    at,
                    &mut submission,
                    &mut template,
                    graph_keys,
                    events,
                ));
            }
        }
        Outcome::Submitted(responses)
    }

    pub(super) fn submit_one(
        &mut self,
        at: ApplyAt,
        mut submission: Submission,
        events: &mut Events,
    ) -> Result<Submitted, RequestError> {
        self.submit_like(at, &mut submission, &mut None, GraphKeys::Shared, events)
    }

    /// Submits a task, and takes its input and key. The first new task of a batch sets `template`.
    fn submit_like(
        &mut self,
        at: ApplyAt,
        submission: &mut Submission,
        template: &mut Option<Template>,
        graph_keys: GraphKeys,
        events: &mut Events,
    ) -> Result<Submitted, RequestError> {
        let Submission { ref mut spec, nonce, counts_lost, delay_ms } = *submission;
        check_task(spec)?;
        if delay_ms > 0 {
            // A repetition counts from the first submission, so that it has the same spec.
            let first = self.indexes.identities.by_key(spec).and_then(|id| self.task(id));
            let submitted = self.clock.display(first.map_or(at.now, |task| task.created));
            spec.not_before = Some(submitted + Duration::from_millis(delay_ms));
        }
        let body = body_digest(spec);
        if let Some(Duplicate { id, by_key }) = self.prior(spec, nonce, body, graph_keys)? {
            return Ok(Submitted { id, existed: by_key });
        }
        self.admit(spec, at.civil)?;
        let template = template.get_or_insert_with(|| self.specs.template(spec));
        let task = Task::new(self.next_id(), at.now, template.fill(spec, Some(nonce)), body);
        Ok(Submitted { id: self.insert_new(task, counts_lost, events), existed: false })
    }

    /// Creates a task of a workflow, which the caller has validated and admitted.
    pub(super) fn create(
        &mut self,
        at: ApplyAt,
        Submission { mut spec, nonce: _, counts_lost, delay_ms }: Submission,
        nonce: Option<SubmitNonce>,
        prepare: impl FnOnce(&mut Task),
        events: &mut Events,
    ) -> TaskId {
        if delay_ms > 0 {
            spec.not_before = Some(self.clock.display(at.now) + Duration::from_millis(delay_ms));
        }
        let body = body_digest(&spec);
        let mut task = Task::new(self.next_id(), at.now, self.specs.compact(spec, nonce), body);
        prepare(&mut task);
        self.insert_new(task, counts_lost, events)
    }

    pub(crate) fn next_id(&self) -> TaskId {
        TaskId::new(self.number, self.counters.tasks)
    }

    fn insert_new(&mut self, mut task: Task, counts_lost: bool, events: &mut Events) -> TaskId {
        let id = task.id;
        if counts_lost {
            task.recovery_mut().counts_lost = true;
        }
        self.counters.tasks += 1;
        events.push(task.event(None, None));
        self.store(task);
        id
    }

    fn prior(
        &self,
        spec: &TaskSpec,
        nonce: SubmitNonce,
        body: Digest,
        graph_keys: GraphKeys,
    ) -> Result<Option<Duplicate>, RequestError> {
        let archived = || self.archive.find(self.number, spec, nonce);
        let Some(key) = &spec.idempotency_key else {
            let prior = self.indexes.identities.by_nonce(nonce).or_else(|| Some(archived()?.0));
            return Ok(prior.map(|id| Duplicate { id, by_key: false }));
        };
        let in_memory = self.indexes.identities.by_key(spec).and_then(|id| self.task(id));

        // The stub of an archived graph has the graph's fingerprint, which no single task matches.
        if let Some(first) = in_memory
            && graph_keys == GraphKeys::Exclusive
            && self.workflows.get(first.id).is_some_and(|workflow| workflow.graph.is_some())
        {
            return Err(RequestError::Conflict(format!(
                "idempotency key `{key}` already belongs to the graph that starts with task {}; \
                 use another key, or resend the original request",
                first.id
            )));
        }

        let prior = in_memory
            .map(|task| (task.id, task.body == body || same_but_trace(&task.spec.expand(), spec)))
            .or_else(|| {
                archived().map(|(id, body)| (id, body == Fingerprint::of_task(spec.clone())))
            });
        match prior {
            Some((id, false)) => Err(RequestError::Conflict(format!(
                "idempotency key `{key}` already belongs to task {id} with another body; use \
                 another key, or resend the original request"
            ))),
            Some((id, true)) => Ok(Some(Duplicate { id, by_key: true })),
            None => Ok(None),
        }
    }

    /// Checks that the deadline has not passed and that the quotas and the queue have capacity.
    pub(super) fn admit(&self, spec: &TaskSpec, now: Time) -> Result<(), RequestError> {
        if spec.deadline.is_some_and(|deadline| deadline <= now) {
            return Err(RequestError::Invalid(format!(
                "the deadline has passed; the time is now {now}"
            )));
        }
        self.check_waiting(spec)?;
        self.check_capacity()
    }

    pub(super) fn check_capacity(&self) -> Result<(), RequestError> {
        self.check_within(self.task_limits(), 1)
    }

    /// Checks the capacity for children or a signal. Running workflows get twice the limits, because a
    /// shard that is full of parents empties only if their children are admitted.
    pub(super) fn check_workflow_capacity(&self, children: u64) -> Result<(), RequestError> {
        let TaskLimits { open_max, open_bytes_max } = self.task_limits();
        let [open_max, open_bytes_max] = [open_max, open_bytes_max].map(|it| it.saturating_mul(2));
        // A write is atomic, so all its children are admitted if one is.
        self.check_within(TaskLimits { open_max, open_bytes_max }, children)
    }

    /// Checks the capacity for other entries. Journals shrink only when their tasks end, so waiting
    /// would not help, and the error is final.
    pub(super) fn check_journal_capacity(&self) -> Result<(), RequestError> {
        if self.workflows.open_bytes() < self.task_limits().open_bytes_max.saturating_mul(3) {
            return Ok(());
        }
        Err(RequestError::Full {
            what: "the shard's memory for journals".to_owned(),
            next: "cancel unfinished workflows, or raise `cluster.open_tasks_mib`".to_owned(),
        })
    }

    fn check_within(&self, limits: TaskLimits, new_tasks: u64) -> Result<(), RequestError> {
        let full = |what: &str| RequestError::Busy {
            what: what.to_owned(),
            retry_after_ms: BUSY_RETRY_MS,
        };
        if new_tasks > 0 && self.open_count() >= limits.open_max {
            return Err(full("the queue"));
        }
        if self.indexes.open_bytes + self.workflows.open_bytes() >= limits.open_bytes_max {
            return Err(full("the queue's inline content"));
        }
        Ok(())
    }
}
