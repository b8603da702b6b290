//! `GET /v1/calls/{id}/body`: the streamed body of a large request, for the worker that has it.

use std::sync::Arc;

use axum::body::Body;
use axum::http::header::CONTENT_TYPE;
use axum::response::IntoResponse as _;
use futures::{StreamExt as _, stream};
use quorate_types::service::op;
use quorate_types::worker::WorkerCallId;

use crate::routes::agents::calls::abort;
use crate::server::answer::raw_answer;
use crate::server::connection::CallInProgress;
use crate::server::operation::OCTET_STREAM;
use crate::server::{ApiResult, Input};

raw_answer! {
    /// The body of an HTTP request.
    RequestBody, |operation| operation.bytes(200, OCTET_STREAM, "The body of the request.")
}

pub(crate) async fn read_body(input: &Input) -> ApiResult<RequestBody> {
    let call: WorkerCallId = input.id()?;
    let api = Arc::clone(&input.api);
    let deadline_ms = input.deadline();

    // The first part precedes the response, so that an error gets its status.
    let first = input.request(op::read_body(call, 0)).await?;
    let rest = stream::try_unfold(first.len(), move |offset| {
        let api = Arc::clone(&api);
        async move {
            match api.request(op::read_body(call, offset as u64), deadline_ms).await {
                Ok(part) if part.is_empty() => Ok(None),
                Ok(part) => {
                    let end = offset + part.len();
                    Ok(Some((part, end)))
                }
                Err(error) => Err(abort(&error).await),
            }
        }
    });

    let body = Body::from_stream(stream::iter([Ok(first)]).chain(rest));
    let mut response = ([(CONTENT_TYPE, OCTET_STREAM)], body).into_response();
    response.extensions_mut().insert(CallInProgress);
    Ok(RequestBody(response))
}
