//! `POST /v1/tasks`: submits one task or a batch. `POST /v1/tasks:graph` submits a graph.

use quorate_types::http::{GraphInput, GraphTaskInput, SubmitOutcome, SubmittedMany, TaskInput};
use quorate_types::limits::SUBMIT_BATCH_MAX;
use quorate_types::service::op;
use quorate_types::view::{Submitted, TaskView};
use quorate_types::workflow::{GraphSubmitted, GraphTask};
use quorate_types::{Digest, Payload, Submission, TraceId};
use schemars::JsonSchema;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};

use super::task_wait::{finished, wait_time};
use crate::routes::blobs::check_payload;
use crate::server::access::ticket;
use crate::server::answer::{Created, CreatedOrFound, Either, Json};
use crate::server::idempotency::agreed_key;
use crate::server::input::Warned;
use crate::server::{ApiError, ApiResult, Input, body, only};

/// The longest key of a task, bytes.
const TASK_KEY_BYTES_MAX: usize = 256;

/// A time below this number of microseconds was probably meant as a duration.
const DURATION_LIKE_MAX: u64 = 100_000_000;

/// Detects whether a body is a batch. The body is parsed fully afterwards.
#[derive(Deserialize)]
struct BatchProbe {
    tasks: Option<IgnoredAny>,
}

/// Several tasks, each of which gets its own outcome.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct TaskBatch {
    #[schemars(length(max = SUBMIT_BATCH_MAX))]
    tasks: Vec<TaskInput>,
}

/// One task, or a batch.
#[derive(JsonSchema)]
#[schemars(untagged)]
pub(crate) enum SubmitBody {
    One(Box<TaskInput>),
    Many(TaskBatch),
}

impl SubmitBody {
    /// Picks the form first, because serde's error for an untagged enum names no field.
    fn parse(bytes: &[u8]) -> Result<Self, ApiError> {
        // Each form rejects the other's fields, so a wrong guess only costs time.
        let guessed = if bytes.starts_with(br#"{"tasks""#) {
            body::json_if_valid(bytes).map(Self::Many)
        } else {
            body::json_if_valid(bytes).map(Self::One)
        };
        if let Some(body) = guessed {
            return Ok(body);
        }
        match body::json::<BatchProbe>("JSON body", bytes)?.tasks {
            Some(_tasks) => body::json("JSON body", bytes).map(Self::Many),
            None => body::json("JSON body", bytes).map(Self::One),
        }
    }
}

/// An accepted submission.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Submitted")]
pub(crate) struct Accepted {
    #[serde(flatten)]
    submitted: Submitted,
    /// The finished task, if the request has `wait_ms` and the task has ended in that time.
    #[serde(skip_serializing_if = "Option::is_none")]
    task: Option<TaskView>,
}

type One = CreatedOrFound<Warned<Accepted>>;
type Many = Json<Warned<SubmittedMany>>;

pub(crate) async fn submit(input: &Input) -> ApiResult<Either<One, Many>> {
    let bytes = input.json_bytes().await?;
    match SubmitBody::parse(&bytes)? {
        SubmitBody::One(task) => submit_one(input, *task).await.map(Either::Left),
        SubmitBody::Many(batch) => submit_many(input, batch.tasks).await.map(Either::Right),
    }
}

/// Sends a message to the session in the path.
pub(crate) async fn turn(input: &Input, task: TaskInput) -> ApiResult<One> {
    if input.access.ticket().is_some() && !task.is_plain_message() {
        return Err(ticket::refuses("more than an inline `input` and its `content_type`").into());
    }
    submit_one(input, task.into_turn(&input.segment, &input.subresource)?).await
}

async fn submit_one(input: &Input, task: TaskInput) -> ApiResult<One> {
    let wait = input.params.one("wait_ms")?.map(wait_time).transpose()?;
    input.count_tasks(1);
    let submission = submission(input, task)?;
    let submission = checked(input, submission, input.key.as_deref()).await?;
    let submitted = only(input.request(op::submit(vec![submission])).await?)??;
    input.leave_gate();

    let task = match wait {
        Some(time) => Box::pin(finished(input, &submitted, time)).await,
        None => None,
    };
    let existed = submitted.existed;
    let location = format!("/v1/tasks/{}", submitted.id);
    let Json(body) = input.with_warnings(Accepted { submitted, task });
    Ok(CreatedOrFound { existed, created: Created { location, body } })
}

async fn submit_many(input: &Input, tasks: Vec<TaskInput>) -> ApiResult<Many> {
    if input.params.text("wait_ms").is_some() {
        let next = "remove it, and pass the ids to POST /v1/tasks:wait";
        return Err(ApiError::invalid("a batch cannot have `wait_ms`", next));
    }
    if tasks.len() > SUBMIT_BATCH_MAX {
        return Err(ApiError::invalid(
            format!("{} tasks in one request; the limit is {SUBMIT_BATCH_MAX}", tasks.len()),
            "send them in several requests",
        ));
    }
    input.count_tasks(tasks.len());
    let all = tasks.into_iter().map(|task| submission(input, task));
    let all = all.collect::<Result<Vec<_>, _>>()?;
    let specs: Vec<_> = all.iter().map(|one| &one.spec).collect();
    if let Some(identity) = input.identity(&input.key_scope(), &specs) {
        input.claim(identity).await?;
    }
    let (mut valid, mut problems) = (Vec::new(), Vec::new());
    for (index, one) in all.into_iter().enumerate() {
        let shared = input.key.as_deref().filter(|_key| one.spec.idempotency_key.is_none());
        let key = shared.map(|key| key_in_batch(key, index));
        problems.push(checked(input, one, key.as_deref()).await.map(|one| valid.push(one)).err());
    }
    let expected = valid.len();
    let replies = match expected {
        0 => Vec::new(),
        _ => input.request(op::submit(valid)).await?,
    };
    if replies.len() != expected {
        return Err(ApiError::unexpected("Submitted"));
    }
    let mut replies = replies.into_iter();
    let outcomes = problems.into_iter().filter_map(|problem| match problem {
        Some(error) => Some(SubmitOutcome::Problem(error.problem().clone())),
        None => replies.next().map(|answer| match answer {
            Ok(submitted) => SubmitOutcome::Submitted(submitted),
            Err(error) => SubmitOutcome::Problem(error.into()),
        }),
    });
    Ok(input.with_warnings(SubmittedMany { tasks: outcomes.collect() }))
}

pub(crate) async fn graph(
    input: &Input,
    body: GraphInput,
) -> ApiResult<Json<Warned<GraphSubmitted>>> {
    input.count_tasks(body.tasks.len());
    // The first task has the key of the whole graph.
    let (mut key, mut tasks) = (input.key.as_deref(), Vec::new());
    for GraphTaskInput { name, after, task } in body.tasks {
        let submission = checked(input, submission(input, task)?, key.take()).await?;
        tasks.push(GraphTask { name, after, submission });
    }
    let submitted = input.request(op::submit_graph(tasks)).await?;
    Ok(input.with_warnings(submitted))
}

/// A shared key would merge all tasks into one, so each key gets the task's index as a suffix.
fn key_in_batch(key: &str, index: usize) -> String {
    let own = format!("{key}/{index}");
    if own.len() <= TASK_KEY_BYTES_MAX {
        return own;
    }
    format!("{}/{index}", Digest::of(key.as_bytes()))
}

fn submission(input: &Input, task: TaskInput) -> Result<Submission, ApiError> {
    let (counts_lost, delay_ms) = (task.sets_attempts_max(), task.delay_ms());
    let spec = task.into_spec(input.named_namespace())?;
    input.access.check_namespace(&spec.namespace)?;
    input.warn_of_capabilities(&spec.capabilities);
    for (name, time) in [("not_before", spec.not_before), ("deadline", spec.deadline)] {
        if time.is_some_and(|time| (1..DURATION_LIKE_MAX).contains(&time.0)) {
            input.warn(format!("`{name}` is in the 1970s: it is a point in time, not a duration"));
        }
    }
    if spec.not_before.zip(spec.deadline).is_some_and(|(start, end)| start >= end) {
        input.warn("`not_before` is not before `deadline`, so the task can never run".to_owned());
    }
    Ok(Submission { spec, nonce: input.api.ids.nonce(), counts_lost, delay_ms })
}

/// Applies the header's key and the request's trace id, and checks the task's input. The key is
/// stored in the task, so it lasts as long as the task's record.
async fn checked(
    input: &Input,
    mut submission: Submission,
    key: Option<&str>,
) -> Result<Submission, ApiError> {
    let spec = &mut submission.spec;
    spec.idempotency_key = agreed_key(key, "idempotency_key", spec.idempotency_key.take())?;
    if spec.trace == TraceId::default() {
        spec.trace = input.trace;
    }

    if matches!(spec.input, Payload::Blob { .. }) {
        input.admit_to_blobs().await?;
    }
    check_payload(input, "the input", &spec.input).await?;
    Ok(submission)
}
