//! Gives a caller's own HTTP request to a `wasi:http` handler, and passes its response on.
//!
//! The response is held until the handler has returned. So after a trap or an unfinished body, the
//! caller gets an error and no part of the response.

use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::{Either, select};
use http::response::Parts;
use http::{HeaderValue, Method, Request, StatusCode, header};
use http_body_util::{BodyExt as _, Full};
use parking_lot::Mutex;
use quorate_types::passthrough::{RequestHead, ResponseHead, header_bytes, header_text};
use quorate_types::progress::AgentUpdate;
use tokio::sync::oneshot;
use tokio::task::coop::unconstrained;
use wasmtime::Store;
use wasmtime_wasi_http::p2::bindings::Proxy;

use super::exit::exited;
use super::proxy::{call, read_body, response_of};
use crate::agent::state::AgentState;
use crate::agent::work::{AgentFault, Work};
use crate::memory::buffer::Buffer;

const UNFINISHED: &str = "the handler returned without finishing its response";

/// Runs the handler to its end, sends the head of its response to the listener, and leaves the body
/// in `output`. Every status is a success.
pub(super) async fn serve(
    proxy: &Proxy,
    mut store: Store<AgentState>,
    work: &Work,
    head: &RequestHead,
    input: Bytes,
    output: &Mutex<Buffer>,
) -> Result<(), AgentFault> {
    let console = Arc::clone(&store.data().console);
    let listener = store.data().listener.clone();
    let (sender, receiver) = oneshot::channel();

    let read = pin!(async {
        let (parts, mut body) = match response_of(receiver).await {
            Ok(response) => response.into_parts(),
            Err(cause) => return Ok(Err(cause)),
        };
        if head.method == Method::HEAD.as_str() || parts.status == StatusCode::NOT_MODIFIED {
            // The `Content-Length` describes a body that is not sent, so wasmtime reports an abort.
            while let Some(Ok(_discarded)) = body.frame().await {}
            return Ok(Ok(parts));
        }
        Ok::<_, AgentFault>(read_body(body, output).await?.map(|()| parts))
    });

    let (ended, response) = {
        let handle = pin!(call(proxy, &mut store, request(work, head, input), sender));
        match select(handle, read).await {
            // Dropping the store would end a leaked body as if it were finished. While the store
            // exists, only a finished body can be read to its end without waiting.
            Either::Left((ended, read)) => (ended, unconstrained(read).now_or_never()),
            Either::Right((Err(overflow), _handle)) => return Err(overflow),
            Either::Right((response, handle)) => (handle.await, Some(response)),
        }
    };
    exited(store, ended)?;

    let parts = response.transpose()?.unwrap_or_else(|| Err(UNFINISHED.to_owned()));
    let parts = parts.map_err(|cause| AgentFault::Failed(console.lock().explain(&cause)))?;
    let update = AgentUpdate::Head(response_head(&parts)?);
    listener.map_or(Ok(()), |listener| listener(update)).map_err(|error| {
        AgentFault::Failed(format!("cannot send the head of the response: {error}"))
    })
}

fn request(work: &Work, head: &RequestHead, input: Bytes) -> http::Result<Request<Full<Bytes>>> {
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

fn response_head(parts: &Parts) -> Result<ResponseHead, AgentFault> {
    let headers = parts.headers.iter();
    let headers = headers.map(|(name, value)| (name.to_string(), header_text(value.as_bytes())));
    let head = ResponseHead::new(parts.status.as_u16(), headers.collect());
    head.check().map_err(|error| AgentFault::BadAnswer(error.to_string()))?;
    Ok(head)
}
