//! Client methods for external workers: register, send heartbeats, take tasks and report results.

mod attempts;
pub(crate) mod exchange;

use std::time::Duration;

use quorate_types::http::{
    Agents, Complete, Fail, Heartbeat, Leases, Register, Registered, Renew, Renewed, Take,
};
use quorate_types::query::Consistency;
use quorate_types::view::{AgentView, LeaseGrant};
use quorate_types::{AgentId, Incarnation, LoadSample, Payload, TaskId, Token};
use reqwest::Method;

use crate::client::Client;
use crate::error::ClientError;
use crate::http::retry::HttpRequest;

impl Client {
    /// Registers an agent, or a new incarnation of it. Use the latest response, because each
    /// registration fences the earlier ones.
    ///
    /// ```no_run
    /// # async fn run(client: quorate_client::Client) -> Result<(), quorate_client::ClientError> {
    /// use quorate_types::http::Register;
    /// let (namespace, capabilities) = ("default".to_owned(), vec!["echo".to_owned()]);
    /// let worker = Register { namespace, name: "echo-1".to_owned(), capabilities, slots: 1 };
    /// let agent = client.register(&worker).await?;
    /// let wait = std::time::Duration::from_secs(5);
    /// for task in client.take(agent.id, agent.incarnation, &[], 1, wait).await? {
    ///     client.complete(task.lease.task, task.lease.token, task.spec.input).await?;
    /// }
    /// # Ok(()) }
    /// ```
    pub async fn register(&self, agent: &Register) -> Result<Registered, ClientError> {
        self.send(self.once(HttpRequest::post(&["v1", "agents"]).json(agent)?)).await
    }

    /// Sends a heartbeat, which renews every lease that the agent holds.
    pub async fn heartbeat(
        &self,
        agent: AgentId,
        incarnation: Incarnation,
        load_sample: Option<LoadSample>,
    ) -> Result<(), ClientError> {
        let request = HttpRequest::post(&["v1", "agents", &agent.to_string(), "heartbeat"]);
        self.send_discarding(request.json(&Heartbeat { incarnation, reading: load_sample })?).await
    }

    /// Retires an agent.
    pub async fn deregister(
        &self,
        agent: AgentId,
        incarnation: Incarnation,
    ) -> Result<(), ClientError> {
        let request = HttpRequest::new(Method::DELETE, &["v1", "agents", &agent.to_string()]);
        self.send_discarding(self.once(request.query("incarnation", incarnation.0))).await
    }

    /// Lists the agents that have all these capabilities.
    pub async fn agents(
        &self,
        capabilities: &[String],
        consistency: Consistency,
    ) -> Result<Vec<AgentView>, ClientError> {
        let request = crate::agents::list_request(capabilities, consistency);
        Ok(self.send::<Agents>(request).await?.agents)
    }

    /// Takes up to `max` leases, waiting up to `wait` for the first. Returns none on timeout.
    ///
    /// `holding` lists every lease that the worker knows about. The node resends any other lease of
    /// the worker shortly after, which recovers from a lost response. Concurrent polls may
    /// therefore return one lease twice; deduplicate by token.
    pub async fn take(
        &self,
        agent: AgentId,
        incarnation: Incarnation,
        holding: &[Token],
        max: u32,
        wait: Duration,
    ) -> Result<Vec<LeaseGrant>, ClientError> {
        let wait_ms = u64::try_from(wait.as_millis()).unwrap_or(u64::MAX);
        let request = HttpRequest::post(&["v1", "agents", &agent.to_string(), "leases"])
            .timeout(wait + self.0.timeout)
            .attempt_timeout_min(wait + Duration::from_secs(1))
            .json(&Take { incarnation, max, wait_ms, holding: Some(holding.to_vec()) })?;
        Ok(self.send::<Leases>(request).await?.leases)
    }

    /// Renews one lease and returns its TTL from now.
    pub async fn renew(&self, task: TaskId, token: Token) -> Result<Duration, ClientError> {
        let request = HttpRequest::post(&["v1", "tasks", &task.to_string(), "renew"]);
        let renewed: Renewed = self.send(request.json(&Renew { token })?).await?;
        Ok(Duration::from_millis(renewed.term_ms))
    }

    /// Completes a task. `Ok` means that a quorum has persisted the completion.
    pub async fn complete(
        &self,
        task: TaskId,
        token: Token,
        result: Payload,
    ) -> Result<(), ClientError> {
        let request =
            HttpRequest::post(&["v1", "tasks", &task.to_string(), "complete"]).prefer_leader();
        self.send_discarding(request.json(&Complete { token, result })?).await
    }

    /// Reports a failed attempt. `retry` requests another attempt.
    pub async fn fail(
        &self,
        task: TaskId,
        token: Token,
        reason: &str,
        retry: bool,
    ) -> Result<(), ClientError> {
        let request =
            HttpRequest::post(&["v1", "tasks", &task.to_string(), "fail"]).prefer_leader();
        self.send_discarding(request.json(&Fail { token, reason: reason.to_owned(), retry })?).await
    }
}
