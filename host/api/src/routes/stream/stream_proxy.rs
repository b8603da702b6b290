//! The requests of `quorate agent proxy` on the native stream: its polls, and the parts of responses.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use quorate_types::error::check_size;
use quorate_types::http::Exchange;
use quorate_types::limits::CALL_BYTES_MAX;
use quorate_types::passthrough::ResponseHead;
use quorate_types::service::NodePhase;
use quorate_types::stream_protocol::{ProxyAnswer, ProxyRequest};
use quorate_types::worker::{Work, WorkerRequest};
use quorate_types::{AgentId, Request, RequestError};

use crate::routes::agents::exchange;
use crate::server::access::Access;
use crate::server::{Api, Shared};

/// A part of at most this size is a few tokens, whose sender is in no hurry for the answer.
const TOKENS_BYTES_MAX: usize = 4 << 10;

/// Whether the answer to a request may wait briefly, to share a write with those of other streams.
pub(super) fn can_answer_lazily(request: &ProxyRequest) -> bool {
    matches!(
        request,
        ProxyRequest::Respond { head: None, part, is_last: false, .. }
            if part.bytes.len() <= TOKENS_BYTES_MAX
    )
}

pub(super) struct ProxyRequests {
    api: Shared,
    access: Access,
    /// The latest agent that the token was found to cover. An agent's namespace never changes.
    allowed: Mutex<Option<AgentId>>,
}

impl ProxyRequests {
    pub(super) fn new(api: Shared, access: Access) -> Self {
        Self { api, access, allowed: Mutex::default() }
    }

    pub(super) async fn run(
        &self,
        request: ProxyRequest,
        deadline_ms: u64,
    ) -> Result<ProxyAnswer, RequestError> {
        match request {
            ProxyRequest::Poll(agent, exchange) => {
                // Boxed, so that the far more frequent parts do not pay for its size.
                Box::pin(poll(&self.api, &self.access, agent, *exchange, deadline_ms)).await
            }
            ProxyRequest::Respond { call, head, part, is_last } => {
                head.as_ref().map(ResponseHead::check).transpose()?;
                check_size("the chunk", part.bytes.len(), CALL_BYTES_MAX)?;
                if *self.allowed.lock() != Some(call.agent) {
                    let (api, access) = (&self.api, &self.access);
                    Box::pin(exchange::namespace_limit(api, access, call.agent, deadline_ms))
                        .await?;
                    *self.allowed.lock() = Some(call.agent);
                }

                let respond = WorkerRequest::CallResponse { call, head, part, is_last };
                self.api.request_raw(Request::Worker(respond), deadline_ms).await?;
                Ok(ProxyAnswer::Accepted)
            }
        }
    }
}

async fn poll(
    api: &Api,
    access: &Access,
    agent: AgentId,
    exchange: Exchange,
    deadline_ms: u64,
) -> Result<ProxyAnswer, RequestError> {
    let has_reports = !exchange.results.is_empty() || !exchange.replies.is_empty();
    if has_reports || exchange.max_leases != Some(0) {
        let reason = "a proxy's poll carries no reports, and must set `max_leases` to 0";
        return Err(RequestError::Invalid(reason.to_owned()));
    }
    // A stream would keep the proxy at this node. Over HTTP, a load balancer can choose another.
    if api.is_closing() || api.node.phase() != NodePhase::Serving {
        return Err(RequestError::Unavailable("this node is drained or stopping".to_owned()));
    }

    let outcome = exchange::run(api, access, agent, exchange, deadline_ms).await?;
    let Work { calls, cancelled, heads, .. } = outcome.work;

    let mut heads = BTreeMap::from_iter(heads);
    let calls = calls.into_iter().map(|call| (heads.remove(&call.id), call)).collect();
    Ok(ProxyAnswer::Calls { calls, cancelled })
}
