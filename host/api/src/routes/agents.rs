//! `/v1/agents`: registration, heartbeats and task polling for external workers.

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};
use axum::response::IntoResponse;
use quorate_types::http::{Agents, DEADLINE_MS_MAX, Heartbeat, Leases, Register, Registered, Take};
use quorate_types::service::{AgentFilter, Consistency};
use quorate_types::{AgentId, AgentSpec, Incarnation, NodeId, Reply, Request};

use super::tasks::done;
use crate::server::{
    ApiError, ApiResult, Context, DEADLINE_MS_DEFAULT, Params, Segment, Shared, fetch, json_body,
};

pub(crate) async fn register(
    State(api): State<Shared>,
    ctx: Context,
    headers: HeaderMap,
    body: Body,
) -> ApiResult {
    let Register { namespace, name, capabilities, slots } = json_body(&api, &headers, body).await?;
    if name.is_empty() || capabilities.is_empty() || slots == 0 {
        return Err(ApiError::invalid(
            "an agent needs a name, at least one capability and at least one slot",
            "set `name`, `capabilities` and `slots`",
        ));
    }
    let spec = AgentSpec {
        namespace,
        name,
        capabilities: capabilities.into(),
        slots,
        hosted: false,
        // The node that accepts the registration fills in its own id and incarnation.
        node: NodeId::default(),
        node_incarnation: Incarnation::default(),
    };
    let Reply::Registered(id, incarnation) =
        api.request(Request::Register(spec), ctx.deadline_or(DEADLINE_MS_DEFAULT)).await?
    else {
        return Err(ApiError::unexpected("Registered"));
    };
    Ok((StatusCode::CREATED, Json(Registered { id, incarnation })).into_response())
}

pub(crate) async fn list(State(api): State<Shared>, ctx: Context, params: Params) -> ApiResult {
    let params = params.only(&["namespace", "capability", "consistency"])?;
    let filter =
        AgentFilter { namespace: params.one("namespace")?, capabilities: params.all("capability") };
    let consistency = params.consistency()?;
    let agents = fetch!(Agents, api, ctx, Request::Agents(filter, consistency));
    let stale = consistency == Consistency::Stale;
    Ok(Json(Agents { agents, stale }).into_response())
}

pub(crate) async fn deregister(
    State(api): State<Shared>,
    Segment(id): Segment<AgentId>,
    ctx: Context,
    params: Params,
) -> ApiResult {
    let incarnation = params.only(&["incarnation"])?.one("incarnation")?.ok_or_else(|| {
        ApiError::invalid(
            "missing query parameter `incarnation`",
            "pass ?incarnation= from the registration response or from GET /v1/agents",
        )
    })?;
    let request = Request::Deregister(id, incarnation);
    done(api.request(request, ctx.deadline_or(DEADLINE_MS_DEFAULT)).await?)
}

pub(crate) async fn heartbeat(
    State(api): State<Shared>,
    Segment(id): Segment<AgentId>,
    ctx: Context,
    headers: HeaderMap,
    body: Body,
) -> ApiResult {
    let Heartbeat { incarnation, reading } = json_body(&api, &headers, body).await?;
    let request = Request::Heartbeat(id, incarnation, reading);
    done(api.request(request, ctx.deadline_or(DEADLINE_MS_DEFAULT)).await?)
}

pub(crate) async fn take(
    State(api): State<Shared>,
    Segment(agent): Segment<AgentId>,
    ctx: Context,
    headers: HeaderMap,
    body: Body,
) -> ApiResult {
    let Take { incarnation, max, wait_ms, holding } = json_body(&api, &headers, body).await?;
    if max == 0 || wait_ms > DEADLINE_MS_MAX {
        return Err(ApiError::invalid(
            format!("cannot take {max} leases within {wait_ms} ms"),
            format!("set max to at least 1 and wait_ms to at most {DEADLINE_MS_MAX}"),
        ));
    }
    let request = Request::Take { agent, incarnation, max, wait_ms, holding };
    // The request deadline starts after the long poll's wait.
    let deadline_ms = wait_ms + ctx.deadline_or(DEADLINE_MS_DEFAULT);
    let mut closing = api.closing();
    let reply = tokio::select! {
        reply = api.request(request, deadline_ms) => reply?,
        // End the long poll at shutdown, so that the worker moves to another node.
        () = closing.wait() => Reply::Leases(Vec::new()),
    };
    let Reply::Leases(leases) = reply else {
        return Err(ApiError::unexpected("Leases"));
    };
    Ok(Json(Leases { leases }).into_response())
}
