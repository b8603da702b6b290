//! `/v1/swarms`: members, leaders and broadcasts, and calls to a leader or to one agent.

use std::sync::Arc;

use axum::http::header::{CONTENT_TYPE, HeaderName, HeaderValue};
use axum::response::IntoResponse as _;
use quorate_types::ErrorCode;
use quorate_types::http::HEADER_AGENT;
use quorate_types::limits::CALL_BYTES_MAX;
use quorate_types::problem::ProblemKind;
use quorate_types::service::{Consistency, op};
use quorate_types::swarm::{
    AgentAnswer, BroadcastReport, Envelope, Gather, HEADER_FENCING_TOKEN, Recipients, SwarmAgents,
    SwarmChange, SwarmDetail, SwarmLeader, SwarmLeadership, SwarmList, SwarmReply,
    check_swarm_name,
};
use quorate_types::{Request, RequestError, Token};
use tokio::sync::OwnedSemaphorePermit;

use super::agent_search::CONFIRM_MS_MIN;
use crate::server::answer::{Either, Json, NoContent, raw_answer};
use crate::server::input::deadline;
use crate::server::operation::OCTET_STREAM;
use crate::server::sse::{EventData, Events, sse};
use crate::server::{ApiError, ApiResult, Input, Shared};

/// The time for which a watch waits in the node, before it asks again.
const WATCH_WAIT_MS: u64 = 60_000;

pub(crate) async fn list(input: &Input) -> ApiResult<Json<SwarmList>> {
    let namespace = input.named_namespace().map(str::to_owned);
    let mut swarms = input.request(op::swarms(namespace, input.params.consistency()?)).await?;
    swarms.retain(|swarm| input.access.allows(&swarm.namespace));
    Ok(Json(SwarmList { swarms }))
}

pub(crate) async fn members(input: &Input) -> ApiResult<Json<SwarmDetail>> {
    let request = op::swarm(input.namespace(), input.segment.clone(), input.params.consistency()?);
    Ok(Json(input.request(request).await?))
}

/// Adds agents to a swarm, or with `false` removes them.
pub(crate) async fn change(input: &Input, body: SwarmAgents, joins: bool) -> ApiResult<NoContent> {
    let SwarmAgents { agent, agents } = body;
    let agents: Vec<String> = agent.into_iter().chain(agents).map(String::from).collect();
    if agents.is_empty() {
        let next = "set `agent` to an id or a name, or `agents` to a list of them";
        return Err(ApiError::invalid("the request names no agent", next));
    }
    let (namespace, swarm) = (input.namespace(), input.segment.clone());
    let change = match joins {
        true => SwarmChange::Join { namespace, swarm, agents },
        false => SwarmChange::Leave { namespace, swarm, agents },
    };
    input.commit(Request::ChangeSwarm(change)).await
}

pub(crate) async fn leader(
    input: &Input,
) -> ApiResult<Either<Json<SwarmLeadership>, Events<SwarmLeadership>>> {
    let is_watch = input.params.flag("watch")?.unwrap_or(false);
    if input.after::<String>()?.is_some() {
        let detail = "a leader's watch has no history, so it cannot resume at a Last-Event-ID";
        return Err(ApiError::invalid(detail, "remove the header; the current leader comes first"));
    }
    let (namespace, swarm) = (input.namespace(), input.segment.clone());
    let request = op::swarm_leader(namespace.clone(), swarm.clone(), input.params.consistency()?);
    let leader = match input.request(request).await {
        Ok(leader) => leader,
        // A swarm exists only while it has members, and a watch may start before the first joins.
        Err(error) if is_watch && error.problem().kind == ProblemKind::NotFound => {
            check_swarm_name(&swarm)?;
            None
        }
        Err(error) => return Err(error),
    };
    if !is_watch {
        return Ok(Either::Left(Json(SwarmLeadership { swarm, leader })));
    }
    let (api, _permit) = (Arc::clone(&input.api), input.api.stream_permit()?);
    let watch = LeaderWatch { api, namespace, swarm, first: Some(leader), known: None, _permit };
    Ok(Either::Right(sse(futures::stream::unfold(Some(watch), |watch| async move {
        let mut watch = watch?;
        let next = watch.next().await?;
        Some(match next {
            Ok(now) => (Ok((None, now)), Some(watch)),
            Err(error) => (Err(error), None),
        })
    }))))
}

impl EventData for SwarmLeadership {
    const NAMES: &'static [&'static str] = &["leader"];
}

/// Yields the current leader, and then the latest one after each change.
struct LeaderWatch {
    api: Shared,
    namespace: String,
    swarm: String,
    first: Option<Option<SwarmLeader>>,
    known: Option<Token>,
    _permit: OwnedSemaphorePermit,
}

impl LeaderWatch {
    /// Returns `None` at shutdown.
    async fn next(&mut self) -> Option<Result<SwarmLeadership, ApiError>> {
        let mut closing = self.api.closing();
        let leader = match self.first.take() {
            Some(leader) => Ok(leader),
            None => tokio::select! {
                biased;
                () = closing.wait() => return None,
                leader = self.changed() => leader,
            },
        };
        Some(leader.map(|leader| {
            self.known = leader.as_ref().map(|leader| leader.token);
            SwarmLeadership { swarm: self.swarm.clone(), leader }
        }))
    }

    async fn changed(&self) -> Result<Option<SwarmLeader>, ApiError> {
        loop {
            let (namespace, swarm) = (self.namespace.clone(), self.swarm.clone());
            let request = op::next_swarm_leader(namespace, swarm, self.known);
            let leader = self.api.request(request, WATCH_WAIT_MS).await?;
            if leader.as_ref().map(|leader| leader.token) != self.known {
                return Ok(leader);
            }
        }
    }
}

/// Fails if the path names no swarm. A call's own read barrier may outlast a short deadline, and
/// would then report a lost quorum instead.
async fn check_exists(input: &Input) -> Result<(), RequestError> {
    let missing = |consistency| async move {
        let request = op::swarm_leader(input.namespace(), input.segment.clone(), consistency);
        let found = input.api.request_raw(request, CONFIRM_MS_MIN);
        found.await.err().filter(|error| matches!(error, RequestError::NotFound(_)))
    };
    match missing(Consistency::Stale).await {
        Some(_unconfirmed) => missing(Consistency::Linearizable).await.map_or(Ok(()), Err),
        None => Ok(()),
    }
}

async fn send(input: &Input, to: Recipients) -> Result<SwarmReply, ApiError> {
    let deadline_ms = input.params.text("deadline_ms").map_or(Ok(input.deadline()), deadline)?;
    let limit = u64::try_from(CALL_BYTES_MAX).unwrap_or(u64::MAX);
    let content_type = input.parts.headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok());
    let envelope = Envelope {
        namespace: input.namespace(),
        to,
        capability: input.params.one("capability")?,
        content_type: content_type.unwrap_or("application/octet-stream").to_owned(),
        body: input.bytes("the body of a message", limit).await?,
        trace: input.trace,
        parent: None,
    };
    input.warn_of_capabilities(envelope.capability.as_slice());
    if matches!(envelope.to, Recipients::Leader(_)) && deadline_ms < CONFIRM_MS_MIN {
        check_exists(input).await?;
    }
    input.api.request(op::send(envelope, input.params.consistency()?), deadline_ms).await
}

pub(crate) async fn broadcast(input: &Input) -> ApiResult<Json<BroadcastReport>> {
    let gather = match (input.params.flag("replies")?, input.params.one("first")?) {
        (Some(false), Some(_)) => {
            let detail = "`first` counts replies, but replies=false gathers none";
            return Err(ApiError::invalid(detail, "remove one of the two parameters"));
        }
        (Some(true) | None, Some(count)) => Gather::First(count),
        (Some(true), None) => Gather::All,
        (Some(false) | None, None) => Gather::Nothing,
    };
    let to = Recipients::Swarm(input.segment.clone(), gather);
    let SwarmReply::Broadcast(report) = send(input, to).await? else {
        return Err(ApiError::unexpected("Broadcast"));
    };
    Ok(Json(*report))
}

raw_answer! {
    /// The reply of one agent.
    AgentReply, |operation| operation
        .bytes(200, OCTET_STREAM, "The agent's reply.")
        .header::<String>(200, HEADER_AGENT, "The agent that answered, such as `a7`.")
        .header::<Token>(200, HEADER_FENCING_TOKEN, "The fencing token of a swarm's leader.")
}

/// Turns the 502 for an input that the agent refused into a 400. A call by capability has been
/// released with the 502, and keeps it.
fn blame_input(error: ApiError) -> ApiError {
    if error.problem().code() != ErrorCode::InputRefused {
        return error;
    }
    error.with_code_and_status(ErrorCode::InputRefused, 400)
}

/// Calls the recipient that `to` makes of the path's variable.
pub(crate) async fn call(input: &Input, to: fn(String) -> Recipients) -> ApiResult<AgentReply> {
    let answer = send(input, to(input.segment.clone())).await.map_err(blame_input)?;
    let SwarmReply::Answer(AgentAnswer { agent, token, body }) = answer else {
        return Err(ApiError::unexpected("Answer"));
    };
    let mut response = body.into_response();
    let token = token.map(|token| (HEADER_FENCING_TOKEN, token.0.to_string()));
    for (name, value) in [(HEADER_AGENT, agent.to_string())].into_iter().chain(token) {
        if let Ok(value) = HeaderValue::try_from(value) {
            response.headers_mut().insert(HeaderName::from_static(name), value);
        }
    }
    Ok(AgentReply(response))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_refused_input_is_the_callers_fault() {
        let status = |reason: String| {
            blame_input(ApiError::from(RequestError::Agent(reason))).problem().status
        };
        assert_eq!(status(ErrorCode::InputRefused.mark("not JSON")), 400);
        assert_eq!(status("the agent trapped".to_owned()), 502);
    }
}
