//! Reads request bodies within size and time limits, and explains JSON errors.

use std::time::Duration;

use axum::body::Body;
use axum::http::HeaderMap;
use axum::http::header::{CONTENT_LENGTH, EXPECT};
use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt as _;
use quorate_types::RequestError;
use quorate_types::problem::{Problem, ProblemKind};
use serde::de::DeserializeOwned;

use crate::server::error::ApiError;
use crate::server::params::unknown;
use crate::server::state::Api;

/// Base timeout for a body. Large bodies get more time, at the minimum rate below.
const BODY_BASE: Duration = Duration::from_secs(20);
const BODY_BYTES_PER_SECOND_MIN: u64 = 256 << 10;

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
    // A client that sent `Expect` has not sent the body yet.
    if !headers.contains_key(EXPECT) {
        drain(body).await;
    }
    Err(too_large(what, got, limit))
}

async fn drain(body: &mut Body) {
    let rest = async { while let Some(Ok(_discarded)) = body.frame().await {} };
    tokio::time::timeout(LINGER, rest).await.ok();
}

pub(crate) async fn read(
    headers: &HeaderMap,
    mut body: Body,
    what: &str,
    limit: u64,
) -> Result<Bytes, ApiError> {
    let declared_length = declared_length(headers, &mut body, what, limit).await?;
    let timeout = BODY_BASE + Duration::from_secs(declared_length / BODY_BYTES_PER_SECOND_MIN);
    let late = |_elapsed| {
        let detail = format!("{what} did not arrive within {} s", timeout.as_secs());
        ApiError::from(Problem::new(ProblemKind::Timeout, detail, "retry over a faster connection"))
    };
    tokio::time::timeout(timeout, collect(body, what, limit)).await.map_err(late)?
}

async fn collect(mut body: Body, what: &str, limit: u64) -> Result<Bytes, ApiError> {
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
        whole.extend_from_slice(&data);
    }
    Ok(whole.freeze())
}

fn too_large(what: &str, got: u64, limit: u64) -> ApiError {
    ApiError::from(RequestError::TooLarge { what: what.to_owned(), got, limit })
}

pub(crate) async fn json_body<T: DeserializeOwned>(
    api: &Api,
    headers: &HeaderMap,
    body: Body,
) -> Result<T, ApiError> {
    json(&read(headers, body, "the JSON body", api.options.json_bytes_max).await?)
}

pub(crate) fn json<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, ApiError> {
    let mut reader = serde_json::Deserializer::from_slice(bytes);
    let value = serde_path_to_error::deserialize(&mut reader).map_err(|error| {
        let path = error.path().to_string();
        explain(&path, &error.into_inner())
    })?;
    reader.end().map_err(|error| explain(".", &error))?;
    Ok(value)
}

fn explain(path: &str, error: &serde_json::Error) -> ApiError {
    let text = error.to_string();
    if let Some((name, known)) = unknown_field(&text) {
        // The path ends with the unknown field itself, so report its parent.
        let inside =
            path.rsplit_once('.').map_or(String::new(), |(head, _)| format!(" in `{head}`"));
        return ApiError::invalid(format!("unknown field `{name}`{inside}"), unknown(name, &known));
    }
    let location = if path == "." { String::new() } else { format!(" at `{path}`") };
    ApiError::invalid(format!("invalid JSON body{location}: {text}"), "GET /v1 lists the routes")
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
        let problem = json::<T>(text.as_bytes()).expect_err("refused").problem().clone();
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
}
