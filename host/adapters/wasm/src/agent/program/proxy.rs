//! Gives a work item to a `wasi:http` handler as `POST /CAPABILITY`, and interprets the response.

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use futures::future::try_join;
use http::response::Parts;
use http::{HeaderValue, Request, Response, StatusCode, header};
use http_body_util::{BodyExt as _, Full};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use wasmtime::Store;
use wasmtime_wasi_http::WasiHttpView as _;
use wasmtime_wasi_http::p2::bindings::Proxy;
use wasmtime_wasi_http::p2::bindings::http::types::{ErrorCode, Scheme};
use wasmtime_wasi_http::p2::body::HyperOutgoingBody;

use super::exit::{RETRY_MS, exited, overflow};
use crate::agent::state::AgentState;
use crate::agent::work::{AgentFault, Work};
use crate::memory::buffer::Buffer;

type HandlerResult = Result<Response<HyperOutgoingBody>, ErrorCode>;

/// Runs the handler to its end, and leaves the body of a successful response in `output`.
pub(super) async fn serve(
    proxy: &Proxy,
    mut store: Store<AgentState>,
    work: &Work,
    input: Bytes,
    output: &Mutex<Buffer>,
) -> Result<(), AgentFault> {
    let console = Arc::clone(&store.data().console);
    let env = Arc::clone(&store.data().env);
    let (sender, receiver) = oneshot::channel();
    // `exited` drops the store, which ends the wait for a response that the handler never finished.
    let handle = async move {
        let ended = call(proxy, &mut store, request(work, input), sender).await;
        exited(store, ended)
    };
    // Only an overflow stops the handler. After other errors it may still print their cause.
    let read = async {
        let (head, body) = match response_of(receiver).await {
            Ok(response) => response.into_parts(),
            Err(cause) => return Ok(Err(cause)),
        };
        Ok(read_body(body, output).await?.map(|()| head))
    };
    let ((), head) = try_join(handle, read).await?;
    let Parts { status, headers, .. } =
        head.map_err(|cause| AgentFault::Failed(console.lock().explain(&cause)))?;
    if status.is_success() {
        return Ok(());
    }
    if status == StatusCode::TOO_MANY_REQUESTS {
        let delay = headers.get(header::RETRY_AFTER).and_then(|it| delay_ms(it, env.now_ms()));
        return Err(AgentFault::Unavailable(delay.unwrap_or(RETRY_MS)));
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

/// Calls the handler, which sends its response to `sender` while it runs.
pub(super) async fn call(
    proxy: &Proxy,
    store: &mut Store<AgentState>,
    request: http::Result<Request<Full<Bytes>>>,
    sender: oneshot::Sender<HandlerResult>,
) -> wasmtime::Result<()> {
    let mut http = store.data_mut().http();
    let request = http.new_incoming_request(Scheme::Http, request?)?;
    let response = http.new_response_outparam(sender)?;
    proxy.wasi_http_incoming_handler().call_handle(store, request, response).await
}

/// Waits for the head of the response. The error says why there is none.
pub(super) async fn response_of(
    receiver: oneshot::Receiver<HandlerResult>,
) -> Result<Response<HyperOutgoingBody>, String> {
    match receiver.await {
        Ok(Ok(response)) => Ok(response),
        Ok(Err(code)) => Err(format!("the handler reported {code}")),
        Err(_dropped) => Err("the handler sent no response".to_owned()),
    }
}

/// Appends the body to `output`. The outer error is an overflow, and the inner one an aborted body.
pub(super) async fn read_body(
    mut body: HyperOutgoingBody,
    output: &Mutex<Buffer>,
) -> Result<Result<(), String>, AgentFault> {
    while let Some(frame) = body.frame().await {
        match frame.map(|frame| frame.into_data()) {
            Ok(Ok(data)) => output.lock().push(&data).map_err(overflow)?,
            Ok(Err(_trailers)) => {}
            Err(error) => return Ok(Err(format!("the response is incomplete: {error}"))),
        }
    }
    Ok(Ok(()))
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
