//! `/v1/tokens` and `/v1/cluster/invitations`: issues, lists and revokes secrets. A secret leaves
//! the node only in the response that issues it; the log gets its hash.

use std::collections::BTreeSet;
use std::time::Duration;

use axum::http::StatusCode;
use axum::http::header::CACHE_CONTROL;
use axum::response::{IntoResponse, Response};
use quorate_types::access::{
    self, AccessChange, InvitationInfo, METRICS_CALL, Role, TokenDetail, hash_backup_secret,
    hash_call_secret, hash_metrics_secret, hash_secret,
};
use quorate_types::http::{
    Invitations, Issued, NewInvitation, NewToken, Tokens, check_addressable,
};
use quorate_types::join::{JoinToken, TokenError};
use quorate_types::member::{NodeRequest, NodeRole};
use quorate_types::problem::{Problem, ProblemKind};
use quorate_types::restriction::WithRestriction;
use quorate_types::service::op;
use quorate_types::view::NodeView;
use quorate_types::{Digest, GroupId, Request};
use schemars::JsonSchema;
use serde::Serialize;

use crate::server::access::{TOKEN_PREFIX, bearer};
use crate::server::answer::{Answer, Json, NoContent};
use crate::server::operation::Operation;
use crate::server::{ApiError, ApiResult, Input};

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

/// 201 with a secret, which no cache may keep.
pub(crate) struct NewSecret<T>(Issued<T>);

impl<T: Serialize> IntoResponse for NewSecret<T> {
    fn into_response(self) -> Response {
        (StatusCode::CREATED, [(CACHE_CONTROL, "no-store")], Json(self.0)).into_response()
    }
}

impl<T: Serialize + JsonSchema> Answer for NewSecret<T> {
    fn describe(operation: &mut Operation<'_>) {
        operation.json::<Issued<T>>(201, "The secret, which no other response contains.");
        operation.header::<String>(201, "Cache-Control", "`no-store`.");
    }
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

/// The role to store. A restricted token uses none, and has the least for clients that expect one.
fn stored_role(body: &NewToken) -> Result<Role, ApiError> {
    if body.metrics_only {
        let has_rights = body.role.is_some() || body.backup_only || !body.call_only.is_empty();
        if has_rights || !body.namespaces.is_empty() {
            let detail =
                "a token for metrics has no other rights, and metrics cover all namespaces";
            let next = "remove `role`, `backup_only`, `call_only` and `namespaces`";
            return Err(ApiError::invalid(detail, next));
        }
        return Ok(Role::Viewer);
    }

    if body.call_only.iter().any(|capability| capability == METRICS_CALL) {
        let detail = format!("`{METRICS_CALL}` is not a capability");
        return Err(ApiError::invalid(detail, "set `metrics_only` instead"));
    }
    if !body.call_only.is_empty() {
        if body.role.is_some() || body.backup_only {
            let detail = "a token for calls only has no role, and takes no backups";
            return Err(ApiError::invalid(detail, "remove `role` and `backup_only`"));
        }
        return Ok(Role::Viewer);
    }

    match (body.role, body.backup_only) {
        (Some(role), false) => Ok(role),
        (None, true) if body.namespaces.is_empty() => Ok(Role::Viewer),
        (None, false) => Err(ApiError::invalid(
            "missing field `role`",
            "set role to viewer, worker, operator or admin, or set backup_only, call_only or metrics_only",
        )),
        (_, true) => Err(ApiError::invalid(
            "a token for backups has no role, and a backup holds all namespaces",
            "remove `role` and `namespaces`",
        )),
    }
}

pub(crate) async fn create(input: &Input, body: NewToken) -> ApiResult<NewSecret<TokenDetail>> {
    input.audit("name", &body.name);
    input.audit("backup_only", body.backup_only);
    if body.metrics_only {
        input.audit("metrics_only", true);
    }
    body.call_only.iter().for_each(|capability| input.audit("call_only", capability));
    body.role.iter().for_each(|role| input.audit("role", role));
    body.namespaces.iter().for_each(|namespace| input.audit("namespace", namespace));

    let role = stored_role(&body)?;
    check_addressable("the token's name", &body.name)?;
    check_not_secret(&body.name, "a token's name", "choose a name; the cluster draws the secret")?;
    let token = format!("{TOKEN_PREFIX}{}", secret(input, &body).await?);

    let NewToken { name, backup_only, call_only, metrics_only, namespaces, ttl_ms, .. } = body;
    let call_only: BTreeSet<String> = call_only.into_iter().collect();
    let namespaces = namespaces.into_iter().collect();
    let stored = |hash| access::NewToken { name, role, namespaces, ttl_ms, hash };
    let request = if backup_only {
        op::create_backup_token(stored(hash_backup_secret(token.as_bytes())))
    } else if metrics_only {
        let label = BTreeSet::from([METRICS_CALL.to_owned()]);
        op::create_call_token(stored(hash_metrics_secret(token.as_bytes())), label)
    } else if !call_only.is_empty() {
        op::create_call_token(stored(hash_call_secret(token.as_bytes())), call_only.clone())
    } else {
        op::create_token(stored(hash_secret(token.as_bytes())))
    };

    let info = input.write(request, input.deadline()).await?;
    let mut info = TokenDetail::new(info, backup_only);
    info.call_only = call_only;
    info.metrics_only = metrics_only;
    Ok(NewSecret(Issued { token, info }))
}

pub(crate) async fn list(input: &Input) -> ApiResult<Json<Tokens>> {
    let all = input.request(op::access(input.params.consistency()?)).await?;
    let tokens = all.tokens.into_iter().map(|token| {
        let backup_only = all.backup_tokens.contains(&token.name);
        let mut detail = TokenDetail::new(token, backup_only);
        detail.call_only = all.call_tokens.get(&detail.info.name).cloned().unwrap_or_default();
        detail.metrics_only = detail.call_only.remove(METRICS_CALL);
        detail
    });
    Ok(Json(Tokens { tokens: tokens.collect() }))
}

pub(crate) async fn revoke(input: &Input) -> ApiResult<NoContent> {
    check_not_secret(&input.segment, "a token's name", "find the name with `quorate token ls`")?;
    let change = AccessChange::RevokeToken(input.segment.clone());
    let response = input.commit(Request::ChangeAccess(change)).await?;
    if !has_spread(input).await {
        input.warn("a node that is cut off accepts the token until it has caught up".to_owned());
    }
    Ok(response)
}

/// Whether the reachable nodes apply a change of rights within a short time.
pub(super) async fn has_spread(input: &Input) -> bool {
    matches!(tokio::time::timeout(SPREAD_TIMEOUT, await_other_nodes(input)).await, Ok(Ok(())))
}

/// Waits until the reachable nodes have applied what any has now. Each checks tokens by itself.
async fn await_other_nodes(input: &Input) -> Result<(), ApiError> {
    let applied = |node: &NodeView| {
        let system = node.groups.iter().find(|group| group.group == GroupId::SYSTEM);
        system.map(|group| group.applied_index)
    };
    let mut target = None;
    loop {
        let nodes = input.request(op::cluster()).await?;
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

pub(crate) async fn invite(
    input: &Input,
    body: NewInvitation,
) -> ApiResult<NewSecret<InvitationInfo>> {
    if body.restriction.is_some() && body.role != Some(NodeRole::Worker) {
        return Err(ApiError::invalid(
            "only a worker node can be restricted",
            "set the role `worker`",
        ));
    }
    if body.restriction.is_some() && body.unrestricted {
        return Err(ApiError::invalid(
            "`restriction` excludes `unrestricted`",
            "remove one of them",
        ));
    }

    let members = input.request(op::member_details()).await?;
    // Only servers admit new nodes.
    let servers = members.into_iter().filter(|it| it.role.is_server()).map(|it| it.member);
    let members: Vec<_> = servers.collect();
    let secret = secret(input, &body).await?;
    let invitation = access::NewInvitation {
        hash: hash_secret(&secret.0),
        uses: body.uses.unwrap_or(1),
        ttl_ms: body.ttl_ms.unwrap_or(INVITATION_MS_DEFAULT),
    };
    input.audit("invitation", invitation.hash.short());
    input.audit("role", body.role.unwrap_or_default());
    input.audit("uses", invitation.uses);

    let request = match body.role.unwrap_or_default() {
        NodeRole::Server => op::invite_servers(invitation),
        NodeRole::Worker if body.unrestricted => op::invite_workers(invitation),
        NodeRole::Worker => op::invite_restricted(invitation, body.restriction.unwrap_or_default()),
    };
    let info = input.write(request, input.deadline()).await?;
    let token = JoinToken::new(input.api.options.cluster.clone(), secret, &members).encode();
    Ok(NewSecret(Issued { token, info }))
}

pub(crate) async fn invitations(input: &Input) -> ApiResult<Json<Invitations>> {
    let mut all = input.request(op::access(input.params.consistency()?)).await?;
    let invitations = all.invitations.into_iter();
    let listed = invitations
        .map(|record| WithRestriction { restriction: all.restrictions.remove(&record.id), record });
    Ok(Json(Invitations { invitations: listed.collect() }))
}

pub(crate) async fn revoke_invitation(input: &Input) -> ApiResult<NoContent> {
    let next = "find the id with `quorate cluster invite ls`";
    check_not_secret(&input.segment, "an invitation's id", next)?;
    let change = AccessChange::RevokeInvitation(input.segment.clone());
    input.commit(Request::ChangeAccess(change)).await
}
