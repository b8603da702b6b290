//! The HTTP requests of a worker from source to `http://quorate.internal`, which the node answers in
//! its own process. Stored components depend on these routes, so they never change.
//!
//! | Route | Purpose |
//! |---|---|
//! | `/v1/…` | The HTTP API, as a worker of the deployment's namespace, within the grants |
//! | `GET /sandbox/files/PATH` | Reads a file of the source |
//! | `GET /sandbox/packages/PATH` | Reads a file of the packages |
//!
//! A deployment of release 0.1.0 carries a library that runs its jobs itself, instead of importing
//! `quorate:worker/core`. The input of its task is the lease in the worker protocol, and it reports
//! the attempt's end through the API. A call's reply is the result of `handle`. The content type of
//! a broadcast ends with `; quorate-swarm=NAME`. Only that library has these routes:
//!
//! | Route | Purpose |
//! |---|---|
//! | `POST /sandbox/output` | Sends the body as the next part of the current call's reply |
//! | `GET /sandbox/notice` | Waits, and answers `cancel` when the work has ended, or `drain` when the node hands its work over. With `?after=drain`, only the former. |

mod files;
mod permissions;
mod redaction;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::StatusCode;
use parking_lot::Mutex;
use quorate_types::TaskId;
use quorate_types::http_egress::{
    EgressError, EgressErrorKind, EgressRequest, EgressResponse, INTERNAL_URL,
};
use quorate_types::limits::CALL_BYTES_MAX;
use quorate_types::problem::{Problem, ProblemKind};
use quorate_types::service::{BorrowedFuture, Source};
use tokio::sync::watch;

use self::files::WorkerFiles;
use super::layers::WorkerSource;
use crate::agent::node::env::AgentEnv;
use crate::agent::node::grants::Grants;
use crate::agent::running::output::Output;
use crate::agent::telemetry::redact::Redactor;

/// The interval at which a request for a notice checks whether the node is drained.
const DRAIN_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The work that the library of release 0.1.0 is running.
#[derive(Clone)]
pub(in crate::agent) struct CurrentWork {
    pub(in crate::agent) task: Option<TaskId>,
    /// The reply of a call.
    pub(in crate::agent) output: Option<Arc<Output>>,
    /// Closes when the work has ended or has been cancelled.
    pub(in crate::agent) wanted: watch::Receiver<()>,
}

/// Answers the requests of one instance.
pub(in crate::agent) struct Gateway {
    env: Arc<dyn AgentEnv>,
    grants: Grants,
    files: WorkerFiles,
    redactor: Arc<Redactor>,
    work: Mutex<Option<CurrentWork>>,
}

impl Gateway {
    pub(in crate::agent) fn new(
        env: Arc<dyn AgentEnv>,
        grants: Grants,
        source: &WorkerSource,
        redactor: Arc<Redactor>,
    ) -> Self {
        Self { env, grants, files: WorkerFiles::of(source), redactor, work: Mutex::default() }
    }

    pub(in crate::agent) fn serves(url: &str) -> bool {
        url.strip_prefix(INTERNAL_URL).is_some_and(|path| path.starts_with('/'))
    }

    pub(in crate::agent) fn set_work(&self, work: Option<CurrentWork>) {
        *self.work.lock() = work;
    }

    /// The work on whose behalf a request is made that begins now.
    pub(in crate::agent) fn current_work(&self) -> Option<CurrentWork> {
        self.work.lock().clone()
    }

    pub(in crate::agent) async fn send(
        &self,
        request: EgressRequest,
        work: Option<CurrentWork>,
    ) -> Result<EgressResponse, EgressError> {
        let Some(limit) = request.response_timeout else { return self.answer(request, work).await };
        let late = |_elapsed| EgressErrorKind::ResponseTimeout.because("the node did not answer");
        tokio::time::timeout(limit, self.answer(request, work)).await.map_err(late)?
    }

    async fn answer(
        &self,
        mut request: EgressRequest,
        work: Option<CurrentWork>,
    ) -> Result<EgressResponse, EgressError> {
        let target = request.url.strip_prefix(INTERNAL_URL).unwrap_or_default();
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let Some(route) = path.strip_prefix("/sandbox/") else {
            let task = work.and_then(|work| work.task);
            if let Err(reason) = permissions::check(self.grants, task, path) {
                return Ok(refusal(StatusCode::FORBIDDEN, &reason));
            }

            let action = path.strip_prefix("/v1/tasks/").and_then(|rest| rest.split('/').nth(1));
            let action = action.unwrap_or_default();
            if let Some(body) = redaction::redacted(&self.redactor, action, &request.body) {
                request.body = body;
            }
            return self.env.send_api(request).await;
        };

        Ok(match (request.method.as_str(), route) {
            ("POST", "output") => write_output(work, &request.body).await,
            ("GET", "notice") => {
                let notice = self.next_notice(work, query == "after=drain").await;
                response(StatusCode::OK, Bytes::from_static(notice.as_bytes()))
            }
            ("GET", _) => self.files.get(route).await?.unwrap_or_else(not_found),
            _ => not_found(),
        })
    }

    async fn next_notice(&self, work: Option<CurrentWork>, knows_of_drain: bool) -> &'static str {
        let Some(CurrentWork { mut wanted, .. }) = work else { return "cancel" };
        let drained = async {
            while !self.env.is_draining() {
                tokio::time::sleep(DRAIN_CHECK_INTERVAL).await;
            }
        };

        tokio::select! {
            biased;
            _closed = wanted.changed() => "cancel",
            () = drained, if !knows_of_drain => "drain",
        }
    }
}

/// Answers once the caller has read enough of the reply.
async fn write_output(work: Option<CurrentWork>, part: &[u8]) -> EgressResponse {
    let refuse = |status, reason: &str| response(status, Bytes::copy_from_slice(reason.as_bytes()));
    let Some(CurrentWork { output: Some(output), mut wanted, .. }) = work else {
        return refuse(StatusCode::CONFLICT, "the instance is running no call");
    };
    if part.len() > CALL_BYTES_MAX {
        return refuse(StatusCode::PAYLOAD_TOO_LARGE, "a part of a reply has at most 1 MiB");
    }

    tokio::select! {
        biased;
        _closed = wanted.changed() => return refuse(StatusCode::CONFLICT, "the call has ended"),
        () = output.ready() => {}
    }
    match output.push(part) {
        Ok(()) => response(StatusCode::NO_CONTENT, Bytes::new()),
        Err(error) => refuse(StatusCode::PAYLOAD_TOO_LARGE, &error.to_string()),
    }
}

fn not_found() -> EgressResponse {
    response(StatusCode::NOT_FOUND, Bytes::from_static(b"not found"))
}

fn refusal(status: StatusCode, reason: &str) -> EgressResponse {
    let next = "add the grant to the deployment, and to the signature if there is one";
    let problem = Problem::new(ProblemKind::Forbidden, reason, next);

    let mut refusal = response(status, serde_json::to_vec(&problem).unwrap_or_default().into());
    refusal.headers.push(("content-type".to_owned(), b"application/problem+json".into()));
    refusal
}

fn response(status: StatusCode, body: Bytes) -> EgressResponse {
    let body = Box::new(WholeBody((!body.is_empty()).then_some(body)));
    EgressResponse { status: status.as_u16(), headers: Vec::new(), body }
}

struct WholeBody(Option<Bytes>);

impl Source<Result<Bytes, EgressError>> for WholeBody {
    fn next(&mut self) -> BorrowedFuture<'_, Option<Result<Bytes, EgressError>>> {
        Box::pin(std::future::ready(self.0.take().map(Ok)))
    }
}
