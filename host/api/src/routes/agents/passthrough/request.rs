//! Turns an HTTP request into a call.

use std::time::Duration;

use axum::body::Body;
use axum::http::HeaderMap;
use axum::http::header::CONTENT_TYPE;
use axum::http::request::Parts;
use bytes::{Bytes, BytesMut};
use futures::{StreamExt as _, stream};
use http_body::Body as _;
use percent_encoding::percent_decode_str;
use quorate_types::error::check_size;
use quorate_types::http::{HEADER_API_VERSION, HEADER_DEADLINE_MS};
use quorate_types::kv::key::check_namespace;
use quorate_types::limits::{BLOB_BYTES_MAX, CALL_BYTES_MAX};
use quorate_types::passthrough::{
    HEAD_BYTES_MAX, Headers, Passthrough, RequestHead, check_path, drop_hop_by_hop, header_text,
};
use quorate_types::routing::PREFIX_BYTES_MAX;
use quorate_types::task::NAMESPACE_DEFAULT;
use quorate_types::view::CallSpec;
use quorate_types::{ErrorCode, TraceId};

use super::PREFIX;
use crate::routes::agents::calls::hints;
use crate::server::access::{API_KEY_HEADERS, Access, bearer, bearer_or_api_key};
use crate::server::operation::OCTET_STREAM;
use crate::server::params::{Parse, parsed, unknown};
use crate::server::state::timed_out;
use crate::server::{Api, ApiError, ApiResult, body, headers};

const NAMESPACE: &str = "quorate-namespace";
const KEY: &str = "quorate-key";
const COST: &str = "quorate-cost";
const LABEL: &str = "quorate-label";
const IDEMPOTENT: &str = "quorate-idempotent";
const OPTIONS: [&str; 6] = [NAMESPACE, KEY, COST, LABEL, IDEMPOTENT, HEADER_DEADLINE_MS];

/// The caller's credentials, and the headers that the agent's own connection sets again.
const WITHHELD: [&str; 5] = ["authorization", "cookie", "host", "content-length", "expect"];

/// The timeout of the `openai` package.
const DEADLINE_MS_DEFAULT: u64 = 600_000;
const DEADLINE_MS_MAX: u64 = 3_600_000;

/// The time to wait for the blob buffer, and then to store a large body.
const UPLOAD_MS: u64 = 60_000;

/// Validates the request, and only then reads its body.
pub(super) async fn call_of(
    api: &Api,
    access: &Access,
    parts: &Parts,
    content: &mut Body,
    trace: TraceId,
) -> ApiResult<CallSpec> {
    let headers = &parts.headers;
    check_option_names(headers)?;
    // Clients such as `openai` are configured with only a URL and a token.
    let namespace = option(headers, NAMESPACE)?
        .unwrap_or_else(|| access.home_namespace().unwrap_or(NAMESPACE_DEFAULT).to_owned());
    check_namespace(&namespace)?;
    access.check_namespace(&namespace)?;

    let (capability, path) = split_path(parts.uri.path())?;
    let query = parts.uri.query().map(str::to_owned);
    let head = RequestHead::new(parts.method.to_string(), path, query, passed_on(headers));
    check_size("the head of the request", head.size(), HEAD_BYTES_MAX)?;

    let content_type = headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok());
    let mut spec = CallSpec {
        namespace,
        capabilities: vec![capability],
        content_type: content_type.unwrap_or(OCTET_STREAM).to_owned(),
        body: Bytes::new(),
        deadline_ms: deadline(headers)?,
        idempotent: option(headers, IDEMPOTENT)?.unwrap_or_else(|| parts.method.is_idempotent()),
        trace,
        parent: None,
        key: option(headers, KEY)?,
        broadcast: None,
        hints: hints(&labels(headers)?, option(headers, COST)?)?,
        http: None,
    };
    spec.http = Some(Box::new(Passthrough { head, blob: None }));
    spec.set_caller(access.actor());
    read_body(api, headers, content, &mut spec).await?;
    Ok(spec)
}

fn option<T: Parse + PartialEq>(headers: &HeaderMap, name: &str) -> ApiResult<Option<T>> {
    headers::one(headers, name, |text| parsed(&format!("the header {name}"), text))
}

/// A misspelt option would silently send the request elsewhere.
fn check_option_names(headers: &HeaderMap) -> ApiResult<()> {
    let is_unknown = |name: &&str| {
        name.starts_with("quorate-") && !OPTIONS.contains(name) && *name != HEADER_API_VERSION
    };
    let Some(name) = headers.keys().map(|name| name.as_str()).find(is_unknown) else {
        return Ok(());
    };
    let error = ApiError::invalid(format!("unknown header `{name}`"), unknown(name, &OPTIONS));
    Err(error.with_code(ErrorCode::UnknownName))
}

fn deadline(headers: &HeaderMap) -> ApiResult<u64> {
    let deadline_ms = option(headers, HEADER_DEADLINE_MS)?.unwrap_or(DEADLINE_MS_DEFAULT);
    if (1..=DEADLINE_MS_MAX).contains(&deadline_ms) {
        return Ok(deadline_ms);
    }
    let next = format!("set {HEADER_DEADLINE_MS} to 1 to {DEADLINE_MS_MAX} ms");
    Err(ApiError::invalid(format!("invalid deadline `{deadline_ms}`"), next))
}

/// HTTP libraries join repeated headers with commas.
fn labels(headers: &HeaderMap) -> ApiResult<Vec<&str>> {
    let lists = headers::all(headers, LABEL)?;
    let labels = lists.into_iter().flat_map(|list| list.split(',')).map(str::trim);
    Ok(labels.filter(|label| !label.is_empty()).collect())
}

/// The decoded capability, and the rest of the path as it was sent.
fn split_path(path: &str) -> ApiResult<(String, String)> {
    let rest = path.strip_prefix(PREFIX).unwrap_or_default();
    let (capability, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    check_path(path)?;
    let capability = percent_decode_str(capability).decode_utf8().map_err(|_binary| {
        ApiError::invalid("the capability is not UTF-8", "percent-encode UTF-8 text")
    })?;
    Ok((capability.into_owned(), path.to_owned()))
}

/// The headers that the policy and the agent may see.
fn passed_on(headers: &HeaderMap) -> Headers {
    let token = bearer_or_api_key(headers);
    let as_text =
        headers.iter().map(|(name, value)| (name.to_string(), header_text(value.as_bytes())));
    let mut passed: Headers = as_text.collect();
    drop_hop_by_hop(&mut passed);
    if bearer(headers).is_none() {
        // Only one of these was checked, but each may hold a token of the cluster.
        passed.retain(|(name, _value)| !API_KEY_HEADERS.contains(&name.as_str()));
    }
    passed.retain(|(name, value)| {
        // Some clients send their key twice, as in `api-key`.
        let has_token = token.is_some_and(|token| value.contains(token));
        !has_token && !name.starts_with("quorate-") && !WITHHELD.contains(&name.as_str())
    });
    passed
}

/// Reads ahead to learn whether a body without a length fits a frame. If so, it need not reserve the
/// blob buffer for the largest size.
async fn is_small(api: &Api, content: &mut Body) -> bool {
    let mut rest = std::mem::take(content).into_data_stream();
    let (mut start, mut failure) = (BytesMut::new(), None);
    let read_ahead = async {
        while start.len() <= CALL_BYTES_MAX && failure.is_none() {
            match rest.next().await {
                Some(Ok(chunk)) => start.extend_from_slice(&chunk),
                Some(Err(error)) => failure = Some(Err(error)),
                None => return true,
            }
        }
        false
    };
    let has_ended = tokio::time::timeout(api.options.body_timeout, read_ahead).await == Ok(true);

    let read = stream::iter([Ok(start.freeze())].into_iter().chain(failure));
    *content =
        if has_ended { Body::from_stream(read) } else { Body::from_stream(read.chain(rest)) };
    has_ended
}

/// Reads the body into the call. One that exceeds a frame stays in this node's memory, from which
/// the agent reads it. If an agent cannot do that, or memory is short, the body becomes a blob.
async fn read_body(
    api: &Api,
    headers: &HeaderMap,
    content: &mut Body,
    spec: &mut CallSpec,
) -> ApiResult<()> {
    const WHAT: &str = "the body of the request";

    let mut content = std::mem::take(content);
    let declared = body::declared_length(headers, &mut content, WHAT, BLOB_BYTES_MAX).await?;
    let length = match content.size_hint().exact() {
        Some(length) => length,
        None if is_small(api, &mut content).await => 0,
        None => declared,
    };
    let _permit = match usize::try_from(length) {
        Ok(..=CALL_BYTES_MAX) => None,
        Ok(_) | Err(_) => Some(api.blob_permit(length, UPLOAD_MS).await?),
    };
    let whole = body::read(api, headers, content, WHAT, BLOB_BYTES_MAX).await?;
    if whole.len() <= CALL_BYTES_MAX {
        spec.body = whole;
        return Ok(());
    }

    let size = u64::try_from(whole.len()).unwrap_or(u64::MAX);
    let can_stream = api.node.streams_bodies(&spec.requirements());
    let http = spec.http.as_mut().ok_or_else(|| ApiError::unexpected("an HTTP request"))?;
    let held = api.admission.hold_body(&whole);
    if can_stream && let Some(held) = held {
        http.head.streamed_bytes = Some(size);
        spec.body = held;
        return Ok(());
    }

    // Without memory for the body, the policy sees its start. A slice would keep all of it.
    spec.body = held.unwrap_or_else(|| Bytes::copy_from_slice(&whole[..PREFIX_BYTES_MAX]));
    let namespaces = [spec.namespace.clone()].into();
    let stored = tokio::time::timeout(Duration::from_millis(UPLOAD_MS), async {
        api.node.claim_blob(&namespaces, &whole, UPLOAD_MS).await?;
        api.node.put_blob(whole.clone()).await
    });
    let digest = stored.await.map_err(|_elapsed| timed_out())??;
    http.blob = Some((digest, size));
    Ok(())
}
