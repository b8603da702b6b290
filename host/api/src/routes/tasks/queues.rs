//! `/v1/queues`: the backlog of each queue, and pausing.

use quorate_types::Request;
use quorate_types::queue::{Listing, QueueInfo, QueueInfoPage, QueueRequest, ScopedName};
use quorate_types::service::op;

use crate::server::answer::{Json, NoContent};
use crate::server::{ApiError, ApiResult, Input, only};

/// The queue or schedule in the path.
pub(super) fn named(input: &Input) -> ScopedName {
    ScopedName::new(input.namespace(), &input.segment)
}

pub(super) fn listing(input: &Input) -> Result<Listing, ApiError> {
    let (cursor, limit) = (input.params.one("cursor")?, input.params.page_size()?);
    Ok(Listing { namespace: input.namespace(), cursor, limit })
}

pub(crate) async fn list(input: &Input) -> ApiResult<Json<QueueInfoPage>> {
    let request = op::queues(listing(input)?, input.params.consistency()?);
    Ok(Json(input.request(request).await?))
}

pub(crate) async fn one(input: &Input) -> ApiResult<Json<QueueInfo>> {
    let request = op::queue(named(input), input.params.consistency()?);
    Ok(Json(only(input.request(request).await?.queues)?))
}

pub(crate) async fn pause(input: &Input, paused: bool) -> ApiResult<NoContent> {
    let request = Request::Queue(QueueRequest::SetPaused(named(input), paused));
    input.commit(request).await
}
