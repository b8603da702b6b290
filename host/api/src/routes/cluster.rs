//! `/v1/members`, `/v1/cluster` and `/v1/policies`: cluster status and policy rollouts.

use axum::Json;
use axum::body::Body;
use axum::extract::rejection::PathRejection;
use axum::extract::{Path, State};
use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderMap, StatusCode};
use axum::response::IntoResponse;
use quorate_types::http::{
    ApplyPolicy, CanaryReport, Cluster, DEADLINE_MS_MAX, Members, Policies, PolicyDecisions,
    VersionStatsView,
};
use quorate_types::problem::{Problem, ProblemKind};
use quorate_types::service::{Consistency, RolloutAction};
use quorate_types::view::{NodeView, PolicyView};
use quorate_types::{Digest, Reply, Request};

use super::blobs;
use crate::server::{
    Api, ApiError, ApiResult, Context, Params, Segment, Shared, fetch, json_body, params::unknown,
};

/// The maximum deadline, because every member compiles a component before it is applied.
const APPLY_MS_DEFAULT: u64 = DEADLINE_MS_MAX;

const DECISIONS_DEFAULT: u32 = 100;

pub(crate) async fn members(State(api): State<Shared>, ctx: Context) -> ApiResult {
    let members = fetch!(Members, api, ctx, Request::Members);
    Ok(Json(Members { members }).into_response())
}

pub(crate) async fn cluster(State(api): State<Shared>, ctx: Context) -> ApiResult {
    let nodes = fetch!(Cluster, api, ctx, Request::Cluster);
    Ok(Json(Cluster { nodes }).into_response())
}

pub(crate) async fn policies(State(api): State<Shared>, ctx: Context, params: Params) -> ApiResult {
    let consistency = params.only(&["consistency"])?.consistency()?;
    let mut policies = fetch!(Policies, api, ctx, Request::Policies(consistency));
    let stale = consistency == Consistency::Stale;
    if !stale {
        let nodes = fetch!(Cluster, api, ctx, Request::Cluster);
        policies.iter_mut().for_each(|policy| refresh_statuses(policy, &nodes));
    }
    Ok(Json(Policies { policies, stale }).into_response())
}

/// Replaces each node's recorded policy status with the status that the node reports now.
fn refresh_statuses(policy: &mut PolicyView, nodes: &[NodeView]) {
    // The status recorded when the policy was applied may be stale.
    for (node, status) in &mut policy.nodes {
        if nodes.iter().all(|view| view.node != *node) {
            "it does not answer".clone_into(status);
        }
    }
    let status =
        nodes.iter().filter_map(|view| Some((view.node, view.policies.get(&policy.slot)?)));
    policy.nodes.extend(status.map(|(node, status)| (node, status.clone())));
}

pub(crate) async fn apply(
    State(api): State<Shared>,
    Segment(slot): Segment<String>,
    ctx: Context,
    params: Params,
    headers: HeaderMap,
    body: Body,
) -> ApiResult {
    let json = headers
        .get(CONTENT_TYPE)
        .and_then(|value| value.to_str().ok())
        .is_some_and(|value| value.to_ascii_lowercase().starts_with("application/json"));
    let chosen = if json {
        params.only(&[])?;
        resolve(&api, ctx, json_body(&api, &headers, body).await?).await?
    } else {
        let params = params.only(&["name", "force", "allow_slow", "plan", "config"])?;
        upload(&api, ctx, &params, &headers, body).await?
    };
    let ((name, digest), ApplyPolicy { force, allow_slow, plan, config, .. }) = chosen;
    let request = Request::ApplyPolicy { slot, name, digest, force, allow_slow, plan, config };
    let Reply::Applied(policy) = api.request(request, ctx.deadline_or(APPLY_MS_DEFAULT)).await?
    else {
        return Err(ApiError::unexpected("Applied"));
    };
    Ok(Json(policy).into_response())
}

/// `POST /v1/policies/{slot}/{steer}`: `promote`, `keep`, `rollback`
pub(crate) async fn control_rollout(
    State(api): State<Shared>,
    path: Result<Path<(String, String)>, PathRejection>,
    ctx: Context,
    params: Params,
) -> ApiResult {
    let Path((slot, action)) = path.map_err(|bad| {
        ApiError::invalid(format!("invalid path: {bad}"), "encode the path as UTF-8")
    })?;
    let action = match action.as_str() {
        "promote" => RolloutAction::Promote,
        "keep" => RolloutAction::Keep,
        "rollback" => RolloutAction::RollBack,
        other => {
            let next = unknown(other, &["promote", "keep", "rollback"]);
            let what = format!("unknown rollout action `{other}`");
            return Err(ApiError::from(Problem::new(ProblemKind::NotFound, what, next)));
        }
    };
    let epoch = params.only(&["epoch"])?.one("epoch")?.ok_or_else(|| {
        let next = "pass ?epoch= with the version's epoch from GET /v1/policies";
        ApiError::invalid("missing query parameter `epoch`", next)
    })?;
    let request = Request::ControlRollout { slot, epoch, action };
    let Reply::Done = api.request(request, ctx.deadline_or(APPLY_MS_DEFAULT)).await? else {
        return Err(ApiError::unexpected("Done"));
    };
    Ok(StatusCode::NO_CONTENT.into_response())
}

pub(crate) async fn decisions(
    State(api): State<Shared>,
    Segment(_slot): Segment<String>,
    ctx: Context,
    params: Params,
) -> ApiResult {
    let limit = params.only(&["limit"])?.one("limit")?.unwrap_or(DECISIONS_DEFAULT);
    let decisions = fetch!(Decisions, api, ctx, Request::Decisions(limit));
    Ok(Json(PolicyDecisions { decisions }).into_response())
}

pub(crate) async fn canary(
    State(api): State<Shared>,
    Segment(_slot): Segment<String>,
    ctx: Context,
) -> ApiResult {
    let arms = fetch!(PolicyStats, api, ctx, Request::CanaryStats);
    let arms = arms.into_iter().map(|(epoch, arm)| VersionStatsView::new(epoch, &arm)).collect();
    Ok(Json(CanaryReport { arms }).into_response())
}

/// A policy's name and component digest, and the options to apply it with.
type Resolved = ((String, Digest), ApplyPolicy);

/// Resolves a component given by reference: a stored blob or a built-in policy.
async fn resolve(api: &Api, ctx: Context, body: ApplyPolicy) -> Result<Resolved, ApiError> {
    match (body.builtin.clone(), body.digest, body.name.clone()) {
        (Some(builtin), None, name) => {
            let Some(component) = api.options.builtins.get(&builtin) else {
                let known: Vec<&str> = api.options.builtins.keys().map(String::as_str).collect();
                return Err(ApiError::from(Problem::new(
                    ProblemKind::NotFound,
                    format!("unknown built-in policy `{builtin}`"),
                    unknown(&builtin, &known),
                )));
            };
            let content = Body::from(component.clone());
            let limit = api.options.component_bytes_max;
            let headers = HeaderMap::new();
            let stored = blobs::store(api, ctx, &headers, content, "the component", limit).await?;
            Ok(((name.unwrap_or(builtin), stored.sha256), body))
        }
        (None, Some(digest), Some(name)) => Ok(((name, digest), body)),
        (Some(_), Some(_), _) | (None, Some(_), None) | (None, None, _) => Err(ApiError::invalid(
            "the request must identify exactly one policy",
            "send {\"builtin\": NAME}, or {\"digest\": SHA256, \"name\": NAME}, \
             or the component as the body (not as application/json) with ?name=",
        )),
    }
}

async fn upload(
    api: &Api,
    ctx: Context,
    params: &Params,
    headers: &HeaderMap,
    body: Body,
) -> Result<Resolved, ApiError> {
    let name = params.one("name")?.ok_or_else(|| {
        let next = "pass ?name=, or send JSON as application/json";
        ApiError::invalid("missing query parameter `name`", next)
    })?;
    let force = params.one("force")?.unwrap_or(false);
    let allow_slow = params.one("allow_slow")?.unwrap_or(false);
    let plan = params.one::<String>("plan")?.map(|text| serde_json::from_str(&text)).transpose();
    let plan = plan.map_err(|error| {
        ApiError::invalid(
            format!("invalid rollout plan: {error}"),
            r#"for example: {"stages": [{"share_ppm": 50000, "span_ms": 60000}], "soak_ms": 60000}"#,
        )
    })?;
    let limit = api.options.component_bytes_max;
    let stored = blobs::store(api, ctx, headers, body, "the component", limit).await?;
    let (plan, config) = (plan.unwrap_or_default(), params.one("config")?.unwrap_or_default());
    let options = ApplyPolicy { force, allow_slow, plan, config, ..ApplyPolicy::default() };
    Ok(((name, stored.sha256), options))
}
