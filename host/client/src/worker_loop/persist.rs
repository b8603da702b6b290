//! Which errors a worker waits out, and which it acts on.

use std::time::Duration;

use bytes::Bytes;
use quorate_types::Payload;
use quorate_types::problem::ProblemKind;
use quorate_types::text::error_chain;
use tokio::time::sleep;

use super::failure::JobError;
use crate::client::Client;
use crate::error::ClientError;
use crate::http::retry::is_outage;

pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// Tries at each node before a proxy's 413 is believed.
const TOO_LARGE_TRIES: u32 = 3;
/// Answers that a blob is unavailable before its task is deferred. The first node may be cut off.
const OUTAGE_TRIES: u32 = 2;
/// The delay of a task whose blob is unavailable: about the time that a server takes to restart.
const OUTAGE_DELAY: Duration = Duration::from_secs(5);

const SPACE_DELAY_MIN: Duration = Duration::from_millis(190);

/// The response of an attempt to a blob that no reachable server has.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum OnOutage {
    /// Ends with an error that defers the task.
    Defer,
    /// Waits in its slot, because the work cannot be deferred.
    Wait,
}

/// Whether the error says that a lease or a registration has ended.
pub(crate) fn has_ended(error: &ClientError) -> bool {
    matches!(error.kind(), Some(ProblemKind::NotFound | ProblemKind::Conflict))
}

/// Whether a queue, a table or a disk is full.
pub(crate) fn lacks_space(error: &ClientError) -> bool {
    matches!(error.kind(), Some(ProblemKind::Busy | ProblemKind::Full))
}

/// The delay of a task that has found no space. It doubles with the attempts, up to between 3 and 6 s.
pub(crate) fn space_delay(attempt: u32) -> Duration {
    let least = SPACE_DELAY_MIN * (1_u32 << attempt.saturating_sub(1).min(4));
    least + least * (getrandom::u32().unwrap_or(0) % 100) / 100
}

pub(crate) fn is_transient(error: &ClientError) -> bool {
    if error.awaits_credentials() {
        return true;
    }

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
pub(crate) async fn persist<T, F>(
    action: &'static str,
    request: impl Fn() -> F,
) -> Result<T, ClientError>
where
    F: Future<Output = Result<T, ClientError>>,
{
    repeat(action, request, is_transient).await
}

/// Like [`persist`], but gives up at a proxy's size limit, which would hold the task for ever.
pub(crate) async fn persist_upload<T, F>(
    action: &'static str,
    request: impl Fn() -> F,
) -> Result<T, ClientError>
where
    F: Future<Output = Result<T, ClientError>>,
{
    loop {
        match persist_while_space(action, &request).await {
            Err(error) if error.kind() == Some(ProblemKind::Busy) => {
                tracing::warn!(%error, "cannot {action} yet")
            }
            answer => return answer,
        }
        sleep(RETRY_PAUSE).await;
    }
}

/// Like [`persist_upload`], but leaves it to the caller to wait for space.
pub(crate) async fn persist_while_space<T, F>(
    action: &'static str,
    request: impl Fn() -> F,
) -> Result<T, ClientError>
where
    F: Future<Output = Result<T, ClientError>>,
{
    let mut too_large = 0;
    let may_pass = move |error: &ClientError| {
        too_large += u32::from(error.is_too_large_for_proxy());
        too_large < TOO_LARGE_TRIES && is_transient(error) && !lacks_space(error)
    };
    repeat(action, request, may_pass).await
}

/// Returns the bytes of an input or of a journal's value.
pub(crate) async fn load(
    client: &Client,
    payload: Payload,
    on_outage: OnOutage,
) -> Result<Bytes, JobError> {
    let digest = match payload {
        Payload::Inline(data) => return Ok(data),
        Payload::Blob { digest, .. } => digest,
    };
    let defers = |error: &ClientError| on_outage == OnOutage::Defer && is_outage(error);

    let download = || client.download(digest, OUTAGE_TRIES);
    let fetched = repeat("fetch a blob", download, |error| is_transient(error) && !defers(error));
    fetched.await.map_err(|error| {
        let mut failure = JobError::retryable(error_chain(&error));
        if defers(&error) {
            failure = JobError::retryable(format!("waiting for a blob: {failure}"));
            failure.delay = Some(OUTAGE_DELAY);
        }
        failure
    })
}

async fn repeat<T, F>(
    action: &'static str,
    request: impl Fn() -> F,
    mut may_pass: impl FnMut(&ClientError) -> bool,
) -> Result<T, ClientError>
where
    F: Future<Output = Result<T, ClientError>>,
{
    loop {
        match request().await {
            Ok(answer) => return Ok(answer),
            Err(error) if may_pass(&error) => tracing::warn!(%error, "cannot {action} yet"),
            Err(error) => return Err(error),
        }
        sleep(RETRY_PAUSE).await;
    }
}
