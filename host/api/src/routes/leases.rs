//! `/v1/leases`: grant, renew and revoke leases. Attached keys and locks expire with their lease.

use axum::Json;
use axum::http::StatusCode;
use axum::response::IntoResponse;
use quorate_types::Request;
use quorate_types::http::{Grant, KvLeases, Renewed};
use quorate_types::kv::{KvOperation, KvRead, KvReadResult, OperationResult};
use quorate_types::service::Consistency;

use super::kv::{write, write_all};
use crate::server::ownership::Resource;
use crate::server::{ApiError, ApiResult, Input, only, reply};

pub(crate) async fn grant(input: &Input) -> ApiResult {
    let Grant { segment, ttl_ms } = input.json().await?;
    let done = write(input, KvOperation::Grant { segment, ttl_ms }).await?;
    let OperationResult::Granted(info) = done else { return Err(ApiError::unexpected("Granted")) };
    let location = [("location", format!("/v1/leases/{}", info.lease))];
    Ok((StatusCode::CREATED, location, Json(info)).into_response())
}

pub(crate) async fn list(input: &Input) -> ApiResult {
    let (limit, after) = (input.params.page_size()?, input.params.one("cursor")?);
    let query = KvRead::Leases { namespace: input.namespace(), after, limit };
    let (found, _stale) = input.read_kv(query, Consistency::Linearizable).await?;
    let KvReadResult::Leases(leases) = found else { return Err(ApiError::unexpected("Leases")) };
    Ok(Json(KvLeases::page(leases, limit)).into_response())
}

pub(crate) async fn one(input: &Input) -> ApiResult {
    let query = KvRead::Lease(input.id()?);
    let (found, _stale) = input.read_kv(query, Consistency::Linearizable).await?;
    let KvReadResult::Lease(info) = found else { return Err(ApiError::unexpected("Lease")) };
    Ok(Json(info).into_response())
}

pub(crate) async fn keep_alive(input: &Input) -> ApiResult {
    let term_ms = reply!(Renewed, input.request(Request::KeepAlive(input.id()?)));
    Ok(Json(Renewed { term_ms }).into_response())
}

pub(crate) async fn revoke(input: &Input) -> ApiResult {
    // As on the other routes with a lease id, the id suffices.
    let namespace = match input.named_namespace() {
        Some(_) => None,
        None => {
            let lease = Resource::Lease(input.id()?);
            lease.namespace(&input.api, Consistency::Linearizable, input.deadline()).await?
        }
    };
    let namespace = namespace.unwrap_or_else(|| input.key_scope());
    let done = only(write_all(input, namespace, vec![KvOperation::Revoke(input.id()?)]).await?)??;
    let OperationResult::Revoked = done else { return Err(ApiError::unexpected("Revoked")) };
    Ok(StatusCode::NO_CONTENT.into_response())
}
