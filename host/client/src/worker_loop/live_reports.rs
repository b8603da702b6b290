//! Sends the renewals, events, output and progress of a worker's tasks, and the streamed replies
//! of its calls, in shared requests.
//!
//! A report that is alone takes its own route. So do all, if the node knows no batches.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use quorate_types::http::{CallOutput, PublishEvents, Renew, Renewed, ReportProgress, TaskOutput};
use quorate_types::problem::Problem;
use quorate_types::progress::Progress;
use quorate_types::task_event::EventsPublished;
use quorate_types::view::LeaseView;
use quorate_types::worker::{EXCHANGE_ITEMS_MAX, WorkerCallId};
use quorate_types::{Payload, TaskId};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::client::Client;
use crate::error::ClientError;
use crate::http::merge::{Merged, Merger};
use crate::http::retry::{HttpRequest, RetryMode};

/// The time between the requests of a stream. A reader does not notice this delay.
const STREAM_PERIOD: Duration = Duration::from_millis(50);
/// The silence after which a stream's next part goes at once, like its first.
const STREAM_IDLE: Duration = Duration::from_secs(1);
/// The time for which reports go alone after a node has not known the route of a batch.
const WITHOUT_BATCHES: Duration = Duration::from_secs(60);

#[derive(Deserialize)]
struct Outcomes {
    results: Vec<Outcome>,
}

#[derive(Deserialize)]
struct Outcome {
    accepted: Option<Value>,
    problem: Option<Problem>,
}

/// The subject and the kind of a report.
#[derive(Clone, Copy)]
enum Route {
    Task(TaskId, &'static str),
    Reply(WorkerCallId),
}

impl Route {
    fn request(self) -> HttpRequest {
        match self {
            Self::Task(task, kind) => HttpRequest::post(&["v1", "tasks", &task.to_string(), kind]),
            Self::Reply(call) => HttpRequest::post(&["v1", "calls", &call.to_string(), "output"]),
        }
    }

    fn item(self, body: &impl Serialize) -> Value {
        match self {
            Self::Task(task, kind) => json!({ "task": task, kind: body }),
            Self::Reply(call) => json!({ "call": call, "reply": body }),
        }
    }
}

pub(super) struct LiveReports {
    client: Client,
    /// A renewal must not wait for the upload of a large chunk.
    renewals: Merger<Value>,
    streams: Merger<Value>,
    refused_at: Mutex<Option<Instant>>,
    pub(super) ticks: Ticks,
}

/// Lets a worker's attempts send their reports at the same moments.
#[derive(Clone, Copy)]
pub(super) struct Ticks {
    epoch: Instant,
}

impl Ticks {
    /// Sleeps for at most `period`. All callers with that period wake together.
    pub(super) async fn next(self, period: Duration) {
        let into_period = self.epoch.elapsed().as_nanos() % period.as_nanos().max(1);
        sleep(period.saturating_sub(Duration::from_nanos_u128(into_period))).await;
    }

    /// Waits before a stream's next request, unless the stream has been silent since `sent_at`.
    /// Returns whether it did.
    pub(super) async fn pace(self, sent_at: Option<Instant>) -> bool {
        let is_streaming = sent_at.is_some_and(|at| at.elapsed() < STREAM_IDLE);
        if is_streaming {
            self.next(STREAM_PERIOD).await;
        }
        is_streaming
    }
}

impl LiveReports {
    pub(super) fn new(client: Client) -> Self {
        Self {
            client,
            renewals: Merger::new(EXCHANGE_ITEMS_MAX),
            streams: Merger::new(EXCHANGE_ITEMS_MAX),
            refused_at: Mutex::default(),
            ticks: Ticks { epoch: Instant::now() },
        }
    }

    pub(super) async fn renew(
        &self,
        lease: &LeaseView,
        limit: Duration,
    ) -> Result<(), ClientError> {
        let body = Renew { token: lease.token };
        let alone =
            |request| async { self.client.send::<Renewed>(request).await.map(|it| json!(it)) };
        self.send(&self.renewals, Route::Task(lease.task, "renew"), &body, limit, alone)
            .await
            .map(drop)
    }

    pub(super) async fn publish(
        &self,
        task: TaskId,
        body: &PublishEvents,
    ) -> Result<EventsPublished, ClientError> {
        let alone = |request| async {
            self.client.send::<EventsPublished>(request).await.map(|it| json!(it))
        };
        let limit = self.client.0.timeout;
        parsed(self.send(&self.streams, Route::Task(task, "events"), body, limit, alone).await?)
    }

    pub(super) async fn output(
        &self,
        lease: &LeaseView,
        offset: u64,
        chunk: Bytes,
    ) -> Result<(), ClientError> {
        let body = TaskOutput { token: lease.token, offset, chunk: Payload::Inline(chunk) };
        self.tell(Route::Task(lease.task, "output"), &body).await
    }

    pub(super) async fn reply(
        &self,
        call: WorkerCallId,
        offset: u64,
        chunk: Bytes,
    ) -> Result<(), ClientError> {
        self.tell(Route::Reply(call), &CallOutput { offset, chunk: Payload::Inline(chunk) }).await
    }

    pub(super) async fn progress(
        &self,
        lease: &LeaseView,
        Progress { done_ppm, note }: Progress,
    ) -> Result<(), ClientError> {
        let body = ReportProgress { token: lease.token, done_ppm, note };
        self.tell(Route::Task(lease.task, "progress"), &body).await
    }

    /// Sends a report whose own route has an empty answer.
    async fn tell(&self, route: Route, body: &impl Serialize) -> Result<(), ClientError> {
        let alone =
            |request| async { self.client.send_discarding(request).await.map(|()| Value::Null) };
        self.send(&self.streams, route, body, self.client.0.timeout, alone).await.map(drop)
    }

    async fn send<F>(
        &self,
        merger: &Merger<Value>,
        route: Route,
        body: &impl Serialize,
        limit: Duration,
        alone: impl FnOnce(HttpRequest) -> F,
    ) -> Result<Value, ClientError>
    where
        F: Future<Output = Result<Value, ClientError>>,
    {
        let request = route.request().json(body)?;
        let alone = |left| alone(request.timeout(left));
        let is_refused = self.refused_at().is_some_and(|at| at.elapsed() < WITHOUT_BATCHES);
        if is_refused {
            return alone(limit).await;
        }

        let item = route.item(body).to_string();
        merger.write(item.as_bytes(), limit, alone, |items, left| self.batch(items, left)).await
    }

    async fn batch(
        &self,
        items: Vec<u8>,
        left: Duration,
    ) -> Result<Vec<Merged<Value>>, ClientError> {
        let reports: Value = serde_json::from_slice(&items).map_err(unfit)?;
        let request = HttpRequest::post(&["v1", "tasks:report"]).prefer_leader().timeout(left);
        let request =
            request.retry(RetryMode::IfNotAccepted).json(&json!({ "reports": reports }))?;
        let outcomes = self.client.send::<Outcomes>(request).await.inspect_err(|error| {
            if is_unknown_route(error) {
                *self.refused_at() = Some(Instant::now());
            }
        })?;

        let merged = |Outcome { accepted, problem }| match (accepted, problem) {
            (Some(answer), _) => Merged::Done(Ok(answer)),
            (None, Some(problem)) => Merged::of_problem(problem),
            (None, None) => Merged::Unknown,
        };
        Ok(outcomes.results.into_iter().map(merged).collect())
    }

    fn refused_at(&self) -> MutexGuard<'_, Option<Instant>> {
        self.refused_at.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Whether an older node, or a proxy that lists the routes, has refused the request.
fn is_unknown_route(error: &ClientError) -> bool {
    let has_status = |status| {
        matches!(error, ClientError::Refused(problem) if problem.status == status)
            || error.is_proxy_page(status)
    };
    [403, 404, 405, 501].into_iter().any(has_status)
}

fn parsed<T: DeserializeOwned>(answer: Value) -> Result<T, ClientError> {
    serde_json::from_value(answer).map_err(unfit)
}

fn unfit(error: serde_json::Error) -> ClientError {
    ClientError::Setup(error.into())
}
