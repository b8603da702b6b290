//! The `quorate:host/http` interface, which passes both bodies whole.

use std::time::Duration;

use quorate_types::http_egress::{
    Chunks, EGRESS_BYTES_MAX, EgressError, EgressErrorKind as Kind, EgressRequest,
};
use tokio::time::{Instant, timeout_at};

use crate::agent::services::host_calls::HostResult;
use crate::agent::store::arguments::check_size;
use crate::agent::store::bindings::quorate::common::types::Fault;
use crate::agent::store::bindings::quorate::host::http;
use crate::agent::store::state::AgentState;
use crate::agent::telemetry::traces::send_http;
use crate::limits::EGRESS_MS_MAX;

/// The delay before another try at a host that is down.
const CALL_RETRY_MS: u64 = 50;
/// A task that passes the fault on is deferred through the log, so it tries less often.
const TASK_RETRY_MS: u64 = 1_000;

impl http::Host for AgentState {
    async fn send(&mut self, request: http::Request) -> HostResult<http::Response> {
        // The largest response is reserved, because the node buffers it for the guest.
        let reserved = check_size("the body of a request", request.body.len(), EGRESS_BYTES_MAX)
            .and_then(|()| self.hold_bytes(EGRESS_BYTES_MAX as u64));
        if let Err(fault) = reserved {
            return Ok(Err(fault));
        }

        let response = self.exchange(request).await;
        self.release_bytes(EGRESS_BYTES_MAX as u64);
        Ok(response.map_err(|error| self.fault_of(error)))
    }
}

impl AgentState {
    async fn exchange(&mut self, request: http::Request) -> Result<http::Response, EgressError> {
        let http::Request { method, url, headers, body, within_ms } = request;
        let timeout = Duration::from_millis(within_ms.clamp(1, EGRESS_MS_MAX).into());
        let deadline = Instant::now() + timeout;
        let headers = headers.into_iter().map(|(name, value)| (name, value.into())).collect();
        let mut request = EgressRequest::new(method, url.clone(), headers, body.into());
        request.response_timeout = Some(timeout);

        let response = send_http(&*self.env, self.traces.parent_of(None), request).await?;
        let body =
            timeout_at(deadline, collect(&url, response.body)).await.map_err(|_elapsed| {
                Kind::ResponseTimeout.because(format!(
                    "the response from {url} did not end in time; the request has run"
                ))
            })??;

        let text = |value: Vec<u8>| String::from_utf8_lossy(&value).into_owned();
        let headers = response.headers.into_iter().map(|(name, value)| (name, text(value)));
        Ok(http::Response { status: response.status, headers: headers.collect(), body })
    }

    /// An agent that passes `unavailable` on runs again. So it gets that fault only if nothing was
    /// sent, and waiting may help.
    fn fault_of(&self, EgressError { kind, reason }: EgressError) -> Fault {
        match kind {
            Kind::Invalid | Kind::Denied => Fault::Invalid(reason),
            Kind::Refused | Kind::Unreachable => {
                self.console.lock().report(&format!("HTTP request failed: {reason}"));
                Fault::Unavailable(if self.is_call { CALL_RETRY_MS } else { TASK_RETRY_MS })
            }
            Kind::Node
            | Kind::Certificate
            | Kind::Tls
            | Kind::ConnectTimeout
            | Kind::ResponseTimeout
            | Kind::Cut => Fault::Internal(reason),
        }
    }
}

async fn collect(url: &str, mut chunks: Chunks) -> Result<Vec<u8>, EgressError> {
    let mut body = Vec::new();
    while let Some(chunk) = chunks.next().await.transpose()? {
        if body.len() + chunk.len() > EGRESS_BYTES_MAX {
            return Err(Kind::Invalid.because(format!(
                "the response from {url} exceeds the limit of {EGRESS_BYTES_MAX} bytes; stream it \
                 with `wasi:http`"
            )));
        }
        body.extend_from_slice(&chunk);
    }
    Ok(body)
}
