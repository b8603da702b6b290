//! `wasi:http/outgoing-handler`, on the same client and allowlist as `quorate:host/http`. Both
//! bodies are buffered whole.

use std::sync::Arc;

use bytes::Bytes;
use http::{Request, Response, header};
use http_body_util::{BodyExt as _, Full};
use quorate_types::ErrorCode;
use quorate_types::RequestError;
use quorate_types::http_egress::{EGRESS_BYTES_MAX, EgressRequest};
use tokio::sync::Semaphore;
use wasmtime_wasi_http::{Error, RequestOptions, WasiBody, WasiHttpHooks};

use crate::agent::console::SharedConsole;
use crate::agent::env::{AgentEnv, Level};
use crate::agent::grants::{Grant, Grants};
use crate::limits::EGRESS_MS_MAX;
use crate::memory::buffer::{BufferError, Buffers};

/// Requests in flight per instance; further ones wait. Each reserves the largest response, and
/// together they stay below the half of the budget that every work item starts with.
const REQUESTS_MAX: usize = 6;

/// A body that nobody reads holds two chunks, which no budget counts.
const CHUNK_BYTES: usize = 64 << 10;

type Completion = Box<dyn Future<Output = Result<(), Error>> + Send>;

#[derive(Clone)]
pub(super) struct Outgoing {
    env: Arc<dyn AgentEnv>,
    is_granted: bool,
    console: SharedConsole,
    buffers: Buffers,
    in_flight: Arc<Semaphore>,
}

/// A failed request. Most of WASI's error codes have no text, so the reason goes to the console.
struct Failure {
    code: Error,
    reason: String,
}

impl Failure {
    fn other(reason: String) -> Self {
        Self { code: Error::InternalError(Some(reason.clone())), reason }
    }
}

impl From<BufferError> for Failure {
    fn from(error: BufferError) -> Self {
        Self::other(format!("cannot buffer the body: {error}"))
    }
}

impl From<RequestError> for Failure {
    #[expect(clippy::wildcard_enum_match_arm, reason = "WASI has codes for only a few errors")]
    fn from(error: RequestError) -> Self {
        let is_in_doubt = error.is_in_doubt();
        let code = match error {
            RequestError::Denied(_) => Error::HttpRequestDenied,
            RequestError::Timeout(_) => Error::HttpResponseTimeout,
            // The error's own text is about the cluster's leader, so only its reason applies.
            RequestError::Unavailable(reason) if is_in_doubt => {
                return Self {
                    code: Error::ConnectionTerminated,
                    reason: ErrorCode::unmark(reason),
                };
            }
            RequestError::Unavailable(reason) => {
                return Self { code: Error::DestinationUnavailable, reason };
            }
            RequestError::TooLarge { got, .. } => Error::HttpResponseBodySize(Some(got)),
            _ => return Self::other(error.to_string()),
        };
        Self { code, reason: ErrorCode::unmark(error.to_string()) }
    }
}

impl Outgoing {
    pub(super) fn new(
        env: &Arc<dyn AgentEnv>,
        grants: Grants,
        console: &SharedConsole,
        buffers: &Buffers,
    ) -> Self {
        Self {
            env: Arc::clone(env),
            is_granted: grants.has(Grant::Http),
            console: Arc::clone(console),
            buffers: buffers.clone(),
            in_flight: Arc::new(Semaphore::new(REQUESTS_MAX)),
        }
    }

    async fn send(
        &self,
        request: Request<WasiBody>,
        timeout_ms: u64,
    ) -> Result<Response<WasiBody>, Failure> {
        let (mut head, mut body) = request.into_parts();
        let mut sent = self.buffers.create(EGRESS_BYTES_MAX);
        while let Some(frame) = body.frame().await {
            let frame = frame.map_err(|code| Failure { reason: code.to_string(), code })?;
            frame.data_ref().map_or(Ok(()), |data| sent.push(data))?;
        }
        // Checked after the body, so that the guest sees the refusal and not a failed write.
        if !self.is_granted {
            let reason = "outgoing requests need the grant `http`".to_owned();
            return Err(Failure { code: Error::HttpRequestDenied, reason });
        }
        // The node frames the request itself.
        for name in [header::HOST, header::CONTENT_LENGTH, header::TE, header::TRAILER] {
            head.headers.remove(name);
        }
        let headers = head.headers.iter().map(|(name, value)| {
            (name.to_string(), String::from_utf8_lossy(value.as_bytes()).into_owned())
        });
        let (method, url, headers) = (head.method.to_string(), url(&head.uri), headers.collect());
        let _permit = self.in_flight.acquire().await;
        sent.reserve(EGRESS_BYTES_MAX)?;
        let request = EgressRequest { method, url, headers, body: sent.take(), timeout_ms };
        let answer = self.env.send_http(request).await?;
        drop(sent);
        let mut received = self.buffers.create(EGRESS_BYTES_MAX);
        received.push(&answer.body)?;
        let mut response = Response::builder().status(answer.status);
        for (name, value) in answer.headers {
            response = response.header(name, value);
        }
        let body = Full::new(Bytes::from_owner(received)).map_err(Error::from).boxed_unsync();
        response.body(body).map_err(|error| Failure::other(error.to_string()))
    }
}

/// Some libraries spell out the scheme's default port, which allowlist entries leave out.
fn url(uri: &http::Uri) -> String {
    let scheme = uri.scheme_str().unwrap_or_default();
    let authority = uri.authority().map_or("", http::uri::Authority::as_str);
    let host = authority.strip_suffix(if scheme == "https" { ":443" } else { ":80" });
    let path = uri.path_and_query().map_or("/", http::uri::PathAndQuery::as_str);
    format!("{scheme}://{}{path}", host.unwrap_or(authority))
}

impl WasiHttpHooks for Outgoing {
    fn send_request(
        &mut self,
        request: Request<WasiBody>,
        options: Option<RequestOptions>,
        _consumed: Completion,
    ) -> Box<dyn Future<Output = Result<(Response<WasiBody>, Completion), Error>> + Send> {
        let timeout = options.and_then(|options| options.first_byte_timeout);
        let timeout_ms = timeout.and_then(|timeout| u32::try_from(timeout.as_millis()).ok());
        let timeout_ms = timeout_ms.unwrap_or(u32::MAX).clamp(1, EGRESS_MS_MAX);
        let outgoing = self.clone();
        Box::new(async move {
            match outgoing.send(request, timeout_ms.into()).await {
                Ok(response) => Ok((response, Box::new(async { Ok(()) }) as Completion)),
                Err(Failure { code, reason }) => {
                    let line = format!("HTTP request failed: {reason}");
                    let mut console = outgoing.console.lock();
                    console.log(Level::Warn, &line);
                    console.remember(&line);
                    Err(code)
                }
            }
        })
    }

    fn p2_outgoing_body_chunk_size(&mut self) -> usize {
        CHUNK_BYTES
    }
}
