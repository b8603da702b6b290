//! Client methods for external workers that take calls, or report and take work in one request.

use std::time::Duration;

use quorate_types::attestation::AttemptResult;
use quorate_types::http::{
    CallAnswer, Exchange, Exchanged, Registered, Registration, ReportMetrics,
};
use quorate_types::routing::{AgentProfile, Metrics};
use quorate_types::worker::WorkerCallId;
use quorate_types::{AgentId, Incarnation};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::client::Client;
use crate::error::ClientError;
use crate::http::retry::HttpRequest;

#[derive(Serialize)]
struct RegistrationBody<'a> {
    #[serde(flatten)]
    worker: &'a Registration,
    #[serde(flatten)]
    profile: &'a AgentProfile,
}

impl Client {
    /// Like [`Self::register`], with the options to take calls, name queues and join swarms.
    pub async fn register_worker(&self, worker: &Registration) -> Result<Registered, ClientError> {
        self.send(self.once(HttpRequest::post(&["v1", "agents"]).json(worker)?)).await
    }

    /// Like [`Self::register_worker`], with labels and a weight.
    pub async fn register_worker_with(
        &self,
        worker: &Registration,
        profile: &AgentProfile,
    ) -> Result<Registered, ClientError> {
        let body = RegistrationBody { worker, profile };
        self.send(self.once(HttpRequest::post(&["v1", "agents"]).json(&body)?)).await
    }

    /// Replaces all of a worker's metrics. They are stale after 10 s, so report about every second.
    pub async fn report_metrics(
        &self,
        agent: AgentId,
        incarnation: Incarnation,
        metrics: Metrics,
    ) -> Result<(), ClientError> {
        let request = HttpRequest::post(&["v1", "agents", &agent.to_string(), "metrics"]);
        self.send_discarding(request.json(&ReportMetrics::new(incarnation, metrics))?).await
    }

    /// Reports results and replies, then waits for the next leases or calls. The response has a
    /// receipt for each report. After an error, the same exchange is safe to repeat.
    ///
    /// ```no_run
    /// # async fn run(client: quorate_client::Client) -> Result<(), quorate_client::ClientError> {
    /// use quorate_types::http::{CallReport, Exchange, Registration, TaskReport};
    /// let worker = Registration { calls: true, ..Registration::new("echo-1", ["echo"], 16) };
    /// let agent = client.register_worker(&worker).await?;
    /// let mut next = Exchange::new(agent.incarnation, 16, 30_000);
    /// loop {
    ///     let work = client.exchange(agent.id, &next).await?;
    ///     let tasks = work.leases.into_iter();
    ///     next.results = tasks.map(|one| TaskReport::new(&one.lease, Ok(one.spec.input))).collect();
    ///     let calls = work.calls.into_iter();
    ///     next.replies = calls.map(|call| CallReport::new(call.id, Ok(call.input))).collect();
    /// }
    /// # }
    /// ```
    pub async fn exchange(
        &self,
        agent: AgentId,
        exchange: &Exchange,
    ) -> Result<Exchanged, ClientError> {
        self.exchange_as(agent, exchange).await
    }

    /// Like [`Self::exchange`], for another reader of the response.
    pub(crate) async fn exchange_as<T: DeserializeOwned>(
        &self,
        agent: AgentId,
        exchange: &Exchange,
    ) -> Result<T, ClientError> {
        self.send(self.exchange_request(agent, exchange)?).await
    }

    pub(super) fn exchange_request(
        &self,
        agent: AgentId,
        exchange: &Exchange,
    ) -> Result<HttpRequest, ClientError> {
        let wait = wait_of(exchange);
        let request = HttpRequest::post(&["v1", "agents", &agent.to_string(), "exchange"])
            .timeout(wait + self.0.timeout)
            .attempt_timeout_min(wait + Duration::from_secs(1));
        request.json(exchange)
    }

    /// Replies to a call. Fails with a conflict if the call has ended, which includes the case that
    /// an earlier attempt of this request was accepted and its response was lost.
    pub async fn reply(
        &self,
        call: WorkerCallId,
        outcome: AttemptResult,
    ) -> Result<(), ClientError> {
        let request = HttpRequest::post(&["v1", "calls", &call.to_string(), "reply"]);
        self.send_discarding(request.json(&CallAnswer::from(outcome))?).await
    }
}

pub(crate) const fn wait_of(exchange: &Exchange) -> Duration {
    Duration::from_millis(if exchange.max == 0 { 0 } else { exchange.wait_ms })
}
