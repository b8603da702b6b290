//! Reads request bodies within size and time limits, and explains JSON errors.

use std::borrow::Cow;
use std::fmt::Display;
use std::time::Duration;

use axum::body::Body;
use axum::http::HeaderMap;
use axum::http::header::{CONTENT_LENGTH, EXPECT};
use bytes::{Bytes, BytesMut};
use http_body::Body as _;
use http_body_util::BodyExt as _;
use quorate_types::ErrorCode;
use quorate_types::RequestError;
use quorate_types::parse::{self, NESTING_MAX};
use quorate_types::problem::{Problem, ProblemKind};
use serde::de::DeserializeOwned;

use crate::server::error::ApiError;
use crate::server::params::unknown;
use crate::server::state::Api;

/// A large body gets more time than the configured timeout, at this rate.
const BODY_BYTES_PER_SECOND_MIN: u64 = 256 << 10;

/// Once this much of a body has arrived, its buffer gets the full size. Each further doubling would
/// copy all earlier bytes at once, and delay the other requests on the thread.
const GROWN_BYTES_MAX: u64 = 256 << 10;

/// Time spent draining a rejected body. Closing a connection with unread bytes resets it, and the
/// client would see the reset instead of the error.
const LINGER: Duration = Duration::from_secs(2);

/// Returns `Content-Length`, or `limit` if the header is absent. Fails above `limit`.
pub(crate) async fn declared_length(
    headers: &HeaderMap,
    body: &mut Body,
    what: &str,
    limit: u64,
) -> Result<u64, ApiError> {
    let Some(length) = headers.get(CONTENT_LENGTH) else { return Ok(limit) };
    let got = length.to_str().ok().and_then(|text| text.parse().ok()).unwrap_or(u64::MAX);
    if got <= limit {
        return Ok(got);
    }
    if is_sent_unasked(headers) {
        drain(body).await;
    }
    Err(too_large(what, got, limit))
}

/// Whether the client sends its body without waiting for `100 Continue`.
pub(crate) fn is_sent_unasked(headers: &HeaderMap) -> bool {
    !headers.contains_key(EXPECT)
}

pub(crate) async fn drain(body: &mut Body) {
    let rest = async { while let Some(Ok(_discarded)) = body.frame().await {} };
    tokio::time::timeout(LINGER, rest).await.ok();
}

pub(crate) async fn read(
    api: &Api,
    headers: &HeaderMap,
    mut body: Body,
    what: &str,
    limit: u64,
) -> Result<Bytes, ApiError> {
    let declared_length = declared_length(headers, &mut body, what, limit).await?;
    let transfer = Duration::from_secs(declared_length / BODY_BYTES_PER_SECOND_MIN);
    let timeout = api.options.body_timeout + transfer;
    let late = |_elapsed| {
        let detail = format!("{what} did not arrive within {} s", timeout.as_secs());
        let next = "check the Content-Length, or retry over a faster connection";
        let problem = Problem::new(ProblemKind::Timeout, detail, next);
        ApiError::from(problem).with_code_and_status(ErrorCode::BodyTooSlow, 408)
    };
    tokio::time::timeout(timeout, collect(body, what, declared_length, limit))
        .await
        .map_err(late)?
}

async fn collect(
    mut body: Body,
    what: &str,
    declared_length: u64,
    limit: u64,
) -> Result<Bytes, ApiError> {
    let mut whole = BytesMut::new();
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|error| {
            let detail = format!("{what} was truncated: {error}");
            ApiError::invalid(detail, "resend the complete request")
        })?;
        let Ok(data) = frame.into_data() else { continue };
        let got = u64::try_from(whole.len() + data.len()).unwrap_or(u64::MAX);
        if got > limit {
            drain(&mut body).await;
            return Err(too_large(what, got, limit));
        }

        if got > GROWN_BYTES_MAX {
            let rest = usize::try_from(declared_length).unwrap_or(0).saturating_sub(whole.len());
            whole.reserve(rest);
        }
        whole.extend_from_slice(&data);
    }
    Ok(whole.freeze())
}

fn too_large(what: &str, got: u64, limit: u64) -> ApiError {
    ApiError::from(RequestError::TooLarge { what: what.to_owned(), got, limit })
}

/// Rejects a body on a route that reads none. Many clients send `{}` or `null` for "nothing".
pub(crate) async fn check_absent(
    api: &Api,
    headers: &HeaderMap,
    body: Body,
) -> Result<(), ApiError> {
    if body.is_end_stream() {
        return Ok(());
    }
    let bytes = read(api, headers, body, "the body", api.options.json_bytes_max).await?;
    let is_empty = |text: &str| {
        let content: String = text.chars().filter(|c| !c.is_ascii_whitespace()).take(8).collect();
        matches!(content.as_str(), "" | "{}" | "null")
    };
    if parse::text(&bytes).is_ok_and(|text| is_empty(&text)) {
        return Ok(());
    }
    let next = "remove the body; GET /v1 lists the query parameters of each route";
    Err(ApiError::invalid("this route takes no request body", next))
}

/// Parses JSON. `what` names the document in errors.
pub(crate) fn json<T: DeserializeOwned>(what: &str, bytes: &[u8]) -> Result<T, ApiError> {
    json_reporting(what, bytes, &mut |_path| {})
}

/// Like [`json`], but faster, because it does not track the path for an error message.
pub(crate) fn json_if_valid<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    let text = json_text("", bytes).ok()?;
    let mut reader = serde_json::Deserializer::from_str(&text);
    let value = T::deserialize(parse::strict(&mut reader)).ok()?;
    reader.end().ok().map(|()| value)
}

/// Like [`json`], but reports the unknown fields of types that tolerate them.
pub(crate) fn json_reporting<T: DeserializeOwned>(
    what: &str,
    bytes: &[u8],
    mut ignored: &mut dyn FnMut(serde_ignored::Path<'_>),
) -> Result<T, ApiError> {
    let text = json_text(what, bytes)?;
    let mut reader = serde_json::Deserializer::from_str(&text);
    let strict = serde_ignored::Deserializer::new(parse::strict(&mut reader), &mut ignored);
    let value = serde_path_to_error::deserialize(strict).map_err(|error| {
        let path = error.path().to_string();
        explain(what, &path, &error.into_inner())
    })?;
    reader.end().map_err(|error| explain(what, ".", &error))?;
    Ok(value)
}

/// Like [`json_reporting`], for a part of a body whose errors must not fail the other parts.
pub(crate) fn json_part<T: DeserializeOwned>(
    what: &str,
    part: serde_json::Value,
    mut ignored: &mut dyn FnMut(serde_ignored::Path<'_>),
) -> Result<T, ApiError> {
    let strict = serde_ignored::Deserializer::new(parse::strict(part), &mut ignored);
    serde_path_to_error::deserialize(strict)
        .map_err(|error| explain(what, &error.path().to_string(), error.inner()))
}

fn json_text<'a>(what: &str, bytes: &'a [u8]) -> Result<Cow<'a, str>, ApiError> {
    let invalid =
        |cause: &dyn Display, next| ApiError::invalid(format!("invalid {what}: {cause}"), next);
    let text = parse::text(bytes).map_err(|error| invalid(&error, "encode it as UTF-8"))?;
    if text.trim().is_empty() {
        return Err(invalid(&"it is empty", "send a JSON object; GET /v1 lists the routes"));
    }
    if nesting(&text) > NESTING_MAX {
        let cause = format!("nesting exceeds the limit of {NESTING_MAX} levels");
        return Err(invalid(&cause, "send nested data as a string"));
    }
    Ok(text)
}

/// The greatest depth of arrays and objects. The parser counts no depth in values that it skips.
fn nesting(text: &str) -> usize {
    let (mut depth, mut deepest, mut in_string) = (0_usize, 0, false);
    let mut bytes = text.bytes();
    while let Some(byte) = bytes.next() {
        match (byte, in_string) {
            (b'"', _) => in_string = !in_string,
            (b'\\', true) => _ = bytes.next(),
            (b'[' | b'{', false) => {
                depth += 1;
                deepest = deepest.max(depth);
            }
            (b']' | b'}', false) => depth = depth.saturating_sub(1),
            _other => {}
        }
    }
    deepest
}

fn explain(what: &str, path: &str, error: &serde_json::Error) -> ApiError {
    let text = error.to_string();
    if let Some((name, known)) = unknown_field(&text) {
        // The path ends with the unknown field itself, so report its parent.
        let inside =
            path.rsplit_once('.').map_or(String::new(), |(head, _)| format!(" in `{head}`"));
        let detail = format!("unknown field `{name}`{inside}");
        return ApiError::invalid(detail, unknown(name, &known)).with_code(ErrorCode::UnknownName);
    }
    let location = if path == "." { String::new() } else { format!(" at `{path}`") };
    let detail = format!("invalid {what}{location}: {}", parse::plain_message(&text));
    ApiError::invalid(detail, "correct it and retry; GET /v1 lists the routes")
}

/// Extracts the unknown field and the known ones from serde's message, or `None` for other errors.
/// Only this function depends on that wording, and a test pins it.
fn unknown_field(text: &str) -> Option<(&str, Vec<&str>)> {
    let rest = text.strip_prefix("unknown field `")?;
    let (name, rest) = rest.split_once('`')?;
    Some((name, rest.split('`').skip(1).step_by(2).collect()))
}

#[cfg(test)]
mod tests {
    use quorate_types::TaskSpec;
    use quorate_types::http::SubmitMany;

    use super::*;

    fn json_error<T: DeserializeOwned + std::fmt::Debug>(text: &str) -> (String, String) {
        let problem =
            json::<T>("JSON body", text.as_bytes()).expect_err("refused").problem().clone();
        (problem.detail, problem.next)
    }

    #[test]
    fn unknown_field_error_has_path_and_suggestion() {
        let (detail, next) = json_error::<TaskSpec>(r#"{"prioritty": 3}"#);
        assert_eq!(detail, "unknown field `prioritty`");
        assert!(next.starts_with("did you mean `priority`?"), "{next}");
        let (detail, next) =
            json_error::<SubmitMany>(r#"{"tasks": [{}, {"retry": {"attempt_max": 3}}]}"#);
        assert_eq!(detail, "unknown field `attempt_max` in `tasks[1].retry`");
        assert!(next.starts_with("did you mean `attempts_max`?"), "{next}");
    }

    #[test]
    fn invalid_value_and_trailing_data_are_rejected() {
        let (detail, _) = json_error::<TaskSpec>(r#"{"priority": "high"}"#);
        assert!(detail.starts_with("invalid JSON body at `priority`: invalid type"), "{detail}");
        let (detail, _) = json_error::<TaskSpec>("{} {}");
        assert!(detail.contains("trailing characters"), "{detail}");
    }

    #[test]
    fn nesting_ignores_brackets_in_strings() {
        assert_eq!(nesting(r#"{"a": "[[\"[[\\", "b": [[], [{}]]}"#), 4);
    }
}
