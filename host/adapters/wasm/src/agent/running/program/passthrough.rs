//! A caller's own HTTP request to a `wasi:http` handler, and the head of the response.

use bytes::Bytes;
use http::response::Parts;
use http::{HeaderValue, Method, Request, header};
use http_body_util::Full;
use quorate_types::passthrough::{RequestHead, ResponseHead, header_bytes, header_text};

use crate::agent::node::work::{AgentFault, Work};

pub(super) fn request(
    work: &Work,
    head: &RequestHead,
    input: Bytes,
) -> http::Result<Request<Full<Bytes>>> {
    let path = if head.path.is_empty() { "/" } else { &head.path };
    let query = head.query.as_ref().map_or_else(String::new, |query| format!("?{query}"));
    let method = Method::from_bytes(head.method.as_bytes())?;
    let has_body = !input.is_empty() || !method.is_safe();

    let mut request =
        Request::builder().method(method).uri(format!("http://localhost{path}{query}"));
    for (name, value) in &head.headers {
        request = request.header(name, header_bytes(value).unwrap_or_else(|| value.clone().into()));
    }
    if has_body {
        request = request.header(header::CONTENT_LENGTH, input.len());
    }

    // The entry node has removed the caller's `quorate-*` headers, so these cannot be forged.
    for (field, value) in work.fields() {
        if field != header::CONTENT_TYPE
            && let Ok(value) = HeaderValue::try_from(value)
        {
            request = request.header(format!("quorate-{field}"), value);
        }
    }
    request.body(Full::new(input))
}

pub(super) fn response_head(parts: &Parts) -> Result<ResponseHead, AgentFault> {
    let headers = parts.headers.iter();
    let headers = headers.map(|(name, value)| (name.to_string(), header_text(value.as_bytes())));
    let head = ResponseHead::new(parts.status.as_u16(), headers.collect());
    head.check().map_err(|error| AgentFault::BadAnswer(error.to_string()))?;
    Ok(head)
}
