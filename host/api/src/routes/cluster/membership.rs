//! `/v1/members` and `/v1/cluster`: cluster status and reconfiguration.

use quorate_types::access::Joiner;
use quorate_types::address::Address;
use quorate_types::http::Cluster;
use quorate_types::member::{
    MemberDetails, MemberRequest, NewLeader, NewLevel, NewMember, NewVoters, NodeRequest, NodeRole,
    check_peer_id,
};
use quorate_types::restriction::{Restriction, WithRestriction};
use quorate_types::service::op;
use quorate_types::{NodeId, Request};
use schemars::JsonSchema;
use serde::Deserialize;

use super::tokens::has_spread;
use crate::server::answer::{Json, NoContent};
use crate::server::{ApiError, ApiResult, Input};

/// New voters may take ten seconds to catch up, and a quorum may take as long again.
const CHANGE_MS_DEFAULT: u64 = 30_000;

/// A drain waits for running tasks.
const DRAIN_MS_DEFAULT: u64 = 60_000;

/// A new member, or a new address for a member. The address may have a host name.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct MemberBody {
    id: NodeId,
    name: String,
    peer: String,
    address: Address,
    role: Option<NodeRole>,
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
    let MemberBody { id, name, peer, address, role } = member;
    // An IP address works at every feature level.
    let request = match address.socket_addr() {
        _ if role == Some(NodeRole::Worker) => {
            let worker = Joiner { name, peer, address: address.to_string() };
            Request::Nodes(NodeRequest::Admit(id, worker))
        }
        Some(address) => {
            Request::Membership(MemberRequest::Add(NewMember { id, name, peer, address }))
        }
        None => Request::AdmitMember(id, Joiner { name, peer, address: address.to_string() }),
    };
    input.write(request, input.deadline_or(CHANGE_MS_DEFAULT)).await.map(|()| NoContent)
}

pub(crate) async fn drain(input: &Input, drained: bool) -> ApiResult<NoContent> {
    let request = Request::Drain(input.id()?, drained);
    input.write(request, input.deadline_or(DRAIN_MS_DEFAULT)).await.map(|()| NoContent)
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
