//! Calls, broadcasts and a worker's exchanges on the native stream. Dropping a request's future cancels it.

use std::time::Duration;

use quorate_types::error::check_size;
use quorate_types::http::{DEADLINE_MS_MAX, Exchange, Exchanged};
use quorate_types::limits::CALL_BYTES_MAX;
use quorate_types::problem::Problem;
use quorate_types::routing::CallHints;
use quorate_types::stream_protocol::{CallOutput, ClientFrame, ServerFrame, permits_for};
use quorate_types::swarm::{BroadcastReport, Envelope, Gather, Recipients};
use quorate_types::view::CallSpec;
use quorate_types::{AgentId, RequestError};
use tokio::sync::SemaphorePermit;
use tokio::task::coop::unconstrained;

use super::StreamSession;
use super::session::Command;
use crate::agents::calls::{CallOptions, CallReply, CallRequest};
use crate::agents::swarms::Message;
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
        let (_permit, left) = self.admit("the body of a call", &call.body, call.deadline).await?;
        let trace = self.0.client.request_trace();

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

    /// Like [`Client::broadcast`](crate::Client::broadcast), with many messages in flight on one
    /// connection. If the connection breaks, those fail and are not sent again.
    ///
    /// ```no_run
    /// # async fn run(client: quorate_client::Client) -> Result<(), quorate_client::ClientError> {
    /// use quorate_types::swarm::Gather;
    /// let session = client.connect_stream().await?;
    /// let prices = ["41", "42", "43"].map(quorate_client::Message::new);
    /// let sent = prices.iter().map(|price| session.broadcast("traders", price, Gather::Nothing));
    /// futures::future::try_join_all(sent).await?;
    /// # Ok(()) }
    /// ```
    pub async fn broadcast(
        &self,
        swarm: &str,
        message: &Message,
        gather: Gather,
    ) -> Result<BroadcastReport, ClientError> {
        // If the runtime made this future yield, a later message would overtake it.
        unconstrained(self.send_broadcast(swarm, message, gather)).await
    }

    async fn send_broadcast(
        &self,
        swarm: &str,
        message: &Message,
        gather: Gather,
    ) -> Result<BroadcastReport, ClientError> {
        let Message { namespace, capability, content_type, body, deadline, consistency } =
            message.clone();
        let (_permit, left) = self.admit("the body of a message", &body, deadline).await?;

        let envelope = Box::new(Envelope {
            namespace,
            to: Recipients::Swarm(swarm.to_owned(), gather),
            capability,
            content_type,
            body,
            trace: self.0.client.request_trace(),
            parent: None,
        });
        let frame = |header| ClientFrame::Broadcast { header, envelope, consistency };

        let ServerFrame::Broadcast(_, result) = self.send_cancellable(left, frame).await? else {
            return Err(self.wrong_frame());
        };
        result.map_err(rejected)
    }

    /// Waits until the node would admit a body. Also returns the part of `deadline` that is left.
    async fn admit(
        &self,
        what: &str,
        body: &[u8],
        deadline: Duration,
    ) -> Result<(SemaphorePermit<'_>, Duration), ClientError> {
        check_size(what, body.len(), CALL_BYTES_MAX).map_err(rejected)?;

        let started = tokio::time::Instant::now();
        let permit = self.0.call_permits.acquire_many(permits_for(body.len()));
        let Ok(Ok(permit)) = tokio::time::timeout(deadline, permit).await else {
            let what = "the table of this session's calls".to_owned();
            return Err(rejected(RequestError::Busy { what, retry_after_ms: 50 }));
        };
        Ok((permit, deadline.saturating_sub(started.elapsed())))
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
    let is_unsafe_call = matches!(frame, ClientFrame::Call { spec, .. } if !spec.idempotent);
    !is_unsafe_call && !matches!(frame, ClientFrame::Broadcast { .. })
}

/// Whether a frame starts something that can wait for long, and can be cancelled.
pub(super) const fn is_work(frame: &ClientFrame) -> bool {
    matches!(
        frame,
        ClientFrame::Call { .. }
            | ClientFrame::Broadcast { .. }
            | ClientFrame::Exchange { .. }
            | ClientFrame::Proxy { .. }
    )
}

pub(super) fn call_in_doubt() -> ClientError {
    let reason = RequestError::with_doubt("the stream's connection ended during the call");
    rejected(RequestError::Unavailable(reason))
}
