//! Authentication, and the role and namespaces of the authenticated caller.

mod freshness;
mod jwt;
mod narrowing;
pub(crate) mod ticket;

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use axum::body::Body;
use axum::http::HeaderMap;
use axum::http::header::{AUTHORIZATION, CONTENT_TYPE};
use axum::response::Response;
use bytes::Bytes;
use http_body::{Body as _, Frame};
use http_body_util::{BodyExt as _, StreamBody};
use quorate_types::ErrorCode;
use quorate_types::access::{
    ADMIN_ACTOR, Role, TokenInfo, hash_backup_secret, hash_call_secret, hash_metrics_secret,
    hash_secret,
};
use quorate_types::problem::{PERMISSION_DENIED, Problem, ProblemKind};
use quorate_types::ticket::{TICKET_PREFIX, TicketClaims, TicketIssuer};
use quorate_types::{Digest, GroupId, Request, RequestError, Time, parse};
use tokio::time::Instant;

pub(crate) use self::freshness::Freshness;
pub(crate) use self::narrowing::Narrowing;
use crate::server::options::Secret;
use crate::server::route::{Route, Scope};
use crate::server::{Api, ApiError, Shared};

/// The start of every token that the cluster issues.
pub(crate) const TOKEN_PREFIX: &str = "qtok1-";

const TICKET_ACTOR: &str = "(ticket)";

const REPLACED: &str = "the admin token was replaced by a rotation of the cluster secret";

/// Time to learn of a token that another node has just issued.
const CATCH_UP_MS: u64 = 2_000;

/// Interval at which a waiting request or an idle stream checks that its token is still valid.
const RECHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The caller of a request.
#[derive(Clone, Debug, Default)]
pub(crate) enum Access {
    /// A health probe without a valid token, or a request for a file of the dashboard.
    #[default]
    Anonymous,
    /// The holder of the admin token with this SHA-256, which only a rotation ends.
    Admin(Digest),
    /// The holder of a token for backups only, with the token's hash. The caller has no role.
    Backup(Arc<(Digest, TokenInfo)>),
    /// The holder of a token for calls only, with the token's hash and capabilities. The caller has
    /// no role.
    CallOnly(Arc<(Digest, TokenInfo)>, Arc<BTreeSet<String>>),
    /// The holder of a token for metrics only, with the token's hash. The caller has no role.
    Metrics(Arc<(Digest, TokenInfo)>),
    /// The holder of an issued token, with the token's hash.
    Token(Arc<(Digest, TokenInfo)>),
    /// The holder of a JWT, with the fingerprint of the key that signed it.
    Jwt(Arc<(Digest, TokenInfo)>),
    /// The holder of a ticket for one session. The caller has no role.
    Ticket(Arc<TicketClaims>),
    /// A worker that this node hosts.
    Hosted(Arc<TokenInfo>),
    /// Another caller, and the lesser rights that a [`Narrowing`] has left it.
    Narrowed(Arc<(Self, TokenInfo)>),
}

/// The extension of a request that a hosted worker has made. No request from a socket has one.
#[derive(Clone, Debug)]
pub(crate) struct HostedCaller(pub(crate) Arc<TokenInfo>);

pub(crate) fn bearer(headers: &HeaderMap) -> Option<&str> {
    let header = headers.get(AUTHORIZATION)?.as_bytes();
    let (scheme, token) = header.split_at_checked(b"Bearer ".len())?;
    let token = parse::token(str::from_utf8(token).ok()?).ok()?;
    scheme.eq_ignore_ascii_case(b"Bearer ").then_some(token)
}

/// The headers in which the clients of Anthropic and Azure send their key.
pub(crate) const API_KEY_HEADERS: [&str; 2] = ["x-api-key", "api-key"];

/// The token of a request to `/v1/http`. Next to `Authorization`, an API key is the server's.
pub(crate) fn bearer_or_api_key(headers: &HeaderMap) -> Option<&str> {
    if headers.contains_key(AUTHORIZATION) {
        return bearer(headers);
    }
    let key = API_KEY_HEADERS.into_iter().find_map(|name| headers.get(name))?;
    parse::token(key.to_str().ok()?).ok()
}

fn unauthorized(detail: impl Into<String>) -> ApiError {
    let next = "send `Authorization: Bearer TOKEN` with the cluster's admin token, or with one \
                from `quorate token create`";
    Problem::new(ProblemKind::Unauthorized, detail, next).into()
}

fn denied(reason: &str) -> RequestError {
    RequestError::Denied(ErrorCode::PermissionDenied.mark(&format!("{PERMISSION_DENIED}{reason}")))
}

fn only_calls(token: &TokenInfo, capabilities: &BTreeSet<String>) -> RequestError {
    let names: Vec<String> = capabilities.iter().map(|name| format!("`{name}`")).collect();
    denied(&format!("token `{}` may only call {}", token.name, names.join(", ")))
}

/// The time that the voters agree on.
pub(crate) fn cluster_now(api: &Api) -> Time {
    api.node.cluster_time(Time::ZERO + SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default())
}

fn check_unexpired(api: &Api, token: &TokenInfo) -> Result<(), ApiError> {
    if token.is_expired(cluster_now(api)) {
        return Err(unauthorized(format!("token `{}` has expired", token.name)));
    }
    Ok(())
}

/// Whether the cluster may have an admin token that this node has not received yet.
async fn is_behind_rotation(api: &Api) -> bool {
    let Some(known) = api.options.token.secrets() else { return false };
    let barrier = api.request_raw(Request::ReadBarrier(vec![GroupId::SYSTEM]), CATCH_UP_MS);
    barrier.await.is_err()
        || api.node.rotation().is_some_and(|it| {
            let applies = it.is_open() || known.iter().all(|id| it.retired.contains(id));
            applies && it.secrets().iter().any(|id| !known.contains(&id))
        })
}

impl Access {
    /// Identifies the caller by this node's own state. `None` if the token is not known here.
    pub(crate) fn look_up(api: &Api, token: &str) -> Result<Option<Self>, ApiError> {
        let hash = Digest::of(token.as_bytes());
        if api.options.token.accepts(&hash) {
            return Ok(Some(Self::Admin(hash)));
        }
        if jwt::is_jwt(token) {
            return jwt::look_up(api, token);
        }
        let hash = hash_secret(token.as_bytes());
        let Some(info) = api.node.token(&hash) else { return Self::look_up_backup(api, token) };
        check_unexpired(api, &info)?;
        Ok(Some(Self::Token(Arc::new((hash, info)))))
    }

    fn look_up_backup(api: &Api, token: &str) -> Result<Option<Self>, ApiError> {
        let hash = hash_backup_secret(token.as_bytes());
        let Some(info) = api.node.token(&hash) else { return Self::look_up_call_only(api, token) };
        check_unexpired(api, &info)?;
        Ok(Some(Self::Backup(Arc::new((hash, info)))))
    }

    fn look_up_call_only(api: &Api, token: &str) -> Result<Option<Self>, ApiError> {
        let hash = hash_call_secret(token.as_bytes());
        let Some(info) = api.node.token(&hash) else { return Self::look_up_metrics(api, token) };
        let Some(capabilities) = api.node.token_capabilities(&hash) else { return Ok(None) };
        check_unexpired(api, &info)?;
        Ok(Some(Self::CallOnly(Arc::new((hash, info)), capabilities)))
    }

    fn look_up_metrics(api: &Api, token: &str) -> Result<Option<Self>, ApiError> {
        let hash = hash_metrics_secret(token.as_bytes());
        let Some(info) = api.node.token(&hash) else { return Ok(None) };
        check_unexpired(api, &info)?;
        Ok(Some(Self::Metrics(Arc::new((hash, info)))))
    }

    pub(crate) async fn authenticate(api: &Api, token: Option<&str>) -> Result<Self, ApiError> {
        let token = token.ok_or_else(|| unauthorized("missing bearer token"))?;
        if let Some(access) = Self::look_up(api, token)? {
            if let Self::Admin(hash) = &access
                && api.options.token.is_retired(hash).await
            {
                return Err(unauthorized(REPLACED));
            }
            if access.is_issued() {
                api.token_freshness.refresh(&api.node).await;
                access.check_valid(api)?;
            }
            return Ok(access);
        }
        if token.starts_with(TICKET_PREFIX) {
            return ticket::authenticate(api, token).await;
        }
        if jwt::is_jwt(token) {
            return jwt::look_up_with_new_keys(api, token).await;
        }
        if !token.starts_with(TOKEN_PREFIX) {
            if api.options.token.is_retired(&Digest::of(token.as_bytes())).await {
                return Err(unauthorized(format!("invalid bearer token: {REPLACED}")));
            }
            // A node that was offline may not know the new admin token yet.
            if token.parse::<Digest>().is_ok() && is_behind_rotation(api).await {
                let cause = "this node cannot check the bearer token until it has caught up";
                return Err(RequestError::Unavailable(cause.to_owned()).into());
            }
            return Self::look_up(api, token)?.ok_or_else(|| unauthorized("invalid bearer token"));
        }
        // The cause may name nodes, and the caller is not authenticated yet.
        let barrier = api.request_raw(Request::ReadBarrier(vec![GroupId::SYSTEM]), CATCH_UP_MS);
        barrier.await.map_err(|_cause| {
            RequestError::Unavailable("this node cannot check the bearer token".to_owned())
        })?;
        let unknown = || unauthorized("invalid bearer token: it is unknown or was revoked");
        Self::look_up(api, token)?.ok_or_else(unknown)
    }

    /// Whether the caller depends on a token that the cluster can revoke.
    fn is_issued(&self) -> bool {
        match self {
            Self::Token(_) | Self::Backup(_) | Self::CallOnly(..) | Self::Metrics(_) => true,
            Self::Ticket(claims) => matches!(claims.issuer, TicketIssuer::Token(_)),
            Self::Narrowed(caller) => caller.0.is_issued(),
            Self::Anonymous | Self::Admin(_) | Self::Jwt(_) | Self::Hosted(_) => false,
        }
    }

    pub(crate) fn ticket(&self) -> Option<&TicketClaims> {
        if let Self::Ticket(claims) = self { Some(claims) } else { None }
    }

    /// The credential that a ticket for this caller depends on.
    pub(crate) fn ticket_issuer(&self) -> Result<TicketIssuer, RequestError> {
        match self {
            Self::Admin(hash) => Ok(TicketIssuer::Admin(Secret::alias(hash))),
            Self::Token(token) => Ok(TicketIssuer::Token(token.0)),
            Self::Jwt(token) => Ok(TicketIssuer::Jwt(token.0)),
            Self::Narrowed(caller) => caller.0.ticket_issuer(),
            Self::Anonymous
            | Self::Backup(_)
            | Self::CallOnly(..)
            | Self::Metrics(_)
            | Self::Ticket(_)
            | Self::Hosted(_) => Err(denied("a ticket needs a token with a role")),
        }
    }

    pub(crate) fn token(&self) -> Option<&TokenInfo> {
        match self {
            Self::Token(token)
            | Self::Backup(token)
            | Self::CallOnly(token, _)
            | Self::Metrics(token)
            | Self::Jwt(token) => Some(&token.1),
            Self::Hosted(token) => Some(token),
            Self::Narrowed(caller) => Some(&caller.1),
            Self::Anonymous | Self::Admin(_) | Self::Ticket(_) => None,
        }
    }

    /// The caller's name in the audit log.
    pub(crate) fn actor(&self) -> &str {
        if self.ticket().is_some() {
            return TICKET_ACTOR;
        }
        self.token().map_or(ADMIN_ACTOR, |token| &token.name)
    }

    /// The first namespace that the caller is limited to, or `None` if it is not limited.
    pub(crate) fn home_namespace(&self) -> Option<&str> {
        if let Some(claims) = self.ticket() {
            return Some(claims.session.namespace());
        }
        self.token()?.namespaces.first().map(String::as_str)
    }

    /// The namespaces that the caller is limited to, or `None` if it is not limited.
    pub(crate) fn namespaces(&self) -> Option<Cow<'_, BTreeSet<String>>> {
        let home = self.home_namespace()?;
        let of_token = self.token().map(|token| Cow::Borrowed(&token.namespaces));
        Some(of_token.unwrap_or_else(|| Cow::Owned([home.to_owned()].into())))
    }

    pub(crate) fn is_limited(&self) -> bool {
        self.home_namespace().is_some()
    }

    pub(crate) fn allows(&self, namespace: &str) -> bool {
        if let Some(claims) = self.ticket() {
            return claims.session.namespace() == namespace;
        }
        self.token().is_none_or(|token| token.allows(namespace))
    }

    /// Checks the caller's role. `what` names the attempted action in the error.
    pub(crate) fn check_role(&self, needed: Role, what: &str) -> Result<(), RequestError> {
        let role = match self {
            Self::Anonymous => return Err(denied(&format!("{what} needs a token"))),
            Self::Backup(token) => {
                return Err(denied(&format!("token `{}` may only take backups", token.1.name)));
            }
            Self::CallOnly(token, capabilities) => return Err(only_calls(&token.1, capabilities)),
            Self::Metrics(token) => {
                return Err(denied(&format!("token `{}` may only read metrics", token.1.name)));
            }
            Self::Ticket(_) => return Err(ticket::refuses(what)),
            Self::Admin(_) => Role::Admin,
            Self::Token(token) | Self::Jwt(token) => token.1.role,
            Self::Hosted(token) => token.role,
            Self::Narrowed(caller) if caller.1.role < needed => {
                caller.0.check_role(needed, what)?;
                return Err(denied(&format!(
                    "this MCP server has the role {}, but {what} needs {needed}; its user can \
                     start it with `quorate mcp --role {needed}`",
                    caller.1.role
                )));
            }
            Self::Narrowed(caller) => caller.1.role,
        };
        // Each role includes those before it.
        if role >= needed {
            return Ok(());
        }
        let name = self.actor();
        Err(denied(&format!("token `{name}` has the role {role}, but {what} needs {needed}")))
    }

    /// The capabilities of a token for calls only.
    pub(crate) fn call_only(&self) -> Option<&BTreeSet<String>> {
        if let Self::CallOnly(_token, capabilities) = self { Some(capabilities) } else { None }
    }

    /// Checks that the caller may call a capability. `what` names the attempted action in the error.
    pub(crate) fn check_call(&self, capability: &str, what: &str) -> Result<(), RequestError> {
        if self.call_only().is_some_and(|allowed| allowed.contains(capability)) {
            return Ok(());
        }
        self.check_role(Role::Worker, what)
    }

    pub(crate) fn check_namespace(&self, namespace: &str) -> Result<(), RequestError> {
        if self.allows(namespace) {
            return Ok(());
        }
        Err(self.outside_namespaces(&format!("the request is for namespace `{namespace}`")))
    }

    /// The error for a request that, as `reason` says, is beyond the caller's namespaces.
    pub(crate) fn outside_namespaces(&self, reason: &str) -> RequestError {
        let own = self.token().into_iter().flat_map(|token| &token.namespaces);
        let own = own.map(|name| format!("`{name}`")).collect::<Vec<_>>().join(", ");
        if matches!(self, Self::Narrowed(caller) if !caller.0.is_limited()) {
            return denied(&format!(
                "this MCP server is limited to namespace {own}, but {reason}; its user can start \
                 it with `quorate mcp --all-namespaces`"
            ));
        }
        denied(&format!("token `{}` is limited to namespace {own}, but {reason}", self.actor()))
    }

    /// Checks everything about a route that does not depend on the request.
    pub(crate) fn check_route(&self, route: &Route) -> Result<(), RequestError> {
        let Some(needed) = route.role else { return Ok(()) };
        if let Some(claims) = self.ticket() {
            return ticket::check_route(claims, Some(route));
        }
        if route.for_backups && matches!(self, Self::Backup(_)) {
            return Ok(());
        }
        if route.for_metrics && matches!(self, Self::Metrics(_)) {
            return Ok(());
        }
        if route.for_calls && self.call_only().is_some() {
            return Ok(());
        }

        self.check_role(needed, "this route")?;
        if route.scope == Scope::Cluster && !route.shared && self.is_limited() {
            return Err(self.outside_namespaces("this route concerns the whole cluster"));
        }
        Ok(())
    }

    /// Fails if a rotation has retired the caller's admin token, even one that this node missed while
    /// it was offline. Otherwise the token could create lasting credentials during the catch-up.
    pub(crate) async fn check_not_retired(
        &self,
        api: &Api,
        deadline_ms: u64,
    ) -> Result<(), ApiError> {
        let caller = if let Self::Narrowed(caller) = self { &caller.0 } else { self };
        let Self::Admin(hash) = caller else { return Ok(()) };
        if let Some(secret) = api.options.token.secret_of(hash) {
            api.request(Request::ReadBarrier(vec![GroupId::SYSTEM]), deadline_ms).await?;
            if api.node.rotation().is_some_and(|it| it.retired.contains(&secret)) {
                return Err(unauthorized(REPLACED));
            }
        }
        self.check_valid(api)
    }

    /// Waits for a quorum if the caller's issued token was accepted without one. Otherwise a write
    /// with a revoked token would wait at a node that is cut off, and commit when the node returns.
    pub(crate) async fn await_revocations(
        &self,
        api: &Api,
        deadline_ms: u64,
    ) -> Result<(), RequestError> {
        if !self.is_issued() {
            return Ok(());
        }

        api.token_freshness.start_if_due(&api.node, Instant::now());
        if !api.token_freshness.is_fresh() {
            api.request_raw(Request::ReadBarrier(vec![GroupId::SYSTEM]), deadline_ms).await?;
        }
        Ok(())
    }

    /// Fails if the token has been revoked, replaced or has expired since the caller was authenticated.
    pub(crate) fn check_valid(&self, api: &Api) -> Result<(), ApiError> {
        let token = match self {
            Self::Admin(hash) if !api.options.token.accepts(hash) => {
                return Err(unauthorized(REPLACED));
            }
            Self::Anonymous | Self::Admin(_) | Self::Hosted(_) => return Ok(()),
            Self::Narrowed(caller) => return caller.0.check_valid(api),
            Self::Ticket(claims) => return ticket::check_valid(api, claims),
            Self::Jwt(token) => return jwt::check_valid(api, &token.0, &token.1),
            Self::Token(token)
            | Self::Backup(token)
            | Self::CallOnly(token, _)
            | Self::Metrics(token) => token,
        };
        let revoked = || unauthorized(format!("token `{}` was revoked", token.1.name));
        check_unexpired(api, &api.node.token(&token.0).ok_or_else(revoked)?)
    }

    /// Awaits `work` for as long as the token is valid. A later result is withheld.
    pub(crate) async fn while_valid<T>(
        &self,
        api: &Api,
        work: impl Future<Output = T>,
    ) -> Result<T, ApiError> {
        if matches!(self, Self::Anonymous) {
            return Ok(work.await);
        }
        let mut work = std::pin::pin!(work);
        loop {
            let done = tokio::time::timeout(RECHECK_INTERVAL, work.as_mut()).await;
            self.check_valid(api)?;
            if let Ok(done) = done {
                return Ok(done);
            }
        }
    }

    /// Makes a streamed response end when the token does: an event stream with a `problem` event,
    /// and any other by aborting.
    pub(crate) fn guard(self, api: Shared, response: Response) -> Response {
        if matches!(self, Self::Anonymous) || response.body().size_hint().exact().is_some() {
            return response;
        }
        let is_sse =
            response.headers().get(CONTENT_TYPE).is_some_and(|it| it == "text/event-stream");
        let step = move |state: Option<(Self, Shared, Body)>| async move {
            let (access, api, mut body) = state?;
            let frame = access.while_valid(&api, body.frame()).await;
            match frame {
                Ok(frame) => Some((frame?.map_err(io::Error::other), Some((access, api, body)))),
                Err(error) if is_sse => {
                    let data = serde_json::to_string(error.problem()).unwrap_or_default();
                    let event = Bytes::from(format!("event: problem\ndata: {data}\n\n"));
                    Some((Ok(Frame::data(event)), None))
                }
                Err(error) => Some((Err(io::Error::other(error.problem().detail.clone())), None)),
            }
        };
        response.map(|body| {
            Body::new(StreamBody::new(futures::stream::unfold(Some((self, api, body)), step)))
        })
    }
}
