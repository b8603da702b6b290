//! Runs one attempt at a task or call: fetch the input, run the function, report the outcome.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_types::http::{Registered, Renew, TraceParent};
use quorate_types::limits::{CALL_BYTES_MAX, INLINE_BYTES_MAX};
use quorate_types::problem::ProblemKind;
use quorate_types::view::{LeaseGrant, LeaseView};
use quorate_types::worker::WorkerCall;
use quorate_types::{Payload, TraceId};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::Function;
use super::job::{Job, JobError};
use crate::client::Client;
use crate::error::ClientError;
use crate::retry::HttpRequest;
use crate::trace::{no_parent, with_traceparent};

/// The time between heartbeats, and at most between renewals, which also reveal a cancellation.
const BEAT: Duration = Duration::from_secs(1);
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// The state that a worker's attempts share.
pub(super) struct Attempts {
    client: Client,
    functions: BTreeMap<String, Function>,
    task_slots: Semaphore,
    call_slots: Semaphore,
}

impl Attempts {
    pub(super) fn new(client: Client, functions: BTreeMap<String, Function>, slots: u32) -> Self {
        let slots = || Semaphore::new((slots as usize).min(Semaphore::MAX_PERMITS));
        Self { client, functions, task_slots: slots(), call_slots: slots() }
    }

    /// Runs a task while it renews the lease. Returns whether the outcome was recorded.
    pub(super) async fn task(&self, grant: &LeaseGrant) -> bool {
        let reported = tokio::select! {
            biased;
            reported = self.run_and_report(grant) => reported,
            ended = self.renew(&grant.lease) => Err(ended),
        };
        if let Err(error) = &reported {
            tracing::info!(task = %grant.lease.task, %error, "the outcome was not recorded");
        }
        reported.is_ok()
    }

    async fn run_and_report(&self, grant: &LeaseGrant) -> Result<(), ClientError> {
        let (client, spec) = (&self.client, &grant.spec);
        let (task, token) = (grant.lease.task, grant.lease.token);
        let job = Job {
            id: task.to_string(),
            content_type: spec.content_type.clone(),
            attempt: grant.lease.attempt,
            token: Some(token),
            labels: spec.labels.clone(),
            traceparent: grant.traceparent(),
            ..Job::default()
        };
        let outcome = match self.run(&self.task_slots, &spec.capabilities, &spec.input, job).await {
            Ok(data) => self.store(data).await.map_err(JobError::from),
            Err(error) => Err(error),
        };
        match outcome {
            Ok(result) => {
                persist("complete a task", || client.complete(task, token, result.clone())).await
            }
            Err(JobError(failure)) => {
                let (reason, retry) = (failure.error.as_str(), failure.retry);
                tracing::warn!(%task, reason, "task failed");
                persist("fail a task", || client.fail(task, token, reason, retry)).await
            }
        }
    }

    /// Renews a lease until it ends, and returns the error that said so.
    async fn renew(&self, lease: &LeaseView) -> ClientError {
        let third = Duration::from_millis(lease.term_ms) / 3;
        let request = HttpRequest::post(&["v1", "tasks", &lease.task.to_string(), "renew"]);
        let request = match request.timeout(third).json(&Renew { token: lease.token }) {
            Ok(request) => request,
            Err(error) => return error,
        };
        loop {
            sleep(third.min(BEAT)).await;
            match self.client.send_discarding(request.clone()).await {
                Ok(()) => {}
                Err(error) if has_ended(&error) => return error,
                Err(error) => tracing::warn!(task = %lease.task, %error, "cannot renew the lease"),
            }
        }
    }

    /// Answers a call, unless its deadline passes first.
    pub(super) async fn call(&self, agent: Registered, call: &WorkerCall) {
        let job = Job {
            id: call.id.to_string(),
            content_type: call.content_type.clone(),
            attempt: call.attempt,
            swarm: call.swarm.clone(),
            traceparent: call.traceparent.clone().or_else(|| unrecorded(call.trace)),
            ..Job::default()
        };
        let run = self.run(&self.call_slots, &call.capabilities, &call.input, job);
        let outcome = tokio::select! {
            outcome = timeout(Duration::from_millis(call.deadline_ms), run) => outcome,
            never = self.beat(agent) => match never {},
        };
        let Ok(outcome) = outcome else { return };
        let outcome = outcome.and_then(inline_reply).map_err(|JobError(failure)| failure);
        if let Err(failure) = &outcome {
            tracing::warn!(call = %call.id, reason = failure.error.as_str(), "call failed");
        }
        if call.reply
            && let Err(error) = self.client.reply(call.id, outcome).await
        {
            tracing::info!(call = %call.id, %error, "the reply was not delivered");
        }
    }

    /// Shows that the worker is alive during a long call, even if no poll is open.
    async fn beat(&self, agent: Registered) -> Infallible {
        loop {
            sleep(BEAT).await;
            // The poll handles these errors.
            self.client.heartbeat(agent.id, agent.incarnation, None).await.ok();
        }
    }

    async fn run(
        &self,
        slots: &Semaphore,
        wanted: &[String],
        input: &Payload,
        mut job: Job,
    ) -> Result<Bytes, JobError> {
        let _slot = slots.acquire().await?;
        let (capability, function) = self.function_for(wanted)?;
        job.capability = capability;
        job.data = match input {
            Payload::Inline(data) => data.clone(),
            Payload::Blob { digest, .. } => {
                persist("fetch an input", || self.client.get_blob(*digest)).await?
            }
        };
        // On a task of its own, a function can neither stall the renewals nor unwind through them.
        // Dropping the set cancels the function.
        let mut own = JoinSet::new();
        let traceparent = job.traceparent.clone().unwrap_or_default();
        own.spawn(with_traceparent(&traceparent, async move { function(job).await }));
        match own.join_next().await {
            Some(joined) => joined?,
            None => Err(JobError::retryable("the function did not start")),
        }
    }

    fn function_for(&self, wanted: &[String]) -> Result<(String, Function), JobError> {
        // Any agent may get a task that names no capability.
        let found = if wanted.is_empty() {
            self.functions.first_key_value()
        } else {
            wanted.iter().find_map(|name| self.functions.get_key_value(name))
        };
        let missing = || JobError::retryable(format!("this worker has no function for {wanted:?}"));
        found.map(|(name, function)| (name.clone(), Arc::clone(function))).ok_or_else(missing)
    }

    async fn store(&self, data: Bytes) -> Result<Payload, ClientError> {
        if data.len() <= INLINE_BYTES_MAX {
            return Ok(Payload::Inline(data));
        }
        let stored = persist("store a result", || self.client.put_blob(data.clone())).await?;
        Ok(Payload::Blob { digest: stored.sha256, size: stored.size })
    }
}

fn inline_reply(data: Bytes) -> Result<Payload, JobError> {
    if data.len() > CALL_BYTES_MAX {
        let reason = format!("the reply has {} bytes; the limit is {CALL_BYTES_MAX}", data.len());
        return Err(JobError::permanent(reason));
    }
    Ok(Payload::Inline(data))
}

/// The context of a call whose spans no node records. It keeps the trace id for nested requests.
fn unrecorded(trace: TraceId) -> Option<String> {
    let parent = TraceParent { trace, span: no_parent(trace), flags: 0 };
    (trace != TraceId::default()).then(|| parent.to_string())
}

/// Whether the error says that a lease or a registration has ended.
pub(super) fn has_ended(error: &ClientError) -> bool {
    matches!(error.kind(), Some(ProblemKind::NotFound | ProblemKind::Conflict))
}

fn is_transient(error: &ClientError) -> bool {
    match error {
        ClientError::Refused(problem) => matches!(
            problem.kind,
            ProblemKind::Busy | ProblemKind::Unavailable | ProblemKind::Timeout
        ),
        ClientError::Broken { .. } => !error.is_tls(),
        // A proxy's error page is garbled.
        ClientError::Unreachable { .. }
        | ClientError::Timeout { .. }
        | ClientError::Garbled { .. } => true,
        ClientError::Address(_) | ClientError::Setup(_) | ClientError::Gap { .. } => false,
    }
}

/// Repeats a request for as long as the cluster is unavailable.
pub(super) async fn persist<T, F>(
    action: &'static str,
    request: impl Fn() -> F,
) -> Result<T, ClientError>
where
    F: Future<Output = Result<T, ClientError>>,
{
    loop {
        match request().await {
            Ok(answer) => return Ok(answer),
            Err(error) if is_transient(&error) => tracing::warn!(%error, "cannot {action} yet"),
            Err(error) => return Err(error),
        }
        sleep(RETRY_PAUSE).await;
    }
}
