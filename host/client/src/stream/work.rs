//! Calls and a worker's exchanges on the native stream. Dropping a request's future cancels it.

use std::time::Duration;

use quorate_types::http::{DEADLINE_MS_MAX, Exchange, Exchanged};
use quorate_types::limits::CALL_BYTES_MAX;
use quorate_types::problem::Problem;
use quorate_types::routing::CallHints;
use quorate_types::stream_protocol::{
    CallOutput, ClientFrame, ProxyAnswer, ProxyRequest, ServerFrame, permits_for,
};
use quorate_types::view::CallSpec;
use quorate_types::{AgentId, RequestError};

use super::StreamSession;
use super::session::Command;
use crate::agents::calls::{CallOptions, CallReply, CallRequest};
use crate::error::ClientError;
use crate::worker::exchange::wait_of;

/// Cancels the request with this number, unless it has been answered.
struct CancelOnDrop<'a>(&'a StreamSession, Option<u64>);

impl Drop for CancelOnDrop<'_> {
    fn drop(&mut self) {
        if let Some(id) = self.1 {
            // If the queue is full, the request ends at its deadline.
            self.0.0.commands.try_send(Command::Forget(id)).ok();
        }
    }
}

impl StreamSession {
    /// Like [`Client::call`](crate::Client::call), with many concurrent calls on one connection. If
    /// the connection breaks, only an idempotent call is sent again.
    ///
    /// ```no_run
    /// # async fn run(client: quorate_client::Client) -> Result<(), quorate_client::ClientError> {
    /// let session = client.connect_stream().await?;
    /// let call = quorate_client::CallRequest::new("echo", "hello");
    /// let (first, second) = tokio::try_join!(session.call(&call), session.call(&call))?;
    /// # Ok(()) }
    /// ```
    pub async fn call(&self, call: &CallRequest) -> Result<CallReply, ClientError> {
        self.call_with(call, &CallOptions::default()).await
    }

    /// Like [`Self::call`], with labels and a cost.
    pub async fn call_with(
        &self,
        call: &CallRequest,
        options: &CallOptions,
    ) -> Result<CallReply, ClientError> {
        let bytes = call.body.len();
        quorate_types::error::check_size("the body of a call", bytes, CALL_BYTES_MAX)
            .map_err(rejected)?;
        let started = tokio::time::Instant::now();
        let permit = self.0.call_permits.acquire_many(permits_for(bytes));
        let Ok(Ok(_permit)) = tokio::time::timeout(call.deadline, permit).await else {
            let what = "the table of this session's calls".to_owned();
            return Err(rejected(RequestError::Busy { what, retry_after_ms: 50 }));
        };
        let (left, trace) =
            (call.deadline.saturating_sub(started.elapsed()), self.0.client.request_trace());
        let frame = |(id, deadline_ms)| {
            let CallRequest {
                namespace, capabilities, content_type, body, idempotent, key, ..
            } = call.clone();
            let spec = CallSpec {
                namespace,
                capabilities,
                content_type,
                body,
                deadline_ms,
                idempotent,
                trace,
                parent: None,
                key: None,
                broadcast: None,
                hints: CallHints::of(options.hints.labels.clone(), options.hints.cost),
                http: None,
            };
            ClientFrame::Call { id, spec: Box::new(spec), key }
        };
        let ServerFrame::Called(_, result) = self.send_cancellable(left, frame).await? else {
            return Err(self.wrong_frame());
        };
        let CallOutput { body, agent, policy_epoch, attempts } = result.map_err(rejected)?;
        Ok(CallReply { body, agent, policy_epoch, attempts, trace })
    }

    /// Like [`Client::exchange`](crate::Client::exchange). Exchanges may overlap, so a worker can keep
    /// one waiting for work while others, with `max` 0, carry its reports.
    pub async fn exchange(
        &self,
        agent: AgentId,
        exchange: &Exchange,
    ) -> Result<Exchanged, ClientError> {
        let deadline_ms = u64::try_from(self.0.timeout.as_millis()).unwrap_or(DEADLINE_MS_MAX);
        let frame = |(id, _timeout_ms)| ClientFrame::Exchange {
            header: (id, deadline_ms),
            agent,
            exchange: Box::new(exchange.clone()),
        };
        let timeout = wait_of(exchange) + self.0.timeout;
        let ServerFrame::Exchanged(_, result) = self.send_cancellable(timeout, frame).await? else {
            return Err(self.wrong_frame());
        };
        result.map_err(rejected)
    }

    /// Sends a proxy's request, which may `wait` at the node. Fails at once if the connection breaks,
    /// or has ever broken.
    pub(crate) async fn proxy(
        &self,
        request: ProxyRequest,
        wait: Duration,
    ) -> Result<ProxyAnswer, ClientError> {
        let deadline_ms = u64::try_from(self.0.timeout.as_millis()).unwrap_or(DEADLINE_MS_MAX);
        let frame = |(id, _timeout_ms)| ClientFrame::Proxy { header: (id, deadline_ms), request };

        let mut disconnected = self.0.disconnected.clone();
        let answer = tokio::select! {
            // An answer that has arrived may have calls, which are handed out only once.
            biased;
            answer = self.send_cancellable(wait + self.0.timeout, frame) => answer?,
            _broken = disconnected.changed() => return Err(call_in_doubt()),
        };
        let ServerFrame::Proxy(_, result) = answer else { return Err(self.wrong_frame()) };
        result.map_err(rejected)
    }

    async fn send_cancellable(
        &self,
        timeout: Duration,
        make: impl FnOnce((u64, u64)) -> ClientFrame,
    ) -> Result<ServerFrame, ClientError> {
        let mut guard = CancelOnDrop(self, None);
        let numbered = |header: (u64, u64)| {
            guard.1 = Some(header.0);
            make(header)
        };
        let response = self.send_with_timeout(timeout, numbered).await;
        guard.1 = None;
        response
    }

    fn wrong_frame(&self) -> ClientError {
        let what = "the response is of another kind than the request".to_owned();
        ClientError::Garbled { url: self.0.url.clone(), what }
    }
}

fn rejected(error: RequestError) -> ClientError {
    Problem::from(error).into()
}

/// Whether a frame that the node may have run can be sent again.
pub(super) fn is_repeatable(frame: &ClientFrame) -> bool {
    if let ClientFrame::Call { spec, .. } = frame {
        return spec.idempotent;
    }
    // A proxy repeats its request over HTTP.
    !matches!(frame, ClientFrame::Proxy { .. })
}

/// Whether a frame starts something that can wait for long, and can be cancelled.
pub(super) const fn is_work(frame: &ClientFrame) -> bool {
    matches!(
        frame,
        ClientFrame::Call { .. } | ClientFrame::Exchange { .. } | ClientFrame::Proxy { .. }
    )
}

pub(super) fn call_in_doubt() -> ClientError {
    let reason = RequestError::with_doubt("the stream's connection ended during the call");
    rejected(RequestError::Unavailable(reason))
}
