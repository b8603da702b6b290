//! `/v1/swarms`: members, leaders and broadcasts, and calls to a leader or to one agent.

use std::sync::Arc;

use axum::Json;
use axum::http::header::{CONTENT_TYPE, HeaderName, HeaderValue};
use axum::response::IntoResponse as _;
use axum::response::sse::Event as SseEvent;
use quorate_types::http::HEADER_AGENT;
use quorate_types::limits::CALL_BYTES_MAX;
use quorate_types::service::Consistency;
use quorate_types::swarm::{
    AgentAnswer, Envelope, Gather, HEADER_FENCING_TOKEN, Recipients, SwarmAgents, SwarmChange,
    SwarmLeader, SwarmLeadership, SwarmList, SwarmReply, SwarmRequest,
};
use quorate_types::{Request, Token};
use tokio::sync::OwnedSemaphorePermit;

use super::tasks::done;
use crate::server::input::deadline;
use crate::server::sse::{problem_event, sse};
use crate::server::{ApiError, ApiResult, Input, Shared, reply};

/// The time for which a watch waits in the node, before it asks again.
const WATCH_WAIT_MS: u64 = 60_000;

async fn ask(
    input: &Input,
    request: SwarmRequest,
    deadline_ms: u64,
) -> Result<SwarmReply, ApiError> {
    let request = Request::Swarm(request, input.params.consistency()?);
    Ok(reply!(Swarm, input.api.request(request, deadline_ms)))
}

pub(crate) async fn list(input: &Input) -> ApiResult {
    let request = SwarmRequest::List(input.named_namespace().map(str::to_owned));
    let SwarmReply::List(mut swarms) = ask(input, request, input.deadline()).await? else {
        return Err(ApiError::unexpected("List"));
    };
    swarms.retain(|swarm| input.access.allows(&swarm.namespace));
    Ok(Json(SwarmList { swarms }).into_response())
}

pub(crate) async fn members(input: &Input) -> ApiResult {
    let request = SwarmRequest::Members(input.namespace(), input.segment.clone());
    let SwarmReply::Detail(swarm) = ask(input, request, input.deadline()).await? else {
        return Err(ApiError::unexpected("Detail"));
    };
    Ok(Json(swarm).into_response())
}

/// Adds agents to a swarm, or with `false` removes them.
pub(crate) async fn change(input: &Input, joins: bool) -> ApiResult {
    let SwarmAgents { agent, agents } = input.json().await?;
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
    done(input.write(Request::ChangeSwarm(change), input.deadline()).await?)
}

pub(crate) async fn leader(input: &Input) -> ApiResult {
    let is_watch = input.params.flag("watch")?.unwrap_or(false);
    if input.after::<String>()?.is_some() {
        let detail = "a leader's watch has no history, so it cannot resume at a Last-Event-ID";
        return Err(ApiError::invalid(detail, "remove the header; the current leader comes first"));
    }
    let (namespace, swarm) = (input.namespace(), input.segment.clone());
    let request = SwarmRequest::Leader(namespace.clone(), swarm.clone());
    let SwarmReply::Leader(leader) = ask(input, request, input.deadline()).await? else {
        return Err(ApiError::unexpected("Leader"));
    };
    if !is_watch {
        return Ok(Json(SwarmLeadership { swarm, leader }).into_response());
    }
    let (api, _permit) = (Arc::clone(&input.api), input.api.stream_permit()?);
    let watch = LeaderWatch { api, namespace, swarm, first: Some(leader), known: None, _permit };
    Ok(sse(futures::stream::unfold(Some(watch), |watch| async move {
        let mut watch = watch?;
        let next = watch.next().await?;
        Some(match next {
            Ok(now) => (SseEvent::default().event("leader").json_data(now), Some(watch)),
            Err(error) => (problem_event(error.problem()), None),
        })
    })))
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
            let request = SwarmRequest::AwaitLeader(namespace, swarm, self.known);
            let request = Request::Swarm(request, Consistency::Stale);
            let SwarmReply::Leader(leader) =
                reply!(Swarm, self.api.request(request, WATCH_WAIT_MS))
            else {
                return Err(ApiError::unexpected("Leader"));
            };
            if leader.as_ref().map(|leader| leader.token) != self.known {
                return Ok(leader);
            }
        }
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
    };
    input.warn_of_capabilities(envelope.capability.as_slice());
    ask(input, SwarmRequest::Send(Box::new(envelope)), deadline_ms).await
}

pub(crate) async fn broadcast(input: &Input) -> ApiResult {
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
    Ok(Json(report).into_response())
}

/// Calls the recipient that `to` makes of the path's variable.
pub(crate) async fn call(input: &Input, to: fn(String) -> Recipients) -> ApiResult {
    let answer = send(input, to(input.segment.clone())).await?;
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
    Ok(response)
}
