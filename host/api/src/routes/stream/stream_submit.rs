//! Submissions on the native stream, which mean the same as those of `POST /v1/tasks`.

use quorate_types::http::check_task_addressable;
use quorate_types::problem::ProblemKind;
use quorate_types::service::op;
use quorate_types::view::Submitted;
use quorate_types::{Payload, RequestError, Retry, Submission, TaskSpec, TraceId};

use crate::routes::blobs::{check_payload_within, screen};
use crate::server::Api;
use crate::server::access::Access;
use crate::server::admission::NewWork;

/// Submits the tasks of a frame of `bytes`, and returns their results in order.
pub(super) async fn submit(
    api: &Api,
    access: &Access,
    session_trace: TraceId,
    specs: Vec<TaskSpec>,
    bytes: usize,
    timeout_ms: u64,
) -> Result<Vec<Result<Submitted, RequestError>>, RequestError> {
    let mut valid = Vec::with_capacity(specs.len());
    let mut refusals = Vec::with_capacity(specs.len());
    for spec in specs {
        let refusal = match check_task_addressable(&spec) {
            Ok(()) => check_blob(api, access, &spec.input, timeout_ms).await.err(),
            Err(error) => Some(error),
        };
        if refusal.is_none() {
            valid.push(submission(api, session_trace, spec));
        }
        refusals.push(refusal);
    }

    let results = if valid.is_empty() {
        Vec::new()
    } else {
        api.request_admitted((NewWork::Submission, bytes), op::submit(valid), timeout_ms).await?
    };

    let mut results = results.into_iter();
    let merged = refusals.into_iter().map(|refusal| refusal.map(Err).or_else(|| results.next()));
    merged.collect::<Option<_>>().ok_or_else(op::unexpected_reply)
}

fn submission(api: &Api, session_trace: TraceId, mut spec: TaskSpec) -> Submission {
    if spec.trace == TraceId::default() {
        // An exported trace must end, but a connection can submit tasks for days.
        let is_exported = api.node.tracer().is_some();
        spec.trace = if is_exported { api.ids.trace() } else { session_trace };
    }

    // A frame always carries every field, so only a changed limit shows that one was chosen.
    let counts_lost = spec.retry.attempts_max != Retry::default().attempts_max;
    Submission { spec, nonce: api.ids.nonce(), counts_lost, delay_ms: 0 }
}

/// Checks that an input's blob exists, and screens the input. The ledger checks an inline one's size.
async fn check_blob(
    api: &Api,
    access: &Access,
    input: &Payload,
    timeout_ms: u64,
) -> Result<(), RequestError> {
    let Payload::Blob { digest, .. } = input else {
        return screen(api, access, || vec![input.clone()], timeout_ms).await;
    };
    let Err(error) = check_payload_within(api, access, timeout_ms, "the input", input).await else {
        return Ok(());
    };

    let problem = error.problem();
    Err(if problem.kind == ProblemKind::NotFound {
        RequestError::NotFound(format!("the input's blob {digest}"))
    } else if matches!(problem.kind, ProblemKind::Invalid | ProblemKind::TooLarge) {
        RequestError::Invalid(problem.detail.clone())
    } else {
        RequestError::Unavailable(problem.detail.clone())
    })
}
