//! `/v1/tasks`: submit, inspect and cancel tasks, and report on leased ones.

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};
use axum::response::IntoResponse;
use quorate_types::http::{
    Complete, Fail, ProgressResponse, Renew, Renewed, SubmitMany, SubmitOutcome, SubmittedMany,
    TaskResponse, WhyResponse,
};
use quorate_types::limits::{INLINE_BYTES_MAX, SUBMIT_BATCH_MAX};
use quorate_types::service::{Consistency, TaskFilter};
use quorate_types::suggest::closest_match;
use quorate_types::view::Submitted;
use quorate_types::{
    Payload, Reply, Request, RequestError, Submission, TaskId, TaskSpec, TaskState, TraceId,
};
use serde::Deserialize;
use serde::de::IgnoredAny;

use super::{blobs::check_exists, kv};
use crate::server::{
    Api, ApiError, ApiResult, Context, DEADLINE_MS_DEFAULT, Params, Segment, Shared, body, fetch,
    json_body,
};

pub(crate) fn done(reply: Reply) -> ApiResult {
    let Reply::Done = reply else { return Err(ApiError::unexpected("Done")) };
    Ok(StatusCode::NO_CONTENT.into_response())
}

/// Detects whether a body is a batch. The body is parsed fully afterwards.
#[derive(Deserialize)]
struct BatchProbe {
    tasks: Option<IgnoredAny>,
}

pub(crate) async fn submit(
    State(api): State<Shared>,
    ctx: Context,
    headers: HeaderMap,
    body: Body,
) -> ApiResult {
    let key = kv::key_of(&headers)?.map(str::to_owned);
    let limit = api.options.json_bytes_max;
    let bytes = body::read(&headers, body, "the JSON body", limit).await?;
    let deadline_ms = ctx.deadline_or(DEADLINE_MS_DEFAULT);
    if body::json::<BatchProbe>(&bytes)?.tasks.is_some() {
        let many: SubmitMany = body::json(&bytes)?;
        return submit_many(&api, many, key, ctx.trace, deadline_ms).await;
    }
    let submission = submission(&api, body::json(&bytes)?, key, ctx.trace)?;
    check_exists(&api, "the input", &submission.spec.input, deadline_ms).await?;
    let replies = send_submissions(&api, vec![submission], deadline_ms).await?;
    let [answer] =
        <[_; 1]>::try_from(replies).map_err(|_more_or_none| ApiError::unexpected("Submitted"))?;
    let submitted = answer?;
    let status = if submitted.existed { StatusCode::OK } else { StatusCode::CREATED };
    let location = [("location", format!("/v1/tasks/{}", submitted.id))];
    Ok((status, location, Json(submitted)).into_response())
}

async fn submit_many(
    api: &Api,
    many: SubmitMany,
    key: Option<String>,
    trace: TraceId,
    deadline_ms: u64,
) -> ApiResult {
    if many.tasks.len() > SUBMIT_BATCH_MAX {
        return Err(ApiError::invalid(
            format!("{} tasks in one request; the limit is {SUBMIT_BATCH_MAX}", many.tasks.len()),
            "send them in several requests",
        ));
    }
    // A shared key would merge all tasks into one, so each key gets the task's index as a suffix.
    let key_of = |index: usize| key.as_ref().map(|key| format!("{key}/{index}"));
    let mut checked = Vec::with_capacity(many.tasks.len());
    for (index, spec) in many.tasks.into_iter().enumerate() {
        let key = if spec.idempotency_key.is_some() { None } else { key_of(index) };
        let one = match submission(api, spec, key, trace) {
            Ok(one) => {
                check_exists(api, "the input", &one.spec.input, deadline_ms).await.map(|()| one)
            }
            Err(error) => Err(error),
        };
        checked.push(one);
    }
    let valid: Vec<Submission> =
        checked.iter().filter_map(|one| one.as_ref().ok()).cloned().collect();
    let expected = valid.len();
    let replies = if valid.is_empty() {
        Vec::new()
    } else {
        send_submissions(api, valid, deadline_ms).await?
    };
    if replies.len() != expected {
        return Err(ApiError::unexpected("Submitted"));
    }
    let mut replies = replies.into_iter();
    let outcomes = checked.into_iter().filter_map(|one| match one {
        Err(error) => Some(SubmitOutcome::Problem(error.problem().clone())),
        Ok(_sent) => replies.next().map(|answer| match answer {
            Ok(submitted) => SubmitOutcome::Submitted(submitted),
            Err(error) => SubmitOutcome::Problem(error.into()),
        }),
    });
    Ok(Json(SubmittedMany { tasks: outcomes.collect() }).into_response())
}

/// Applies the header's key and the request's trace id, and rejects input too large for the log.
fn submission(
    api: &Api,
    mut spec: TaskSpec,
    key: Option<String>,
    trace: TraceId,
) -> Result<Submission, ApiError> {
    if let Some(key) = key {
        if spec.idempotency_key.as_ref().is_some_and(|field| *field != key) {
            return Err(ApiError::invalid(
                "the Idempotency-Key header and the field `idempotency_key` differ",
                "send only one of them",
            ));
        }
        spec.idempotency_key = Some(key);
    }
    if spec.trace == TraceId::default() {
        spec.trace = trace;
    }
    check_inline("the input", &spec.input)?;
    Ok(Submission { spec, nonce: api.ids.nonce() })
}

fn check_inline(what: &str, payload: &Payload) -> Result<(), ApiError> {
    match payload {
        Payload::Inline(bytes) if bytes.len() > INLINE_BYTES_MAX => Err(RequestError::TooLarge {
            what: what.to_owned(),
            got: u64::try_from(bytes.len()).unwrap_or(u64::MAX),
            limit: u64::try_from(INLINE_BYTES_MAX).unwrap_or(u64::MAX),
        }
        .into()),
        Payload::Inline(_) | Payload::Blob { .. } => Ok(()),
    }
}

async fn send_submissions(
    api: &Api,
    submissions: Vec<Submission>,
    deadline_ms: u64,
) -> Result<Vec<Result<Submitted, RequestError>>, ApiError> {
    let Reply::Submitted(replies) = api.request(Request::Submit(submissions), deadline_ms).await?
    else {
        return Err(ApiError::unexpected("Submitted"));
    };
    Ok(replies)
}

pub(crate) async fn list(State(api): State<Shared>, ctx: Context, params: Params) -> ApiResult {
    let params = params.only(&["namespace", "state", "queue", "limit", "cursor", "consistency"])?;
    let limit = kv::limit(&params)?;
    let filter = TaskFilter {
        namespace: kv::namespace(&params)?,
        state: params.one::<String>("state")?.map(|text| state(&text)).transpose()?,
        queue: params.one("queue")?,
        cursor: params.one("cursor")?,
        limit,
    };
    let request = Request::Tasks(filter, params.consistency()?);
    Ok(Json(fetch!(Tasks, api, ctx, request)).into_response())
}

fn state(text: &str) -> Result<TaskState, ApiError> {
    let names = TaskState::ALL.map(|state| state.to_string());
    let found = TaskState::ALL.into_iter().zip(&names).find(|(_, name)| *name == text);
    found.map(|(state, _)| state).ok_or_else(|| {
        let near = closest_match(text, names.iter().map(String::as_str));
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

pub(crate) async fn one(
    State(api): State<Shared>,
    Segment(id): Segment<TaskId>,
    ctx: Context,
    params: Params,
) -> ApiResult {
    let consistency = params.only(&["consistency"])?.consistency()?;
    let answer = read(&api, id, consistency, ctx.deadline_or(DEADLINE_MS_DEFAULT)).await?;
    Ok(Json(answer).into_response())
}

pub(crate) async fn why(
    State(api): State<Shared>,
    Segment(id): Segment<TaskId>,
    ctx: Context,
    params: Params,
) -> ApiResult {
    let consistency = params.only(&["consistency"])?.consistency()?;
    let why = fetch!(RoutingHistory, api, ctx, Request::RoutingHistory(id, consistency));
    let stale = consistency == Consistency::Stale;
    Ok(Json(WhyResponse { why, stale }).into_response())
}

pub(crate) async fn progress(
    State(api): State<Shared>,
    Segment(id): Segment<TaskId>,
    ctx: Context,
) -> ApiResult {
    let progress = fetch!(Progress, api, ctx, Request::Progress(id));
    Ok(Json(ProgressResponse { progress }).into_response())
}

pub(crate) async fn cancel(
    State(api): State<Shared>,
    Segment(id): Segment<TaskId>,
    ctx: Context,
) -> ApiResult {
    done(api.request(Request::Cancel(id), ctx.deadline_or(DEADLINE_MS_DEFAULT)).await?)
}

pub(crate) async fn renew(
    State(api): State<Shared>,
    Segment(id): Segment<TaskId>,
    ctx: Context,
    headers: HeaderMap,
    body: Body,
) -> ApiResult {
    let Renew { token } = json_body(&api, &headers, body).await?;
    let term_ms = fetch!(Renewed, api, ctx, Request::Renew(id, token));
    Ok(Json(Renewed { term_ms }).into_response())
}

pub(crate) async fn complete(
    State(api): State<Shared>,
    Segment(id): Segment<TaskId>,
    ctx: Context,
    headers: HeaderMap,
    body: Body,
) -> ApiResult {
    let Complete { token, result } = json_body(&api, &headers, body).await?;
    check_inline("the result", &result)?;
    let deadline_ms = ctx.deadline_or(DEADLINE_MS_DEFAULT);
    check_exists(&api, "the result", &result, deadline_ms).await?;
    done(api.request(Request::Complete(id, token, result), deadline_ms).await?)
}

pub(crate) async fn fail(
    State(api): State<Shared>,
    Segment(id): Segment<TaskId>,
    ctx: Context,
    headers: HeaderMap,
    body: Body,
) -> ApiResult {
    let Fail { token, reason, retry } = json_body(&api, &headers, body).await?;
    let request = Request::Fail(id, token, reason, retry);
    done(api.request(request, ctx.deadline_or(DEADLINE_MS_DEFAULT)).await?)
}
