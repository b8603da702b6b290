//! `Idempotency-Key`: its syntax, and the one way in which handlers write.
//!
//! The ledger records a key with the digest of its request. The digest covers the parsed request,
//! so the spelling of the JSON, the trace id and the deadline make no difference.

use axum::http::HeaderMap;
use bytes::Bytes;
use quorate_types::error::check_size;
use quorate_types::idempotency::{Idempotency, KeyOwner};
use quorate_types::limits::{FRAME_BYTES_MAX, KEY_BYTES_MAX};
use quorate_types::service::{TypedRequest, op};
use quorate_types::session::SessionId;
use quorate_types::{Digest, Request, cbor};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::server::answer::NoContent;
use crate::server::route::{Effect, Route};
use crate::server::{ApiError, Input, headers};

pub(crate) fn key_of(route: &Route, headers: &HeaderMap) -> Result<Option<String>, ApiError> {
    if route.effect == Effect::Read {
        return Ok(None);
    }
    headers::one(headers, "Idempotency-Key", |text| {
        let key = unquote(text).ok_or_else(|| {
            let next = "send one key, bare or as a string in double quotes";
            ApiError::invalid(format!("the Idempotency-Key `{text}` is not quoted correctly"), next)
        })?;
        check_size("the Idempotency-Key", key.len(), KEY_BYTES_MAX)?;
        non_empty("the Idempotency-Key", key)
    })
}

/// The key that stands for a ticket's own, so that it meets no other session's keys.
pub(crate) fn in_session(session: &SessionId, key: &str) -> String {
    format!("ticket/{}", Digest::of(&cbor::encode(&(session, key))))
}

/// Decodes a string of RFC 9651, section 3.3.3. Text that starts with no quote is taken as it is.
fn unquote(text: &str) -> Option<String> {
    let Some(quoted) = text.strip_prefix('"') else { return Some(text.to_owned()) };
    let (mut key, mut rest) = (String::new(), quoted.chars());
    loop {
        match rest.next()? {
            '"' => return rest.as_str().is_empty().then_some(key),
            '\\' => key.push(rest.next().filter(|escaped| matches!(escaped, '"' | '\\'))?),
            other => key.push(other),
        }
    }
}

fn non_empty(what: &str, key: String) -> Result<String, ApiError> {
    if key.is_empty() {
        return Err(ApiError::invalid(format!("{what} is empty"), "send a unique key, or none"));
    }
    Ok(key)
}

/// The key that the header or the body's field `name` gives. Fails if they differ.
pub(crate) fn agreed_key(
    header: Option<&str>,
    name: &str,
    field: Option<String>,
) -> Result<Option<String>, ApiError> {
    match (header, field) {
        (Some(header), Some(field)) if header != field => Err(ApiError::invalid(
            format!("the Idempotency-Key header and the field `{name}` differ"),
            "send only one of them",
        )),
        (_, Some(field)) => non_empty(&format!("the field `{name}`"), field).map(Some),
        (header, None) => Ok(header.map(str::to_owned)),
    }
}

/// Warns of a key on a route that records nothing.
pub(crate) fn warn_if_ineffective(route: &Route, input: &Input) {
    let advice = match route.effect {
        Effect::Read | Effect::Write => return,
        Effect::Liveness => "every repeat runs again",
        Effect::Call => "every repeat runs again; submit a task to run work once per key",
        Effect::Reply => "a call takes one reply, and a repeat is refused",
    };
    if input.key.is_some() {
        input.warn(format!("the Idempotency-Key has no effect on this route: {advice}"));
    }
}

impl Input {
    /// Binds the request's key, if any, to a description of the request, within a namespace.
    pub(crate) fn identity(
        &self,
        namespace: &str,
        request: &impl Serialize,
    ) -> Option<Idempotency> {
        let identity = identity(namespace, self.key.as_ref()?, request);
        Some(Idempotency { owner: self.key_is_capped.then(|| KeyOwner::of(namespace)), ..identity })
    }

    /// Sends a request that writes, at most once per key and in the caller's name.
    pub(crate) async fn write<T>(
        &self,
        request: impl Into<TypedRequest<T>>,
        deadline_ms: u64,
    ) -> Result<T, ApiError> {
        let request = request.into();
        let identity = self.identity(&self.key_scope(), &request.request);
        self.write_as(identity, request, deadline_ms).await
    }

    /// Like [`Self::write`], for a request that only succeeds or fails.
    pub(crate) async fn commit(&self, request: Request) -> Result<NoContent, ApiError> {
        self.write(request, self.deadline()).await.map(|()| NoContent)
    }

    pub(crate) async fn write_as<T>(
        &self,
        identity: Option<Idempotency>,
        mut request: TypedRequest<T>,
        deadline_ms: u64,
    ) -> Result<T, ApiError> {
        let is_audited = request.request.spec().audited;
        if let Some(identity) = identity {
            request = request.wrap(|inner| Request::Keyed(identity, inner));
        }
        if is_audited {
            request = request.wrap(|inner| Request::As(self.access.actor().to_owned(), inner));
        }
        self.api.request(request, deadline_ms).await
    }

    /// Reserves a key for its request, and returns the recorded answer, if any. Fails with
    /// `Conflict` if the key belongs to another request.
    pub(crate) async fn claim(&self, identity: Idempotency) -> Result<Option<Bytes>, ApiError> {
        self.request(op::claim_key(identity)).await
    }

    /// Runs a write that is not a single request, unless its key has an answer. Only success is
    /// recorded, and `run` must be safe to repeat until then.
    pub(crate) async fn once<T: Serialize + DeserializeOwned>(
        &self,
        identity: Option<Idempotency>,
        run: impl Future<Output = Result<T, ApiError>>,
    ) -> Result<T, ApiError> {
        let Some(identity) = identity else { return run.await };
        let recorded = match self.claim(identity).await? {
            Some(recorded) => recorded,
            None => {
                let answer = run.await?;
                let record = op::record_key(identity, cbor::encode(&answer).into());
                match self.request(record).await? {
                    Some(first) => first,
                    None => return Ok(answer),
                }
            }
        };
        cbor::decode(&recorded, FRAME_BYTES_MAX).map_err(|_other| ApiError::unexpected("Recorded"))
    }
}

pub(crate) fn identity(namespace: &str, key: &str, request: &impl Serialize) -> Idempotency {
    Idempotency::new(namespace, key, Digest::of(&cbor::encode(request)))
}

#[cfg(test)]
mod tests {
    use quorate_types::rng::Rng;

    use super::unquote;

    #[test]
    fn quoted_key_equals_bare_key() {
        let mut rng = Rng::new(2);
        for _ in 0..500 {
            let mut letter =
                |_| ['a', ' ', '"', '\\', ',', 'é'][usize::try_from(rng.below(6)).expect("small")];
            let key: String = (0..6).map(&mut letter).collect();
            let quoted = format!("\"{}\"", key.replace('\\', "\\\\").replace('"', "\\\""));
            assert_eq!(unquote(&quoted).as_ref(), Some(&key), "{quoted}");
            assert!(key.starts_with('"') || unquote(&key).as_ref() == Some(&key), "{key}");
        }
        for malformed in ["\"", "\"a", "\"a\", \"b\"", "\"a\\n\"", "\"a\\\""] {
            assert_eq!(unquote(malformed), None, "{malformed}");
        }
    }
}
