//! Callers who present a ticket for one session.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_signing::ticket::{self, TicketError};
use quorate_types::problem::{Problem, ProblemKind};
use quorate_types::session::SessionId;
use quorate_types::ticket::{TicketClaims, TicketIssuer, TicketVerb};
use quorate_types::{Digest, GroupId, Request, RequestError};

use super::{Access, CATCH_UP_MS, cluster_now, denied};
use crate::server::route::{Route, TicketUse};
use crate::server::{Api, ApiError};

/// The streams that tickets may hold for one session at one node. That is enough for a user's tabs
/// and devices, and keeps one user from taking all streams of the node. Further ones get 429.
const STREAMS_MAX: u32 = 32;

fn invalid(reason: &str) -> ApiError {
    let next = "ask the application's server for a new ticket";
    Problem::new(ProblemKind::Unauthorized, format!("invalid ticket: {reason}"), next).into()
}

pub(super) async fn authenticate(api: &Api, token: &str) -> Result<Access, ApiError> {
    let verify = || ticket::verify(token, |server| api.node.server_key(server));
    let mut verified = verify();

    let may_be_new = match &verified {
        Ok(TicketClaims { issuer: TicketIssuer::Token(hash), .. }) => {
            api.node.token(hash).is_none()
        }
        Ok(_) | Err(TicketError::Forged) => false,
        Err(TicketError::UnknownServer) => true,
    };
    if may_be_new {
        // The cause may name nodes, and the caller is not authenticated yet.
        let barrier = api.request_raw(Request::ReadBarrier(vec![GroupId::SYSTEM]), CATCH_UP_MS);
        barrier.await.map_err(|_cause| {
            RequestError::Unavailable("this node cannot check the ticket".to_owned())
        })?;
        verified = verify();
    }
    let claims = verified.map_err(|error| invalid(&error.to_string()))?;

    match claims.issuer {
        TicketIssuer::Token(_) => api.token_freshness.refresh(&api.node).await,
        TicketIssuer::Admin(alias) => {
            if let Some(hash) = api.options.token.with_alias(&alias)
                && api.options.token.is_retired(&hash).await
            {
                return Err(issuer_ended());
            }
        }
        TicketIssuer::Jwt(key) => fetch_key(api, &key).await?,
    }
    check_valid(api, &claims)?;
    Ok(Access::Ticket(Arc::new(claims)))
}

/// The node that issued a ticket may know an OpenID issuer's new key before this node does.
async fn fetch_key(api: &Api, key: &Digest) -> Result<(), RequestError> {
    let Some(verifier) = &api.options.jwt else { return Ok(()) };
    if verifier.has_key(key) || verifier.refresh_all().await || verifier.has_key(key) {
        return Ok(());
    }
    Err(RequestError::Unavailable("this node cannot check the ticket".to_owned()))
}

fn issuer_ended() -> ApiError {
    invalid("the token that asked for it is no longer valid")
}

pub(super) fn check_valid(api: &Api, claims: &TicketClaims) -> Result<(), ApiError> {
    // The ticket's expiry is no later than its issuer's.
    if cluster_now(api) >= claims.expires {
        return Err(invalid("it has expired"));
    }

    let has_issuer = match &claims.issuer {
        TicketIssuer::Admin(alias) => api.options.token.with_alias(alias).is_some(),
        TicketIssuer::Token(hash) => api.node.token(hash).is_some(),
        TicketIssuer::Jwt(key) => api.options.jwt.as_ref().is_some_and(|it| it.has_key(key)),
    };
    if has_issuer { Ok(()) } else { Err(issuer_ended()) }
}

/// Checks a ticket against a route. Paths that have no row in the table take no ticket.
pub(crate) fn check_route(
    claims: &TicketClaims,
    route: Option<&Route>,
) -> Result<(), RequestError> {
    let is_allowed = match route.and_then(|route| route.ticket) {
        Some(TicketUse::Events) => claims.allow.contains(&TicketVerb::Events),
        Some(TicketUse::Send) => claims.allow.contains(&TicketVerb::Send),
        Some(TicketUse::Stop) => claims.allow.contains(&TicketVerb::Stop),
        Some(TicketUse::Signal) => !claims.signals.is_empty(),
        None => false,
    };
    if is_allowed { Ok(()) } else { Err(refuses("this route")) }
}

/// The error for something that a ticket does not cover.
pub(crate) fn refuses(what: &str) -> RequestError {
    denied(&format!("the ticket does not allow {what}"))
}

/// Counts the open streams of tickets, by session.
#[derive(Clone, Default)]
pub(crate) struct TicketStreams(Arc<Mutex<BTreeMap<SessionId, u32>>>);

/// One open stream of a ticket.
pub(crate) struct TicketStream(TicketStreams, SessionId);

impl TicketStreams {
    pub(crate) fn open(&self, session: &SessionId) -> Result<TicketStream, ApiError> {
        let mut counts = self.0.lock();
        let count = counts.entry(session.clone()).or_default();
        if *count >= STREAMS_MAX {
            let what = format!("the list of streams that tickets have for session `{session}`");
            return Err(RequestError::Busy { what, retry_after_ms: 1_000 }.into());
        }

        *count += 1;
        Ok(TicketStream(self.clone(), session.clone()))
    }
}

impl Drop for TicketStream {
    fn drop(&mut self) {
        let Self(TicketStreams(counts), session) = self;
        let mut counts = counts.lock();
        let Some(count) = counts.get_mut(session) else { return };

        *count -= 1;
        if *count == 0 {
            counts.remove(session);
        }
    }
}
