//! Waits for a change of the members while servers copy blobs.
//!
//! A request times out after seconds, and a copy can take hours. The copy outlasts the request, so
//! the change is repeated for as long as the servers' counts show progress.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_client::ClientError;
use quorate_types::NodeId;
use quorate_types::http::{BlobStatus, ServerBlobs};
use quorate_types::problem::ProblemKind;
use tokio::time::{Instant, sleep};

use crate::commands::Session;
use crate::output::notice;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
const REPORT_INTERVAL: Duration = Duration::from_secs(5);
/// The time after the last progress in which the change is still repeated. The leader needs it to
/// notice that the copy has ended.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// The same while a server says that it is copying. Its count falls once per batch, which can have
/// 16 GiB. A server gives up on a silent peer by itself, so only a hung disk reaches this.
const STALL_TIMEOUT: Duration = Duration::from_secs(30 * 60);

impl Session<'_> {
    /// Runs an idempotent change of the members, and repeats it while blobs are being copied.
    pub(super) async fn wait_for_blobs(
        &self,
        change: impl AsyncFn() -> Result<(), ClientError>,
    ) -> Result<(), ClientError> {
        // Without a status, the change gets its one attempt.
        let status = async || self.client.blob_status().await.unwrap_or_default();
        repeat_while_copying(change, status, notice).await
    }
}

async fn repeat_while_copying(
    change: impl AsyncFn() -> Result<(), ClientError>,
    status: impl AsyncFn() -> BlobStatus,
    mut report: impl FnMut(&str),
) -> Result<(), ClientError> {
    let mut progress = CopyProgress::default();
    loop {
        let watch = async {
            loop {
                sleep(POLL_INTERVAL).await;
                let status = status().await;
                progress.observe(&status.servers, Instant::now());
                if let Some(line) = progress.line_due(Instant::now()) {
                    report(&line);
                }
            }
        };
        let result = tokio::select! {
            result = change() => result,
            never = watch => never,
        };

        match result {
            Err(error) if is_timeout(&error) && progress.is_advancing(Instant::now()) => {}
            result => return result,
        }
    }
}

fn is_timeout(error: &ClientError) -> bool {
    // The client retries after a node's timeout, and its last attempt may end in any of these.
    matches!(error, ClientError::Timeout { .. } | ClientError::Unreachable { .. })
        || matches!(error.kind(), Some(ProblemKind::Timeout | ProblemKind::Unavailable))
}

#[derive(Default)]
struct CopyProgress {
    /// The blobs that each server had left to copy when it last answered.
    left: BTreeMap<NodeId, u64>,
    /// Whether any server was copying at the last look.
    is_copying: bool,
    /// The last time that a copy started or got shorter.
    advanced: Option<Instant>,
    reported: Option<Instant>,
}

impl CopyProgress {
    fn observe(&mut self, servers: &[ServerBlobs], now: Instant) {
        self.is_copying = servers.iter().any(|server| server.copying > 0);
        for server in servers {
            let left = server.copying.max(server.missing.saturating_sub(server.lost));
            let before = self.left.insert(server.node, left).unwrap_or(0);
            let has_started = before == 0 && server.copying > 0;
            if has_started || left < before {
                self.advanced = Some(now);
            }
        }
    }

    fn is_advancing(&self, now: Instant) -> bool {
        let timeout = if self.is_copying { STALL_TIMEOUT } else { IDLE_TIMEOUT };
        self.advanced.is_some_and(|advanced| now < advanced + timeout)
    }

    fn line_due(&mut self, now: Instant) -> Option<String> {
        let copying = self.left.iter().filter(|(_node, left)| **left > 0);
        let counts: Vec<_> = copying.map(|(node, left)| format!("{left} on {node}")).collect();
        let is_early = self.reported.is_some_and(|reported| now < reported + REPORT_INTERVAL);
        if counts.is_empty() || is_early || !self.is_advancing(now) {
            return None;
        }

        self.reported = Some(now);
        Some(format!("note: waiting for blobs to be copied; left: {}", counts.join(", ")))
    }
}

#[cfg(test)]
mod tests {
    use quorate_types::RequestError;
    use quorate_types::doctor::BlobFacts;
    use quorate_types::problem::Problem;

    use super::*;

    const ATTEMPT: Duration = Duration::from_secs(10);

    struct Outcome {
        succeeded: bool,
        seconds: u64,
        lines: Vec<String>,
    }

    /// Runs a change that fails with `error` until n4 has no blob left, by the seconds since the start.
    async fn run(error: RequestError, left: impl Fn(u64) -> BlobFacts) -> Outcome {
        let started = Instant::now();
        let facts = || left(started.elapsed().as_secs());
        let change = async || {
            sleep(ATTEMPT).await;
            if facts().missing == 0 { Ok(()) } else { Err(Problem::from(error.clone()).into()) }
        };
        let status = async || {
            let mut status = BlobStatus::default();
            status.servers.push(ServerBlobs::of(NodeId(4), &facts()));
            status
        };

        let mut lines = Vec::new();
        let result = repeat_while_copying(change, status, |line| lines.push(line.to_owned())).await;
        Outcome { succeeded: result.is_ok(), seconds: started.elapsed().as_secs(), lines }
    }

    fn copying(left: u64) -> BlobFacts {
        BlobFacts { missing: left, copying: left, ..BlobFacts::default() }
    }

    fn timeout() -> RequestError {
        RequestError::Timeout("any text".to_owned())
    }

    #[tokio::test(start_paused = true)]
    async fn change_is_repeated_for_as_long_as_a_slow_copy_advances() {
        let outcome = run(timeout(), |seconds| copying(12_u64.saturating_sub(seconds / 300))).await;
        assert!(outcome.succeeded);
        assert_eq!(outcome.seconds, 3600);
        assert_eq!(outcome.lines[0], "note: waiting for blobs to be copied; left: 12 on n4");
        assert!(outcome.lines.last().is_some_and(|line| line.ends_with("left: 1 on n4")));
    }

    #[tokio::test(start_paused = true)]
    async fn stalled_copy_ends_the_wait_although_writes_go_on() {
        let outcome = run(timeout(), |seconds| copying(100 + seconds)).await;
        assert!(!outcome.succeeded);
        assert_eq!(outcome.seconds, 1810);
    }

    #[tokio::test(start_paused = true)]
    async fn refusal_and_timeout_without_a_copy_are_final() {
        let refusal = RequestError::Conflict("no space".to_owned());
        assert_eq!(run(refusal, |seconds| copying(100 - seconds)).await.seconds, 10);

        let idle = run(timeout(), |_seconds| BlobFacts { copying: 0, ..copying(5) }).await;
        assert_eq!(idle.seconds, 10);
        assert!(idle.lines.is_empty(), "{:?}", idle.lines);
    }
}
