//! `/v1/quotas`: limits on a namespace, a queue, or each matching fairness key.

use quorate_types::error::check_size;
use quorate_types::quota::{Quota, QuotaChange, QuotaList, QuotaRequest, QuotaView};
use quorate_types::service::{Consistency, op};
use quorate_types::{Request, RequestError};

use super::queues::named;
use crate::server::answer::{Json, NoContent};
use crate::server::{ApiResult, Input};

const QUEUE_BYTES_MAX: usize = 128;

async fn change(input: &Input, quota: Option<Quota>) -> ApiResult<NoContent> {
    let change = QuotaChange { id: named(input), quota, is_confined: input.access.is_limited() };
    input.commit(Request::Quota(QuotaRequest::Change(Box::new(change)))).await
}

async fn read(input: &Input, consistency: Consistency) -> ApiResult<QuotaView> {
    let id = named(input);
    let all = input.request(op::quotas(id.namespace.clone(), consistency)).await?.quotas;
    let missing =
        || RequestError::NotFound(format!("quota `{}` in namespace `{}`", id.name, id.namespace));
    Ok(all.into_iter().find(|view| view.name == id.name).ok_or_else(missing)?)
}

pub(crate) async fn set(input: &Input, quota: Quota) -> ApiResult<NoContent> {
    // The ledger checks this too, but only after an oversized definition has entered the log.
    quota.check()?;
    quota.check_divisible(input.api.node.layout().shard_count().into())?;
    check_size("the field `queue`", quota.queue.as_deref().map_or(0, str::len), QUEUE_BYTES_MAX)?;
    change(input, Some(quota)).await
}

pub(crate) async fn list(input: &Input) -> ApiResult<Json<QuotaList>> {
    let request = op::quotas(input.namespace(), input.params.consistency()?);
    Ok(Json(input.request(request).await?))
}

pub(crate) async fn one(input: &Input) -> ApiResult<Json<QuotaView>> {
    Ok(Json(read(input, input.params.consistency()?).await?))
}

/// Succeeds if the quota does not exist, so that a removal that reached some shards can be repeated.
pub(crate) async fn remove(input: &Input) -> ApiResult<NoContent> {
    change(input, None).await
}
