//! Calls, broadcasts, exchanges and a proxy's requests on the native stream.
//!
//! All can wait for long, and a call may wait for a reply that comes later on the same stream. So
//! they have a limit of their own, beyond which they are refused instead of blocking the reader.

use std::collections::BTreeMap;
use std::future::ready;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use futures::{FutureExt as _, poll};
use parking_lot::Mutex;
use quorate_types::cbor;
use quorate_types::error::check_size;
use quorate_types::http::Exchange;
use quorate_types::kv::key::check_namespace;
use quorate_types::limits::CALL_BYTES_MAX;
use quorate_types::routing::CallHints;
use quorate_types::service::{Consistency, op};
use quorate_types::stream_protocol::{
    CallOutput, ProxyAnswer, ProxyRequest, ServerFrame, WORK_PERMITS_MAX,
};
use quorate_types::swarm::{BroadcastReport, Envelope, Recipients, SwarmReply};
use quorate_types::view::{CallEvent, CallSpec};
use quorate_types::{AgentId, RequestError};
use tokio::sync::{Semaphore, oneshot};
use tokio::task::JoinSet;

use super::stream_proxy::{ProxyRequests, can_answer_lazily};
use super::stream_socket::Peer;
use crate::routes::agents::calls::joined;
use crate::routes::stream::bounded;
use crate::server::Api;
use crate::server::outbox::{Urgency, put};
use crate::server::state::GRACE;

/// The calls and exchanges in flight on one stream.
pub(super) struct InFlight {
    peer: Arc<Peer>,
    permits: Arc<Semaphore>,
    proxy: ProxyRequests,
    /// Dropping a request's sender cancels it.
    cancels: Mutex<BTreeMap<u64, oneshot::Sender<()>>>,
}

impl InFlight {
    pub(super) fn new(peer: Arc<Peer>) -> Self {
        let permits = Arc::new(Semaphore::new(WORK_PERMITS_MAX));
        let proxy = ProxyRequests::new(Arc::clone(&peer.api), peer.access.clone());
        Self { peer, permits, proxy, cancels: Mutex::default() }
    }

    pub(super) async fn call(
        self: &Arc<Self>,
        tasks: &mut JoinSet<()>,
        request: (u64, u32),
        spec: CallSpec,
        key: Option<String>,
    ) {
        let (api, deadline_ms) = (Arc::clone(&self.peer.api), bounded(spec.deadline_ms));
        let mut spec = CallSpec { deadline_ms, key, broadcast: None, http: None, ..spec };
        spec.set_caller(self.peer.access.actor());
        let answer = async move { call(&api, spec).await };
        self.spawn(tasks, request, answer, ServerFrame::Called, Urgency::Now).await;
    }

    pub(super) async fn broadcast(
        self: &Arc<Self>,
        tasks: &mut JoinSet<()>,
        ((id, deadline_ms), weight): ((u64, u64), u32),
        envelope: Envelope,
        consistency: Consistency,
    ) {
        let api = Arc::clone(&self.peer.api);
        let answer =
            async move { broadcast(&api, envelope, consistency, bounded(deadline_ms)).await };
        self.spawn(tasks, (id, weight), answer, ServerFrame::Broadcast, Urgency::Now).await;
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
                &this.peer.api,
                &this.peer.access,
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
            return self.peer.outbox.put(|out| put(out, &busy)).await;
        };

        // The first poll gives the node the request, so a stream's broadcasts keep their order.
        let mut answer = Box::pin(answer);
        let answer = match poll!(&mut answer) {
            Poll::Ready(result) => ready(result).left_future(),
            Poll::Pending => answer.right_future(),
        };

        let this = Arc::clone(self);
        let (cancel, cancelled) = oneshot::channel();
        // A number that is used again replaces its earlier request.
        self.cancels.lock().insert(id, cancel);
        tasks.spawn(async move {
            let answer = tokio::select! {
                biased;
                _dropped = cancelled => return,
                answer = answer => frame(id, answer),
            };
            this.cancel(id);
            let _share = own_bytes(&answer).map(|bytes| this.peer.outbox.account().take(bytes));
            // A poll has checked the token when it took its work, which cannot be taken back now.
            if has_work(&answer) || this.peer.has_valid_token() {
                this.peer.outbox.put_with(urgency, |out| put(out, &answer)).await;
            }
            drop(permit);
        });
    }
}

/// The size of an answer that is a copy of its own. Other answers refer to the node's state.
fn own_bytes(answer: &ServerFrame) -> Option<usize> {
    if let ServerFrame::Broadcast(_id, Ok(report)) = answer {
        return report.replies.as_ref().map(cbor::length);
    }
    if let ServerFrame::Called(_id, Ok(reply)) = answer { Some(reply.body.len()) } else { None }
}

fn has_work(answer: &ServerFrame) -> bool {
    if let ServerFrame::Exchanged(_id, Ok(work)) = answer {
        return !work.leases.is_empty() || !work.calls.is_empty();
    }
    matches!(answer, ServerFrame::Proxy(_id, Ok(ProxyAnswer::Calls { calls, .. })) if !calls.is_empty())
}

/// A stream that kept taking calls would never become idle, and its end would cut them.
fn check_open(api: &Api) -> Result<(), RequestError> {
    if api.is_closing() {
        let what = "this node, which is stopping,".to_owned();
        return Err(RequestError::Busy { what, retry_after_ms: 100 });
    }
    Ok(())
}

async fn broadcast(
    api: &Api,
    envelope: Envelope,
    consistency: Consistency,
    deadline_ms: u64,
) -> Result<BroadcastReport, RequestError> {
    check_open(api)?;
    check_namespace(&envelope.namespace)?;
    if !matches!(envelope.to, Recipients::Swarm(..)) {
        return Err(RequestError::Invalid("a broadcast must go to a swarm".to_owned()));
    }

    let request = op::send(Envelope { parent: None, ..envelope }, consistency);
    let SwarmReply::Broadcast(report) = api.request_raw(request, deadline_ms).await? else {
        return Err(op::unexpected_reply());
    };
    Ok(*report)
}

/// Routes a call, and returns its whole reply.
async fn call(api: &Api, spec: CallSpec) -> Result<CallOutput, RequestError> {
    check_open(api)?;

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
