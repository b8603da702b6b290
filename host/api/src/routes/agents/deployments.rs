//! `/v1/deployments`: agents that the cluster places, and the logs of hosted agents.
//!
//! A write answers once it is committed. The state in the answer says how far the replicas are.

use futures::future::join_all;
use quorate_types::agent_log::{AgentLogs, LOG_LINES_MAX, LogQuery};
use quorate_types::deployment::{
    CheckedComponent, DeploymentDetail, DeploymentName, DeploymentRequest, DeploymentSpec,
    DeploymentView, Deployments, Replicas, is_public_rule,
};
use quorate_types::http::{agreed_namespace, check_addressable};
use quorate_types::plugin::Version;
use quorate_types::service::{Consistency, op};
use quorate_types::{Digest, Request, RequestError, Time};
use schemars::JsonSchema;
use serde::Deserialize;

use crate::routes::blobs::{check_layers_readable, check_readable};
use crate::server::answer::{Json, NoContent};
use crate::server::input::only;
use crate::server::{ApiError, ApiResult, Input, body};

/// The maximum deadline, because the leader compiles the component first.
const DEPLOY_MS_DEFAULT: u64 = quorate_types::http::DEADLINE_MS_MAX;
/// A node that does not send its log lines within this time is reported as missing.
const LOGS_TIMEOUT_MS: u64 = 3_000;

/// The fields of a deployment's body besides its settings.
#[derive(Deserialize, JsonSchema)]
struct Source {
    /// The namespace, which must agree with the query parameter.
    namespace: Option<String>,
    /// A stored plugin, as `NAME@VERSION`. Set either this or `digest`.
    plugin: Option<String>,
    /// A component that the cluster holds as a blob.
    digest: Option<Digest>,
}

/// The component of a deployment, with the placement and the settings of its replicas.
#[derive(JsonSchema)]
pub(crate) struct DeployBody {
    #[schemars(flatten)]
    source: Source,
    #[schemars(flatten)]
    spec: DeploymentSpec,
}

impl DeployBody {
    /// Parses each part by itself, because serde reports no unknown fields of a flattened struct.
    fn parse(input: &Input, bytes: &[u8]) -> Result<Self, ApiError> {
        let spec = body::json_reporting("JSON body", bytes, &mut |path| {
            let path = path.to_string();
            if !["namespace", "plugin", "digest"].contains(&path.as_str()) {
                input.warn(format!("the unknown field `{path}` is ignored"));
            }
        })?;
        Ok(Self { source: body::json("JSON body", bytes)?, spec })
    }
}

/// A new number of replicas.
#[derive(Deserialize, JsonSchema)]
pub(crate) struct Scale {
    replicas: Replicas,
}

fn name_of(input: &Input) -> DeploymentName {
    DeploymentName::new(&input.namespace(), &input.segment)
}

async fn read(input: &Input, consistency: Consistency) -> Result<DeploymentView, ApiError> {
    let request = op::deployment(name_of(input), consistency);
    only(input.request(request).await?)
}

/// Commits a change, and answers with the deployment as it is afterwards.
async fn change(
    input: &Input,
    request: DeploymentRequest,
    deadline_ms: u64,
) -> ApiResult<Json<DeploymentView>> {
    input.write(Request::Deployment(request), deadline_ms).await?;
    Ok(Json(read(input, Consistency::Linearizable).await?))
}

pub(crate) async fn list(input: &Input) -> ApiResult<Json<Deployments>> {
    let (namespace, consistency) = (input.named_namespace(), input.params.consistency()?);
    let request = op::deployments(namespace.map(str::to_owned), consistency);
    let mut deployments = input.request(request).await?;
    deployments.retain(|deployment| input.access.allows(&deployment.namespace));
    Ok(Json(Deployments { deployments, stale: consistency == Consistency::Stale }))
}

pub(crate) async fn one(input: &Input) -> ApiResult<Json<DeploymentDetail>> {
    let consistency = input.params.consistency()?;
    let view = read(input, consistency).await?;

    // Only the leader counts the runs, and a stale read must work without one.
    let mut kept = Vec::new();
    if consistency != Consistency::Stale {
        kept = input.request(op::kept_versions(name_of(input))).await?;
    }
    Ok(Json(DeploymentDetail::new(view, kept)))
}

pub(crate) async fn deploy(input: &Input) -> ApiResult<Json<DeploymentView>> {
    let (digest, spec) = component_of(input).await?;
    let request = DeploymentRequest::Deploy(name_of(input), digest, Box::new(spec));
    change(input, request, input.deadline_or(DEPLOY_MS_DEFAULT)).await
}

pub(crate) async fn check(input: &Input) -> ApiResult<Json<CheckedComponent>> {
    let (digest, spec) = component_of(input).await?;
    let request = op::check_deployment(name_of(input), digest, Box::new(spec));
    Ok(Json(input.api.request(request, input.deadline_or(DEPLOY_MS_DEFAULT)).await?))
}

/// Reads the component and the settings from the body.
async fn component_of(input: &Input) -> Result<(Digest, DeploymentSpec), ApiError> {
    let DeployBody { source, spec } = DeployBody::parse(input, &input.json_bytes().await?)?;
    let Source { namespace, plugin, digest } = source;
    agreed_namespace(Some(&input.namespace()), namespace)?;
    check_council_grant(input, &spec)?;

    let capabilities = spec.capabilities.as_ref().map_or(&[][..], |set| set.names());
    capabilities.iter().try_for_each(|name| check_addressable("a capability", name))?;
    spec.swarms.iter().try_for_each(|name| check_addressable("a swarm", name))?;
    input.warn_of_capabilities(capabilities);
    if spec.http.iter().any(|host| is_public_rule(host)) {
        let advice = "to allow every public host, send `\"http_public\": true`";
        input.warn(format!("`public` in `http` is the name of one host; {advice}"));
    }

    let is_release = plugin.is_some();
    let digest = match (plugin, digest) {
        (None, Some(digest)) => digest,
        (Some(plugin), None) => release(input, &plugin).await?,
        (Some(_), Some(_)) | (None, None) => {
            return Err(ApiError::invalid(
                "the request must identify exactly one component",
                "send {\"plugin\": \"NAME@VERSION\"}, or {\"digest\": SHA256} after PUT /v1/blobs",
            ));
        }
    };
    input.audit("digest", digest.short());

    check_readable(input, digest).await?;
    // A release is published to every namespace, with its layers.
    if !is_release {
        check_layers_readable(input, digest).await?;
    }
    for mount in spec.mounts.values() {
        check_readable(input, mount.digest).await?;
    }
    Ok((digest, spec))
}

/// A token that is limited to namespaces cannot use the council, so its agents must not either.
/// Nodes let a deployment use the council only if it names the grant.
fn check_council_grant(input: &Input, spec: &DeploymentSpec) -> Result<(), RequestError> {
    let is_council = |name: &String| name.trim().eq_ignore_ascii_case("council");
    if input.access.is_limited() && spec.grants.iter().flatten().any(is_council) {
        let reason = "the grant `council` concerns the whole cluster";
        return Err(input.access.outside_namespaces(reason));
    }
    Ok(())
}

/// Looks up the component of `NAME@VERSION` in the plugin registry.
async fn release(input: &Input, plugin: &str) -> Result<Digest, ApiError> {
    let parts = plugin.rsplit_once('@');
    let parts = parts.and_then(|(name, version)| Some((name, version.parse::<Version>().ok()?)));
    let Some((name, version)) = parts else {
        let next = "name a stored plugin as NAME@VERSION, such as crier@1.2.0";
        return Err(ApiError::invalid(format!("invalid plugin `{plugin}`"), next));
    };
    let registry = input.request(op::plugin_registry(Consistency::Linearizable)).await?;
    let found = registry.releases.iter().find(|it| it.name == name && it.version == version);
    let absent = || RequestError::NotFound(format!("plugin `{name}` {version}")).into();
    found.map(|release| release.digest).ok_or_else(absent)
}

pub(crate) async fn scale(
    input: &Input,
    Scale { replicas }: Scale,
) -> ApiResult<Json<DeploymentView>> {
    input.audit("replicas", replicas);
    change(input, DeploymentRequest::Scale(name_of(input), replicas), input.deadline()).await
}

pub(crate) async fn roll_back(input: &Input) -> ApiResult<Json<DeploymentView>> {
    let request = DeploymentRequest::RollBack(name_of(input));
    change(input, request, input.deadline_or(DEPLOY_MS_DEFAULT)).await
}

pub(crate) async fn undeploy(input: &Input) -> ApiResult<NoContent> {
    let request = Request::Deployment(DeploymentRequest::Undeploy(name_of(input)));
    input.commit(request).await
}

pub(crate) async fn logs(input: &Input) -> ApiResult<Json<AgentLogs>> {
    let logs = gather(input, window(input)?, input.namespace(), input.segment.clone()).await?;
    // The lines outlive their deployment, so only an empty answer needs the deployment to exist.
    if logs.lines.is_empty() {
        read(input, Consistency::Linearizable).await?;
    }
    Ok(Json(logs))
}

pub(crate) async fn agent_logs(input: &Input) -> ApiResult<Json<AgentLogs>> {
    let (id, window) = (input.id()?, window(input)?);
    let spec = input.request(op::agent(id, Consistency::Linearizable)).await?.agent.spec;
    if !spec.hosted {
        let detail =
            format!("agent {id} is an external worker, whose log the cluster does not have");
        return Err(ApiError::invalid(detail, "read the output of the worker's process"));
    }
    Ok(Json(gather(input, window, spec.namespace, spec.name).await?))
}

pub(crate) async fn task_logs(input: &Input) -> ApiResult<Json<AgentLogs>> {
    let id = input.id()?;
    let (after, limit) = window(input)?;
    let (task, _is_stale) = input.request(op::task(id, Consistency::Linearizable)).await?;

    let namespace = task.spec.namespace;
    let query = LogQuery { namespace, name: String::new(), after, limit, task: Some(id) };
    Ok(Json(ask_members(input, query).await?))
}

/// The parameters `after` and `limit`.
pub(crate) fn window(input: &Input) -> Result<(Time, u32), ApiError> {
    let after = Time(input.params.one("after")?.unwrap_or_default());
    Ok((after, input.params.page_size()?.min(LOG_LINES_MAX)))
}

/// The lines of the deployment, the agent or the slot with this name.
pub(crate) async fn gather(
    input: &Input,
    (after, limit): (Time, u32),
    namespace: String,
    name: String,
) -> Result<AgentLogs, ApiError> {
    ask_members(input, LogQuery { namespace, name, after, limit, task: None }).await
}

/// Asks every member, because a replica leaves its lines behind when it moves.
async fn ask_members(input: &Input, query: LogQuery) -> Result<AgentLogs, ApiError> {
    let members = input.request(op::members()).await?;
    let deadline_ms = input.deadline().min(LOGS_TIMEOUT_MS);
    let answers = members.iter().map(|member| {
        let request = op::agent_logs(member.node, query.clone());
        input.api.request_raw(request, deadline_ms)
    });
    let mut logs = AgentLogs { lines: Vec::new(), missing: Vec::new() };
    for (member, answer) in members.iter().zip(join_all(answers).await) {
        match answer {
            Ok(lines) => logs.lines.extend(lines),
            Err(_) => logs.missing.push(member.node),
        }
    }
    logs.lines.sort_by_key(|line| line.at);
    logs.lines.drain(..logs.lines.len().saturating_sub(query.limit as usize));
    Ok(logs)
}
