//! `/v1/tokens` and `/v1/cluster/invitations`: issues, lists and revokes secrets. A secret leaves
//! the node only in the response that issues it; the log gets its hash.

use std::time::Duration;

use axum::Json;
use axum::http::StatusCode;
use axum::http::header::CACHE_CONTROL;
use axum::response::IntoResponse as _;
use quorate_types::access::{self, AccessChange, hash_secret};
use quorate_types::http::{Invitations, Issued, NewInvitation, NewToken, Tokens};
use quorate_types::join::{JoinToken, TokenError};
use quorate_types::member::{NodeRequest, NodeRole};
use quorate_types::problem::{Problem, ProblemKind};
use quorate_types::view::NodeView;
use quorate_types::{Digest, GroupId, Request};
use serde::Serialize;

use super::tasks::done;
use crate::server::access::{TOKEN_PREFIX, bearer};
use crate::server::{ApiError, ApiResult, Input, reply};

const INVITATION_MS_DEFAULT: u64 = 3_600_000;

/// Time that a revocation waits for the other nodes to apply it, and the interval of its checks.
const SPREAD_TIMEOUT: Duration = Duration::from_secs(2);
const SPREAD_INTERVAL: Duration = Duration::from_millis(10);

/// Draws a secret, which is the same for a repeat of `request` under its idempotency key.
///
/// The log records a random salt under the key. The secret is the hash of that salt and the
/// caller's token, of which the cluster stores only another hash.
async fn secret(input: &Input, request: &(impl Serialize + Sync)) -> Result<Digest, ApiError> {
    let draw = async {
        let mut salt = Digest::default();
        getrandom::fill(&mut salt.0).map_err(|error| {
            let detail = format!("cannot get random bytes: {error}");
            ApiError::from(Problem::new(ProblemKind::Internal, detail, "retry on another node"))
        })?;
        Ok(salt)
    };
    let identity = input.identity(&input.key_scope(), request).map(|identity| identity.step(1));
    let salt: Digest = input.once(identity, draw).await?;
    let token = bearer(&input.parts.headers).unwrap_or_default();
    Ok(Digest::of(&[&salt.0[..], token.as_bytes()].concat()))
}

fn issued(token: String, info: impl Serialize) -> ApiResult {
    Ok((StatusCode::CREATED, [(CACHE_CONTROL, "no-store")], Json(Issued { token, info }))
        .into_response())
}

/// Rejects a secret in the place of a name, before it reaches the log or an error message.
fn check_not_secret(text: &str, what: &str, next: &str) -> Result<(), ApiError> {
    let secret = text.trim().strip_prefix(TOKEN_PREFIX);
    if secret.is_some_and(|it| it.parse::<Digest>().is_ok())
        || text.parse::<JoinToken>() != Err(TokenError::NotAToken)
    {
        return Err(ApiError::invalid(format!("this is a secret token, not {what}"), next));
    }
    Ok(())
}

pub(crate) async fn create(input: &Input) -> ApiResult {
    let body: NewToken = input.json().await?;
    check_not_secret(&body.name, "a token's name", "choose a name; the cluster draws the secret")?;
    let token = format!("{TOKEN_PREFIX}{}", secret(input, &body).await?);
    let NewToken { name, role, namespaces, ttl_ms } = body;
    let (namespaces, hash) = (namespaces.into_iter().collect(), hash_secret(token.as_bytes()));
    let change =
        AccessChange::CreateToken(access::NewToken { name, role, namespaces, ttl_ms, hash });
    issued(token, reply!(Token, input.write(Request::ChangeAccess(change), input.deadline())))
}

pub(crate) async fn list(input: &Input) -> ApiResult {
    let all = reply!(Access, input.request(Request::Access(input.params.consistency()?)));
    Ok(Json(Tokens { tokens: all.tokens }).into_response())
}

pub(crate) async fn revoke(input: &Input) -> ApiResult {
    check_not_secret(&input.segment, "a token's name", "find the name with `quorate token ls`")?;
    let change = AccessChange::RevokeToken(input.segment.clone());
    let response = done(input.write(Request::ChangeAccess(change), input.deadline()).await?)?;
    let spread = tokio::time::timeout(SPREAD_TIMEOUT, await_other_nodes(input)).await;
    if !matches!(spread, Ok(Ok(()))) {
        input.warn("a node that is cut off accepts the token until it has caught up".to_owned());
    }
    Ok(response)
}

/// Waits until the reachable nodes have applied what any has now. Each checks tokens by itself.
async fn await_other_nodes(input: &Input) -> Result<(), ApiError> {
    let applied = |node: &NodeView| {
        let system = node.groups.iter().find(|group| group.group == GroupId::SYSTEM);
        system.map(|group| group.applied_index)
    };
    let mut target = None;
    loop {
        let nodes = reply!(Cluster, input.request(Request::Cluster));
        let target = *target.get_or_insert_with(|| nodes.iter().filter_map(applied).max());
        if nodes.iter().filter_map(applied).all(|index| Some(index) >= target) {
            // A worker reports no group.
            if nodes.iter().any(|node| node.groups.is_empty()) {
                input.request(Request::Nodes(NodeRequest::Sync)).await?;
            }
            return Ok(());
        }
        tokio::time::sleep(SPREAD_INTERVAL).await;
    }
}

pub(crate) async fn invite(input: &Input) -> ApiResult {
    let body: NewInvitation = input.json().await?;
    let members = reply!(MemberDetails, input.request(Request::Nodes(NodeRequest::List)));
    // Only servers admit new nodes.
    let servers = members.into_iter().filter(|it| it.role.is_server()).map(|it| it.member);
    let members: Vec<_> = servers.collect();
    let secret = secret(input, &body).await?;
    let invitation = access::NewInvitation {
        hash: hash_secret(&secret.0),
        uses: body.uses.unwrap_or(1),
        ttl_ms: body.ttl_ms.unwrap_or(INVITATION_MS_DEFAULT),
    };
    let change = match body.role.unwrap_or_default() {
        NodeRole::Server => AccessChange::Invite(invitation),
        NodeRole::Worker => AccessChange::InviteWorkers(invitation),
    };
    let info = reply!(Invitation, input.write(Request::ChangeAccess(change), input.deadline()));
    issued(JoinToken::new(input.api.options.cluster.clone(), secret, &members).encode(), info)
}

pub(crate) async fn invitations(input: &Input) -> ApiResult {
    let all = reply!(Access, input.request(Request::Access(input.params.consistency()?)));
    Ok(Json(Invitations { invitations: all.invitations }).into_response())
}

pub(crate) async fn revoke_invitation(input: &Input) -> ApiResult {
    let next = "find the id with `quorate cluster invite ls`";
    check_not_secret(&input.segment, "an invitation's id", next)?;
    let change = AccessChange::RevokeInvitation(input.segment.clone());
    done(input.write(Request::ChangeAccess(change), input.deadline()).await?)
}
