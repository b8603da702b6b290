//! Client methods to submit, read and cancel tasks.

use std::time::Instant;

use quorate_types::http::{
    ProgressResponse, SubmitMany, SubmitOutcome, SubmittedMany, TaskResponse, WhyResponse,
};
use quorate_types::problem::{Problem, ProblemKind};
use quorate_types::progress::Progress;
use quorate_types::service::{Consistency, TaskFilter};
use quorate_types::view::{Submitted, TaskPage};
use quorate_types::{TaskId, TaskSpec, TraceId};

use crate::client::Client;
use crate::error::ClientError;
use crate::retry::HttpRequest;

pub(crate) const fn consistency_name(consistency: Consistency) -> &'static str {
    match consistency {
        Consistency::Linearizable => "linearizable",
        Consistency::Stale => "stale",
    }
}

impl Client {
    /// Submits a task and returns when a quorum has persisted it. A spec without an idempotency key
    /// gets one, so retries never submit the task twice.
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
        self.send(HttpRequest::post(&["v1", "tasks"]).trace(spec.trace).json(&spec)?).await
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
            let tasks = pending.iter().map(|index| specs[*index].clone()).collect();
            let remaining = self.0.timeout.saturating_sub(started.elapsed());
            let request = HttpRequest::post(&["v1", "tasks"])
                .timeout(remaining)
                .json(&SubmitMany { tasks })?;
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
            let pause = std::time::Duration::from_millis(pause_ms);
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
            spec.trace = self.new_trace_id();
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
        let mut request = HttpRequest::get(&["v1", "tasks"])
            .query("namespace", &filter.namespace)
            .query("limit", filter.limit)
            .query("consistency", consistency_name(consistency));
        if let Some(state) = filter.state {
            request = request.query("state", state);
        }
        if let Some(queue) = &filter.queue {
            request = request.query("queue", queue);
        }
        if let Some(cursor) = &filter.cursor {
            request = request.query("cursor", cursor);
        }
        self.send(request).await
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

    /// Reads the progress that a task's agent last reported, if any.
    pub async fn progress(&self, id: TaskId) -> Result<Option<Progress>, ClientError> {
        let request = HttpRequest::get(&["v1", "tasks", &id.to_string(), "progress"]);
        Ok(self.send::<ProgressResponse>(request).await?.progress)
    }

    /// Cancels a task.
    pub async fn cancel(&self, id: TaskId) -> Result<(), ClientError> {
        self.send_discarding(HttpRequest::post(&["v1", "tasks", &id.to_string(), "cancel"])).await
    }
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
