//! A task's journal: the lease holder's writes, signals from outside, and reads.

use std::time::Duration;

use futures::future::join_all;
use quorate_types::http::{
    EntryInput, EventInput, JournalOutcome, JournalOutcomes, SendSignal, TaskInput, WriteJournal,
    WriteJournals, signal_warning,
};
use quorate_types::limits::REASON_BYTES_MAX;
use quorate_types::service::{Consistency, WorkflowRequest, op};
use quorate_types::text::clipped;
use quorate_types::view::SkippedTasks;
use quorate_types::workflow::{
    EntryContent, JournalPage, JournalWrite, JournalWritten, NewEntry, Signal, TaskTree,
    WRITE_ENTRIES_MAX,
};
use quorate_types::{Request, RequestError, Submission, TaskId, TaskSpec, cbor};
use schemars::JsonSchema;
use serde::Serialize;

use super::effects::LeasedTask;
use super::listing::report_skipped;
use crate::routes::blobs::{check_payload, screen};
use crate::server::answer::{Json, NoContent};
use crate::server::ownership::{self, Resource};
use crate::server::params::LIMIT_MAX;
use crate::server::{ApiError, ApiResult, Input, body};

/// The entries in the answer to a batch: eight full pages.
const BATCH_ANSWER_BYTES_MAX: usize = 8 << 20;
/// The longest that the check of a signal's name delays the signal. It reads a node's local state,
/// so it takes this long only if a worker node reaches no server, or the node is overloaded.
const NAME_CHECK_MS_MAX: u64 = 250;
/// The longest journal that the check reads, which keeps its cost far below that of the commit.
const NAME_CHECK_ENTRIES_MAX: u32 = 256;

pub(crate) async fn read(input: &Input) -> ApiResult<Json<JournalPage>> {
    let after = input.params.one("after")?.unwrap_or(0);
    input.request(op::journal(input.id()?, after, input.params.consistency()?)).await.map(Json)
}

/// A task and those of its descendants that are still stored.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "TaskTree")]
pub(crate) struct Tree {
    #[serde(flatten)]
    tree: TaskTree,
    /// The descendants that the tree leaves out because their pack is lost; absent if there are none.
    #[serde(skip_serializing_if = "Option::is_none")]
    skipped: Option<SkippedTasks>,
}

pub(crate) async fn tree(input: &Input) -> ApiResult<Json<Tree>> {
    let limit = match input.params.text("limit") {
        Some(_limit) => input.params.page_size()?,
        None => LIMIT_MAX,
    };

    let request = op::tree(input.id()?, limit, input.params.consistency()?);
    let (tree, skipped) = input.request(request.with_skipped()).await?;
    Ok(Json(Tree { tree, skipped: report_skipped(input, skipped) }))
}

pub(crate) async fn signal(input: &Input, body: SendSignal) -> ApiResult<NoContent> {
    let signal = Signal { task: input.id()?, name: input.subresource.clone(), value: body.value };
    check_payload(input, "the signal's value", &signal.value).await?;

    // The check comes first, because the signal changes the wait. It must never fail the signal.
    let limit = Duration::from_millis(NAME_CHECK_MS_MAX.min(input.deadline() / 4));
    let warning = tokio::time::timeout(limit, name_mismatch(input, &signal)).await.ok().flatten();

    let done = input.commit(Request::Workflow(WorkflowRequest::Signal(signal))).await?;
    if let Some(warning) = warning {
        input.warn(warning);
    }
    Ok(done)
}

/// The warning for a signal that its task does not wait for. The usual signal costs one stale read.
async fn name_mismatch(input: &Input, signal: &Signal) -> Option<String> {
    let fields = input.request(op::workflow_fields(vec![signal.task])).await.ok()?.pop()?;
    let waiting = fields.waiting.filter(|waiting| !waiting.on.contains(&signal.name))?;

    let is_short = fields.workflow.is_some_and(|it| it.entries <= NAME_CHECK_ENTRIES_MAX);
    let journal = if is_short {
        input.request(op::journal(signal.task, 0, Consistency::Stale)).await.ok()
    } else {
        None
    };
    signal_warning(&signal.name, &waiting, journal.as_ref())
}

pub(crate) async fn write(input: &Input, body: WriteJournal) -> ApiResult<Json<JournalWritten>> {
    let task = input.id()?;
    if let Some(other) = body.task.filter(|named| *named != task) {
        let detail = format!("the path names task {task}, but the field `task` is {other}");
        return Err(ApiError::invalid(detail, "remove the field"));
    }
    let write = checked(input, task, body).await?;
    claim_key(input, &[&write]).await?;
    input.request(op::write_journal(write)).await.map(Json)
}

pub(crate) async fn write_many(
    input: &Input,
    WriteJournals { writes }: WriteJournals,
) -> ApiResult<Json<JournalOutcomes>> {
    if writes.len() > WRITE_ENTRIES_MAX {
        let detail =
            format!("{} writes in one request; the limit is {WRITE_ENTRIES_MAX}", writes.len());
        return Err(ApiError::invalid(detail, "send them in several requests"));
    }

    let writes = join_all(writes.into_iter().map(|write| checked_item(input, write))).await;
    claim_key(input, &writes.iter().flatten().collect::<Vec<_>>()).await?;
    Ok(Json(JournalOutcomes { results: commit_all(input, writes).await }))
}

/// Commits a write of a worker's stream.
pub(crate) async fn write_streamed(
    input: &Input,
    task: TaskId,
    body: WriteJournal,
) -> ApiResult<JournalWritten> {
    let write = checked(input, task, body).await?;
    input.request(op::write_journal(write)).await
}

/// Commits the writes of a worker's exchange.
pub(crate) async fn write_exchanged(
    input: &Input,
    writes: Vec<serde_json::Value>,
) -> Vec<JournalOutcome> {
    let check = async |write: serde_json::Value| {
        let write = body::json_part("write", write, &mut |path| input.warn_of_field(&path))?;
        checked_item(input, write).await
    };
    commit_all(input, join_all(writes.into_iter().map(check)).await).await
}

async fn checked_item(input: &Input, body: WriteJournal) -> ApiResult<JournalWrite> {
    let absent = || ApiError::invalid("a write names no task", "add the field `task`");
    let task = body.task.ok_or_else(absent)?;
    ownership::check_resource(input, "task", Resource::Task(task), &task.to_string()).await?;
    checked(input, task, body).await
}

async fn commit_all(input: &Input, writes: Vec<ApiResult<JournalWrite>>) -> Vec<JournalOutcome> {
    let mut results = join_all(writes.into_iter().map(|write| commit_one(input, write))).await;
    limit_size(&mut results);
    results
}

/// Leaves out the entries past [`BATCH_ANSWER_BYTES_MAX`], which the writers then read by page.
fn limit_size(results: &mut [JournalOutcome]) {
    let mut bytes = 0;
    for result in results {
        let JournalOutcome::Written(written) = result else { continue };
        bytes += cbor::length(&written.entries);
        if bytes > BATCH_ANSWER_BYTES_MAX && !written.entries.is_empty() {
            (written.entries, written.more) = (Vec::new(), true);
        }
    }
}

async fn commit_one(input: &Input, write: ApiResult<JournalWrite>) -> JournalOutcome {
    let written = async { input.request(op::write_journal(write?)).await };
    written.await.map_or_else(
        |error| JournalOutcome::Problem(error.problem().clone()),
        JournalOutcome::Written,
    )
}

/// A write is safe to repeat, and its answer is large. So a key is only bound to its request.
async fn claim_key(input: &Input, writes: &[&JournalWrite]) -> ApiResult<()> {
    if let Some(identity) = input.identity(&input.key_scope(), &writes) {
        input.claim(identity).await?;
    }
    Ok(())
}

async fn checked(input: &Input, task: TaskId, body: WriteJournal) -> ApiResult<JournalWrite> {
    let WriteJournal { task: _, token, after, entries: inputs, handled, suspend, events } = body;
    let has_children = inputs.iter().any(|entry| entry.child.is_some() || entry.send.is_some());
    let parent = if has_children { spec_of(input, task).await? } else { TaskSpec::default() };
    let mut entries = Vec::with_capacity(inputs.len());
    for entry in inputs {
        let entry = new_entry(entry, &parent)?;
        let payload = match &entry.content {
            EntryContent::Step { result, .. } => result.as_ref().ok(),
            EntryContent::Child { submission, .. } | EntryContent::Send(submission) => {
                input.warn_of_capabilities(&submission.spec.capabilities);
                Some(&submission.spec.input)
            }
            EntryContent::Save(changes, appends) => {
                let deadline_ms = input.deadline();
                let leased =
                    LeasedTask { api: &input.api, access: &input.access, task, token, deadline_ms };
                let extended = entry.extends.as_ref().map_or(&[][..], |it| &it.keys);
                leased.check_state(changes, appends, extended).await?;
                None
            }
            EntryContent::Signal { .. } | EntryContent::Sleep { .. } => None,
        };
        if let Some(payload) = payload {
            check_payload(input, &format!("the content of `{}`", entry.name), payload).await?;
        }
        entries.push(entry);
    }
    let events = EventInput::into_events(events)?;

    let others = || {
        let causes = entries.iter().filter_map(|entry| entry.cause.clone().map(Into::into));
        causes
            .chain(events.iter().map(|event| event.data.clone()))
            .map(quorate_types::Payload::Inline)
            .collect()
    };
    screen(&input.api, &input.access, others, input.deadline()).await?;
    Ok(JournalWrite { task, token, after, entries, handled, suspend, events })
}

/// The fields that a child inherits never change, so the local copy is right if it has the task.
pub(super) async fn spec_of(input: &Input, task: TaskId) -> ApiResult<TaskSpec> {
    let read = |consistency| input.api.request_raw(op::task(task, consistency), input.deadline());
    let found = match read(Consistency::Stale).await {
        Err(RequestError::NotFound(_)) => read(Consistency::Linearizable).await,
        found => found,
    };
    Ok(found?.0.spec)
}

fn new_entry(entry: EntryInput, parent: &TaskSpec) -> ApiResult<NewEntry> {
    let EntryInput {
        name,
        value,
        error,
        took_ms,
        began_after,
        cause,
        types,
        child,
        detached,
        send,
        signal,
        timeout_ms,
        sleep_ms,
        state,
        append,
        extends,
    } = entry;
    let is_step = value.is_some() || error.is_some();
    let misplaced = [
        ("took_ms", took_ms.is_some() && !is_step, "`value` or `error`"),
        ("began_after", began_after.is_some() && !is_step, "`value` or `error`"),
        ("cause", cause.is_some() && error.is_none(), "`error`"),
        ("types", types.is_some() && value.is_none(), "`value`"),
        ("detached", detached && child.is_none(), "`child`"),
        ("append", !append.is_empty() && state.is_none(), "`state`"),
        ("extends", extends.is_some() && state.is_none(), "`state`"),
        ("timeout_ms", timeout_ms.is_some() && !signal, "`\"signal\": true`"),
    ];
    if let Some((field, _, needed)) = misplaced.iter().find(|(_, is_misplaced, _)| *is_misplaced) {
        let detail = format!("the entry `{name}` has `{field}` without {needed}");
        return Err(ApiError::invalid(detail, format!("add {needed}, or remove `{field}`")));
    }
    let took_ms = took_ms.unwrap_or(0);
    let content = match (value, error, child, signal, sleep_ms, send, state) {
        (Some(value), None, None, false, None, None, None) => {
            EntryContent::Step { result: Ok(value), took_ms }
        }
        (None, Some(error), None, false, None, None, None) => {
            EntryContent::Step { result: Err(clipped(error, REASON_BYTES_MAX)), took_ms }
        }
        (None, None, Some(task), false, None, None, None) => {
            EntryContent::Child { submission: Box::new(child_submission(task, parent)?), detached }
        }
        (None, None, None, true, None, None, None) => EntryContent::Signal { timeout_ms },
        (None, None, None, false, Some(sleep_ms), None, None) => EntryContent::Sleep { sleep_ms },
        (None, None, None, false, None, Some(turn), None) => {
            EntryContent::Send(Box::new(sent_submission(turn, parent)?))
        }
        (None, None, None, false, None, None, Some(changes)) => EntryContent::Save(changes, append),
        _ => {
            let next = "give exactly one of `value`, `error`, `child`, `send`, `signal`, \
                        `sleep_ms` and `state`";
            return Err(ApiError::invalid(format!("the entry `{name}` has no single kind"), next));
        }
    };
    Ok(NewEntry { name, content, began_after, cause, types, extends })
}

fn child_submission(task: TaskInput, parent: &TaskSpec) -> Result<Submission, RequestError> {
    let (counts_lost, delay_ms) = (task.sets_attempts_max(), task.delay_ms());
    // A child is identified by its parent and its name, so it needs no nonce.
    Ok(Submission { spec: task.into_child(parent)?, nonce: (0, 0, 0), counts_lost, delay_ms })
}

/// Another session may have other workers, so its turn takes neither the queue nor the priority of
/// the sender. It does take the fairness key, which stands for the tenant.
fn sent_submission(turn: TaskInput, sender: &TaskSpec) -> Result<Submission, RequestError> {
    let counts_lost = turn.sets_attempts_max();
    let delay_ms = turn.delay_ms();
    let mut spec = turn.into_spec(Some(&sender.namespace))?;
    spec.fairness_key = spec.fairness_key.or_else(|| sender.fairness_key.clone());
    Ok(Submission { spec, nonce: (0, 0, 0), counts_lost, delay_ms })
}
