//! Sends a submission, together with any that are concurrent, or with the wait for its end.

use bytes::Bytes;
use quorate_types::http::{SubmitOutcome, SubmittedMany};
use quorate_types::view::{Submitted, TaskView};
use quorate_types::{TaskId, TaskSpec, TraceId};
use serde::{Deserialize, Serialize};

use super::SpecBody;
use crate::client::Client;
use crate::error::ClientError;
use crate::http::merge::Merged;
use crate::http::retry::{HttpRequest, RetryMode};

/// The longest wait in a submission's own request, after which the client learns the task's id.
const FIRST_WAIT_MS: u128 = 1_000;

#[derive(Deserialize)]
struct Accepted {
    id: TaskId,
    task: Option<TaskView>,
}

fn request(body: Bytes) -> HttpRequest {
    HttpRequest::post(&["v1", "tasks"]).prefer_leader().body("application/json", body)
}

impl Client {
    /// Like [`Self::submit`] and then [`Self::wait`], in one request if the task is short. To find the
    /// task again after an error, give the spec an idempotency key.
    pub async fn submit_and_wait(&self, spec: TaskSpec) -> Result<TaskView, ClientError> {
        let spec = self.with_ids(spec);
        match self.submit_waiting(&spec).await? {
            Some(Accepted { task: Some(task), .. }) => Ok(task),
            Some(Accepted { id, .. }) => self.wait(id).await,
            None => self.wait(self.submit(spec).await?.id).await,
        }
    }

    /// Returns `None` if the task should be submitted without a wait.
    async fn submit_waiting(&self, spec: &TaskSpec) -> Result<Option<Accepted>, ClientError> {
        // Many concurrent submissions take fewer requests if they are merged.
        let Ok(_permit) = self.0.waits.unshared.try_acquire() else { return Ok(None) };

        let wait_ms = FIRST_WAIT_MS.min(self.0.timeout.as_millis() / 8);
        let request = HttpRequest::post(&["v1", "tasks"]).prefer_leader().query("wait_ms", wait_ms);
        self.send(request.trace(spec.trace).json(&SpecBody(spec))?).await.map(Some)
    }

    /// The task must have its own idempotency key and trace id.
    pub(super) async fn submit_merged(
        &self,
        trace: TraceId,
        task: &(impl Serialize + Sync),
    ) -> Result<Submitted, ClientError> {
        let task = serde_json::to_vec(task).map_err(|error| ClientError::Setup(error.into()))?;
        let task = Bytes::from(task);
        let alone = |left| self.send(request(task.clone()).trace(trace).timeout(left));
        // A request has only one parent span.
        if crate::http::trace::current().is_some() {
            return alone(self.0.timeout).await;
        }
        let together = |tasks: Vec<u8>, left| async move {
            let body = [br#"{"tasks":"#, &tasks[..], b"}"].concat();
            let batch = request(body.into()).retry(RetryMode::IfNotAccepted).timeout(left);
            let SubmittedMany { tasks } = self.send(batch).await?;
            let merged = tasks.into_iter().map(|outcome| match outcome {
                SubmitOutcome::Submitted(submitted) => Merged::Done(Ok(submitted)),
                SubmitOutcome::Problem(problem) => Merged::of_problem(problem),
            });
            Ok(merged.collect())
        };
        self.0.submissions.write(&task, self.0.timeout, alone, together).await
    }
}
