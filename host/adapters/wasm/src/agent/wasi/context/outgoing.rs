//! `wasi:http/outgoing-handler`, on the same client and allowlist as `quorate:host/http`.
//!
//! Both bodies stream, and a side that does not read slows the other. An exchange has no time limit
//! of its own while its work runs.
//!
//! Many servers refuse or misread a chunked body, and a request cannot be repeated once a server
//! may have acted on it. So a request is held back until its body is complete, unless the body is
//! too large, the guest asks to stream, or holding it would be a deadlock.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::{TryStreamExt as _, stream};
use http::{Request, Response, header};
use http_body::Frame;
use http_body_util::{BodyExt as _, Limited, StreamBody};
use quorate_types::http_egress::{
    Chunks, EGRESS_BYTES_MAX, EgressError, EgressErrorKind as Kind, EgressRequest, EgressResponse,
};
use quorate_types::service::{BorrowedFuture, Source};
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::task::unconstrained;
use tokio::time::{sleep, timeout};
use wasmtime_wasi_http::{Error, RequestOptions, WasiBody, WasiHttpHooks};

use super::deadlock::{DeadlockDetector, GuestWaits};
use crate::agent::node::env::AgentEnv;
use crate::agent::node::grants::{Grant, Grants};
use crate::agent::source_worker::gateway::{CurrentWork, Gateway};
use crate::agent::telemetry::console::SharedConsole;
use crate::agent::telemetry::traces::{self, HEADER_ORIGIN, Parent, Traces};
use crate::memory::buffer::{Buffer, BufferError, Buffers};

/// Requests of one attempt that await the heads of their responses; further ones wait.
const REQUESTS_MAX: usize = 32;

/// A body that nobody reads holds two chunks, which no budget counts.
const CHUNK_BYTES: usize = 64 << 10;

/// The memory that is reserved for an open connection: the client's read buffer at its largest.
const CONNECTION_BYTES: usize = 512 << 10;

/// With the value `stream`, sends a request before its body is complete. No server sees it.
const HEADER_UPLOAD: &str = "quorate-upload";

/// The part of a failed request's body that is discarded. Writes then fail, to stop an endless one.
const DISCARDED_BYTES_MAX: usize = 256 << 20;

/// The time for which an exchange may outlast the work that started it.
const ORPHAN_TIME: Duration = Duration::from_secs(60);

type Completion = Box<dyn Future<Output = Result<(), Error>> + Send>;
type Answer = Result<(Response<WasiBody>, Completion), Error>;

pub(in crate::agent) struct Outgoing {
    client: Arc<Client>,
    traces: Arc<Traces>,
    /// Changes at the end of each work item, and closes with the instance.
    work: watch::Sender<()>,
    pub(super) deadlocks: DeadlockDetector,
    /// The attempts for which the client has permits.
    scale: usize,
}

struct Client {
    env: Arc<dyn AgentEnv>,
    is_granted: bool,
    gateway: Option<Arc<Gateway>>,
    console: SharedConsole,
    buffers: Buffers,
    in_flight: Semaphore,
}

/// The work on whose behalf a request has begun.
struct Origin {
    work: Option<CurrentWork>,
    parent: Option<Parent>,
}

impl Outgoing {
    pub(in crate::agent) fn new(
        env: &Arc<dyn AgentEnv>,
        grants: Grants,
        console: &SharedConsole,
        buffers: &Buffers,
        gateway: Option<Arc<Gateway>>,
        traces: &Arc<Traces>,
    ) -> Self {
        let client = Client {
            env: Arc::clone(env),
            is_granted: grants.has(Grant::Http),
            gateway,
            console: Arc::clone(console),
            buffers: buffers.clone(),
            in_flight: Semaphore::new(REQUESTS_MAX),
        };
        Self {
            client: Arc::new(client),
            traces: Arc::clone(traces),
            work: watch::Sender::new(()),
            deadlocks: DeadlockDetector::default(),
            scale: 1,
        }
    }

    /// Admits the requests of this many attempts from now on.
    pub(super) fn scale_to(&mut self, attempts: usize) {
        self.client.in_flight.add_permits(attempts.saturating_sub(self.scale) * REQUESTS_MAX);
        self.scale = self.scale.max(attempts);
    }

    pub(super) fn end_work(&self) {
        self.work.send(()).ok();
    }
}

impl WasiHttpHooks for Outgoing {
    fn send_request(
        &mut self,
        request: Request<WasiBody>,
        options: Option<RequestOptions>,
        _consumed: Completion,
    ) -> Box<dyn Future<Output = Answer> + Send> {
        let mut request = request.map(|body| RequestBody {
            body,
            has_ended: false,
            instance: self.work.subscribe(),
            waits: self.deadlocks.add_request(),
        });

        // The interpreter's value follows any that a program has passed on from its own caller.
        let origin = request.headers().get_all(HEADER_ORIGIN).iter().next_back();
        let parent = self.traces.parent_of(origin.and_then(|origin| origin.to_str().ok()));
        request.headers_mut().remove(HEADER_ORIGIN);

        let client = Arc::clone(&self.client);
        let work = client.gateway.as_ref().and_then(|gateway| gateway.current_work());
        let options = options.unwrap_or_default();
        Box::new(client.exchange(request, options, self.work.subscribe(), Origin { work, parent }))
    }

    fn p2_outgoing_body_chunk_size(&mut self) -> usize {
        CHUNK_BYTES
    }
}

impl Client {
    async fn exchange(
        self: Arc<Self>,
        request: Request<RequestBody>,
        options: RequestOptions,
        work: watch::Receiver<()>,
        origin: Origin,
    ) -> Answer {
        let mut connection = self.buffers.create(0);
        let sent = self.send(request, &options, &mut connection, origin);
        let sent = unless_orphaned(work.clone(), sent);
        let EgressResponse { status, headers, body } = sent.await.map_err(|it| self.report(it))?;

        let (sender, mut receiver) = mpsc::channel(1);
        let chunks = stream::poll_fn(move |cx| receiver.poll_recv(cx));
        let mut response = Response::builder().status(status);
        for (name, value) in headers {
            response = response.header(name, value);
        }
        let response = response.body(StreamBody::new(chunks.map_ok(Frame::data)).boxed_unsync());
        let response = response.map_err(|it| self.report(Kind::Cut.because(it.to_string())))?;

        // The task ends when the guest drops the body. A short one frees its connection unread.
        drop(tokio::spawn(async move {
            let download = download(body, &sender, options.between_bytes_timeout);
            let ended = tokio::select! {
                ended = unless_orphaned(work, download) => ended,
                () = sender.closed() => Ok(()),
            };
            drop(connection);
            if let Err(error) = ended {
                sender.send(Err(self.report(error))).await.ok();
            }
        }));
        Ok((response, Box::new(async { Ok(()) })))
    }

    async fn send(
        &self,
        request: Request<RequestBody>,
        options: &RequestOptions,
        connection: &mut Buffer,
        origin: Origin,
    ) -> Result<EgressResponse, EgressError> {
        let (mut head, mut body) = request.into_parts();
        let mut start = self.buffers.create(EGRESS_BYTES_MAX + CHUNK_BYTES);
        let is_whole = match head.headers.remove(HEADER_UPLOAD) {
            None => body.gather(&mut start).await?,
            Some(mode) if mode == "stream" => false,
            Some(_) => return Err(Kind::Invalid.because("`quorate-upload` can only be `stream`")),
        };
        // Checked after the body, so that the guest sees the refusal and not a failed write.
        let url = url(&head.uri);
        let gateway = self.gateway.as_ref().filter(|_gateway| Gateway::serves(&url));
        if !self.is_granted && gateway.is_none() {
            return Err(Kind::Denied.because("outgoing requests need the grant `http`"));
        }

        // The node frames the request itself.
        let length = head.headers.remove(header::CONTENT_LENGTH);
        for name in [header::HOST, header::TE, header::TRAILER] {
            head.headers.remove(name);
        }
        let headers = head.headers.iter();
        let request = EgressRequest {
            method: head.method.to_string(),
            url,
            headers: headers.map(|(name, it)| (name.to_string(), it.as_bytes().into())).collect(),
            body: Bytes::from_owner(start),
            rest: (!is_whole).then(|| Box::new(body) as Chunks),
            length: length.and_then(|length| length.to_str().ok()?.parse().ok()),
            connect_timeout: options.connect_timeout,
            response_timeout: options.first_byte_timeout,
        };

        // These use no connection, and a renewal must not queue behind the agent's own requests.
        if let Some(gateway) = gateway {
            return gateway.send(request, origin.work).await;
        }

        // An upload must not wait for others, which may in turn wait for the guest that writes it.
        let _permit = if is_whole { Some(self.in_flight.acquire().await) } else { None };
        connection.reserve(CONNECTION_BYTES).map_err(no_memory)?;
        traces::send_http(&*self.env, origin.parent, request).await
    }

    /// Most of WASI's error codes have no text, so the reason goes to the console.
    fn report(&self, EgressError { kind, reason }: EgressError) -> Error {
        self.console.lock().report(&format!("HTTP request failed: {reason}"));
        match kind {
            Kind::Invalid | Kind::Node => Error::InternalError(Some(reason)),
            Kind::Denied => Error::HttpRequestDenied,
            Kind::Refused => Error::ConnectionRefused,
            Kind::Unreachable => Error::DestinationUnavailable,
            Kind::Certificate => Error::TlsCertificateError,
            Kind::Tls => Error::TlsProtocolError,
            Kind::ConnectTimeout => Error::ConnectionTimeout,
            Kind::ResponseTimeout => Error::HttpResponseTimeout,
            Kind::Cut => Error::ConnectionTerminated,
        }
    }
}

struct RequestBody {
    body: WasiBody,
    has_ended: bool,
    instance: watch::Receiver<()>,
    waits: GuestWaits,
}

impl RequestBody {
    /// Collects the start of the body, and returns whether that is all of it.
    async fn gather(&mut self, start: &mut Buffer) -> Result<bool, EgressError> {
        let mut waits = self.waits.clone();
        while start.as_ref().len() <= EGRESS_BYTES_MAX {
            let chunk = tokio::select! {
                biased;
                // A yield to the scheduler must not look like a body that has nothing to read.
                chunk = unconstrained(self.next()) => chunk,
                is_deadlock = waits.next() => if is_deadlock { break } else { continue },
            };
            let Some(chunk) = chunk else { return Ok(true) };
            start.push(&chunk?).map_err(no_memory)?;
        }
        Ok(false)
    }
}

impl Source<Result<Bytes, EgressError>> for RequestBody {
    fn next(&mut self) -> BorrowedFuture<'_, Option<Result<Bytes, EgressError>>> {
        Box::pin(async {
            let frame = self.body.frame().await;
            self.has_ended = frame.is_none();
            match frame {
                // Any other frame holds the trailers, which end the body.
                Some(Ok(frame)) => frame.into_data().ok().map(Ok),
                // Wasmtime also ends the body of a dropped instance as if it were finished.
                None if self.instance.has_changed().is_ok() => None,
                None | Some(Err(_)) => {
                    Some(Err(Kind::Invalid.because("the agent did not finish the request's body")))
                }
            }
        })
    }
}

/// Discards the rest of a body whose request has ended. The cause is in the response, and some
/// runtimes abort at a failed write.
impl Drop for RequestBody {
    fn drop(&mut self) {
        if self.has_ended {
            return;
        }
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };

        let mut rest = Limited::new(std::mem::take(&mut self.body), DISCARDED_BYTES_MAX);
        drop(runtime.spawn(async move { while let Some(Ok(_discarded)) = rest.frame().await {} }));
    }
}

async fn download(
    mut body: Chunks,
    guest: &mpsc::Sender<Result<Bytes, Error>>,
    silence_max: Option<Duration>,
) -> Result<(), EgressError> {
    let stalled = |_elapsed| Kind::ResponseTimeout.because("the response stalled within its body");
    let silence_max = silence_max.unwrap_or(Duration::MAX);
    while let Some(chunk) = timeout(silence_max, body.next()).await.map_err(stalled)? {
        if guest.send(Ok(chunk?)).await.is_err() {
            break;
        }
    }
    Ok(())
}

/// Ends a step that has long outlasted its work. An idle instance would keep it open for ever.
async fn unless_orphaned<T>(
    mut work: watch::Receiver<()>,
    step: impl Future<Output = Result<T, EgressError>>,
) -> Result<T, EgressError> {
    let orphaned = async {
        work.changed().await.ok();
        sleep(ORPHAN_TIME).await;
    };
    tokio::select! {
        result = step => result,
        () = orphaned => Err(Kind::Cut.because("the request outlasted its call or task by a minute")),
    }
}

fn no_memory(error: BufferError) -> EgressError {
    Kind::Node.because(format!("no memory for the request: {error}"))
}

/// Some libraries spell out the scheme's default port, which allowlist entries leave out.
fn url(uri: &http::Uri) -> String {
    let scheme = uri.scheme_str().unwrap_or_default();
    let authority = uri.authority().map_or("", http::uri::Authority::as_str);
    let host = authority.strip_suffix(if scheme == "https" { ":443" } else { ":80" });
    let path = uri.path_and_query().map_or("/", http::uri::PathAndQuery::as_str);
    format!("{scheme}://{}{path}", host.unwrap_or(authority))
}
