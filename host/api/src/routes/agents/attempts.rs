//! A worker's reports on a running task or call: progress, streamed output, deferral and pause.

use quorate_types::error::check_size;
use quorate_types::http::{
    CallOutput, DeferCall, DeferTask, PauseTask, ReportProgress, ResponsePart, TaskIds, TaskOutput,
};
use quorate_types::limits::{
    CALL_BYTES_MAX, DEFER_MS_MAX, NOTE_BYTES_MAX, OUTPUT_BYTES_MAX, REASON_BYTES_MAX,
};
use quorate_types::passthrough::ResponseHead;
use quorate_types::progress::Progress;
use quorate_types::run::Pause;
use quorate_types::service::op;
use quorate_types::text::clipped;
use quorate_types::worker::{
    Deferral, EXCHANGE_ITEMS_MAX, OutputPart, WorkerCallId, WorkerRequest,
};
use quorate_types::workflow::WorkflowFields;
use quorate_types::{Payload, Request, RequestError, TaskId};

use crate::server::answer::{Json, NoContent};
use crate::server::ownership::{self, Resource};
use crate::server::{ApiError, ApiResult, Input};

const ALL_PPM: u32 = 1_000_000;

async fn send(input: &Input, request: WorkerRequest) -> ApiResult<NoContent> {
    input.request(Request::Worker(request)).await.map(|()| NoContent)
}

pub(crate) async fn progress(input: &Input, body: ReportProgress) -> ApiResult<NoContent> {
    report_progress(input, input.id()?, body).await
}

pub(crate) async fn report_progress(
    input: &Input,
    task: TaskId,
    body: ReportProgress,
) -> ApiResult<NoContent> {
    let ReportProgress { token, done_ppm, note } = body;
    if done_ppm > ALL_PPM {
        let next = format!("give the completed share in parts per million, 0 to {ALL_PPM}");
        return Err(ApiError::invalid(format!("`done_ppm` is {done_ppm}"), next));
    }
    let progress = Progress { done_ppm, note: clipped(note, NOTE_BYTES_MAX) };
    send(input, WorkerRequest::Progress(task, token, progress)).await
}

pub(crate) async fn task_output(input: &Input, body: TaskOutput) -> ApiResult<NoContent> {
    write_task_output(input, input.id()?, body).await
}

pub(crate) async fn write_task_output(
    input: &Input,
    task: TaskId,
    body: TaskOutput,
) -> ApiResult<NoContent> {
    let TaskOutput { token, offset, chunk } = body;
    send(input, WorkerRequest::TaskOutput(task, token, part(offset, chunk)?)).await
}

pub(crate) async fn call_output(input: &Input, body: CallOutput) -> ApiResult<NoContent> {
    write_call_output(input, input.id()?, body, false).await
}

pub(crate) async fn write_call_output(
    input: &Input,
    call: WorkerCallId,
    body: CallOutput,
    is_last: bool,
) -> ApiResult<NoContent> {
    let part = part(body.offset, body.chunk)?;
    send(input, WorkerRequest::CallOutput { call, part, is_last }).await
}

/// Answers once the caller has read enough for the next part. A response has no size limit.
pub(crate) async fn response(input: &Input, body: ResponsePart) -> ApiResult<NoContent> {
    respond(input, input.id()?, body).await
}

pub(crate) async fn respond(
    input: &Input,
    call: WorkerCallId,
    body: ResponsePart,
) -> ApiResult<NoContent> {
    let ResponsePart { head, offset, chunk, end, .. } = body;
    head.as_ref().map(ResponseHead::check).transpose()?;
    let part = inline_part(offset, chunk)?;
    send(input, WorkerRequest::CallResponse { call, head, part, is_last: end }).await
}

pub(crate) async fn defer_task(input: &Input, body: DeferTask) -> ApiResult<NoContent> {
    defer_leased(input, input.id()?, body).await
}

pub(crate) async fn defer_leased(
    input: &Input,
    task: TaskId,
    body: DeferTask,
) -> ApiResult<NoContent> {
    let DeferTask { token, delay_ms, reason } = body;
    check_delay(delay_ms)?;
    let reason = clipped(reason, REASON_BYTES_MAX);
    let defer = WorkerRequest::DeferTask(Deferral { task, token, delay_ms, reason });
    input.commit(Request::Worker(defer)).await
}

pub(crate) async fn pause(input: &Input, body: PauseTask) -> ApiResult<NoContent> {
    pause_leased(input, input.id()?, body).await
}

pub(crate) async fn pause_leased(
    input: &Input,
    task: TaskId,
    body: PauseTask,
) -> ApiResult<NoContent> {
    let reason = clipped(body.reason, REASON_BYTES_MAX);
    let pause = Pause { task, token: body.token, reason, until_retry: body.until_retry };
    input.commit(Request::Worker(WorkerRequest::PauseTask(pause))).await
}

/// Reads this node's own state, because a worker asks several times a second.
pub(crate) async fn cancelling(input: &Input, body: TaskIds) -> ApiResult<Json<TaskIds>> {
    let ids = body.ids;
    if ids.len() > EXCHANGE_ITEMS_MAX {
        let detail = format!("`ids` has {} items; the limit is {EXCHANGE_ITEMS_MAX}", ids.len());
        return Err(ApiError::invalid(detail, "send them in several requests"));
    }

    for id in &ids {
        ownership::check_resource(input, "task", Resource::Task(*id), &id.to_string()).await?;
    }

    let fields = input.request(op::workflow_fields(ids.clone())).await?;
    let is_cancelling = |fields: WorkflowFields| fields.workflow.is_some_and(|it| it.cancelling);
    let each = ids.into_iter().zip(fields);
    let cancelling = each.filter_map(|(id, fields)| is_cancelling(fields).then_some(id)).collect();
    Ok(Json(TaskIds::new(cancelling)))
}

pub(crate) async fn defer_call(input: &Input, body: DeferCall) -> ApiResult<NoContent> {
    hand_back_call(input, input.id()?, body).await
}

pub(crate) async fn hand_back_call(
    input: &Input,
    call: WorkerCallId,
    body: DeferCall,
) -> ApiResult<NoContent> {
    let DeferCall { delay_ms, reason } = body;
    check_delay(delay_ms)?;
    let reason = clipped(reason, REASON_BYTES_MAX);
    send(input, WorkerRequest::DeferCall { call, delay_ms, reason }).await
}

fn check_delay(delay_ms: u64) -> Result<(), ApiError> {
    if delay_ms <= DEFER_MS_MAX {
        return Ok(());
    }
    let next = format!("ask for at most {DEFER_MS_MAX} ms, which is 30 days");
    Err(ApiError::invalid(format!("`delay_ms` is {delay_ms}"), next))
}

fn inline_part(offset: u64, chunk: Payload) -> Result<OutputPart, ApiError> {
    let Payload::Inline(bytes) = chunk else {
        return Err(ApiError::invalid("a chunk cannot be a blob", "send `text` or `base64`"));
    };
    check_size("the chunk", bytes.len(), CALL_BYTES_MAX)?;
    Ok(OutputPart { offset, bytes })
}

fn part(offset: u64, chunk: Payload) -> Result<OutputPart, ApiError> {
    let part = inline_part(offset, chunk)?;
    if part.end() > OUTPUT_BYTES_MAX {
        let what = "the output".to_owned();
        return Err(
            RequestError::TooLarge { what, got: part.end(), limit: OUTPUT_BYTES_MAX }.into()
        );
    }
    Ok(part)
}
