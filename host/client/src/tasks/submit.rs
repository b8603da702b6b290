//! Sends a submission, together with any that are concurrent.

use bytes::Bytes;
use quorate_types::TraceId;
use quorate_types::http::{SubmitOutcome, SubmittedMany};
use quorate_types::view::Submitted;
use serde::Serialize;

use crate::client::Client;
use crate::error::ClientError;
use crate::http::merge::Merged;
use crate::http::retry::{HttpRequest, RetryMode};

fn request(body: Bytes) -> HttpRequest {
    HttpRequest::post(&["v1", "tasks"]).prefer_leader().body("application/json", body)
}

impl Client {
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
