//! Reads of tasks, with the fields that workflows add to them.

use std::collections::BTreeMap;

use quorate_types::queue::{TaskQuery, TaskSearch};
use quorate_types::run::RunView;
use quorate_types::service::{TaskFilter, op};
use quorate_types::task_info::{TaskInfo, TaskInfoPage};
use quorate_types::view::SkippedTasks;
use quorate_types::workflow::WorkflowFields;
use quorate_types::{ErrorCode, RequestError, TaskState};
use schemars::JsonSchema;
use serde::Serialize;

use super::{labels, state};
use crate::server::answer::Json;
use crate::server::wire::{OneTask, TaskBody};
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
    tasks: Vec<WithWorkflow<TaskBody>>,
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

pub(crate) async fn one(input: &Input) -> ApiResult<Json<WithWorkflow<OneTask>>> {
    let (mut task, stale) =
        input.request(op::task(input.id()?, input.params.consistency()?)).await?;
    complete_from_older_server(input, std::slice::from_mut(&mut task)).await?;

    let fields = task.workflow.take().unwrap_or_default();
    let run = task.run.take();
    let task = OneTask { task: TaskBody::new(task, input.shape), stale };
    Ok(Json(WithWorkflow { task, fields, run }))
}

pub(crate) async fn list(input: &Input) -> ApiResult<Json<Listing>> {
    let (TaskInfoPage { mut tasks, cursor, counts, stale }, skipped) = page(input).await?;
    let skipped = report_skipped(input, skipped);
    complete_from_older_server(input, &mut tasks).await?;

    let tasks = tasks.into_iter().map(|mut task| {
        let fields = task.workflow.take().unwrap_or_default();
        let run = task.run.take();
        WithWorkflow { task: TaskBody::new(task, input.shape), fields, run }
    });
    Ok(Json(Listing { tasks: tasks.collect(), cursor, counts, stale, skipped }))
}

async fn page(input: &Input) -> ApiResult<(TaskInfoPage, SkippedTasks)> {
    let query = query(input)?;
    let consistency = input.params.consistency()?;
    let only_roots = input.params.flag("roots")? == Some(true);

    let waiting = input.params.flag("waiting")?;
    let key = input.params.one::<String>("idempotency_key")?;
    let paused = input.params.flag("paused")?;
    if waiting.is_some() || key.is_some() || paused.is_some() {
        let mut search = TaskSearch::from(query);
        search.only_roots = only_roots;
        search.waiting = waiting;
        search.idempotency_key = key;
        search.paused = paused;
        if paused == Some(true) {
            search.query.filter.state.get_or_insert(TaskState::Retrying);
        }
        if waiting == Some(true) {
            // Only queued tasks wait, so no other record needs to be read.
            search.query.filter.state.get_or_insert(TaskState::Queued);
        }
        return input.request(op::search_tasks(search, consistency).with_skipped()).await;
    }
    if only_roots {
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

/// Below feature level 26, the workflow fields take a second read. The node has just served the
/// tasks, so its own state is recent enough.
async fn complete_from_older_server(input: &Input, tasks: &mut [TaskInfo]) -> ApiResult<()> {
    if tasks.iter().all(|task| task.workflow.is_some()) {
        return Ok(());
    }

    let request = op::workflow_fields(tasks.iter().map(|task| task.id).collect());
    let found = unless_too_old(input.api.request_raw(request, input.deadline()).await)?;
    for (task, mut fields) in tasks.iter_mut().zip(found.unwrap_or_default()) {
        // The task may have suspended between the two reads.
        fields.waiting.take_if(|_waiting| task.state != TaskState::Queued);
        task.workflow = Some(fields);
    }
    Ok(())
}

/// Returns `None` at a feature level at which no task has a workflow.
fn unless_too_old<T>(result: Result<T, RequestError>) -> Result<Option<T>, RequestError> {
    match result {
        Err(error) if error.code() == ErrorCode::NeedsUpgrade => Ok(None),
        result => result.map(Some),
    }
}
