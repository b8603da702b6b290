//! Reads of tasks, with the fields that workflows add to them.

use std::collections::BTreeMap;

use quorate_types::http::TaskResponse;
use quorate_types::queue::TaskQuery;
use quorate_types::service::{TaskFilter, op};
use quorate_types::view::{SkippedTasks, TaskPage, TaskView};
use quorate_types::workflow::WorkflowFields;
use quorate_types::{ErrorCode, RequestError, TaskState};
use schemars::JsonSchema;
use serde::Serialize;

use super::{labels, read, state};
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
    let task = read(&input.api, input.id()?, input.params.consistency()?, input.deadline()).await?;
    let fields = workflow_fields(input, std::slice::from_ref(&task.task)).await?;
    Ok(Json(WithWorkflow { task, fields: fields.into_iter().next().unwrap_or_default() }))
}

pub(crate) async fn list(input: &Input) -> ApiResult<Json<Listing>> {
    let (TaskPage { tasks, cursor, counts, stale }, skipped) = page(input).await?;
    let skipped = report_skipped(input, skipped);

    let fields = workflow_fields(input, &tasks).await?;
    let tasks = tasks.into_iter().zip(fields).map(|(task, fields)| WithWorkflow { task, fields });
    Ok(Json(Listing { tasks: tasks.collect(), cursor, counts, stale, skipped }))
}

async fn page(input: &Input) -> ApiResult<(TaskPage, SkippedTasks)> {
    let (query, consistency) = (query(input)?, input.params.consistency()?);
    if input.params.flag("roots")? == Some(true) {
        let roots = op::root_tasks(query.clone(), consistency).with_skipped();
        if let Some(page) = unless_too_old(input.api.request_raw(roots, input.deadline()).await)? {
            return Ok(page);
        }
    }
    // A worker node forwards the request, and an older server decodes only the plain form.
    let request = if query.is_plain() {
        op::tasks(query.filter, consistency)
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

/// One item per task. The node has just served the tasks, so its own state is recent enough.
async fn workflow_fields(input: &Input, tasks: &[TaskView]) -> ApiResult<Vec<WorkflowFields>> {
    let request = op::workflow_fields(tasks.iter().map(|task| task.id).collect());
    let found = unless_too_old(input.api.request_raw(request, input.deadline()).await)?;
    let mut all = found.unwrap_or_default();
    all.resize_with(tasks.len(), WorkflowFields::default);
    for (task, fields) in tasks.iter().zip(&mut all) {
        // The task may have suspended between the two reads.
        fields.waiting.take_if(|_waiting| task.state != TaskState::Queued);
    }
    Ok(all)
}

/// Returns `None` at a feature level at which no task has a workflow.
fn unless_too_old<T>(result: Result<T, RequestError>) -> Result<Option<T>, RequestError> {
    match result {
        Err(error) if error.code() == ErrorCode::NeedsUpgrade => Ok(None),
        result => result.map(Some),
    }
}
