//! The requests of a stream session that a node has refused as busy, and when to send them again.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_types::RequestError;
use quorate_types::stream_protocol::{ClientFrame, ServerFrame};
use tokio::time::Instant;

/// The shortest pause, whatever the node asks for.
const PAUSE_MIN: Duration = Duration::from_millis(10);

/// Request numbers by the end of their pause. Each belongs to a request that was pending.
#[derive(Debug, Default)]
pub(super) struct Backoff(BTreeSet<(Instant, u64)>);

impl Backoff {
    /// Schedules a retry if `response` refuses new work as busy, and if the retry would have at
    /// least as long to run as the pause lasts.
    pub(super) fn defer(&mut self, id: u64, response: &ServerFrame, deadline: Instant) -> bool {
        let (ServerFrame::Kv(_, Err(RequestError::Busy { retry_after_ms, .. }))
        | ServerFrame::Submitted(_, Err(RequestError::Busy { retry_after_ms, .. }))
        | ServerFrame::Broadcast(_, Err(RequestError::Busy { retry_after_ms, .. }))
        | ServerFrame::Called(_, Err(RequestError::Busy { retry_after_ms, .. }))) = response
        else {
            return false;
        };
        let (now, pause) = (Instant::now(), Duration::from_millis(*retry_after_ms).max(PAUSE_MIN));
        pause <= deadline.saturating_duration_since(now) / 2 && self.0.insert((now + pause, id))
    }

    /// Waits for the next request whose pause is over. Cancellation safe.
    pub(super) async fn next(&mut self) -> u64 {
        let Some(&(due, id)) = self.0.first() else { return std::future::pending().await };
        if due > Instant::now() {
            tokio::time::sleep_until(due).await;
        }
        self.0.pop_first();
        id
    }
}

/// The timeout in a request that may be retried, milliseconds.
pub(super) fn timeout_ms(frame: &mut ClientFrame) -> Option<&mut u64> {
    match frame {
        ClientFrame::Kv { header, .. }
        | ClientFrame::Submit { header, .. }
        | ClientFrame::Broadcast { header, .. } => Some(&mut header.1),
        ClientFrame::Call { spec, .. } => Some(&mut spec.deadline_ms),
        ClientFrame::Read { .. }
        | ClientFrame::KeepAlive { .. }
        | ClientFrame::Bind { .. }
        | ClientFrame::Unbind { .. }
        | ClientFrame::Watch { .. }
        | ClientFrame::Unwatch { .. }
        | ClientFrame::Exchange { .. }
        | ClientFrame::Proxy { .. }
        | ClientFrame::Cancel { .. } => None,
    }
}
