//! `/v1/schedules`: tasks that the cluster submits at the times of a cron expression.

use quorate_types::queue::ScopedName;
use quorate_types::schedule::{
    NewSchedule, SchedulePage, ScheduleRequest, ScheduleSpec, ScheduleView,
};
use quorate_types::service::{Consistency, op};
use quorate_types::{Request, RequestError};

use super::queues::{listing, named};
use crate::routes::blobs::check_payload;
use crate::server::answer::{Created, Json, NoContent};
use crate::server::{ApiResult, Input, only};

async fn read(input: &Input, id: ScopedName, consistency: Consistency) -> ApiResult<ScheduleView> {
    let request = op::schedule(id, consistency);
    only(input.request(request).await?.schedules)
}

async fn change(input: &Input, request: ScheduleRequest) -> ApiResult<NoContent> {
    input.commit(Request::Schedule(request)).await
}

async fn checked_definition(input: &Input, body: NewSchedule) -> ApiResult<ScheduleSpec> {
    let spec = body.into_spec(input.named_namespace())?;
    if let Some(audit) = input.audit_line() {
        audit.set_namespace(&spec.task.namespace);
        audit.note("name", spec.id().name);
    }

    input.access.check_namespace(&spec.task.namespace)?;
    spec.check_meaning().map_err(RequestError::Invalid)?;
    input.warn_of_capabilities(&spec.task.capabilities);
    check_payload(input, "the input", &spec.task.input).await?;
    Ok(spec)
}

pub(crate) async fn add(input: &Input, body: NewSchedule) -> ApiResult<Created<ScheduleView>> {
    let spec = checked_definition(input, body).await?;
    let (id, warnings) = (spec.id(), spec.warnings());
    let NoContent = change(input, ScheduleRequest::Add(Box::new(spec))).await?;
    warnings.into_iter().for_each(|warning| input.warn(warning));
    let namespace: String = form_urlencoded::byte_serialize(id.namespace.as_bytes()).collect();
    let location = format!("/v1/schedules/{}?namespace={namespace}", id.name);
    Ok(Created { location, body: read(input, id, Consistency::Linearizable).await? })
}

pub(crate) async fn replace(input: &Input, body: NewSchedule) -> ApiResult<NoContent> {
    let spec = checked_definition(input, body).await?;
    if spec.name != input.segment {
        let reason = "the field `name` differs from the path; a schedule cannot be renamed";
        return Err(RequestError::Invalid(reason.to_owned()).into());
    }

    let warnings = spec.warnings();
    let NoContent = change(input, ScheduleRequest::Replace(Box::new(spec))).await?;
    warnings.into_iter().for_each(|warning| input.warn(warning));
    Ok(NoContent)
}

pub(crate) async fn list(input: &Input) -> ApiResult<Json<SchedulePage>> {
    let request = op::schedules(listing(input)?, input.params.consistency()?);
    Ok(Json(input.request(request).await?))
}

pub(crate) async fn one(input: &Input) -> ApiResult<Json<ScheduleView>> {
    Ok(Json(read(input, named(input), input.params.consistency()?).await?))
}

pub(crate) async fn pause(input: &Input, paused: bool) -> ApiResult<NoContent> {
    change(input, ScheduleRequest::SetPaused(named(input), paused)).await
}

pub(crate) async fn remove(input: &Input) -> ApiResult<NoContent> {
    change(input, ScheduleRequest::Remove(named(input))).await
}
