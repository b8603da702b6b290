//! `/v1/agents`: status, standby promotion, and the protocol of external workers.

pub(super) mod agent_search;
pub(super) mod attempts;
pub(super) mod calls;
pub(super) mod deployments;
pub(super) mod exchange;
pub(super) mod live_reports;
pub(super) mod passthrough;
pub(super) mod poll;
pub(super) mod registration;
pub(super) mod secrets;
pub(super) mod swarms;

use quorate_types::agent::{Promote, Promoted};
use quorate_types::http::{DEADLINE_MS_MAX, Heartbeat, ReportMetrics, Take};
use quorate_types::routing::check_metrics;
use quorate_types::service::op;
use quorate_types::worker::WorkerRequest;
use quorate_types::{Reply, Request};

use crate::server::answer::{Either, Json, NoContent};
use crate::server::wire::{LeasesBody, WorkBody};
use crate::server::{ApiError, ApiResult, Input};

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

pub(crate) async fn metrics(input: &Input, body: ReportMetrics) -> ApiResult<NoContent> {
    check_metrics(&body.metrics)?;
    let report = WorkerRequest::Metrics(input.id()?, body.incarnation, body.metrics);
    input.request(Request::Worker(report)).await.map(|()| NoContent)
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
    let request = Request::Take { agent, incarnation, max, wait_ms, holding };
    // The request deadline starts after the long poll's wait.
    let deadline_ms = wait_ms + input.deadline();
    let worker = (agent, incarnation);
    let reply = poll::await_work(&input.api, &input.access, worker, request, deadline_ms).await?;

    if let Reply::Work(work) = reply {
        return Ok(Either::Left(Json(WorkBody::new(work, &input.api))));
    }
    let Reply::Leases(leases) = reply else {
        return Err(ApiError::unexpected("Leases"));
    };
    input.access.check_valid(&input.api)?;
    Ok(Either::Right(Json(LeasesBody::new(leases, &input.api))))
}
