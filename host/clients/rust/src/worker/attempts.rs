//! Client methods for a worker's running attempts: progress, streamed output and deferral.
//!
//! All of them fail with a conflict once the attempt has ended.

use std::time::Duration;

use bytes::Bytes;
use quorate_types::http::{
    CallAnswer, CallOutput, DeferCall, DeferTask, ReportProgress, TaskOutput,
};
use quorate_types::progress::Progress;
use quorate_types::worker::WorkerCallId;
use quorate_types::{Payload, TaskId, Token};

use crate::client::Client;
use crate::error::ClientError;
use crate::http::retry::HttpRequest;
use crate::tasks::millis;

impl Client {
    /// Reports the progress of a leased task.
    pub async fn report_progress(
        &self,
        task: TaskId,
        token: Token,
        progress: &Progress,
    ) -> Result<(), ClientError> {
        let Progress { done_ppm, note } = progress.clone();
        let body = ReportProgress { token, done_ppm, note };
        self.send_discarding(about_task(task, "progress").json(&body)?).await
    }

    /// Shows a part of a leased task's result to its followers, `offset` bytes from the start. The
    /// task must still be completed with the whole result.
    pub async fn write_output(
        &self,
        task: TaskId,
        token: Token,
        offset: u64,
        chunk: Bytes,
    ) -> Result<(), ClientError> {
        let body = TaskOutput { token, offset, chunk: Payload::Inline(chunk) };
        self.send_discarding(about_task(task, "output").json(&body)?).await
    }

    /// Ends a lease, and has the task run again after `delay`. This uses up none of its attempts.
    pub async fn defer(
        &self,
        task: TaskId,
        token: Token,
        delay: Duration,
        reason: &str,
    ) -> Result<(), ClientError> {
        let body = DeferTask { token, delay_ms: millis(delay), reason: reason.to_owned() };
        self.send_discarding(about_task(task, "defer").json(&body)?).await
    }

    /// Sends a part of a call's reply to its caller, `offset` bytes from the start.
    pub async fn write_call_output(
        &self,
        call: WorkerCallId,
        offset: u64,
        chunk: Bytes,
    ) -> Result<(), ClientError> {
        let body = CallOutput { offset, chunk: Payload::Inline(chunk) };
        self.send_discarding(about_call(call, "output").json(&body)?).await
    }

    /// Ends a streamed reply with its bytes from `offset` on. The caller gets no byte twice.
    pub async fn reply_from(
        &self,
        call: WorkerCallId,
        offset: u64,
        rest: Bytes,
    ) -> Result<(), ClientError> {
        let request = about_call(call, "reply").query("offset", offset);
        self.send_discarding(request.json(&CallAnswer::from(Ok(Payload::Inline(rest))))?).await
    }

    /// Gives a call back, to get it again after `delay` if its deadline allows.
    pub async fn defer_call(
        &self,
        call: WorkerCallId,
        delay: Duration,
        reason: &str,
    ) -> Result<(), ClientError> {
        let body = DeferCall { delay_ms: millis(delay), reason: reason.to_owned() };
        self.send_discarding(about_call(call, "defer").json(&body)?).await
    }
}

fn about_task(task: TaskId, verb: &str) -> HttpRequest {
    HttpRequest::post(&["v1", "tasks", &task.to_string(), verb])
}

fn about_call(call: WorkerCallId, verb: &str) -> HttpRequest {
    HttpRequest::post(&["v1", "calls", &call.to_string(), verb])
}
