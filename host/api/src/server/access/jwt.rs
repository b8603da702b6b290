//! Callers who present a JWT of one of the node's OpenID issuers.

use std::sync::Arc;

use quorate_types::Digest;
use quorate_types::access::TokenInfo;
use quorate_types::jwt::JwtError;
use quorate_types::problem::{Problem, ProblemKind};

use super::{Access, cluster_now, denied};
use crate::server::{Api, ApiError};

/// Whether `token` has three parts, of which the first is a JSON object in base64.
pub(super) fn is_jwt(token: &str) -> bool {
    token.starts_with('e') && token.split('.').count() == 3
}

fn invalid(reason: &str) -> ApiError {
    let next =
        "get a new token from the OpenID issuer, and compare it with the node's [oidc] table";
    Problem::new(ProblemKind::Unauthorized, format!("invalid JWT: {reason}"), next).into()
}

/// Identifies the caller. `None` if this node does not have the token's key.
pub(super) fn look_up(api: &Api, token: &str) -> Result<Option<Access>, ApiError> {
    let Some(verifier) = &api.options.jwt else { return Ok(None) };
    match verifier.verify(token, cluster_now(api)) {
        Ok(verified) => Ok(Some(Access::Jwt(Arc::new(verified)))),
        Err(JwtError::UnknownKey) => Ok(None),
        Err(JwtError::Invalid(reason)) => Err(invalid(&reason)),
        Err(JwtError::NoRole(reason)) => Err(denied(&reason).into()),
    }
}

/// Identifies a caller whose key the issuer may have added since the last fetch.
pub(super) async fn look_up_with_new_keys(api: &Api, token: &str) -> Result<Access, ApiError> {
    let verifier = api.options.jwt.as_ref();
    let verifier = verifier.ok_or_else(|| invalid("this node has no `oidc.issuer`"))?;
    let refreshed = verifier.refresh(token).await;

    match (look_up(api, token)?, refreshed) {
        (Some(access), _) => Ok(access),
        (None, Ok(())) => Err(invalid("no key of the issuer has signed it")),
        // The token may be valid, and a 401 would stop a worker that another node could serve.
        (None, Err(fault)) => {
            // The caller is not authenticated, and learns only the URL that its own token has.
            let cause =
                format!("this node cannot fetch the keys of the OpenID issuer {}", fault.issuer);
            let next = "try again, or use an issued token; `quorate doctor` shows the cause";
            let problem = Problem::new(ProblemKind::Unavailable, cause, next);
            let title = "OpenID issuer unavailable".to_owned();
            Err(Problem { title, retry_after_ms: Some(1_000), ..problem }.into())
        }
    }
}

pub(super) fn check_valid(api: &Api, key: &Digest, holder: &TokenInfo) -> Result<(), ApiError> {
    if holder.is_expired(cluster_now(api)) {
        return Err(invalid("it has expired"));
    }
    if !api.options.jwt.as_ref().is_some_and(|verifier| verifier.has_key(key)) {
        return Err(invalid("the issuer has withdrawn its key"));
    }
    Ok(())
}
