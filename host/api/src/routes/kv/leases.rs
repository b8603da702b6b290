//! `/v1/leases`: grant, renew and revoke leases. Attached keys and locks expire with their lease.

use quorate_types::http::{Grant, KvLeases, Renewed};
use quorate_types::kv::{KvOperation, KvRead, KvReadResult, LeaseInfo, OperationResult};
use quorate_types::service::{Consistency, op};

use crate::routes::kv::{write, write_all};
use crate::server::answer::{Created, Json, NoContent};
use crate::server::ownership::Resource;
use crate::server::{ApiError, ApiResult, Input, only};

pub(crate) async fn grant(input: &Input, body: Grant) -> ApiResult<Created<LeaseInfo>> {
    let Grant { segment, ttl_ms } = body;
    let done = write(input, KvOperation::Grant { segment, ttl_ms }).await?;
    let OperationResult::Granted(info) = done else { return Err(ApiError::unexpected("Granted")) };
    Ok(Created { location: format!("/v1/leases/{}", info.lease), body: info })
}

pub(crate) async fn list(input: &Input) -> ApiResult<Json<KvLeases>> {
    let (limit, after) = (input.params.page_size()?, input.params.one("cursor")?);
    let query = KvRead::Leases { namespace: input.namespace(), after, limit };
    let (found, _stale) = input.read_kv(query, Consistency::Linearizable).await?;
    let KvReadResult::Leases(leases) = found else { return Err(ApiError::unexpected("Leases")) };
    Ok(Json(KvLeases::page(leases, limit)))
}

pub(crate) async fn one(input: &Input) -> ApiResult<Json<LeaseInfo>> {
    let query = KvRead::Lease(input.id()?);
    let (found, _stale) = input.read_kv(query, Consistency::Linearizable).await?;
    let KvReadResult::Lease(info) = found else { return Err(ApiError::unexpected("Lease")) };
    Ok(Json(info))
}

pub(crate) async fn keep_alive(input: &Input) -> ApiResult<Json<Renewed>> {
    let term_ms = input.request(op::keep_alive(input.id()?)).await?;
    Ok(Json(Renewed { term_ms }))
}

pub(crate) async fn revoke(input: &Input) -> ApiResult<NoContent> {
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
    Ok(NoContent)
}
