//! Sends the results of a worker's tasks, together where they are concurrent.

use quorate_types::Payload;
use quorate_types::http::{Complete, Exchanged, TaskReport};
use quorate_types::view::LeaseView;
use quorate_types::worker::EXCHANGE_ITEMS_MAX;

use crate::client::Client;
use crate::error::ClientError;
use crate::http::merge::{Merged, Merger};
use crate::http::retry::{HttpRequest, RetryMode};

pub(super) struct Results(Merger<()>);

impl Results {
    pub(super) fn new() -> Self {
        Self(Merger::new(EXCHANGE_ITEMS_MAX))
    }

    /// Like [`Client::complete`].
    pub(super) async fn complete(
        &self,
        client: &Client,
        lease: &LeaseView,
        result: &Payload,
    ) -> Result<(), ClientError> {
        let report = serde_json::to_vec(&TaskReport::new(lease, Ok(result.clone())));
        let report = report.map_err(|error| ClientError::Setup(error.into()))?;
        let alone = |left| async move {
            let request = HttpRequest::post(&["v1", "tasks", &lease.task.to_string(), "complete"]);
            let body = Complete { token: lease.token, result: result.clone() };
            client.send_discarding(request.prefer_leader().timeout(left).json(&body)?).await
        };
        let together = |results: Vec<u8>, left| async move {
            let head = format!(r#"{{"incarnation":{},"max":0,"results":"#, lease.incarnation.0);
            let body = [head.as_bytes(), &results, b"}"].concat();
            let request =
                HttpRequest::post(&["v1", "agents", &lease.agent.to_string(), "exchange"]);
            let request =
                request.prefer_leader().timeout(left).body("application/json", body.into());
            let Exchanged { results, .. } =
                client.send(request.retry(RetryMode::IfNotAccepted)).await?;
            let merged = results.into_iter().map(|receipt| match receipt.problem {
                None if receipt.accepted => Merged::Done(Ok(())),
                None => Merged::Unknown,
                Some(problem) => Merged::of_problem(*problem),
            });
            Ok(merged.collect())
        };
        self.0.write(&report, client.0.timeout, alone, together).await
    }
}
