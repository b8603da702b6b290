//! `/v1/members` and `/v1/cluster`: cluster status and reconfiguration.

use axum::Json;
use axum::response::IntoResponse as _;
use quorate_types::access::Joiner;
use quorate_types::address::Address;
use quorate_types::http::Cluster;
use quorate_types::member::{
    MemberDetails, MemberRequest, NewMember, NodeRequest, NodeRole, check_peer_id,
};
use quorate_types::{NodeId, Request};
use serde::Deserialize;

use super::tasks::done;
use crate::server::{ApiError, ApiResult, Input, reply};

/// New voters may take ten seconds to catch up, and a quorum may take as long again.
const CHANGE_MS_DEFAULT: u64 = 30_000;

/// A drain waits for running tasks.
const DRAIN_MS_DEFAULT: u64 = 60_000;

/// A [`NewMember`] whose address may be a host name, and which may be a worker.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct MemberBody {
    id: NodeId,
    name: String,
    peer: String,
    address: Address,
    role: Option<NodeRole>,
}

pub(crate) async fn members(input: &Input) -> ApiResult {
    let members = reply!(MemberDetails, input.request(Request::Nodes(NodeRequest::List)));
    Ok(Json(MemberDetails { members }).into_response())
}

pub(crate) async fn cluster(input: &Input) -> ApiResult {
    let nodes = reply!(Cluster, input.request(Request::Cluster));
    Ok(Json(Cluster { nodes }).into_response())
}

async fn change(input: &Input, request: MemberRequest) -> ApiResult {
    done(input.write(Request::Membership(request), input.deadline_or(CHANGE_MS_DEFAULT)).await?)
}

pub(crate) async fn add(input: &Input) -> ApiResult {
    let member: MemberBody = input.json().await?;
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
    done(input.write(request, input.deadline_or(CHANGE_MS_DEFAULT)).await?)
}

pub(crate) async fn drain(input: &Input, drained: bool) -> ApiResult {
    let request = Request::Drain(input.id()?, drained);
    done(input.write(request, input.deadline_or(DRAIN_MS_DEFAULT)).await?)
}

pub(crate) async fn remove(input: &Input) -> ApiResult {
    change(input, MemberRequest::Remove(input.id()?)).await
}

pub(crate) async fn voters(input: &Input) -> ApiResult {
    change(input, MemberRequest::Voters(input.json().await?)).await
}

pub(crate) async fn level(input: &Input) -> ApiResult {
    change(input, MemberRequest::Level(input.json().await?)).await
}

pub(crate) async fn leader(input: &Input) -> ApiResult {
    change(input, MemberRequest::Lead(input.json().await?)).await
}
