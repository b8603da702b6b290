//! `/v1/policies`: the slots, their rollouts, and the decisions of their policies.

use axum::http::header::CONTENT_TYPE;
use quorate_types::ErrorCode;
use quorate_types::agent_log::{AgentLogs, POLICY_LOG_NAMESPACE};
use quorate_types::feature_level::FEATURE_LEVEL_SAFE_RUNS;
use quorate_types::http::{
    CanaryReport, DEADLINE_MS_MAX, DetailedDecisions, Policies, VersionStatsView,
};
use quorate_types::limits::BLOB_BYTES_MAX;
use quorate_types::plugin::{AGENT_SLOT_PREFIX, Release};
use quorate_types::policy_rules::{PolicyRules, RequestedRules};
use quorate_types::policy_slot::{
    AppliedPolicy, OnError, PolicyKind, PolicySlotName, SlotPolicies, SlotRequest, is_scoped,
};
use quorate_types::problem::{Problem, ProblemKind};
use quorate_types::replay::FailureDecision;
use quorate_types::rollout::Plan;
use quorate_types::service::{Consistency, RolloutAction, op};
use quorate_types::view::{NodeView, PolicyView};
use quorate_types::{Digest, Request};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::routes::agents::deployments::{gather, window};
use crate::routes::blobs;
use crate::server::access::Access;
use crate::server::answer::{Either, Json, NoContent};
use crate::server::params::unknown;
use crate::server::{ApiError, ApiResult, Input, body};

/// The maximum deadline, because every member compiles a component before it is applied.
const APPLY_MS_DEFAULT: u64 = DEADLINE_MS_MAX;

const DECISIONS_DEFAULT: u32 = 100;

pub(crate) async fn list(input: &Input) -> ApiResult<Json<Policies>> {
    let consistency = input.params.consistency()?;
    let mut policies = input.request(op::policies(consistency)).await?;
    policies.retain(|policy| may_use(&input.access, &policy.slot));
    let stale = consistency == Consistency::Stale;
    if !stale {
        let nodes = input.request(op::cluster()).await?;
        policies.iter_mut().for_each(|policy| refresh_statuses(policy, &nodes));
    }
    Ok(Json(Policies { policies, stale }))
}

pub(crate) async fn one(input: &Input) -> ApiResult<Json<SlotPolicies>> {
    let consistency = input.params.consistency()?;
    kind(input)?;
    Ok(Json(input.request(op::slot_policies(input.segment.clone(), consistency)).await?))
}

/// A token that is limited to namespaces may use only the slots that serve nothing else.
fn may_use(access: &Access, slot: &str) -> bool {
    let namespace = PolicySlotName::parse(slot).and_then(|name| name.scope.namespace);
    !access.is_limited() || namespace.is_some_and(|namespace| access.allows(&namespace))
}

fn check_slot(input: &Input) -> Result<(), ApiError> {
    if may_use(&input.access, &input.segment) {
        return Ok(());
    }
    let reason = format!("the slot `{}` serves other namespaces", input.segment);
    Err(input.access.outside_namespaces(&reason).into())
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

/// A request to apply a built-in or stored policy: `POST /v1/policies/{slot}` with a JSON body.
// This extends `http::ApplyPolicy`, which is released and cannot gain fields.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[schemars(rename = "ApplyPolicy")]
pub(crate) struct ApplyRequest {
    /// The name of a built-in policy.
    #[serde(skip_serializing_if = "Option::is_none")]
    builtin: Option<String>,
    /// A component that the cluster holds as a blob.
    #[serde(skip_serializing_if = "Option::is_none")]
    digest: Option<Digest>,
    /// A plugin in the registry, as `NAME@VERSION`.
    #[serde(skip_serializing_if = "Option::is_none")]
    plugin: Option<String>,
    /// The policy's display name. A built-in policy has its own.
    #[serde(skip_serializing_if = "Option::is_none")]
    name: Option<String>,
    /// Apply even if a live member is not ready.
    force: bool,
    /// Apply even if the component embeds a language runtime and is slow.
    allow_slow: bool,
    /// The rollout plan. The default activates at once and monitors for a minute.
    plan: Plan,
    /// The policy's configuration: a string of JSON in the policy's own schema, or empty for none.
    #[serde(skip_serializing_if = "String::is_empty")]
    config: String,
    /// A balancer's rules. If the balancer rejects on error, `plan.limits.traps` has no default.
    #[serde(skip_serializing_if = "RequestedRules::is_empty")]
    rules: RequestedRules,
}

/// Whether the JSON text has a value at the pointer.
fn has_field(sent: &[u8], pointer: &str) -> bool {
    serde_json::from_slice::<serde_json::Value>(sent).is_ok_and(|it| it.pointer(pointer).is_some())
}

/// The error mode of a version whose request names none.
async fn unnamed_mode(input: &Input, policy: &AppliedPolicy) -> Result<OnError, ApiError> {
    if PolicyKind::of_slot(&input.segment) != Some(PolicyKind::Balancer) {
        return Ok(OnError::Fallback);
    }

    let slot = input.request(op::slot_policies(input.segment.clone(), Consistency::Linearizable));
    let SlotPolicies { active, candidate, .. } = slot.await?;
    for earlier in candidate.into_iter().chain(active) {
        let is_same_code = earlier.digest == policy.digest;
        let stays = if earlier.rules.on_error == OnError::Reject {
            is_same_code || earlier.name == policy.name
        } else {
            // New code may exclude agents. And before the raise, nobody may have chosen this mode.
            is_same_code && input.api.node.feature_level() >= FEATURE_LEVEL_SAFE_RUNS
        };
        if stays {
            return Ok(earlier.rules.on_error);
        }
    }

    match blobs::with_deadline(input, input.api.node.get_blob(policy.digest)).await {
        Ok(component) => Ok((input.api.options.default_on_error)(&component)),
        // The leader refuses a component that it cannot find either, and says what to do.
        Err(error) if error.problem().kind == ProblemKind::NotFound => Ok(OnError::Reject),
        Err(error) => Err(error),
    }
}

async fn read_request(input: &Input) -> Result<ApplyRequest, ApiError> {
    let bytes = input.json_bytes().await?;
    let mut request: ApplyRequest =
        body::json_reporting("JSON body", &bytes, &mut |path| input.warn_of_field(&path))?;
    request.rules.names_trap_limit = has_field(&bytes, "/plan/limits/traps");
    Ok(request)
}

pub(crate) async fn apply(input: &Input) -> ApiResult<Json<PolicyView>> {
    check_slot(input)?;
    let content_type = input.parts.headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok());
    let is_json = |value: &str| value.to_ascii_lowercase().starts_with("application/json");
    let chosen = match (content_type.is_some_and(is_json), input.params.names().next()) {
        (true, Some(name)) => {
            let detail = format!("the query parameter `{name}` does not apply to a JSON body");
            return Err(ApiError::invalid(detail, "set it as a field of the body"));
        }
        (true, None) => resolve(input, read_request(input).await?).await?,
        (false, _) => upload(input).await?,
    };
    let ((name, digest), ApplyRequest { force, allow_slow, mut plan, config, rules, .. }) = chosen;
    input.audit("name", &name);
    input.audit("digest", digest.short());

    if (allow_slow || force) && input.access.is_limited() {
        let reason = "a slow or unchecked policy can hold up the routing of all namespaces";
        return Err(input.access.outside_namespaces(reason).into());
    }

    let mut policy = AppliedPolicy::new(name, digest, config);
    let on_error = match rules.on_error {
        Some(named) => named,
        None => unnamed_mode(input, &policy).await?,
    };
    policy.rules = PolicyRules::new(on_error, rules.refused_ppm);
    if !rules.names_trap_limit {
        plan.limits.traps = policy.rules.default_limits().traps;
    }

    let request = op::apply_policy(input.segment.clone(), policy, force, allow_slow, plan);
    let policy = input.write(request, input.deadline_or(APPLY_MS_DEFAULT)).await?;
    Ok(Json(policy))
}

pub(crate) async fn remove(input: &Input) -> ApiResult<NoContent> {
    kind(input)?;
    input.commit(Request::Slot(SlotRequest::Remove(input.segment.clone()))).await
}

pub(crate) async fn control(input: &Input, action: RolloutAction) -> ApiResult<NoContent> {
    check_slot(input)?;
    let next = "pass ?epoch= with the version's epoch from GET /v1/policies";
    let (slot, epoch) = (input.segment.clone(), input.params.required("epoch", next)?);
    let request = Request::ControlRollout { slot, epoch, action };
    input.write(request, input.deadline_or(APPLY_MS_DEFAULT)).await.map(|()| NoContent)
}

/// The kind of policy in the slot that the path names, if the caller may use it.
fn kind(input: &Input) -> Result<PolicyKind, ApiError> {
    check_slot(input)?;
    if let Some(name) = PolicySlotName::parse(&input.segment) {
        return Ok(name.kind);
    }
    let next = || unknown(&input.segment, &PolicyKind::ALL.map(PolicyKind::name));
    match input.segment.as_str() {
        slot if slot.starts_with("agent/") => {
            Err(ApiError::invalid(format!("slot `{slot}` holds an agent, not a policy"), next()))
        }
        slot => {
            let problem =
                Problem::new(ProblemKind::NotFound, format!("unknown slot `{slot}`"), next());
            Err(problem.with_code(ErrorCode::UnknownName).into())
        }
    }
}

/// The recent decisions of the failure policy on the responding node.
#[derive(Serialize, JsonSchema)]
pub(crate) struct FailureDecisions {
    decisions: Vec<FailureDecision>,
}

pub(crate) async fn decisions(
    input: &Input,
) -> ApiResult<Either<Json<DetailedDecisions>, Json<FailureDecisions>>> {
    let limit = input.params.one("limit")?.unwrap_or(DECISIONS_DEFAULT);
    let slot = input.segment.clone();
    Ok(match kind(input)? {
        PolicyKind::Balancer => {
            let decisions = input.request(op::decisions(slot, limit)).await?;
            Either::Left(Json(DetailedDecisions { decisions }))
        }
        PolicyKind::Failure => {
            let decisions = input.request(op::failure_decisions(slot, limit)).await?;
            Either::Right(Json(FailureDecisions { decisions }))
        }
    })
}

/// All policies of one kind share a log, in which each line names its policy. A token that is limited
/// to namespaces gets only the lines of its slot.
pub(crate) async fn logs(input: &Input) -> ApiResult<Json<AgentLogs>> {
    let window = window(input)?;
    let kind = kind(input)?;

    let name = if input.access.is_limited() { &input.segment } else { kind.name() };
    Ok(Json(gather(input, window, POLICY_LOG_NAMESPACE.to_owned(), name.to_owned()).await?))
}

pub(crate) async fn canary(input: &Input) -> ApiResult<Json<CanaryReport>> {
    let request = match kind(input)? {
        _any if is_scoped(&input.segment) => op::scoped_canary_stats(input.segment.clone()),
        PolicyKind::Balancer => op::canary_stats(),
        PolicyKind::Failure => op::failure_canary_stats(),
    };
    let arms = input.request(request).await?;
    let arms = arms.into_iter().map(|(epoch, arm)| VersionStatsView::new(epoch, &arm)).collect();
    Ok(Json(CanaryReport { arms }))
}

/// A policy's name and component digest, and the options to apply it with.
type Resolved = ((String, Digest), ApplyRequest);

/// Resolves a component given by reference: a plugin, a stored blob or a built-in policy.
async fn resolve(input: &Input, body: ApplyRequest) -> Result<Resolved, ApiError> {
    if let Some(plugin) = &body.plugin {
        if body.builtin.is_some() || body.digest.is_some() {
            let detail = "the request must identify exactly one policy";
            return Err(ApiError::invalid(detail, "send `plugin` without `builtin` and `digest`"));
        }
        let release = find_release(input, plugin).await?;
        return Ok(((body.name.clone().unwrap_or(release.name), release.digest), body));
    }

    let api = &input.api;
    match (body.builtin.clone(), body.digest, body.name.clone()) {
        (Some(builtin), None, name) => {
            let Some(component) = api.options.builtins.get(&builtin) else {
                let known: Vec<&str> = api.options.builtins.keys().map(String::as_str).collect();
                let detail = format!("unknown built-in policy `{builtin}`");
                let problem =
                    Problem::new(ProblemKind::NotFound, detail, unknown(&builtin, &known));
                return Err(problem.with_code(ErrorCode::UnknownName).into());
            };
            let stored = blobs::store(input, component.clone()).await?;
            Ok(((name.unwrap_or(builtin), stored.sha256), body))
        }
        (None, Some(digest), Some(name)) => {
            blobs::check_readable(input, digest).await?;
            Ok(((name, digest), body))
        }
        (Some(_), Some(_), _) | (None, Some(_), None) | (None, None, _) => Err(ApiError::invalid(
            "the request must identify exactly one policy",
            "send {\"builtin\": NAME}, or {\"digest\": SHA256, \"name\": NAME}, \
             or the component as the body (not as application/json) with ?name=",
        )),
    }
}

/// Looks up `NAME@VERSION`. The caller may not be allowed to list plugins, so the error names no other.
async fn find_release(input: &Input, plugin: &str) -> Result<Release, ApiError> {
    let releases = input.request(op::plugin_registry(Consistency::Linearizable)).await?.releases;
    let is_named = |release: &Release| format!("{}@{}", release.name, release.version) == plugin;
    releases.into_iter().find(is_named).ok_or_else(|| {
        let detail = format!("{plugin} is not in the cluster");
        let next = "check the name and the version, or store it with `quorate plugin push`";
        Problem::new(ProblemKind::NotFound, detail, next).into()
    })
}

async fn upload(input: &Input) -> Result<Resolved, ApiError> {
    let params = &input.params;
    let name = params.required("name", "pass ?name=, or send JSON as application/json")?;
    let plan = params.text("plan").map(|text| body::json("rollout plan", text.as_bytes()));
    let rules = params.text("rules").map(|text| body::json("set of rules", text.as_bytes()));
    let mut options = ApplyRequest {
        force: params.flag("force")?.unwrap_or(false),
        allow_slow: params.flag("allow_slow")?.unwrap_or(false),
        plan: plan.transpose()?.unwrap_or_default(),
        config: params.one("config")?.unwrap_or_default(),
        rules: rules.transpose()?.unwrap_or_default(),
        ..ApplyRequest::default()
    };
    let sent_plan = params.text("plan").unwrap_or_default();
    options.rules.names_trap_limit = has_field(sent_plan.as_bytes(), "/limits/traps");

    let is_agent = input.segment.starts_with(AGENT_SLOT_PREFIX);
    let limit = if is_agent { BLOB_BYTES_MAX } else { input.api.options.component_bytes_max };
    let (component, _permit) = blobs::receive(input, "the component", limit).await?;
    Ok(((name, blobs::store(input, component).await?.sha256), options))
}
