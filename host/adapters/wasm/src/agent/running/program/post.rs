//! A call or task as `POST /CAPABILITY` to a `wasi:http` handler, and the meaning of its response.

use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use http::response::Parts;
use http::{HeaderValue, Request, StatusCode, header};
use http_body_util::Full;

use super::exit::RETRY_MS;
use crate::agent::node::work::{AgentFault, Work};
use crate::agent::telemetry::console::Console;

/// Interprets a response whose status is not 2xx.
pub(super) fn fault(head: &Parts, body: &[u8], console: &mut Console, now_ms: u64) -> AgentFault {
    let Parts { status, headers, .. } = head;
    if *status == StatusCode::TOO_MANY_REQUESTS {
        let delay = headers.get(header::RETRY_AFTER).and_then(|value| delay_ms(value, now_ms));
        return AgentFault::Unavailable(delay.unwrap_or(RETRY_MS));
    }

    let body = console.redact(&String::from_utf8_lossy(body));
    body.lines().for_each(|line| console.remember(line));
    let message = console.explain(&format!("the handler answered {status}"));
    if status.is_client_error() {
        AgentFault::Invalid(message)
    } else {
        AgentFault::Failed(message)
    }
}

pub(super) fn request(work: &Work, input: Bytes) -> http::Result<Request<Full<Bytes>>> {
    let path = work.capability.bytes().map(|byte| {
        let is_plain = byte.is_ascii_alphanumeric() || b"-._~/:".contains(&byte);
        if is_plain { char::from(byte).to_string() } else { format!("%{byte:02X}") }
    });
    let mut request = Request::post(format!("http://localhost/{}", path.collect::<String>()))
        .header(header::CONTENT_LENGTH, input.len());
    for (field, value) in work.fields() {
        let prefix = if field == header::CONTENT_TYPE { "" } else { "quorate-" };
        // The environment also has the values that a header cannot hold.
        if let Ok(value) = HeaderValue::try_from(value) {
            request = request.header(format!("{prefix}{field}"), value);
        }
    }
    request.body(Full::new(input))
}

/// Reads `Retry-After`, which holds seconds or a date.
fn delay_ms(value: &HeaderValue, now_ms: u64) -> Option<u64> {
    let text = value.to_str().ok()?.trim();
    let delay = match text.parse::<f64>() {
        Ok(seconds) => Duration::try_from_secs_f64(seconds).ok()?,
        Err(_not_a_number) => {
            let now = UNIX_EPOCH + Duration::from_millis(now_ms);
            httpdate::parse_http_date(text).ok()?.duration_since(now).unwrap_or_default()
        }
    };
    Some(u64::try_from(delay.as_millis()).unwrap_or(u64::MAX))
}
