//! Reads of tasks, with the fields that workflows add to them.

use std::collections::BTreeMap;

use quorate_types::TaskState;
use quorate_types::http::TaskResponse;
use quorate_types::queue::{TaskQuery, TaskSearch};
use quorate_types::run::RunView;
use quorate_types::service::{TaskFilter, op};
use quorate_types::view::{SkippedTasks, TaskPage, TaskView};
use quorate_types::workflow::WorkflowFields;
use schemars::JsonSchema;
use serde::Serialize;

use super::{labels, state};
use crate::server::answer::Json;
use crate::server::{ApiError, ApiResult, Input};

/// A task, and its place in a workflow if it has one.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "{T}WithWorkflow")]
pub(crate) struct WithWorkflow<T> {
    #[serde(flatten)]
    task: T,
    #[serde(flatten)]
    fields: WorkflowFields,
    /// Present if the task has a version, can pause, has a failing step or was cancelled gracefully.
    #[serde(skip_serializing_if = "Option::is_none")]
    run: Option<Box<RunView>>,
}

/// A page of tasks.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "TaskPage")]
pub(crate) struct Listing {
    /// The tasks.
    tasks: Vec<WithWorkflow<TaskView>>,
    /// The cursor for the next page; absent on the last page.
    #[serde(skip_serializing_if = "Option::is_none")]
    cursor: Option<String>,
    /// Tasks by state, over all tasks of the namespace.
    counts: BTreeMap<TaskState, u64>,
    /// Whether the read skipped the leader and may be stale.
    stale: bool,
    /// The tasks that the page leaves out because their pack is lost; absent if there are none.
    #[serde(skip_serializing_if = "Option::is_none")]
    skipped: Option<SkippedTasks>,
}

/// Warns of skipped tasks, and returns them as the field of a response.
pub(super) fn report_skipped(input: &Input, skipped: SkippedTasks) -> Option<SkippedTasks> {
    input.warn(skipped.warning()?);
    Some(skipped)
}

pub(crate) async fn one(input: &Input) -> ApiResult<Json<WithWorkflow<TaskResponse>>> {
    let (mut task, stale) =
        input.request(op::task(input.id()?, input.params.consistency()?)).await?;

    let fields = task.workflow.take().unwrap_or_default();
    let run = task.run.take();
    let task = TaskResponse { task, stale };
    Ok(Json(WithWorkflow { task, fields, run }))
}

pub(crate) async fn list(input: &Input) -> ApiResult<Json<Listing>> {
    let (TaskPage { tasks, cursor, counts, stale }, skipped) = page(input).await?;
    let skipped = report_skipped(input, skipped);

    let tasks = tasks.into_iter().map(|mut task| {
        let fields = task.workflow.take().unwrap_or_default();
        let run = task.run.take();
        WithWorkflow { task, fields, run }
    });
    Ok(Json(Listing { tasks: tasks.collect(), cursor, counts, stale, skipped }))
}

async fn page(input: &Input) -> ApiResult<(TaskPage, SkippedTasks)> {
    let query = query(input)?;
    let consistency = input.params.consistency()?;
    let only_roots = input.params.flag("roots")? == Some(true);

    let waiting = input.params.flag("waiting")?;
    let key = input.params.one::<String>("idempotency_key")?;
    let paused = input.params.flag("paused")?;
    let cancelling = input.params.flag("cancelling")?;
    if waiting.is_some() || key.is_some() || paused.is_some() || cancelling.is_some() {
        let mut search = TaskSearch::from(query);
        search.only_roots = only_roots;
        search.waiting = waiting;
        search.idempotency_key = key;
        search.paused = paused;
        search.cancelling = cancelling;
        if paused == Some(true) {
            search.query.filter.state.get_or_insert(TaskState::Retrying);
        }
        if waiting == Some(true) {
            // Only queued tasks wait, so no other record needs to be read.
            search.query.filter.state.get_or_insert(TaskState::Queued);
        }
        return input.request(op::search_tasks(search, consistency).with_skipped()).await;
    }
    let request = if only_roots {
        op::root_tasks(query, consistency)
    } else {
        op::find_tasks(query, consistency)
    };
    input.request(request.with_skipped()).await
}

fn query(input: &Input) -> ApiResult<TaskQuery> {
    let params = &input.params;
    let filter = TaskFilter {
        namespace: input.namespace(),
        state: state(input)?,
        queue: params.one("queue")?,
        cursor: params.one("cursor")?,
        limit: params.page_size()?,
    };
    let newest_first = match params.text("order").map(str::to_ascii_lowercase).as_deref() {
        None | Some("id") => false,
        Some("newest") => true,
        Some(other) => {
            let next = "use `id` (the default) or `newest`";
            return Err(ApiError::invalid(format!("unknown order `{other}`"), next));
        }
    };
    let (labels, capabilities) = (labels(input)?, params.all("capability"));
    Ok(TaskQuery { filter, labels, capabilities, newest_first })
}
