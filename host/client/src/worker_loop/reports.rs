//! Sends the results and the journal writes of a worker's tasks. Concurrent ones share an exchange.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate_types::Payload;
use quorate_types::http::{JournalOutcome, Receipt, ResultEffects, TaskReport};
use quorate_types::problem::ProblemKind;
use quorate_types::view::LeaseView;
use quorate_types::worker::EXCHANGE_ITEMS_MAX;
use quorate_types::workflow::JournalWritten;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::client::Client;
use crate::error::ClientError;
use crate::http::merge::{Merged, Merger};
use crate::http::retry::{HttpRequest, RetryMode};

/// The time for which writes go alone after a node has refused them in an exchange.
const WITHOUT_WRITES: Duration = Duration::from_secs(60);

/// A queued report.
#[derive(Serialize, Deserialize)]
enum Item {
    /// A result and its effects, which an exchange has in separate lists.
    Result(Value, Option<Value>),
    Write(Value),
}

/// The answer to a write, or `None` for a result.
type Answer = Option<JournalWritten>;

/// An older node rejects the lists that it does not know, even if they are empty.
#[derive(Default, Serialize)]
struct Batch {
    incarnation: u64,
    max: u32,
    results: Vec<Value>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    effects: Vec<Value>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    writes: Vec<Value>,
}

#[derive(Deserialize)]
struct Outcomes {
    results: Vec<Receipt>,
    #[serde(default)]
    writes: Vec<JournalOutcome>,
}

pub(super) struct Reports {
    client: Client,
    merger: Merger<Answer>,
    writes_refused_at: Mutex<Option<Instant>>,
}

impl Reports {
    pub(super) fn new(client: Client) -> Self {
        Self {
            client,
            merger: Merger::new(EXCHANGE_ITEMS_MAX),
            writes_refused_at: Mutex::default(),
        }
    }

    /// Like [`Client::complete`], and commits any state and events with the result.
    pub(super) async fn complete(
        &self,
        lease: &LeaseView,
        result: &Payload,
        effects: Option<&ResultEffects>,
    ) -> Result<(), ClientError> {
        let alone = |left| async move {
            let mut body = json!({ "token": lease.token, "result": result });
            if let Some(effects) = effects {
                body["state"] = json!(effects.state);
                body["events"] = json!(effects.events);
                // An older node refuses the field.
                if !effects.append.is_empty() {
                    body["append"] = json!(effects.append);
                }
            }
            self.client.send_discarding(own_request(lease, "complete", &body, left)?).await?;
            Ok(None)
        };

        let report = json!(TaskReport::new(lease, Ok(result.clone())));
        let item = Item::Result(report, effects.map(|effects| json!(effects)));
        self.merge(lease, item, alone).await.map(drop)
    }

    /// Writes to the journal of the lease's task. Gives up once the cluster has been busy for `busy_max`.
    pub(super) async fn write(
        &self,
        lease: &LeaseView,
        body: &Value,
        busy_max: Duration,
    ) -> Result<JournalWritten, ClientError> {
        let send = |left| async move {
            let request = own_request(lease, "journal", body, left)?;
            self.client.send::<JournalWritten>(request.busy_max(busy_max)).await
        };
        let is_refused = self.writes_refused_at().is_some_and(|at| at.elapsed() < WITHOUT_WRITES);
        if is_refused {
            return send(self.client.0.timeout).await;
        }

        let mut write = body.clone();
        write["task"] = json!(lease.task);
        let alone = |left| async move { send(left).await.map(Some) };
        let written = self.merge(lease, Item::Write(write), alone).await?;
        Ok(written.unwrap_or_else(|| unreachable!("each item gets an answer of its own kind")))
    }

    async fn merge<F>(
        &self,
        lease: &LeaseView,
        item: Item,
        alone: impl FnOnce(Duration) -> F,
    ) -> Result<Answer, ClientError>
    where
        F: Future<Output = Result<Answer, ClientError>>,
    {
        let item = serde_json::to_vec(&item).map_err(unfit)?;
        let together = |items, left| self.exchange(lease, items, left);
        self.merger.write(&item, self.client.0.timeout, alone, together).await
    }

    async fn exchange(
        &self,
        lease: &LeaseView,
        items: Vec<u8>,
        left: Duration,
    ) -> Result<Vec<Merged<Answer>>, ClientError> {
        let items: Vec<Item> = serde_json::from_slice(&items).map_err(unfit)?;
        let are_writes: Vec<_> = items.iter().map(|item| matches!(item, Item::Write(_))).collect();
        let mut batch = Batch { incarnation: lease.incarnation.0, ..Batch::default() };
        for item in items {
            match item {
                Item::Result(report, effects) => {
                    batch.results.push(report);
                    batch.effects.extend(effects);
                }
                Item::Write(write) => batch.writes.push(write),
            }
        }

        let request = HttpRequest::post(&["v1", "agents", &lease.agent.to_string(), "exchange"]);
        let request = request.prefer_leader().timeout(left).retry(RetryMode::IfNotAccepted);
        let sent = self.client.send::<Outcomes>(request.json(&batch)?).await;
        let outcomes = sent.inspect_err(|error| {
            if !batch.writes.is_empty() && error.kind() == Some(ProblemKind::Invalid) {
                *self.writes_refused_at() = Some(Instant::now());
            }
        })?;

        let mut results = outcomes.results.into_iter().map(of_receipt);
        let mut writes = outcomes.writes.into_iter().map(of_write);
        let next = |is_write| if is_write { writes.next() } else { results.next() };
        Ok(are_writes.into_iter().map(next).map(|it| it.unwrap_or(Merged::Unknown)).collect())
    }

    fn writes_refused_at(&self) -> MutexGuard<'_, Option<Instant>> {
        self.writes_refused_at.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn unfit(error: serde_json::Error) -> ClientError {
    ClientError::Setup(error.into())
}

fn own_request(
    lease: &LeaseView,
    action: &str,
    body: &Value,
    left: Duration,
) -> Result<HttpRequest, ClientError> {
    let request = HttpRequest::post(&["v1", "tasks", &lease.task.to_string(), action]);
    request.prefer_leader().timeout(left).json(body)
}

fn of_receipt(receipt: Receipt) -> Merged<Answer> {
    match receipt.problem {
        None if receipt.accepted => Merged::Done(Ok(None)),
        None => Merged::Unknown,
        Some(problem) => Merged::of_problem(*problem),
    }
}

fn of_write(outcome: JournalOutcome) -> Merged<Answer> {
    match outcome {
        JournalOutcome::Written(written) => Merged::Done(Ok(Some(written))),
        JournalOutcome::Problem(problem) => Merged::of_problem(problem),
    }
}
