//! Task submission: validates, deduplicates, checks capacity, then enqueues.

use std::time::Duration;

use quorate_types::view::Submitted;
use quorate_types::{Digest, RequestError, Submission, TaskId, TaskSpec};

use super::archive::Fingerprint;
use super::context::Ctx;
use super::journals::Journals;
use super::spec::{Template, body_digest};
use super::task::Task;
use crate::command::{BatchedTask, GraphKeys, SubmitNonce, TaskBatch};
use crate::limits::check_task_or_turn;
use crate::outcome::Outcome;

/// Compares two specifications, ignoring the trace id, which differs for every request.
fn same_but_trace(one: &TaskSpec, other: &TaskSpec) -> bool {
    *one == TaskSpec { trace: one.trace, ..other.clone() }
}

/// Only a client can have uploaded a task's input.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Submitter {
    Client,
    Schedule,
}

struct Duplicate {
    id: TaskId,
    /// True if the idempotency key matched, and false if a node proposed the same nonce again.
    by_key: bool,
}

pub(super) fn submit_batches(
    cx: &mut Ctx<'_>,
    journals: &Journals,
    batches: Vec<TaskBatch>,
    graph_keys: GraphKeys,
) -> Outcome {
    let mut responses = Vec::with_capacity(batches.iter().map(|batch| batch.tasks.len()).sum());
    cx.events.reserve(responses.capacity());

    for TaskBatch { template: spec, counts_lost, delay_ms, tasks } in batches {
        let mut submission = Submission { spec, nonce: (0, 0, 0), counts_lost, delay_ms };
        let mut template = None;
        for BatchedTask { input, idempotency_key, trace, nonce } in tasks {
            submission.spec.input = input;
            submission.spec.idempotency_key = idempotency_key;
            submission.spec.trace = trace;
            submission.nonce = nonce;
            responses.push(submit_like(
                cx,
                journals,
                &mut submission,
                &mut template,
                graph_keys,
                Submitter::Client,
            ));
        }
    }
    Outcome::Submitted(responses)
}

/// Submits the task of a schedule's firing.
pub(super) fn submit_firing(
    cx: &mut Ctx<'_>,
    journals: &Journals,
    mut submission: Submission,
) -> Result<Submitted, RequestError> {
    submit_like(cx, journals, &mut submission, &mut None, GraphKeys::Shared, Submitter::Schedule)
}

/// Submits a task, and takes its input and key. The first new task of a batch sets `template`.
fn submit_like(
    cx: &mut Ctx<'_>,
    journals: &Journals,
    submission: &mut Submission,
    template: &mut Option<Template>,
    graph_keys: GraphKeys,
    submitter: Submitter,
) -> Result<Submitted, RequestError> {
    let Submission { ref mut spec, nonce, counts_lost, delay_ms } = *submission;
    check_task_or_turn(spec, cx.streams.keeps_events())?;
    if delay_ms > 0 {
        // A repetition counts from the first submission, so that it has the same spec.
        let first = cx.tasks().by_key(spec).and_then(|id| cx.task(id));
        let submitted = cx.clock.display(first.map_or(cx.at.now, |task| task.created));
        spec.not_before = Some(submitted + Duration::from_millis(delay_ms));
    }

    let body = body_digest(spec);
    if let Some(Duplicate { id, by_key }) = prior(cx, journals, spec, nonce, body, graph_keys)? {
        if by_key && submitter == Submitter::Client {
            cx.note_repeated_input(&spec.input);
        }
        return Ok(Submitted { id, existed: by_key });
    }
    journals.check_dead_letters(cx, &spec.namespace)?;
    cx.admit(spec, journals.open_bytes())?;
    if submitter == Submitter::Client {
        cx.note_input(&spec.input);
    }

    let template = template.get_or_insert_with(|| cx.specs.template(spec));
    let task = Task::new(cx.tasks().next_id(), cx.at.now, template.fill(spec, Some(nonce)), body);
    Ok(Submitted { id: cx.insert_new(task, counts_lost, delay_ms), existed: false })
}

fn prior(
    cx: &Ctx<'_>,
    journals: &Journals,
    spec: &TaskSpec,
    nonce: SubmitNonce,
    body: Digest,
    graph_keys: GraphKeys,
) -> Result<Option<Duplicate>, RequestError> {
    let archived = || cx.archive.find(cx.tasks().shard(), spec, nonce);
    let Some(key) = &spec.idempotency_key else {
        let prior = cx.tasks().by_nonce(nonce).or_else(|| Some(archived()?.0));
        return Ok(prior.map(|id| Duplicate { id, by_key: false }));
    };
    let in_memory = cx.tasks().by_key(spec).and_then(|id| cx.task(id));

    // The stub of an archived graph has the graph's fingerprint, which no single task matches.
    if let Some(first) = in_memory
        && graph_keys == GraphKeys::Exclusive
        && journals.get(first.id).is_some_and(|workflow| workflow.graph.is_some())
    {
        return Err(RequestError::Conflict(format!(
            "idempotency key `{key}` already belongs to the graph that starts with task {}; \
                 use another key, or resend the original request",
            first.id
        )));
    }

    let prior = in_memory
        .map(|task| (task.id, task.body == body || same_but_trace(&task.spec.expand(), spec)))
        .or_else(|| archived().map(|(id, body)| (id, body == Fingerprint::of_task(spec.clone()))));
    match prior {
        Some((id, false)) => Err(RequestError::Conflict(format!(
            "idempotency key `{key}` already belongs to task {id} with another body; use \
                 another key, or resend the original request"
        ))),
        Some((id, true)) => Ok(Some(Duplicate { id, by_key: true })),
        None => Ok(None),
    }
}
