//! Minimal workers, which take tasks over HTTP.

use std::sync::Arc;
use std::time::Instant;

use anyhow::Context as _;
use parking_lot::Mutex;
use quorate_cli::load::{Outcome, POLL_WAIT, Worker, sent_at};
use quorate_types::http::{Receipt, Registered};
use quorate_types::{TaskId, Token};
use serde::Deserialize;

use super::{Acknowledged, BODY_BYTES, Http};

/// Polls for tasks, and completes them with a second request.
pub(crate) struct TaskWorker {
    pub(super) http: Http,
    pub(super) agent: Registered,
    pub(super) leases: Vec<Lease>,
    pub(super) tasks: Arc<Mutex<Acknowledged>>,
}

#[derive(Deserialize)]
struct Polled {
    leases: Vec<Grant>,
    #[serde(default)]
    results: Vec<Receipt>,
}

#[derive(Deserialize)]
struct Grant {
    lease: Lease,
    spec: Spec,
}

#[derive(Deserialize, serde::Serialize)]
pub(super) struct Lease {
    task: TaskId,
    token: Token,
}

#[derive(Deserialize)]
struct Spec {
    input: Input,
}

#[derive(Deserialize)]
struct Input {
    text: String,
}

impl Worker for TaskWorker {
    async fn take(&mut self, max: usize) -> anyhow::Result<Vec<Instant>> {
        let path = format!("/v1/agents/{}/leases", self.agent.id);
        let (incarnation, wait) = (self.agent.incarnation.0, POLL_WAIT.as_millis());
        let poll =
            format!(r#"{{"incarnation":{incarnation},"max":{max},"wait_ms":{wait},"holding":[]}}"#);
        let body = self.http.post(&path, "", &poll).await?.success()?;
        self.hold(serde_json::from_slice::<Polled>(&body)?.leases)
    }

    async fn complete(&mut self) -> anyhow::Result<Outcome> {
        if let [Lease { task, token }] = self.leases[..] {
            let (path, json) =
                (format!("/v1/tasks/{task}/complete"), format!(r#"{{"token":{token}}}"#));
            self.http.post(&path, "", &json).await?.success()?;
            self.tasks.lock().completed.push(task);
            return Ok(Outcome::all(1));
        }
        Ok(self.exchange(0).await?.0)
    }
}

impl TaskWorker {
    /// Returns the times at which the tasks were submitted.
    fn hold(&mut self, grants: Vec<Grant>) -> anyhow::Result<Vec<Instant>> {
        self.leases.clear();
        let mut submitted = Vec::new();
        for Grant { lease, spec } in grants {
            assert_eq!(spec.input.text.len(), BODY_BYTES, "the input of {} changed", lease.task);
            submitted.push(sent_at(spec.input.text.as_bytes())?);
            self.leases.push(lease);
        }
        Ok(submitted)
    }

    /// Completes the held tasks, and takes up to `max` that are ready.
    async fn exchange(&mut self, max: usize) -> anyhow::Result<(Outcome, Vec<Grant>)> {
        let path = format!("/v1/agents/{}/exchange", self.agent.id);
        let incarnation = self.agent.incarnation.0;
        let results = serde_json::to_string(&self.leases)?;
        let json = format!(r#"{{"incarnation":{incarnation},"max":{max},"results":{results}}}"#);
        let body = self.http.post(&path, "", &json).await?.success()?;
        let polled: Polled = serde_json::from_slice(&body)?;

        let mut outcome = Outcome::default();
        let mut acknowledged = self.tasks.lock();
        for (lease, receipt) in self.leases.iter().zip(polled.results) {
            let accepted = receipt.accepted.then(|| acknowledged.completed.push(lease.task));
            outcome.add(accepted.with_context(|| format!("{:?}", receipt.problem)));
        }
        Ok((outcome, polled.leases))
    }
}

/// Takes its next tasks with the request that completes the last, and polls only if there were none.
pub(super) struct Exchanging {
    worker: TaskWorker,
    next: Vec<Grant>,
}

impl Exchanging {
    pub(super) const fn new(worker: TaskWorker) -> Self {
        Self { worker, next: Vec::new() }
    }
}

impl Worker for Exchanging {
    async fn take(&mut self, max: usize) -> anyhow::Result<Vec<Instant>> {
        if self.next.is_empty() {
            return self.worker.take(max).await;
        }
        self.worker.hold(std::mem::take(&mut self.next))
    }

    async fn complete(&mut self) -> anyhow::Result<Outcome> {
        let (outcome, next) = self.worker.exchange(self.worker.leases.len()).await?;
        self.next = next;
        Ok(outcome)
    }
}
