//! Calls, exchanges and a proxy's requests on the native stream.
//!
//! All can wait for long, and a call may wait for a reply that comes later on the same stream. So
//! they have a limit of their own, beyond which they are refused instead of blocking the reader.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_types::error::check_size;
use quorate_types::http::Exchange;
use quorate_types::kv::key::check_namespace;
use quorate_types::limits::CALL_BYTES_MAX;
use quorate_types::routing::CallHints;
use quorate_types::stream_protocol::{
    CallOutput, ProxyAnswer, ProxyRequest, ServerFrame, WORK_PERMITS_MAX,
};
use quorate_types::view::{CallEvent, CallSpec};
use quorate_types::{AgentId, RequestError};
use tokio::sync::{Semaphore, oneshot};
use tokio::task::JoinSet;

use super::stream_proxy::{ProxyRequests, can_answer_lazily};
use crate::routes::agents::calls::joined;
use crate::routes::stream::bounded;
use crate::server::access::Access;
use crate::server::outbox::{Outbox, Urgency, put};
use crate::server::state::GRACE;
use crate::server::{Api, Shared};

/// The interval at which a stream is checked for requests while it ends.
const SHUTDOWN_INTERVAL: Duration = Duration::from_millis(10);
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// The calls and exchanges in flight on one stream.
pub(super) struct InFlight {
    api: Shared,
    access: Access,
    outbox: Arc<Outbox>,
    permits: Arc<Semaphore>,
    proxy: ProxyRequests,
    /// A withheld reply leaves a gap, so a token that becomes valid again must not revive the stream.
    has_token_ended: AtomicBool,
    /// Dropping a request's sender cancels it.
    cancels: Mutex<BTreeMap<u64, oneshot::Sender<()>>>,
}

impl InFlight {
    pub(super) fn new(api: Shared, access: Access, outbox: Arc<Outbox>) -> Self {
        let permits = Arc::new(Semaphore::new(WORK_PERMITS_MAX));
        let proxy = ProxyRequests::new(Arc::clone(&api), access.clone());
        let has_token_ended = AtomicBool::new(false);
        Self { api, access, outbox, permits, proxy, has_token_ended, cancels: Mutex::default() }
    }

    pub(super) fn has_valid_token(&self) -> bool {
        if self.access.check_valid(&self.api).is_err() {
            self.has_token_ended.store(true, Ordering::Relaxed);
        }
        !self.has_token_ended.load(Ordering::Relaxed)
    }

    pub(super) async fn call(
        self: &Arc<Self>,
        tasks: &mut JoinSet<()>,
        request: (u64, u32),
        spec: CallSpec,
        key: Option<String>,
    ) {
        let (api, deadline_ms) = (Arc::clone(&self.api), bounded(spec.deadline_ms));
        let mut spec = CallSpec { deadline_ms, key, broadcast: None, http: None, ..spec };
        spec.set_caller(self.access.actor());
        let answer = async move { call(&api, spec).await };
        self.spawn(tasks, request, answer, ServerFrame::Called, Urgency::Now).await;
    }

    pub(super) async fn exchange(
        self: &Arc<Self>,
        tasks: &mut JoinSet<()>,
        ((id, timeout_ms), weight): ((u64, u64), u32),
        agent: AgentId,
        exchange: Exchange,
    ) {
        let (this, deadline_ms) = (Arc::clone(self), bounded(timeout_ms));
        let answer = async move {
            crate::routes::agents::exchange::run(
                &this.api,
                &this.access,
                agent,
                exchange,
                deadline_ms,
            )
            .await
            .and_then(TryInto::try_into)
        };
        self.spawn(tasks, (id, weight), answer, ServerFrame::Exchanged, Urgency::Now).await;
    }

    pub(super) async fn proxy(
        self: &Arc<Self>,
        tasks: &mut JoinSet<()>,
        ((id, timeout_ms), weight): ((u64, u64), u32),
        request: ProxyRequest,
    ) {
        let urgency = if can_answer_lazily(&request) { Urgency::Soon } else { Urgency::Now };
        let this = Arc::clone(self);
        let answer = async move { this.proxy.run(request, bounded(timeout_ms)).await };
        self.spawn(tasks, (id, weight), answer, ServerFrame::Proxy, urgency).await;
    }

    pub(super) fn has_requests(&self) -> bool {
        self.permits.available_permits() < WORK_PERMITS_MAX
    }

    /// Completes when no request is in flight, and all replies are written.
    pub(super) async fn answered(&self) {
        while self.has_requests() || !self.outbox.is_flushed() {
            tokio::time::sleep(SHUTDOWN_INTERVAL).await;
        }
    }

    /// Completes when the server shuts down, once the calls in flight have been answered.
    pub(super) async fn shut_down(&self) {
        self.api.closing().wait().await;

        let cut = async {
            self.api.options.drained().await;
            // The drain ends with the last call, whose answer has yet to be written.
            tokio::time::sleep(FLUSH_TIMEOUT).await;
        };
        tokio::select! {
            () = self.answered() => {}
            () = cut => {}
        }
    }

    pub(super) fn cancel(&self, id: u64) {
        self.cancels.lock().remove(&id);
    }

    /// Starts the task that sends a request's answer unless it is cancelled, or refuses the request.
    async fn spawn<T: Send + 'static>(
        self: &Arc<Self>,
        tasks: &mut JoinSet<()>,
        (id, weight): (u64, u32),
        answer: impl Future<Output = Result<T, RequestError>> + Send + 'static,
        frame: fn(u64, Result<T, RequestError>) -> ServerFrame,
        urgency: Urgency,
    ) {
        let Ok(permit) = Arc::clone(&self.permits).try_acquire_many_owned(weight) else {
            let what = "the table of this stream's calls and exchanges".to_owned();
            let busy = frame(id, Err(RequestError::Busy { what, retry_after_ms: 50 }));
            return self.outbox.put(|out| put(out, &busy)).await;
        };
        let (this, (cancel, cancelled)) = (Arc::clone(self), oneshot::channel());
        // A number that is used again replaces its earlier request.
        self.cancels.lock().insert(id, cancel);
        tasks.spawn(async move {
            let answer = tokio::select! {
                biased;
                _dropped = cancelled => return,
                answer = answer => frame(id, answer),
            };
            this.cancel(id);
            // A poll has checked the token when it took its work, which cannot be taken back now.
            if has_work(&answer) || this.has_valid_token() {
                this.outbox.put_with(urgency, |out| put(out, &answer)).await;
            }
            drop(permit);
        });
    }
}

fn has_work(answer: &ServerFrame) -> bool {
    if let ServerFrame::Exchanged(_id, Ok(work)) = answer {
        return !work.leases.is_empty() || !work.calls.is_empty();
    }
    matches!(answer, ServerFrame::Proxy(_id, Ok(ProxyAnswer::Calls { calls, .. })) if !calls.is_empty())
}

/// Routes a call, and returns its whole reply.
async fn call(api: &Api, spec: CallSpec) -> Result<CallOutput, RequestError> {
    // A stream that kept taking calls would never become idle, and its end would cut them.
    if api.is_closing() {
        let what = "this node, which is stopping,".to_owned();
        return Err(RequestError::Busy { what, retry_after_ms: 100 });
    }

    check_namespace(&spec.namespace)?;
    check_size("the body of a call", spec.body.len(), CALL_BYTES_MAX)?;
    spec.hints.as_deref().map(CallHints::check).transpose()?;
    if spec.capabilities.is_empty() {
        return Err(RequestError::Invalid("a call needs at least one capability".to_owned()));
    }
    let (timeout, idempotent) = (Duration::from_millis(spec.deadline_ms) + GRACE, spec.idempotent);
    let _permit = api.admission.admit_call(spec.body.len())?;
    let mut source = api.node.call(spec);
    let collect = async {
        let mut body = Bytes::new();
        loop {
            let cut = || RequestError::Agent("the reply ended unexpectedly".to_owned());
            match source.next().await.ok_or_else(cut)?? {
                CallEvent::Chunk(chunk) => {
                    check_size("the reply", body.len() + chunk.len(), CALL_BYTES_MAX)?;
                    body = joined(body, chunk);
                }
                CallEvent::Head { .. } => {}
                CallEvent::Rejected(rejection) => return Err(rejection.into()),
                CallEvent::Done { agent, policy_epoch, attempts } => {
                    return Ok(CallOutput { body, agent, policy_epoch, attempts });
                }
            }
        }
    };
    tokio::time::timeout(timeout, collect).await.unwrap_or_else(|_elapsed| {
        let reason = "no reply before the deadline";
        let reason = if idempotent { reason.to_owned() } else { RequestError::with_doubt(reason) };
        Err(RequestError::Timeout(reason))
    })
}
