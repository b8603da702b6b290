//! `POST /v1/tasks:report`: the renewals, events, output and progress of many tasks, and the
//! streamed replies of many calls, in one request.
//!
//! None of these is written to the log, and each is safe to repeat. An item has the body and the
//! answer of its own route.

use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use quorate_types::http::{CallOutput, PublishEvents, Renew, Renewed, ReportProgress, TaskOutput};
use quorate_types::problem::Problem;
use quorate_types::service::op;
use quorate_types::task_event::EventsPublished;
use quorate_types::worker::{EXCHANGE_ITEMS_MAX, WorkerCallId};
use quorate_types::{RequestError, TaskId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout_at};

use super::attempts::{report_progress, write_call_output, write_task_output};
use crate::routes::tasks::task_events::publish_for;
use crate::server::answer::Json;
use crate::server::ownership::{self, Resource};
use crate::server::{ApiError, ApiResult, Input};

/// The time that the other items get once one is accepted. A worker sends a stream's next tokens
/// only after the answer, so a shard without a leader would stall the streams of all shards.
const STRAGGLER_WAIT: Duration = Duration::from_millis(250);

/// Reports on several leased tasks: `POST /v1/tasks:report`.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct LiveReports {
    /// The reports, which take effect in any order.
    #[schemars(length(max = EXCHANGE_ITEMS_MAX))]
    reports: Vec<LiveReport>,
}

/// A task with exactly one of `renew`, `events`, `output` and `progress`, or a call with `reply`.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct LiveReport {
    /// The task.
    task: Option<TaskId>,
    /// The body of `POST /v1/tasks/{id}/renew`.
    renew: Option<Renew>,
    /// The body of `POST /v1/tasks/{id}/events`.
    events: Option<PublishEvents>,
    /// The body of `POST /v1/tasks/{id}/output`.
    output: Option<TaskOutput>,
    /// The body of `POST /v1/tasks/{id}/progress`.
    progress: Option<ReportProgress>,
    /// The call.
    call: Option<WorkerCallId>,
    /// The body of `POST /v1/calls/{id}/output`.
    reply: Option<CallOutput>,
}

/// The response to `POST /v1/tasks:report`.
#[derive(Serialize, JsonSchema)]
pub(crate) struct LiveOutcomes {
    /// One outcome per report, in request order.
    results: Vec<LiveOutcome>,
}

/// The outcome of one report.
#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
enum LiveOutcome {
    /// The answer of the report's own route, or an empty object if that has none.
    Accepted(LiveAnswer),
    /// The report failed.
    Problem(Problem),
}

/// The answer to an accepted report.
#[derive(Serialize, JsonSchema)]
#[serde(untagged)]
enum LiveAnswer {
    /// To `renew`.
    Renewed(Renewed),
    /// To `events`.
    Published(EventsPublished),
    /// To `output`, `progress` and `reply`.
    Empty {},
}

pub(crate) async fn report_many(input: &Input, body: LiveReports) -> ApiResult<Json<LiveOutcomes>> {
    let count = body.reports.len();
    if count > EXCHANGE_ITEMS_MAX {
        let detail = format!("`reports` has {count} items; the limit is {EXCHANGE_ITEMS_MAX}");
        return Err(ApiError::invalid(detail, "send them in several requests"));
    }

    let numbered = body.reports.into_iter().enumerate();
    let mut pending: FuturesUnordered<_> =
        numbered.map(async |(index, report)| (index, report_one(input, report).await)).collect();

    let mut answers: Vec<_> = (0..count).map(|_index| None).collect();
    let mut give_up_at = None;
    loop {
        let next = match give_up_at {
            Some(deadline) => timeout_at(deadline, pending.next()).await.ok().flatten(),
            None => pending.next().await,
        };
        let Some((index, answer)) = next else { break };

        if answer.is_ok() {
            give_up_at = Some(Instant::now() + STRAGGLER_WAIT);
        }
        answers[index] = Some(answer);
    }
    Ok(Json(LiveOutcomes { results: answers.into_iter().map(outcome).collect() }))
}

async fn report_one(input: &Input, report: LiveReport) -> ApiResult<LiveAnswer> {
    let LiveReport { task, renew, events, output, progress, call, reply } = report;
    let is_on_task = renew.is_some() || events.is_some() || output.is_some() || progress.is_some();
    let task = match (task, call, reply) {
        (Some(task), None, None) => task,
        (None, Some(call), Some(reply)) if !is_on_task => {
            let agent = Resource::Agent(call.agent);
            ownership::check_resource(input, "call", agent, &call.to_string()).await?;
            write_call_output(input, call, reply, false).await?;
            return Ok(LiveAnswer::Empty {});
        }
        _ => {
            let next = "give `task` with one kind of report, or `call` with `reply`";
            return Err(ApiError::invalid("the report has no single subject", next));
        }
    };
    ownership::check_resource(input, "task", Resource::Task(task), &task.to_string()).await?;

    match (renew, events, output, progress) {
        (Some(Renew { token }), None, None, None) => {
            let term_ms = input.request(op::renew(task, token)).await?;
            Ok(LiveAnswer::Renewed(Renewed { term_ms }))
        }
        (None, Some(events), None, None) => {
            publish_for(input, task, events).await.map(LiveAnswer::Published)
        }
        (None, None, Some(output), None) => {
            write_task_output(input, task, output).await?;
            Ok(LiveAnswer::Empty {})
        }
        (None, None, None, Some(progress)) => {
            report_progress(input, task, progress).await?;
            Ok(LiveAnswer::Empty {})
        }
        _ => {
            let detail = format!("the report on task {task} has no single kind");
            let next = "give exactly one of `renew`, `events`, `output` and `progress`";
            Err(ApiError::invalid(detail, next))
        }
    }
}

fn outcome(answer: Option<ApiResult<LiveAnswer>>) -> LiveOutcome {
    match answer {
        Some(Ok(answer)) => LiveOutcome::Accepted(answer),
        Some(Err(error)) => LiveOutcome::Problem(error.problem().clone()),
        None => {
            let reason = "the task's shard is slower than the others; the report may take effect";
            LiveOutcome::Problem(RequestError::Timeout(reason.to_owned()).into())
        }
    }
}
