//! Client methods to submit, read, cancel, retry and remove tasks.

pub(crate) mod events;
mod failing;
pub(crate) mod output;
pub(crate) mod queues;
mod quotas;
pub(crate) mod routing;
mod runs;
mod schedules;
pub(crate) mod sessions;
pub(crate) mod shared_waits;
mod submit;
pub(crate) mod watch;
pub(crate) mod workflows;

use std::time::{Duration, Instant};

use quorate_types::http::{
    ExplanationResponse, SubmitOutcome, SubmittedMany, TaskCounts, TaskResponse, TasksRemoved,
    WhyResponse,
};
use quorate_types::problem::{Problem, ProblemKind};
use quorate_types::progress::Progress;
use quorate_types::query::{Consistency, TaskFilter};
use quorate_types::queue::TaskQuery;
use quorate_types::task::Retry;
use quorate_types::view::{Submitted, TaskPage};
use quorate_types::{TaskId, TaskSpec, TaskState, Time, TraceId, parse};
use reqwest::Method;
use serde::{Serialize, Serializer};
use serde_json::json;

use crate::client::Client;
use crate::error::ClientError;
use crate::http::retry::HttpRequest;
use crate::tasks::queues::with_conditions;
use crate::tasks::workflows::WorkflowPage;

/// Minimum timeout of a change by filter, which takes one log entry per thousand tasks.
const BULK_TIMEOUT: Duration = Duration::from_secs(60);
/// A node gives a running task three seconds to show that it has begun a step, and answers after that.
const CANCEL_TIMEOUT_MIN: Duration = Duration::from_secs(5);

pub(crate) const fn consistency_name(consistency: Consistency) -> &'static str {
    match consistency {
        Consistency::Linearizable => "linearizable",
        Consistency::Stale => "stale",
    }
}

impl Client {
    /// Submits a task and returns when a quorum has persisted it. A spec without an idempotency key
    /// gets one, so retries never submit the task twice. Concurrent submissions share requests.
    /// A task is sent again if that request fails or its sender is cancelled, so `existed` can be true
    /// for a task that this call has created.
    ///
    /// ```no_run
    /// # async fn run(client: quorate_client::Client) -> Result<(), quorate_client::ClientError> {
    /// use quorate_types::TaskSpec;
    /// let spec = TaskSpec { capabilities: vec!["echo".to_owned()], ..TaskSpec::default() };
    /// let id = client.submit(spec).await?.id;
    /// println!("{:?}", client.wait(id).await?.result);
    /// # Ok(()) }
    /// ```
    pub async fn submit(&self, spec: TaskSpec) -> Result<Submitted, ClientError> {
        let spec = self.with_ids(spec);
        self.submit_merged(spec.trace, &SpecBody(&spec)).await
    }

    /// Like [`Self::submit`], and chooses whether attempts lost with a worker count against
    /// `retry.attempts_max`. With [`Self::submit`], they count only if that is not the default,
    /// and such a limit always counts them.
    pub async fn submit_counting_lost(
        &self,
        spec: TaskSpec,
        counts_lost: bool,
    ) -> Result<Submitted, ClientError> {
        self.submit_after(spec, counts_lost, Duration::ZERO).await
    }

    /// Like [`Self::submit_counting_lost`], for a task that may start only `delay` after the
    /// cluster accepts it. Unless the delay is zero, the spec must have no `not_before`.
    pub async fn submit_after(
        &self,
        spec: TaskSpec,
        counts_lost: bool,
        delay: Duration,
    ) -> Result<Submitted, ClientError> {
        let spec = self.with_ids(spec);
        let body = delayed_task_body(&spec, counts_lost, delay);
        self.submit_merged(spec.trace, &body).await
    }

    /// Submits up to `SUBMIT_BATCH_MAX` independent tasks, each once, and returns their results in
    /// order. Tasks that hit a full queue or a leader change are retried until the deadline.
    pub async fn submit_many(
        &self,
        specs: Vec<TaskSpec>,
    ) -> Result<Vec<Result<Submitted, Box<Problem>>>, ClientError> {
        let started = Instant::now();
        let specs: Vec<TaskSpec> = specs.into_iter().map(|spec| self.with_ids(spec)).collect();
        let mut outcomes: Vec<Option<Result<Submitted, Box<Problem>>>> = vec![None; specs.len()];
        loop {
            let pending: Vec<usize> =
                (0..specs.len()).filter(|index| needs_retry(&outcomes[*index])).collect();
            if pending.is_empty() {
                break;
            }
            let tasks = pending.iter().map(|index| SpecBody(&specs[*index])).collect();
            let remaining = self.0.timeout.saturating_sub(started.elapsed());
            let request = HttpRequest::post(&["v1", "tasks"])
                .prefer_leader()
                .timeout(remaining)
                .json(&BatchBody { tasks })?;
            let response: SubmittedMany = self.send(request).await?;
            let mut pause_ms = 0;
            for (index, outcome) in pending.into_iter().zip(response.tasks) {
                outcomes[index] = Some(match outcome {
                    SubmitOutcome::Submitted(submitted) => Ok(submitted),
                    SubmitOutcome::Problem(problem) => {
                        pause_ms = pause_ms.max(problem.retry_after_ms.unwrap_or(0));
                        Err(Box::new(problem))
                    }
                });
            }
            let pause = Duration::from_millis(pause_ms);
            if started.elapsed() + pause >= self.0.timeout {
                break;
            }
            tokio::time::sleep(pause).await;
        }
        let outcomes = outcomes.into_iter();
        Ok(outcomes.map(|outcome| outcome.unwrap_or_else(|| Err(missing_result()))).collect())
    }

    /// Fills in the idempotency key and trace id, so that every retry sends an identical spec.
    fn with_ids(&self, mut spec: TaskSpec) -> TaskSpec {
        if spec.idempotency_key.is_none() {
            spec.idempotency_key = Some(self.new_idempotency_key());
        }
        if spec.trace == TraceId::default() {
            spec.trace = self.request_trace();
        }
        spec
    }

    /// Reads a task.
    pub async fn task(
        &self,
        id: TaskId,
        consistency: Consistency,
    ) -> Result<TaskResponse, ClientError> {
        let request = HttpRequest::get(&["v1", "tasks", &id.to_string()]);
        self.send(request.query("consistency", consistency_name(consistency))).await
    }

    /// Reads a page of tasks. Pass the page's cursor in the filter to continue.
    pub async fn tasks(
        &self,
        filter: &TaskFilter,
        consistency: Consistency,
    ) -> Result<TaskPage, ClientError> {
        let request = HttpRequest::get(&["v1", "tasks"])
            .query("namespace", &filter.namespace)
            .query("limit", filter.limit)
            .query("consistency", consistency_name(consistency))
            .query_if("state", filter.state)
            .query_if("queue", filter.queue.as_ref())
            .query_if("cursor", filter.cursor.as_ref());
        self.send(request).await.map(WorkflowPage::into_plain)
    }

    /// Reads a task's routing history.
    pub async fn why(
        &self,
        id: TaskId,
        consistency: Consistency,
    ) -> Result<WhyResponse, ClientError> {
        let request = HttpRequest::get(&["v1", "tasks", &id.to_string(), "why"]);
        self.send(request.query("consistency", consistency_name(consistency))).await
    }

    /// Like [`Self::why`], with the failure policy's decision after each failed attempt.
    pub async fn explain(
        &self,
        id: TaskId,
        consistency: Consistency,
    ) -> Result<ExplanationResponse, ClientError> {
        let request = HttpRequest::get(&["v1", "tasks", &id.to_string(), "why"]);
        self.send(request.query("consistency", consistency_name(consistency))).await
    }

    /// Reads the progress that a task's agent last reported, if any.
    pub async fn progress(&self, id: TaskId) -> Result<Option<Progress>, ClientError> {
        /// The field is required, or any JSON object from a proxy would read as "no progress".
        #[derive(serde::Deserialize)]
        struct Reported {
            #[serde(deserialize_with = "serde::Deserialize::deserialize")]
            progress: Option<Progress>,
        }
        let request = HttpRequest::get(&["v1", "tasks", &id.to_string(), "progress"]);
        Ok(self.send::<Reported>(request).await?.progress)
    }

    /// Cancels a task and its attached children. A handler that has begun a step, a child or a wait
    /// compensates first, without a time limit, and this returns before it has ended.
    pub async fn cancel(&self, id: TaskId) -> Result<(), ClientError> {
        let request = HttpRequest::post(&["v1", "tasks", &id.to_string(), "cancel"]);
        self.send_discarding(request.attempt_timeout_min(CANCEL_TIMEOUT_MIN)).await
    }

    /// Queues a dead-lettered, cancelled or retrying task again, with its attempt counts reset.
    pub async fn retry_task(&self, id: TaskId) -> Result<(), ClientError> {
        let request = HttpRequest::post(&["v1", "tasks", &id.to_string(), "retry"]);
        self.send_discarding(self.once(request)).await
    }

    /// Deletes a finished task and all its descendants, or fails with a conflict if any is
    /// unfinished. An interrupted removal can be repeated.
    pub async fn remove_task(&self, id: TaskId) -> Result<(), ClientError> {
        self.remove_tree(id).await.map(drop)
    }

    /// Deletes a finished task, and keeps its children.
    pub async fn remove_task_only(&self, id: TaskId) -> Result<(), ClientError> {
        let request = HttpRequest::new(Method::DELETE, &["v1", "tasks", &id.to_string()]);
        self.send_discarding(self.once(request.query("tree", false))).await
    }

    /// Retries a namespace's tasks in this state, or its dead letters, optionally of one queue.
    ///
    /// ```no_run
    /// # async fn run(client: quorate_client::Client) -> Result<(), quorate_client::ClientError> {
    /// println!("{} retried", client.retry_tasks("default", None, Some("mail")).await?.count);
    /// # Ok(()) }
    /// ```
    pub async fn retry_tasks(
        &self,
        namespace: &str,
        state: Option<TaskState>,
        queue: Option<&str>,
    ) -> Result<TaskCounts, ClientError> {
        self.retry_matching(&plain_query(namespace, state, queue)).await
    }

    /// Deletes a namespace's tasks in this state, or all finished ones, optionally of one queue,
    /// with their descendants. A tree with an unfinished task stays without an error, so check
    /// [`TasksRemoved::unfinished`] and `skipped`.
    pub async fn remove_tasks(
        &self,
        namespace: &str,
        state: Option<TaskState>,
        queue: Option<&str>,
    ) -> Result<TasksRemoved, ClientError> {
        self.remove_matching(&plain_query(namespace, state, queue)).await
    }

    /// Like [`Self::retry_tasks`], for the tasks that match a query. Its page and order are ignored.
    pub async fn retry_matching(&self, query: &TaskQuery) -> Result<TaskCounts, ClientError> {
        self.send(self.bulk_change("tasks:retry", query)).await
    }

    /// Like [`Self::remove_tasks`], for the tasks that match a query. Its page and order are ignored.
    pub async fn remove_matching(&self, query: &TaskQuery) -> Result<TasksRemoved, ClientError> {
        self.send(self.bulk_change("tasks:remove", query)).await
    }

    /// Like [`Self::remove_task`], and counts the removed tasks.
    pub async fn remove_tree(&self, id: TaskId) -> Result<TasksRemoved, ClientError> {
        let request = HttpRequest::new(Method::DELETE, &["v1", "tasks", &id.to_string(), "tree"]);
        self.send(self.once(request.timeout(self.0.timeout.max(BULK_TIMEOUT)))).await
    }

    /// Like [`Self::remove_matching`], and also reports the unfinished tasks that match the query.
    pub async fn remove_matching_trees(
        &self,
        query: &TaskQuery,
    ) -> Result<TasksRemoved, ClientError> {
        self.send(self.bulk_change("tasks:remove", query).query_if("tree", Some(true))).await
    }

    fn bulk_change(&self, route: &str, query: &TaskQuery) -> HttpRequest {
        let TaskQuery { filter, labels, capabilities, .. } = query;
        let request = HttpRequest::post(&["v1", route]).query("namespace", &filter.namespace);
        // A retry without a filter selects the dead letters, and takes no `all`.
        let is_all = route != "tasks:retry"
            && filter.state.is_none()
            && filter.queue.is_none()
            && labels.is_empty()
            && capabilities.is_empty();
        let request = with_conditions(request, query).query_if("all", is_all.then_some(true));
        self.once(request.timeout(self.0.timeout.max(BULK_TIMEOUT)))
    }
}

fn plain_query(namespace: &str, state: Option<TaskState>, queue: Option<&str>) -> TaskQuery {
    let (namespace, queue) = (namespace.to_owned(), queue.map(str::to_owned));
    TaskFilter { namespace, state, queue, ..TaskFilter::default() }.into()
}

/// A task whose submitter has chosen `retry.attempts_max` only if it is not the default.
struct SpecBody<'a>(&'a TaskSpec);

impl Serialize for SpecBody<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        // The node sees no choice in a whole default policy, so the usual task needs no editing.
        if self.0.retry == Retry::default() && self.0.session.is_none() {
            return self.0.serialize(serializer);
        }
        task_body(self.0, false).serialize(serializer)
    }
}

#[derive(Serialize)]
struct BatchBody<'a> {
    tasks: Vec<SpecBody<'a>>,
}

/// A task as the JSON of a request.
pub(crate) fn task_body(spec: &TaskSpec, counts_lost: bool) -> serde_json::Value {
    let (mut body, defaults) = (json!(spec), json!(Retry::default()));
    for (field, time) in [("not_before", spec.not_before), ("deadline", spec.deadline)] {
        if let Some(text) = time.and_then(ambiguous_as_text) {
            body[field] = text.into();
        }
    }
    if let Some(session) = &spec.session {
        // A request would store the label that shows the session.
        body["labels"] = json!(spec.all_labels());
        body["session_settings"] = json!(session.settings);
    }
    // The node counts lost attempts if the request names the limit.
    if let Some(retry) = body["retry"].as_object_mut() {
        let is_named = |name: &str| counts_lost && name == "attempts_max";
        retry.retain(|name, value| *value != defaults[name] || is_named(name));
    }
    body
}

pub(crate) fn delayed_task_body(
    spec: &TaskSpec,
    counts_lost: bool,
    delay: Duration,
) -> serde_json::Value {
    let mut body = task_body(spec, counts_lost);
    if !delay.is_zero() {
        body["delay_ms"] = millis(delay).into();
    }
    body
}

/// Rounds up, so that nothing happens early.
pub(crate) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros().div_ceil(1000)).unwrap_or(u64::MAX)
}

/// A time in RFC 3339, if it is so far ahead that a node would read it as nanoseconds.
fn ambiguous_as_text(time: Time) -> Option<String> {
    let timestamp = jiff::Timestamp::from_microsecond(i64::try_from(time.0).ok()?).ok()?;
    parse::epoch(time.0).is_ok_and(|read| read < time).then(|| timestamp.to_string())
}

fn needs_retry(outcome: &Option<Result<Submitted, Box<Problem>>>) -> bool {
    match outcome {
        None => true,
        Some(Ok(_)) => false,
        Some(Err(problem)) => matches!(
            problem.kind,
            ProblemKind::Busy | ProblemKind::Unavailable | ProblemKind::Timeout
        ),
    }
}

fn missing_result() -> Box<Problem> {
    let detail = "the node's response has no result for this task";
    Box::new(Problem::new(ProblemKind::Internal, detail, "report this as a bug"))
}
