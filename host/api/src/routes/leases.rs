//! `/v1/leases`: grant, renew and revoke leases. Attached keys and locks expire with their lease.

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};
use axum::response::IntoResponse;
use quorate_types::Request;
use quorate_types::http::{Grant, KvLeases, Renewed};
use quorate_types::kv::{KvOperation, KvRead, KvReadResult, LeaseId, OperationResult};
use quorate_types::service::Consistency;

use super::kv::{execute, key_of, limit, namespace, read};
use crate::server::{ApiError, ApiResult, Context, Params, Segment, Shared, fetch, json_body};

pub(crate) async fn grant(
    State(api): State<Shared>,
    ctx: Context,
    params: Params,
    headers: HeaderMap,
    body: Body,
) -> ApiResult {
    let params = params.only(&["namespace"])?;
    let Grant { segment, ttl_ms } = json_body(&api, &headers, body).await?;
    let grant = KvOperation::Grant { segment, ttl_ms };
    let done = execute(&api, ctx, namespace(&params)?, key_of(&headers)?, grant).await?;
    let OperationResult::Granted(info) = done else { return Err(ApiError::unexpected("Granted")) };
    let location = [("location", format!("/v1/leases/{}", info.lease))];
    Ok((StatusCode::CREATED, location, Json(info)).into_response())
}

pub(crate) async fn list(State(api): State<Shared>, ctx: Context, params: Params) -> ApiResult {
    let params = params.only(&["namespace", "limit", "cursor"])?;
    let limit = limit(&params)?;
    let after = params.one("cursor")?;
    let query = KvRead::Leases { namespace: namespace(&params)?, after, limit };
    let (found, _stale) = read(&api, ctx, query, Consistency::Linearizable).await?;
    let KvReadResult::Leases(leases) = found else { return Err(ApiError::unexpected("Leases")) };
    Ok(Json(KvLeases::page(leases, limit)).into_response())
}

pub(crate) async fn one(
    State(api): State<Shared>,
    Segment(id): Segment<LeaseId>,
    ctx: Context,
) -> ApiResult {
    let query = KvRead::Lease(id);
    let (found, _stale) = read(&api, ctx, query, Consistency::Linearizable).await?;
    let KvReadResult::Lease(info) = found else { return Err(ApiError::unexpected("Lease")) };
    Ok(Json(info).into_response())
}

pub(crate) async fn keep_alive(
    State(api): State<Shared>,
    Segment(id): Segment<LeaseId>,
    ctx: Context,
) -> ApiResult {
    let term_ms = fetch!(Renewed, api, ctx, Request::KeepAlive(id));
    Ok(Json(Renewed { term_ms }).into_response())
}

pub(crate) async fn revoke(
    State(api): State<Shared>,
    Segment(id): Segment<LeaseId>,
    ctx: Context,
    params: Params,
) -> ApiResult {
    let params = params.only(&["namespace"])?;
    let done = execute(&api, ctx, namespace(&params)?, None, KvOperation::Revoke(id)).await?;
    let OperationResult::Revoked = done else { return Err(ApiError::unexpected("Revoked")) };
    Ok(StatusCode::NO_CONTENT.into_response())
}
