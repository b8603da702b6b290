//! `/v1/cluster/{members,voters,leader,feature-level}`: cluster reconfiguration.

use axum::body::Body;
use axum::extract::State;
use axum::http::HeaderMap;
use quorate_types::member::{MemberRequest, NewMember, check_peer_id};
use quorate_types::{NodeId, Request};

use super::tasks::done;
use crate::server::{Api, ApiError, ApiResult, Context, Params, Segment, Shared, json_body};

/// New voters may take ten seconds to catch up, and a quorum may take as long again.
const CHANGE_MS_DEFAULT: u64 = 30_000;

async fn change(api: &Api, ctx: Context, request: MemberRequest) -> ApiResult {
    done(api.request(Request::Membership(request), ctx.deadline_or(CHANGE_MS_DEFAULT)).await?)
}

pub(crate) async fn add(
    State(api): State<Shared>,
    ctx: Context,
    headers: HeaderMap,
    body: Body,
) -> ApiResult {
    let member: NewMember = json_body(&api, &headers, body).await?;
    check_peer_id(&member.peer).map_err(|reason| {
        ApiError::invalid(
            format!("invalid peer id `{}`: {reason}", member.peer),
            "run `quorate node key FILE` on the new node to print its peer id",
        )
    })?;
    change(&api, ctx, MemberRequest::Add(member)).await
}

pub(crate) async fn remove(
    State(api): State<Shared>,
    Segment(id): Segment<NodeId>,
    ctx: Context,
    params: Params,
) -> ApiResult {
    params.only(&[])?;
    change(&api, ctx, MemberRequest::Remove(id)).await
}

pub(crate) async fn voters(
    State(api): State<Shared>,
    ctx: Context,
    headers: HeaderMap,
    body: Body,
) -> ApiResult {
    let voters = json_body(&api, &headers, body).await?;
    change(&api, ctx, MemberRequest::Voters(voters)).await
}

pub(crate) async fn level(
    State(api): State<Shared>,
    ctx: Context,
    headers: HeaderMap,
    body: Body,
) -> ApiResult {
    let level = json_body(&api, &headers, body).await?;
    change(&api, ctx, MemberRequest::Level(level)).await
}

pub(crate) async fn leader(
    State(api): State<Shared>,
    ctx: Context,
    headers: HeaderMap,
    body: Body,
) -> ApiResult {
    let leader = json_body(&api, &headers, body).await?;
    change(&api, ctx, MemberRequest::Lead(leader)).await
}
