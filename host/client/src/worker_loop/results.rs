//! Sends the results of a worker's tasks, together where they are concurrent.

use std::time::Duration;

use quorate_types::Payload;
use quorate_types::http::{Complete, Exchanged, ResultEffects, TaskReport};
use quorate_types::view::LeaseView;
use quorate_types::worker::EXCHANGE_ITEMS_MAX;
use serde::Serialize;
use serde_json::{Value, json};

use crate::client::Client;
use crate::error::ClientError;
use crate::http::merge::{Merged, Merger};
use crate::http::retry::{HttpRequest, RetryMode};

pub(super) struct Results {
    plain: Merger<()>,
    /// Each item is a report and its effects, which an exchange has in separate lists.
    with_effects: Merger<()>,
}

impl Results {
    pub(super) fn new() -> Self {
        Self {
            plain: Merger::new(EXCHANGE_ITEMS_MAX),
            with_effects: Merger::new(EXCHANGE_ITEMS_MAX),
        }
    }

    /// Like [`Client::complete`].
    pub(super) async fn complete(
        &self,
        client: &Client,
        lease: &LeaseView,
        result: &Payload,
    ) -> Result<(), ClientError> {
        let report = TaskReport::new(lease, Ok(result.clone()));
        let item = serde_json::to_vec(&report).map_err(unfit)?;

        let alone = |left| {
            let body = Complete { token: lease.token, result: result.clone() };
            send_alone(client, lease, body, left)
        };
        let together = |results: Vec<u8>, left| {
            let head = format!(r#"{{"incarnation":{},"max":0,"results":"#, lease.incarnation.0);
            exchange(client, lease, [head.as_bytes(), &results, b"}"].concat(), left)
        };
        self.plain.write(&item, client.0.timeout, alone, together).await
    }

    /// Like [`Self::complete`], and commits state and events with the result.
    pub(super) async fn complete_with(
        &self,
        client: &Client,
        lease: &LeaseView,
        result: &Payload,
        effects: &ResultEffects,
    ) -> Result<(), ClientError> {
        let report = TaskReport::new(lease, Ok(result.clone()));
        let item = serde_json::to_vec(&(report, effects)).map_err(unfit)?;

        let alone = |left| {
            let ResultEffects { token, state, events, .. } = effects;
            let body =
                json!({ "token": token, "result": result, "state": state, "events": events });
            send_alone(client, lease, body, left)
        };
        let together = |items: Vec<u8>, left| async move {
            let items: Vec<(Value, Value)> = serde_json::from_slice(&items).map_err(unfit)?;
            let (results, effects): (Vec<_>, Vec<_>) = items.into_iter().unzip();
            let mut body = json!({ "incarnation": lease.incarnation.0, "max": 0 });
            body["results"] = results.into();
            body["effects"] = effects.into();
            exchange(client, lease, body.to_string().into_bytes(), left).await
        };
        self.with_effects.write(&item, client.0.timeout, alone, together).await
    }
}

fn unfit(error: serde_json::Error) -> ClientError {
    ClientError::Setup(error.into())
}

async fn send_alone(
    client: &Client,
    lease: &LeaseView,
    body: impl Serialize,
    left: Duration,
) -> Result<(), ClientError> {
    let request = HttpRequest::post(&["v1", "tasks", &lease.task.to_string(), "complete"]);
    client.send_discarding(request.prefer_leader().timeout(left).json(&body)?).await
}

async fn exchange(
    client: &Client,
    lease: &LeaseView,
    body: Vec<u8>,
    left: Duration,
) -> Result<Vec<Merged<()>>, ClientError> {
    let request = HttpRequest::post(&["v1", "agents", &lease.agent.to_string(), "exchange"]);
    let request = request.prefer_leader().timeout(left).body("application/json", body.into());
    let Exchanged { results, .. } = client.send(request.retry(RetryMode::IfNotAccepted)).await?;

    let merged = results.into_iter().map(|receipt| match receipt.problem {
        None if receipt.accepted => Merged::Done(Ok(())),
        None => Merged::Unknown,
        Some(problem) => Merged::of_problem(*problem),
    });
    Ok(merged.collect())
}
