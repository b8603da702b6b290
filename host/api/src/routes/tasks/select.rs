//! Retries and cancels tasks, by id or by filter, and skips their waiting time.

use std::time::Duration;

use quorate_types::feature_level::FEATURE_LEVEL_SAFE_RUNS;
use quorate_types::http::{SupplyResult, TaskCounts, TimeSkipped};
use quorate_types::idempotency::Idempotency;
use quorate_types::problem::Problem;
use quorate_types::recovery::{TaskSelector, TasksChanged};
use quorate_types::run::TENTATIVE_CANCEL_MS;
use quorate_types::service::{Consistency, TypedRequest, op};
use quorate_types::view::Submitted;
use quorate_types::{Payload, Request, TaskId};
use serde::de::IgnoredAny;

use crate::routes::blobs::check_payload;
use crate::routes::tasks::{self, task_wait};
use crate::server::answer::{Json, NoContent};
use crate::server::{ApiError, ApiResult, Input, idempotency};

/// The time after which a tentative cancel has been decided, with a margin for the leader's sweep.
const TENTATIVE_WAIT: Duration = Duration::from_millis(TENTATIVE_CANCEL_MS + 1_000);

/// Makes the request that changes the selected tasks.
pub(super) trait Change: Fn(TaskSelector) -> TypedRequest<TasksChanged> {}

impl<F: Fn(TaskSelector) -> TypedRequest<TasksChanged>> Change for F {}

pub(crate) async fn cancel(input: &Input) -> ApiResult<NoContent> {
    match grace_ms(input)? {
        Some(0) => input.commit(Request::Cancel(input.id()?)).await,
        Some(grace_ms) => by_id(input, |task| op::cancel_tasks(task, grace_ms)).await,
        None => {
            by_id(input, op::cancel_and_compensate).await?;
            await_tentative_cancel(input, input.id()?).await;
            Ok(NoContent)
        }
    }
}

/// Waits for the end of a running task that has shown no step, so that a plain task is cancelled
/// when the request returns. The cancel has succeeded, so no error is returned.
async fn await_tentative_cancel(input: &Input, id: TaskId) {
    let read = input.api.request_raw(op::task(id, Consistency::Linearizable), input.deadline());
    let cancel = read.await.ok().and_then(|(task, _stale)| task.run?.cancel);

    if cancel.is_some_and(|cancel| cancel.tentative) {
        task_wait::finished(input, &Submitted { id, existed: true }, TENTATIVE_WAIT).await;
    }
}

pub(crate) async fn cancel_matching(input: &Input) -> ApiResult<Json<TaskCounts>> {
    check_filtered(input, "cancel every unfinished task")?;
    match grace_ms(input)? {
        Some(grace_ms) => by_filter(input, |tasks| op::cancel_tasks(tasks, grace_ms)).await,
        None => by_filter(input, op::cancel_and_compensate).await,
    }
}

/// The grace period, or none for a cancel without a time limit. Until the cluster has been raised,
/// its members can only replay a cancel that has one.
fn grace_ms(input: &Input) -> ApiResult<Option<u64>> {
    let is_raised = input.api.node.feature_level() >= FEATURE_LEVEL_SAFE_RUNS;
    Ok(input.params.one("grace_ms")?.or((!is_raised).then_some(0)))
}

pub(crate) async fn retry(input: &Input) -> ApiResult<NoContent> {
    let id = input.id()?;
    match input.params.one::<String>("from")? {
        Some(step) => by_id(input, |_selector| op::retry_from(id, step.clone())).await,
        None => by_id(input, op::retry_tasks).await,
    }
}

pub(crate) async fn supply_result(input: &Input, body: SupplyResult) -> ApiResult<NoContent> {
    let id = input.id()?;
    let Payload::Inline(result) = &body.value else {
        return Err(ApiError::invalid("the step's result is a blob", "send it inline"));
    };
    check_payload(input, "the step's result", &body.value).await?;
    // Every replay would fail to decode any other value.
    if let Err(error) = serde_json::from_slice::<IgnoredAny>(result) {
        let detail = format!("the step's result is not JSON: {error}");
        return Err(ApiError::invalid(detail, r#"put a string in double quotes, as in '"text"'"#));
    }

    let step = &input.subresource;
    by_id(input, |_selector| op::supply_result(id, step.clone(), result.clone())).await
}

pub(crate) async fn skip_time(input: &Input) -> ApiResult<Json<TimeSkipped>> {
    let request = op::skip_time(input.namespace(), input.params.one("ms")?.unwrap_or(0));
    let identity = identity(input, &request);
    let skipped_ms = input.write_as(Some(identity), request, input.deadline()).await?;
    Ok(Json(TimeSkipped { skipped_ms }))
}

pub(crate) async fn retry_matching(input: &Input) -> ApiResult<Json<TaskCounts>> {
    match input.params.flag("paused")? {
        None => by_filter(input, op::retry_tasks).await,
        Some(true) => by_filter(input, op::retry_paused).await,
        Some(false) => Err(ApiError::invalid("`paused` can only be true here", "omit it")),
    }
}

pub(super) fn check_filtered(input: &Input, effect_of_all: &str) -> ApiResult<()> {
    let filters = ["state", "queue", "label", "capability"];
    let is_filtered = filters.iter().any(|name| input.params.text(name).is_some());
    if input.params.flag("all")? != Some(true) && !is_filtered {
        let next =
            format!("pass state, queue, label or capability, or all=true to {effect_of_all}");
        return Err(ApiError::invalid("the request selects no tasks", next));
    }
    Ok(())
}

/// No change is idempotent, and a node proposes it again after a failover. So a request
/// without a key gets a random one.
pub(super) fn identity<T>(input: &Input, request: &TypedRequest<T>) -> Idempotency {
    let key = input.key.clone().unwrap_or_else(|| input.api.ids.key());
    idempotency::identity(&input.key_scope(), &key, &request.request)
}

pub(super) async fn by_id(input: &Input, change: impl Change) -> ApiResult<NoContent> {
    let request = change(TaskSelector::Id(input.id()?));
    input.write_as(Some(identity(input, &request)), request, input.deadline()).await?;
    Ok(NoContent)
}

/// Parses the request's filter, and returns the selector of the page that starts at a task.
pub(super) fn filter(input: &Input) -> ApiResult<impl Fn(Option<TaskId>) -> TaskSelector> {
    let state = tasks::state(input)?;
    let queue = input.params.one::<String>("queue")?;
    let labels = tasks::labels(input)?;
    let capabilities = input.params.all("capability");
    Ok(move |from| TaskSelector::Matching {
        namespace: input.namespace(),
        state,
        queue: queue.clone(),
        from,
        labels: labels.clone(),
        capabilities: capabilities.clone(),
    })
}

/// Walks the shards, one bounded log entry at a time.
pub(super) async fn by_filter(input: &Input, change: impl Change) -> ApiResult<Json<TaskCounts>> {
    let page_at = filter(input)?;
    let request = |from| change(page_at(from));
    let first = identity(input, &request(None));
    let (mut counts, mut from) = (TaskCounts::default(), None);
    for step in 0.. {
        let identity = if step == 0 { first } else { first.step(step) };
        let sent = input.write_as(Some(identity), request(from), input.deadline()).await;
        let changed = sent.map_err(|error| interrupted(error, counts.count))?;
        counts.count += u64::try_from(changed.tasks.len()).unwrap_or(u64::MAX);
        counts.skipped += changed.skipped;
        from = changed.next;
        if from.is_none() {
            break;
        }
    }

    input.audit("count", counts.count);
    Ok(Json(counts))
}

pub(super) fn interrupted(error: ApiError, count: u64) -> ApiError {
    if count == 0 {
        return error;
    }
    let problem = error.problem().clone();
    let detail = format!("{} (after {count} tasks were changed)", problem.detail);
    Problem { detail, ..problem }.into()
}
