//! `/v1/members` and `/v1/cluster`: cluster status and reconfiguration.

use std::time::Duration;

use quorate_types::access::Joiner;
use quorate_types::address::Address;
use quorate_types::doctor::DrainProgress;
use quorate_types::feature_level::FEATURE_LEVEL_SAFE_RUNS;
use quorate_types::http::Cluster;
use quorate_types::member::{
    MemberDetails, MemberRequest, NewLeader, NewLevel, NewVoters, NodeRequest, NodeRole,
    check_peer_id,
};
use quorate_types::problem::ProblemKind;
use quorate_types::restriction::{Restriction, WithRestriction};
use quorate_types::service::{Consistency, op};
use quorate_types::time::micros;
use quorate_types::{GroupId, NodeId, Request, RequestError};
use schemars::JsonSchema;
use serde::Deserialize;
use tokio::time::{Instant, sleep};

use super::tokens::has_spread;
use crate::server::answer::{Json, NoContent};
use crate::server::{ApiError, ApiResult, Input};

/// New voters may take ten seconds to catch up, and a quorum may take as long again.
const CHANGE_MS_DEFAULT: u64 = 30_000;

/// A drain waits for running tasks and calls.
const DRAIN_MS_DEFAULT: u64 = 60_000;
const DRAIN_INTERVAL: Duration = Duration::from_millis(250);
/// The time that workers get to leave a drained node. Those that stay cannot move.
const MOVE_WAIT: Duration = Duration::from_secs(2);
const EXAMINE_TIMEOUT: Duration = Duration::from_secs(2);

/// A new member, or a new address for a member. The address may have a host name.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct MemberBody {
    id: NodeId,
    name: String,
    peer: String,
    address: Address,
    role: Option<NodeRole>,
    /// Whether a new worker node has an administrator's rights. By default it is restricted.
    #[serde(default)]
    unrestricted: bool,
}

pub(crate) async fn members(input: &Input) -> ApiResult<Json<MemberDetails>> {
    let members = input.request(op::member_details()).await?;
    let restrictions = input.api.node.restrictions();
    let members = members.into_iter().map(|record| WithRestriction {
        restriction: restrictions.get(&record.member.node).map(|it| Restriction::clone(it)),
        record,
    });
    Ok(Json(MemberDetails { members: members.collect() }))
}

pub(crate) async fn cluster(input: &Input) -> ApiResult<Json<Cluster>> {
    let nodes = input.request(op::cluster()).await?;
    Ok(Json(Cluster { nodes }))
}

async fn change(input: &Input, request: MemberRequest) -> ApiResult<NoContent> {
    input
        .write(Request::Membership(request), input.deadline_or(CHANGE_MS_DEFAULT))
        .await
        .map(|()| NoContent)
}

pub(crate) async fn add(input: &Input, member: MemberBody) -> ApiResult<NoContent> {
    input.audit("node", member.id);
    input.audit("address", &member.address);

    check_peer_id(&member.peer).map_err(|reason| {
        ApiError::invalid(
            format!("invalid peer id `{}`: {reason}", member.peer),
            "run `quorate node key FILE` on the new node to print its peer id",
        )
    })?;

    let MemberBody { id, name, peer, address, role, unrestricted } = member;
    let joiner = Joiner { name, peer, address: address.to_string() };
    let request = match role.unwrap_or_default() {
        NodeRole::Server => Request::AdmitMember(id, joiner),
        NodeRole::Worker if unrestricted => Request::Nodes(NodeRequest::Admit(id, joiner)),
        NodeRole::Worker => Request::Nodes(default_admission(input, id, joiner).await?),
    };
    input.write(request, input.deadline_or(CHANGE_MS_DEFAULT)).await.map(|()| NoContent)
}

/// The request that admits a worker: with a restriction, if the cluster's feature level allows it.
async fn default_admission(input: &Input, id: NodeId, joiner: Joiner) -> ApiResult<NodeRequest> {
    let is_raised = || input.api.node.feature_level() >= FEATURE_LEVEL_SAFE_RUNS;
    if !is_raised() {
        // An outdated level must not make a worker trusted. The read waits for a new cluster's
        // first raise, and the barrier for this node to catch up.
        input.request(op::access(Consistency::Linearizable)).await?;
        input.request(Request::ReadBarrier(vec![GroupId::SYSTEM])).await?;
    }
    if is_raised() {
        return Ok(NodeRequest::AdmitRestricted(id, joiner));
    }

    input.warn(format!(
        "below feature level {FEATURE_LEVEL_SAFE_RUNS}, a new worker is not restricted; run \
         `quorate member restrict {}` before you start it",
        id.0
    ));
    Ok(NodeRequest::Admit(id, joiner))
}

pub(crate) async fn drain(input: &Input, drained: bool) -> ApiResult<NoContent> {
    let node = input.id()?;
    let deadline_ms = input.deadline_or(DRAIN_MS_DEFAULT);
    let deadline = Instant::now() + Duration::from_millis(deadline_ms);

    match input.write(Request::Drain(node, drained), deadline_ms).await {
        Ok(()) if drained => await_calls(input, node, deadline).await?,
        Err(error) if drained && error.problem().kind == ProblemKind::Timeout => {
            // A client's last try can be too short for the leader to say what is left.
            return Err(match progress_of(input, node, DRAIN_INTERVAL).await {
                Ok(left) if left.calls + left.tasks > 0 => still_draining(node, left).into(),
                Ok(_) | Err(_) => error,
            });
        }
        result => result?,
    }
    Ok(NoContent)
}

fn still_draining(node: NodeId, progress: DrainProgress) -> RequestError {
    let DrainProgress { calls, tasks, deployments, .. } = progress;
    let mut left = format!("running calls: {calls}, running tasks: {tasks}");
    if deployments > 0 {
        left = format!("{left}, deployments that are starting elsewhere: {deployments}");
    }
    RequestError::Timeout(format!("node {node} is still draining ({left})"))
}

/// A node that is down has no calls.
async fn progress_of(
    input: &Input,
    node: NodeId,
    timeout: Duration,
) -> Result<DrainProgress, RequestError> {
    match input.api.request_raw(op::examine(Some(node)), micros(timeout) / 1000).await {
        Ok(facts) => Ok(facts.drain.unwrap_or_default()),
        Err(error @ (RequestError::Busy { .. } | RequestError::Timeout(_))) => Err(error),
        Err(_down) => Ok(DrainProgress::default()),
    }
}

/// Waits until a drained node's workers have moved, and its running calls have ended.
async fn await_calls(input: &Input, node: NodeId, deadline: Instant) -> Result<(), RequestError> {
    let moved_by = Instant::now() + MOVE_WAIT;
    loop {
        let left = progress_of(input, node, EXAMINE_TIMEOUT).await?;

        let now = Instant::now();
        let is_last_look = deadline <= now + 2 * DRAIN_INTERVAL;
        if left.calls + left.deployments == 0
            && (left.workers == 0 || moved_by <= now || is_last_look)
        {
            return Ok(());
        }
        if is_last_look {
            return Err(still_draining(node, left));
        }
        sleep(DRAIN_INTERVAL).await;
    }
}

pub(crate) async fn restrict(input: &Input, restriction: Restriction) -> ApiResult<NoContent> {
    input.audit("restriction", &restriction);

    let response =
        input.commit(Request::Nodes(NodeRequest::Restrict(input.id()?, restriction))).await?;
    if !has_spread(input).await {
        input.warn("a node that is cut off trusts the worker until it has caught up".to_owned());
    }
    Ok(response)
}

pub(crate) async fn remove(input: &Input) -> ApiResult<NoContent> {
    let node = input.id()?;
    let is_forced = input.params.flag("accept_data_loss")?.unwrap_or(false);
    let request =
        if is_forced { MemberRequest::ForceRemove(node) } else { MemberRequest::Remove(node) };
    change(input, request).await
}

pub(crate) async fn voters(input: &Input, voters: NewVoters) -> ApiResult<NoContent> {
    input.audit("group", voters.group);
    voters.voters.iter().for_each(|voter| input.audit("voter", voter));

    change(input, MemberRequest::Voters(voters)).await
}

pub(crate) async fn level(input: &Input, level: NewLevel) -> ApiResult<NoContent> {
    level.to.iter().for_each(|level| input.audit("to", level));

    change(input, MemberRequest::Level(level)).await
}

pub(crate) async fn leader(input: &Input, leader: NewLeader) -> ApiResult<NoContent> {
    input.audit("group", leader.group);
    leader.to.iter().for_each(|node| input.audit("to", node));

    change(input, MemberRequest::Lead(leader)).await
}
