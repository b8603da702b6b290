//! A minimal worker, which polls for tasks over HTTP and completes them with a second request.

use std::sync::Arc;
use std::time::Instant;

use anyhow::Context as _;
use parking_lot::Mutex;
use quorate_cli::load::{Outcome, POLL_WAIT, Worker, sent_at};
use quorate_types::http::{Exchanged, Registered};
use quorate_types::{TaskId, Token};
use serde::Deserialize;

use super::{Acknowledged, BODY_BYTES, Http};

pub(crate) struct TaskWorker {
    pub(super) http: Http,
    pub(super) agent: Registered,
    pub(super) leases: Vec<Lease>,
    pub(super) tasks: Arc<Mutex<Acknowledged>>,
}

#[derive(Deserialize)]
struct Polled {
    leases: Vec<Grant>,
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
        self.leases.clear();
        let mut submitted = Vec::new();
        for Grant { lease, spec } in serde_json::from_slice::<Polled>(&body)?.leases {
            assert_eq!(spec.input.text.len(), BODY_BYTES, "the input of {} changed", lease.task);
            submitted.push(sent_at(spec.input.text.as_bytes())?);
            self.leases.push(lease);
        }
        Ok(submitted)
    }

    async fn complete(&mut self) -> anyhow::Result<Outcome> {
        if let [Lease { task, token }] = self.leases[..] {
            let (path, json) =
                (format!("/v1/tasks/{task}/complete"), format!(r#"{{"token":{token}}}"#));
            self.http.post(&path, "", &json).await?.success()?;
            self.tasks.lock().completed.push(task);
            return Ok(Outcome::all(1));
        }
        let path = format!("/v1/agents/{}/exchange", self.agent.id);
        let (incarnation, results) =
            (self.agent.incarnation.0, serde_json::to_string(&self.leases)?);
        let json = format!(r#"{{"incarnation":{incarnation},"max":0,"results":{results}}}"#);
        let body = self.http.post(&path, "", &json).await?.success()?;
        let (mut outcome, mut acknowledged) = (Outcome::default(), self.tasks.lock());
        let receipts = serde_json::from_slice::<Exchanged>(&body)?.results;
        for (lease, receipt) in self.leases.iter().zip(receipts) {
            let accepted = receipt.accepted.then(|| acknowledged.completed.push(lease.task));
            outcome.add(accepted.with_context(|| format!("{:?}", receipt.problem)));
        }
        Ok(outcome)
    }
}
