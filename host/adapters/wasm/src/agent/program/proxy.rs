//! Gives a work item to a `wasi:http` handler as `POST /CAPABILITY`, and interprets the response.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::try_join;
use http::response::Parts;
use http::{HeaderValue, Request, StatusCode, header};
use http_body_util::{BodyExt as _, Full};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use wasmtime::Store;
use wasmtime_wasi_http::WasiHttpView as _;
use wasmtime_wasi_http::p2::bindings::Proxy;
use wasmtime_wasi_http::p2::bindings::http::types::Scheme;

use super::exit::{RETRY_MS, exited, overflow};
use crate::agent::state::AgentState;
use crate::agent::work::{AgentFault, Work};
use crate::memory::buffer::Buffer;

/// Runs the handler to its end, and leaves the body of a successful response in `output`.
pub(super) async fn serve(
    proxy: &Proxy,
    mut store: Store<AgentState>,
    work: &Work,
    input: Bytes,
    output: &Mutex<Buffer>,
) -> Result<(), AgentFault> {
    let console = Arc::clone(&store.data().console);
    let (sender, receiver) = oneshot::channel();
    // `exited` drops the store, which ends the wait for a response that the handler never finished.
    let handle = async move {
        let call = async {
            let mut http = store.data_mut().http();
            let request = http.new_incoming_request(Scheme::Http, request(work, input)?)?;
            let response = http.new_response_outparam(sender)?;
            proxy.wasi_http_incoming_handler().call_handle(&mut store, request, response).await
        };
        let ended = call.await;
        exited(store, ended)
    };
    // Only an overflow stops the handler. After other errors it may still print their cause.
    let read = async {
        let (head, mut body) = match receiver.await {
            Ok(Ok(response)) => response.into_parts(),
            Ok(Err(code)) => return Ok(Err(format!("the handler reported {code}"))),
            Err(_dropped) => return Ok(Err("the handler sent no response".to_owned())),
        };
        while let Some(frame) = body.frame().await {
            match frame.map(|frame| frame.into_data()) {
                Ok(Ok(data)) => output.lock().push(&data).map_err(overflow)?,
                Ok(Err(_trailers)) => {}
                Err(error) => return Ok(Err(format!("the response is incomplete: {error}"))),
            }
        }
        Ok(Ok(head))
    };
    let ((), head) = try_join(handle, read).await?;
    let Parts { status, headers, .. } =
        head.map_err(|cause| AgentFault::Failed(console.lock().explain(&cause)))?;
    if status.is_success() {
        return Ok(());
    }
    if status == StatusCode::TOO_MANY_REQUESTS {
        let seconds = headers
            .get(header::RETRY_AFTER)
            .and_then(|value| value.to_str().ok()?.parse::<u32>().ok());
        return Err(AgentFault::Unavailable(seconds.map_or(RETRY_MS, |it| u64::from(it) * 1_000)));
    }
    let mut console = console.lock();
    let body = console.redact(&String::from_utf8_lossy(&output.lock().take()));
    body.lines().for_each(|line| console.remember(line));
    let message = console.explain(&format!("the handler answered {status}"));
    Err(if status.is_client_error() {
        AgentFault::Invalid(message)
    } else {
        AgentFault::Failed(message)
    })
}

fn request(work: &Work, input: Bytes) -> http::Result<Request<Full<Bytes>>> {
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
