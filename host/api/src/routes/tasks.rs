//! `/v1/tasks`: inspect and cancel tasks, and report on leased ones.

use axum::Json;
use axum::http::StatusCode;
use axum::response::IntoResponse;
use quorate_types::http::{
    Complete, ExplanationResponse, Fail, ProgressResponse, Renew, Renewed, TaskResponse,
};
use quorate_types::service::{Consistency, TaskFilter};
use quorate_types::suggest::closest_match;
use quorate_types::{Reply, Request, TaskId, TaskState};

use super::blobs::check_payload;
use crate::server::{Api, ApiError, ApiResult, Input, reply};

pub(crate) fn done(reply: Reply) -> ApiResult {
    let Reply::Done = reply else { return Err(ApiError::unexpected("Done")) };
    Ok(StatusCode::NO_CONTENT.into_response())
}

pub(crate) async fn list(input: &Input) -> ApiResult {
    let params = &input.params;
    let filter = TaskFilter {
        namespace: input.namespace(),
        state: state(input)?,
        queue: params.one("queue")?,
        cursor: params.one("cursor")?,
        limit: params.page_size()?,
    };
    let request = Request::Tasks(filter, params.consistency()?);
    Ok(Json(reply!(Tasks, input.request(request))).into_response())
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

pub(crate) async fn read(
    api: &Api,
    id: TaskId,
    consistency: Consistency,
    deadline_ms: u64,
) -> Result<TaskResponse, ApiError> {
    let Reply::Task(task, stale) = api.request(Request::Task(id, consistency), deadline_ms).await?
    else {
        return Err(ApiError::unexpected("Task"));
    };
    Ok(TaskResponse { task: *task, stale })
}

pub(crate) async fn one(input: &Input) -> ApiResult {
    let task = read(&input.api, input.id()?, input.params.consistency()?, input.deadline()).await?;
    Ok(Json(task).into_response())
}

pub(crate) async fn why(input: &Input) -> ApiResult {
    let consistency = input.params.consistency()?;
    let why = *reply!(Explanation, input.request(Request::Explain(input.id()?, consistency)));
    let stale = consistency == Consistency::Stale;
    Ok(Json(ExplanationResponse { why, stale }).into_response())
}

pub(crate) async fn progress(input: &Input) -> ApiResult {
    let progress = reply!(Progress, input.request(Request::Progress(input.id()?)));
    Ok(Json(ProgressResponse { progress }).into_response())
}

pub(crate) async fn cancel(input: &Input) -> ApiResult {
    done(input.write(Request::Cancel(input.id()?), input.deadline()).await?)
}

pub(crate) async fn renew(input: &Input) -> ApiResult {
    let (id, Renew { token }) = (input.id()?, input.json().await?);
    let term_ms = reply!(Renewed, input.request(Request::Renew(id, token)));
    Ok(Json(Renewed { term_ms }).into_response())
}

pub(crate) async fn complete(input: &Input) -> ApiResult {
    let (id, Complete { token, result }) = (input.id()?, input.json().await?);
    check_payload(input, "the result", &result).await?;
    done(input.write(Request::Complete(id, token, result), input.deadline()).await?)
}

pub(crate) async fn fail(input: &Input) -> ApiResult {
    let (id, Fail { token, reason, retry }) = (input.id()?, input.json().await?);
    done(input.write(Request::Fail(id, token, reason, retry), input.deadline()).await?)
}
