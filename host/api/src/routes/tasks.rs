//! `/v1/tasks`: inspect tasks, and report on leased ones.

pub(super) mod effects;
mod forest;
pub(super) mod journal;
pub(super) mod listing;
mod lost_packs;
mod queued;
pub(super) mod queues;
pub(super) mod quotas;
pub(super) mod remove;
pub(super) mod remove_session;
pub(super) mod schedules;
pub(super) mod select;
pub(super) mod sessions;
pub(super) mod submit;
pub(super) mod task_events;
pub(super) mod task_output;
pub(super) mod task_wait;
pub(super) mod task_watch;
pub(super) mod tickets;

use quorate_types::http::{
    EventInput, ExplanationResponse, Fail, ProgressResponse, Renew, Renewed, ResultEffects,
    TaskReport, label_warning,
};
use quorate_types::queue::LabelFilter;
use quorate_types::run::RunView;
use quorate_types::service::op;
use quorate_types::session::{StateAppends, StateChanges};
use quorate_types::suggest::closest_match;
use quorate_types::worker::{AttemptEnd, WorkerRequest};
use quorate_types::{Payload, Request, TaskId, TaskState, Token};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use self::effects::LeasedTask;
use super::blobs::check_payload;
use crate::server::answer::{Json, NoContent};
use crate::server::params::parsed;
use crate::server::{ApiError, ApiResult, Input, only};

/// The query parameters `label`.
pub(crate) fn labels(input: &Input) -> Result<Vec<LabelFilter>, ApiError> {
    let labels = input.params.all("label");
    labels.iter().filter_map(|label| label_warning(label)).for_each(|warning| input.warn(warning));
    labels.iter().map(|label| parsed("the query parameter `label`", label)).collect()
}

/// The query parameter `state`.
pub(crate) fn state(input: &Input) -> Result<Option<TaskState>, ApiError> {
    let Some(text) = input.params.text("state") else { return Ok(None) };
    let wanted = text.to_ascii_lowercase().replace('_', "-");
    let names = TaskState::ALL.map(|state| state.to_string());
    let found = TaskState::ALL.into_iter().zip(&names).find(|(_, name)| **name == wanted);
    found.map(|(state, _)| Some(state)).ok_or_else(|| {
        let near = closest_match(&wanted, names.iter().map(String::as_str));
        let next = near.map_or(String::new(), |near| format!("did you mean `{near}`? "));
        ApiError::invalid(
            format!("unknown task state `{text}`"),
            format!("{next}states are: {}", names.join(", ")),
        )
    })
}

/// The response to `GET /v1/tasks/{id}/why`.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "ExplanationResponse")]
pub(crate) struct Why {
    #[serde(flatten)]
    response: ExplanationResponse,
    /// Present if the task has a version, can pause, has a failing step or was cancelled gracefully.
    #[serde(skip_serializing_if = "Option::is_none")]
    run: Option<Box<RunView>>,
}

pub(crate) async fn why(input: &Input) -> ApiResult<Json<Why>> {
    let consistency = input.params.consistency()?;
    let why = input.request(op::explain(input.id()?, consistency)).await?;
    let (task, stale) = input.request(op::task(input.id()?, consistency)).await?;
    Ok(Json(Why { response: ExplanationResponse { why, stale }, run: task.run }))
}

pub(crate) async fn progress(input: &Input) -> ApiResult<Json<ProgressResponse>> {
    let progress = input.request(op::progress(input.id()?)).await?;
    Ok(Json(ProgressResponse { progress }))
}

pub(crate) async fn renew(input: &Input, Renew { token }: Renew) -> ApiResult<Json<Renewed>> {
    let term_ms = input.request(op::renew(input.id()?, token)).await?;
    Ok(Json(Renewed { term_ms }))
}

/// A task's completion: `POST /v1/tasks/{id}/complete`.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Complete {
    /// The lease's token.
    token: Token,
    /// The task's result.
    #[serde(default)]
    result: Payload,
    /// For a turn, the new values of its session's state. `null` deletes its key.
    #[serde(default)]
    state: StateChanges,
    /// For each list of the state, a JSON array of all items that the turn has added to it.
    #[serde(default)]
    append: StateAppends,
    /// The events that no write has stored yet.
    #[serde(default)]
    events: Vec<EventInput>,
}

pub(crate) async fn complete(input: &Input, body: Complete) -> ApiResult<NoContent> {
    complete_leased(input, input.id()?, body).await
}

/// Takes the report of a worker core, which has a result or a failure.
pub(crate) async fn finish(
    input: &Input,
    report: TaskReport,
    effects: Option<ResultEffects>,
) -> ApiResult<NoContent> {
    let TaskReport { task, token, result, error, retry } = report;
    if let Some(reason) = error {
        return input.commit(Request::Fail(task, token, reason, retry)).await;
    }

    let effects = effects.map(|effects| (effects.state, effects.append, effects.events));
    let (state, append, events) = effects.unwrap_or_default();
    let body = Complete { token, result: result.unwrap_or_default(), state, append, events };
    complete_leased(input, task, body).await
}

async fn complete_leased(input: &Input, id: TaskId, body: Complete) -> ApiResult<NoContent> {
    let Complete { token, result, state, append, events } = body;
    check_payload(input, "the result", &result).await?;
    let leased = LeasedTask {
        api: &input.api,
        access: &input.access,
        task: id,
        token,
        deadline_ms: input.deadline(),
    };
    let effects = leased.checked_effects(state, append, events).await?;
    if effects.is_none() {
        return input.commit(Request::Complete(id, token, result)).await;
    }

    let attempts = vec![AttemptEnd { effects, ..AttemptEnd::new(id, token, Ok(result)) }];
    let finish = op::report(WorkerRequest::Finish { namespace: None, attempts });
    only(input.write(finish, input.deadline()).await?)??;
    Ok(NoContent)
}

pub(crate) async fn fail(input: &Input, body: Fail) -> ApiResult<NoContent> {
    let id = input.id()?;
    let Fail { token, reason, retry } = body;
    input.commit(Request::Fail(id, token, reason, retry)).await
}
