//! `/v1/agents`: status, standby promotion, and the protocol of external workers.

pub(super) mod agent_search;
pub(super) mod attempts;
pub(super) mod calls;
pub(super) mod deployments;
pub(super) mod exchange;
pub(super) mod secrets;
pub(super) mod swarms;

use quorate_types::agent::{self, AgentOptions, Promote, Promoted};
use quorate_types::http::{
    AgentResponse, DEADLINE_MS_MAX, Heartbeat, Registered, Registration, Take, agreed_namespace,
};
use quorate_types::service::{Consistency, op};
use quorate_types::{AgentSpec, Incarnation, NodeId, Reply, Request};

use crate::server::answer::{Created, Either, Json, NoContent};
use crate::server::input::Warned;
use crate::server::wire::{LeasesBody, WorkBody};
use crate::server::{ApiError, ApiResult, Input};

pub(crate) async fn register(
    input: &Input,
    body: Registration,
) -> ApiResult<Created<Warned<Registered>>> {
    let Registration { namespace, name, capabilities, slots, standby_for, calls, queues, swarms } =
        body;
    if name.is_empty() || capabilities.is_empty() || slots == 0 {
        return Err(ApiError::invalid(
            "an agent needs a name, at least one capability and at least one slot",
            "set `name`, `capabilities` and `slots`",
        ));
    }
    input.warn_of_capabilities(&capabilities);
    let namespace = agreed_namespace(input.named_namespace(), namespace)?;
    input.access.check_namespace(&namespace)?;
    let spec = AgentSpec {
        namespace: namespace.clone(),
        name,
        capabilities: capabilities.into(),
        slots,
        hosted: false,
        // The node that accepts the registration fills in its own id and incarnation.
        node: NodeId::default(),
        node_incarnation: Incarnation::default(),
    };
    let options = AgentOptions { calls, queues, swarms, ..AgentOptions::default() };
    let request = if standby_for.is_none() && options == AgentOptions::default() {
        op::register(spec)
    } else {
        op::register_with_options(agent::Registration { spec, standby_for, plugin: None, options })
    };
    let identity = input.identity(&namespace, &request.request);
    let (id, incarnation) = input.write_as(identity, request, input.deadline()).await?;
    let Json(body) = input.with_warnings(Registered { id, incarnation });
    Ok(Created { location: format!("/v1/agents/{id}"), body })
}

pub(crate) async fn one(input: &Input) -> ApiResult<Json<AgentResponse>> {
    let consistency = input.params.consistency()?;
    let agent = input.request(op::agent(input.id()?, consistency)).await?;
    let stale = consistency == Consistency::Stale;
    Ok(Json(AgentResponse { agent, stale }))
}

pub(crate) async fn deregister(input: &Input) -> ApiResult<NoContent> {
    let next = "pass ?incarnation= from the registration response or from GET /v1/agents";
    let request = Request::Deregister(input.id()?, input.params.required("incarnation", next)?);
    input.commit(request).await
}

pub(crate) async fn promote(input: &Input) -> ApiResult<Json<Promoted>> {
    let reason = "promoted by an operator".to_owned();
    let request = op::promote(Promote::Standby(input.id()?), reason);
    Ok(Json(input.write(request, input.deadline()).await?))
}

pub(crate) async fn heartbeat(input: &Input, body: Heartbeat) -> ApiResult<NoContent> {
    let id = input.id()?;
    let Heartbeat { incarnation, reading } = body;
    input.request(Request::Heartbeat(id, incarnation, reading)).await.map(|()| NoContent)
}

pub(crate) async fn take(
    input: &Input,
    body: Take,
) -> ApiResult<Either<Json<WorkBody>, Json<LeasesBody>>> {
    let agent = input.id()?;
    let Take { incarnation, max, wait_ms, holding } = body;
    if max == 0 || wait_ms > DEADLINE_MS_MAX {
        return Err(ApiError::invalid(
            format!("cannot take {max} leases within {wait_ms} ms"),
            format!("set max to at least 1 and wait_ms to at most {DEADLINE_MS_MAX}"),
        ));
    }
    let request = op::untyped(Request::Take { agent, incarnation, max, wait_ms, holding });
    // The request deadline starts after the long poll's wait.
    let deadline_ms = wait_ms + input.deadline();
    let mut closing = input.api.closing();
    let reply = tokio::select! {
        reply = input.api.request(request, deadline_ms) => reply?,
        // End the long poll at shutdown, so that the worker moves to another node.
        () = closing.wait() => Reply::Leases(Vec::new()),
    };
    if let Reply::Work(work) = reply {
        return Ok(Either::Left(Json(WorkBody::new(work, input.shape))));
    }
    let Reply::Leases(leases) = reply else {
        return Err(ApiError::unexpected("Leases"));
    };
    Ok(Either::Right(Json(LeasesBody::new(leases, input.shape))))
}
