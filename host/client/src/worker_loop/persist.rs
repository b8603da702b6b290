//! Which errors a worker waits out, and which it acts on.

use std::time::Duration;

use quorate_types::problem::ProblemKind;
use tokio::time::sleep;

use crate::error::ClientError;

pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// Tries at each node before a proxy's 413 is believed.
const TOO_LARGE_TRIES: u32 = 3;

/// Whether the error says that a lease or a registration has ended.
pub(super) fn has_ended(error: &ClientError) -> bool {
    matches!(error.kind(), Some(ProblemKind::NotFound | ProblemKind::Conflict))
}

pub(super) fn is_transient(error: &ClientError) -> bool {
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
    repeat(action, request, is_transient).await
}

/// Like [`persist`], but gives up at a proxy's size limit, which would hold the task for ever.
pub(super) async fn persist_upload<T, F>(
    action: &'static str,
    request: impl Fn() -> F,
) -> Result<T, ClientError>
where
    F: Future<Output = Result<T, ClientError>>,
{
    let mut too_large = 0;
    let may_pass = move |error: &ClientError| {
        too_large += u32::from(error.is_too_large_for_proxy());
        too_large < TOO_LARGE_TRIES && is_transient(error)
    };
    repeat(action, request, may_pass).await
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
