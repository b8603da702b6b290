//! Reads of the agent registry: `GET /v1/agents`, and the check behind a call's `?wait=false`.

use quorate_types::agent::AgentStatus;
use quorate_types::agent::{AgentDetail, AgentQuery};
use quorate_types::http::Registered;
use quorate_types::http::{AgentInfo, AgentInfoPage};
use quorate_types::problem::{Problem, ProblemKind};
use quorate_types::service::{Consistency, op};
use quorate_types::view::CallSpec;
use quorate_types::worker_stream::SuccessorQuery;
use schemars::JsonSchema;
use serde::Serialize;

use crate::server::answer::Json;
use crate::server::input::Warned;
use crate::server::{ApiError, ApiResult, Input, only};

/// Agents that the API asks the node for at a time, so that no reply exceeds a frame.
const BATCH: u32 = 1000;
/// Time for which a call waits for the leader to confirm that no agent exists, milliseconds.
const CONFIRM_MS: u64 = 1000;
/// The least such time, so that a very short deadline does not turn a 404 into a timeout.
pub(crate) const CONFIRM_MS_MIN: u64 = 250;

/// Lists one page if `limit` or `cursor` is given, and otherwise all matching agents.
pub(crate) async fn list(input: &Input) -> ApiResult<Json<Warned<AgentInfoPage>>> {
    let (params, consistency) = (&input.params, input.params.consistency()?);
    let capabilities = params.all("capability");
    input.warn_of_capabilities(&capabilities);
    let is_paged = params.text("limit").is_some() || params.text("cursor").is_some();
    let limit = is_paged.then(|| params.page_size()).transpose()?;
    let mut query = AgentQuery {
        namespace: input.named_namespace().map(str::to_owned),
        capabilities: capabilities.into(),
        callable: params.flag("callable")?.unwrap_or(false),
        after: params.one("cursor")?,
        // A token that is limited to some namespaces may see only a few agents of each batch.
        limit: limit.filter(|_limit| !input.access.is_limited()).or(Some(BATCH)),
    };
    let (mut agents, limit) = (Vec::new(), limit.map_or(usize::MAX, |limit| limit as usize));
    loop {
        let request = op::find_agents(query.clone(), consistency);
        let page = input.request(request).await?;
        let found = page.agents.into_iter();
        agents.extend(found.filter(|one| input.access.allows(&one.agent.spec.namespace)));
        query.after = page.cursor;
        if query.after.is_none() || agents.len() >= limit {
            break;
        }
    }
    if agents.len() > limit {
        agents.truncate(limit);
        query.after = agents.last().map(|last| last.agent.id);
    }
    let (cursor, stale) = (query.after.map(|id| id.to_string()), consistency == Consistency::Stale);
    let agents = with_routing(input, agents).await?;
    Ok(input.with_warnings(AgentInfoPage { agents, cursor, stale }))
}

/// The response to `GET /v1/agents/{id}`.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "AgentResponse")]
pub(crate) struct OneAgent {
    /// The agent.
    #[serde(flatten)]
    agent: AgentInfo,
    /// Whether the read skipped the leader and may be stale.
    stale: bool,
}

pub(crate) async fn one(input: &Input) -> ApiResult<Json<OneAgent>> {
    let consistency = input.params.consistency()?;
    let agent = input.request(op::agent(input.id()?, consistency)).await?;
    let agent = only(with_routing(input, vec![agent]).await?)?;
    Ok(Json(OneAgent { agent, stale: consistency == Consistency::Stale }))
}

/// Whether another agent could take a draining worker's task now.
pub(crate) async fn has_successor(input: &Input, wanted: SuccessorQuery) -> ApiResult<bool> {
    input.access.check_namespace(&wanted.namespace)?;
    let query = AgentQuery {
        namespace: Some(wanted.namespace),
        capabilities: wanted.capabilities.into(),
        callable: false,
        after: None,
        limit: Some(BATCH),
    };
    let mut agents = input.request(op::find_agents(query, Consistency::Stale)).await?.agents;

    agents.retain(|other| {
        let queues = &other.options.queues;
        let has_queue = queues.is_empty() || queues.contains(&wanted.queue);
        other.agent.id != wanted.agent.id && other.status == AgentStatus::Up && has_queue
    });
    let ids: Vec<_> = agents.iter().map(|other| other.agent.id).collect();
    let routing = input.request(op::agent_routing(ids.clone())).await?;
    Ok(ids.iter().any(|id| routing.get(id).is_none_or(|routing| !routing.paused)))
}

/// Whether a later registration has this agent's name. The cluster may also just have retired it.
pub(crate) async fn is_replaced(input: &Input, agent: Registered, name: &str) -> ApiResult<bool> {
    let current = input.request(op::agent(agent.id, Consistency::Linearizable)).await?;
    let is_later = current.agent.incarnation > agent.incarnation && current.agent.spec.name == name;
    Ok(is_later && current.status != AgentStatus::Down)
}

/// Adds each agent's labels and metrics, as this node knows them.
async fn with_routing(input: &Input, agents: Vec<AgentDetail>) -> ApiResult<Vec<AgentInfo>> {
    let ids = agents.iter().map(|detail| detail.agent.id).collect();
    let mut routing = input.request(op::agent_routing(ids)).await?;
    let join = |detail: AgentDetail| {
        let own = routing.remove(&detail.agent.id).unwrap_or_default();
        AgentInfo::new(detail, own)
    };
    Ok(agents.into_iter().map(join).collect())
}

/// Fails if no registered agent could ever serve the call. An agent that is busy, down or a standby
/// may still serve it. So may one that cannot be ruled out because no quorum answers.
pub(crate) async fn check_servable(input: &Input, call: &CallSpec) -> Result<(), ApiError> {
    let exists = |callable, consistency| has_agent(input, call, callable, consistency);
    // This node's state may lack a registration that another node has just acknowledged.
    if exists(true, Consistency::Stale).await.unwrap_or(true)
        || exists(true, Consistency::Linearizable).await.unwrap_or(true)
    {
        return Ok(());
    }
    let wanted = call.requirements();
    let (reason, next) = if exists(false, Consistency::Stale).await.unwrap_or(false) {
        let reason = format!("the external workers that have {wanted} take only tasks");
        (reason, "submit a task instead, or register a worker with `\"calls\": true`")
    } else {
        let reason = format!("no registered agent has {wanted}");
        (reason, "check `quorate agent ls`, or deploy an agent with these capabilities")
    };
    let detail = format!("no agent can serve this call: {reason}");
    Err(Problem::new(ProblemKind::NotFound, detail, next).into())
}

async fn has_agent(
    input: &Input,
    call: &CallSpec,
    callable: bool,
    consistency: Consistency,
) -> Result<bool, ApiError> {
    let query = AgentQuery {
        namespace: Some(call.namespace.clone()),
        capabilities: call.capabilities.clone().into(),
        callable,
        after: None,
        limit: Some(1),
    };
    let request = op::find_agents(query, consistency);
    let deadline_ms = call.deadline_ms.clamp(CONFIRM_MS_MIN, CONFIRM_MS);
    let page = input.api.request(request, deadline_ms).await?;
    Ok(!page.agents.is_empty())
}
