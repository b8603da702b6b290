//! Carries a proxy's polls and responses to a node: in binary frames on the native stream, and over
//! HTTP where that cannot pass.
//!
//! The stream is only the faster way. Whenever it fails, HTTP takes over, which finds another node
//! even behind a load balancer, and a new stream is opened a moment later.

use std::convert::Infallible;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate_types::http::{Exchange, HandedCall, ResponsePart};
use quorate_types::passthrough::ResponseHead;
use quorate_types::problem::ProblemKind;
use quorate_types::stream_protocol::{ProxyAnswer, ProxyRequest};
use quorate_types::worker::{OutputPart, WorkerCallId};
use quorate_types::{AgentId, Payload};
use serde::Deserialize;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use crate::client::Client;
use crate::error::ClientError;
use crate::stream::StreamSession;
use crate::worker::exchange::wait_of;

/// The pause before a stream is opened again, and the longest that repeated failures make it.
const REDIAL_PAUSE: Duration = Duration::from_secs(1);
const REDIAL_PAUSE_MAX: Duration = Duration::from_secs(30);

/// The parts of an exchange's response that concern calls.
#[derive(Default, Deserialize)]
pub(super) struct Polled {
    pub(super) calls: Vec<HandedCall>,
    pub(super) cancelled: Vec<WorkerCallId>,
}

pub(super) struct Channel {
    pub(super) client: Client,
    stream: Mutex<Option<StreamSession>>,
    on_broken: Notify,
}

impl Channel {
    pub(super) fn new(client: Client) -> Self {
        Self { client, stream: Mutex::default(), on_broken: Notify::new() }
    }

    /// Keeps a stream open. Only for a cluster whose nodes all know a proxy's frames.
    pub(super) async fn keep_stream(&self) -> Infallible {
        let mut pause = REDIAL_PAUSE;
        loop {
            match self.client.connect_upgraded_stream().await {
                Ok(Some(stream)) => {
                    let broken = self.on_broken.notified();
                    *self.stream() = Some(stream);
                    let opened_at = Instant::now();
                    broken.await;
                    if opened_at.elapsed() > pause {
                        pause = REDIAL_PAUSE;
                    }
                }
                Ok(None) => tracing::debug!("the native stream does not pass; using HTTP"),
                Err(error) => tracing::debug!(%error, "cannot open the native stream; using HTTP"),
            }

            sleep(pause).await;
            pause = REDIAL_PAUSE_MAX.min(pause * 2);
        }
    }

    pub(super) async fn poll(
        &self,
        agent: AgentId,
        exchange: Exchange,
    ) -> Result<Polled, ClientError> {
        let request = || ProxyRequest::Poll(agent, Box::new(exchange.clone()));
        match self.try_stream(request, wait_of(&exchange)).await? {
            Some(ProxyAnswer::Calls { calls, cancelled }) => {
                let calls = calls.into_iter().map(|(head, call)| HandedCall::new(call, head));
                Ok(Polled { calls: calls.collect(), cancelled })
            }
            Some(ProxyAnswer::Accepted) | None => self.client.exchange_as(agent, &exchange).await,
        }
    }

    /// Returns once the caller is ready for the next part.
    pub(super) async fn respond(
        &self,
        call: WorkerCallId,
        head: Option<&ResponseHead>,
        part: &OutputPart,
        is_last: bool,
    ) -> Result<(), ClientError> {
        let request =
            || ProxyRequest::Respond { call, head: head.cloned(), part: part.clone(), is_last };
        if self.try_stream(request, Duration::ZERO).await?.is_some() {
            return Ok(());
        }

        // The part has an offset, so it does no harm if the stream has delivered it too.
        let mut body = ResponsePart::default();
        body.head = head.cloned();
        body.offset = part.offset;
        body.chunk = Payload::Inline(part.bytes.clone());
        body.end = is_last;
        Box::pin(self.client.write_response(call, &body)).await
    }

    /// Returns `None` if the request must go over HTTP.
    async fn try_stream(
        &self,
        request: impl FnOnce() -> ProxyRequest,
        wait: Duration,
    ) -> Result<Option<ProxyAnswer>, ClientError> {
        let Some(stream) = self.stream().clone() else { return Ok(None) };
        let request = request();
        let is_part = matches!(request, ProxyRequest::Respond { .. });
        let error = match stream.proxy(request, wait).await {
            Ok(answer) => return Ok(Some(answer)),
            Err(error) => error,
        };

        match error.kind() {
            Some(ProblemKind::NotFound | ProblemKind::Conflict) => return Err(error),
            // Responses whose readers have stalled wait on the stream, and can fill its table.
            Some(ProblemKind::Busy) => {}
            Some(ProblemKind::Timeout) if is_part => {}
            _ => {
                if self.stream().take_if(|current| current.is_same(&stream)).is_some() {
                    tracing::debug!(%error, "the native stream has failed; using HTTP");
                    self.on_broken.notify_waiters();
                }
            }
        }
        Ok(None)
    }

    fn stream(&self) -> MutexGuard<'_, Option<StreamSession>> {
        self.stream.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
