//! The accept loop: connection budget, TLS, timeouts and graceful shutdown.

mod reset;
mod send_timeout;
mod startup;
mod tls;

use std::convert::Infallible;
use std::io;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use axum::body::Body;
use axum::http::header::{CONNECTION, HeaderValue};
use axum::response::Response;
use futures::{FutureExt as _, TryFutureExt as _};
use hyper::body::{Body as _, Incoming};
use hyper::server::conn::http1;
use hyper::service::{Service as _, service_fn};
use hyper::{Request, Version};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use quorate_types::NodeService;
use quorate_types::service::{NodePhase, ReplyFuture};
use tokio::io::AsyncWriteExt as _;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;

use self::reset::ResetOnCut;
use self::send_timeout::SendTimeout;
use self::startup::Routes;
pub use self::startup::Startup;
pub use self::tls::{Tls, TlsError};
use crate::server::connection::{ConnectionBudget, Slot, over_budget};
use crate::server::id_generator::IdGenerator;
use crate::server::options::ApiOptions;
use crate::server::response_budget::ResponseBudget;
use crate::server::state::{Api, Closing};

/// Time to receive request headers, counted from when the connection became idle. Closes both slow
/// senders and unused connections. Clients should use a shorter idle timeout.
const HEADER_TIMEOUT: Duration = Duration::from_secs(30);

/// Maximum size of request headers. Ours carry a token, a key and a trace id.
const HEADER_BYTES_MAX: usize = 64 << 10;

/// Time that requests in flight get to finish at shutdown, once the node has drained.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Time that idle connections of a stopping node stay open. A client that uses its connection learns
/// from a response that it ends, and does not lose a request that crosses the close.
const IDLE_GRACE: Duration = Duration::from_millis(250);

/// The connections that are still accepted at shutdown, as closing the listener would reset them.
const BACKLOG_MAX: usize = 128;
const BACKLOG_WAIT: Duration = Duration::from_millis(1);

/// Backoff after `accept` fails for lack of descriptors or memory, which only others can free.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// Time that a surplus connection may last.
const SURPLUS_TIMEOUT: Duration = Duration::from_secs(5);

/// The same while other clients wait, so that silent connections cannot hold up a health check.
const SURPLUS_TIMEOUT_CROWDED: Duration = Duration::from_millis(100);

/// Minimum time between two warnings about the connection limit.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// A failure to start the server.
#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    /// The operating system supplied no random bytes.
    #[error("cannot get random bytes for trace ids and nonces: {0}")]
    Entropy(getrandom::Error),
}

/// Serves `/v1` on `listener` until `shutdown` resolves. Then stops accepting, ends streams, gives
/// requests in flight the time of the node's drain and 5 s to finish, and returns.
///
/// The future is boxed, so that the calling crate does not compile every route again.
pub fn serve(
    listener: TcpListener,
    node: Arc<dyn NodeService>,
    options: ApiOptions,
    shutdown: ReplyFuture<()>,
) -> ReplyFuture<Result<(), ServeError>> {
    let startup =
        Startup { node: Box::pin(std::future::ready(node)), waiting_for: Box::new(String::new) };
    serve_starting(listener, startup, options, shutdown)
}

/// Like [`serve`], for a node that is still starting. Health checks are answered at once.
pub fn serve_starting(
    listener: TcpListener,
    startup: Startup,
    options: ApiOptions,
    shutdown: ReplyFuture<()>,
) -> ReplyFuture<Result<(), ServeError>> {
    Box::pin(accept_loop(listener, startup, options, shutdown))
}

async fn accept_loop(
    listener: TcpListener,
    Startup { node, waiting_for }: Startup,
    options: ApiOptions,
    mut shutdown: ReplyFuture<()>,
) -> Result<(), ServeError> {
    let ids = IdGenerator::new().map_err(ServeError::Entropy)?;
    let (close, closing) = watch::channel(false);
    let responses = ResponseBudget::new(&options);
    let budget = ConnectionBudget::new(&options, Arc::clone(&responses));
    let limit = options.connections_max;
    let routes = Arc::new(Routes::new(waiting_for, ids.trace()));
    let shared_options = Arc::new(options.clone());
    let connect = |slot| Connection {
        routes: Arc::clone(&routes),
        options: Arc::clone(&shared_options),
        slot,
    };
    let for_api = closing.clone();
    let drained = options.drained();
    // Until `close`, any connection can bring its first request to `/v1/http`.
    let takes_requests = options.passthrough_connections.subscribe();
    let mut opened: Option<Arc<Api>> = None;
    let mut started = node.map(|node| Api::new(node, options, ids, responses, for_api)).fuse();
    let mut connections = JoinSet::new();
    let mut warned: Option<Instant> = None;
    loop {
        let accepted = tokio::select! {
            biased;
            () = &mut shutdown => break,
            api = &mut started => {
                routes.open(Arc::clone(opened.insert(Arc::new(api))));
                continue;
            }
            accepted = accept(&listener, &budget) => accepted,
        };
        while connections.try_join_next().is_some() {}
        let (stream, slot) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(%error, "cannot accept a connection");
                tokio::time::sleep(ACCEPT_BACKOFF).await;
                continue;
            }
        };
        let connection = connect(slot);
        if !connection.slot.is_surplus() {
            connections.spawn(connection.serve(stream, Closing::new(closing.clone())));
            continue;
        }
        if warned.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) {
            tracing::warn!(limit, "API connection limit reached; new clients get 503");
            warned = Some(Instant::now());
        }
        connections.spawn(connection.serve_surplus(stream, budget.crowded()));
    }

    for _waiting in 0..BACKLOG_MAX {
        let accepted = tokio::time::timeout(BACKLOG_WAIT, accept(&listener, &budget)).await;
        let Ok(Ok((stream, slot))) = accepted else { break };
        connections.spawn(connect(slot).serve(stream, Closing::new(closing.clone())));
    }
    // Surplus connections end with the budget.
    drop((listener, budget));

    if opened.as_ref().is_some_and(|api| api.node.phase() == NodePhase::Stopping) {
        tokio::time::timeout(IDLE_GRACE, all_closed(&mut connections)).await.ok();
    }
    close.send_replace(true);
    drop(takes_requests);

    let finished = async {
        all_closed(&mut connections).await;
        if let Some(api) = &opened {
            api.native_streams_closed().await;
        }
    };
    tokio::select! {
        () = finished => {}
        () = drained.then(|()| tokio::time::sleep(CLOSE_TIMEOUT)) => {
            tracing::warn!("shutdown timed out; aborting requests in flight");
        }
    }
    connections.shutdown().await;
    Ok(())
}

async fn all_closed(connections: &mut JoinSet<()>) {
    while connections.join_next().await.is_some() {}
}

async fn accept(
    listener: &TcpListener,
    budget: &ConnectionBudget,
) -> io::Result<(TcpStream, Arc<Slot>)> {
    let (stream, client) = listener.accept().await?;
    // This fails only if the client has left, which the first read reports too.
    stream.set_nodelay(true).ok();
    Ok((stream, budget.slot(client).await))
}

fn http() -> http1::Builder {
    let mut builder = http1::Builder::new();
    builder.timer(TokioTimer::new()).header_read_timeout(HEADER_TIMEOUT);
    builder.max_buf_size(HEADER_BYTES_MAX);
    builder
}

fn is_passthrough(request: &Request<Incoming>) -> bool {
    request.uri().path().starts_with("/v1/http/")
}

async fn respond(
    routes: Arc<Routes>,
    slot: Arc<Slot>,
    request: Request<Incoming>,
) -> Result<Response, Infallible> {
    if is_passthrough(&request) {
        routes.hold_passthrough().await;
    }

    let found = routes.direct().and_then(|all| all.find(request.method(), request.uri().path()));
    let mut response = match found {
        Some(found) => found.answer(&slot, request.map(Body::new)).await,
        None => through_router(&routes, Arc::clone(&slot), request).await?,
    };
    if slot.is_surplus() {
        response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    }
    Ok(response)
}

async fn through_router(
    routes: &Routes,
    slot: Arc<Slot>,
    mut request: Request<Incoming>,
) -> Result<Response, Infallible> {
    request.extensions_mut().insert(slot);
    let router = match routes.router() {
        Some(router) => Ok(router),
        None => {
            let path = request.uri().path().to_owned();
            routes.wait(&path).await
        }
    };
    match router {
        Ok(router) => TowerToHyperService::new(router).call(request).await,
        Err(response) => Ok(*response),
    }
}

struct Connection {
    routes: Arc<Routes>,
    options: Arc<ApiOptions>,
    slot: Arc<Slot>,
}

impl Connection {
    async fn serve(self, stream: TcpStream, mut closing: Closing) {
        let Self { routes, options, slot } = self;
        if let Err(error) = send_timeout::configure(&stream, options.send_timeout) {
            tracing::debug!(%error, "cannot set the socket's options");
        }

        let socket = tokio::select! {
            biased;
            socket = tls::establish(options.tls.as_ref(), stream) => socket,
            () = closing.wait() => None,
        };
        let Some(socket) = socket else { return };

        let socket = Box::new(SendTimeout::new(socket, slot.account.clone()));
        let is_close_delimited = Arc::new(AtomicBool::new(false));
        let socket = ResetOnCut::new(socket, Arc::clone(&is_close_delimited));
        let passthrough = OnceLock::new();
        let service = service_fn(|request: Request<Incoming>| {
            if is_passthrough(&request) {
                passthrough.get_or_init(|| options.passthrough_connections.subscribe());
            }
            let lacks_chunks = request.version() == Version::HTTP_10;
            let flag = lacks_chunks.then(|| Arc::clone(&is_close_delimited));
            respond(Arc::clone(&routes), Arc::clone(&slot), request).inspect_ok(move |response| {
                if let Some(flag) = flag {
                    flag.store(response.size_hint().exact().is_none(), Ordering::Relaxed);
                }
            })
        });

        let mut connection =
            pin!(http().serve_connection(TokioIo::new(socket), service).with_upgrades());
        let must_close = async {
            closing.wait().await;
            if passthrough.get().is_some() {
                options.drained().await;
            }
        };
        let ended = tokio::select! {
            ended = connection.as_mut() => ended,
            () = must_close => {
                connection.as_mut().graceful_shutdown();
                connection.await
            }
        };
        if let Err(error) = ended {
            tracing::debug!(%error, "connection failed");
        }
    }

    /// Answers one request on a connection beyond the budget. A silent client gets 503 unasked.
    async fn serve_surplus(self, stream: TcpStream, mut crowded: watch::Receiver<bool>) {
        let Self { routes, options, slot } = self;
        let mut evicted = pin!(async {
            tokio::time::sleep(SURPLUS_TIMEOUT_CROWDED).await;
            let waiting = async { crowded.wait_for(|crowded| *crowded).await.is_ok() };
            tokio::time::timeout(SURPLUS_TIMEOUT, waiting).await.ok();
        });
        let socket = tokio::select! {
            biased;
            socket = tls::establish(options.tls.as_ref(), stream) => socket,
            () = &mut evicted => None,
        };
        let Some(mut socket) = socket else { return };
        let has_request = Arc::new(AtomicBool::new(false));
        let (seen, own_slot) = (Arc::clone(&has_request), Arc::clone(&slot));
        let service = service_fn(move |request| {
            seen.store(true, Ordering::Relaxed);
            respond(Arc::clone(&routes), Arc::clone(&own_slot), request)
        });
        let served = async {
            http().serve_connection(TokioIo::new(&mut socket), service).await.ok();
            // Closing with an unread body would reset the connection and discard the response.
            socket.shutdown().await.ok();
            tokio::io::copy(&mut socket, &mut tokio::io::sink()).await.ok();
        };
        tokio::select! {
            biased;
            () = served => {}
            () = evicted => {}
        }
        if !has_request.load(Ordering::Relaxed) {
            let body = serde_json::to_string(over_budget().problem()).unwrap_or_default();
            let response = format!(
                "HTTP/1.1 503 Service Unavailable\r\ncontent-type: application/problem+json\r\n\
                 retry-after: 1\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}",
                body.len()
            );
            // The send buffer is empty, so one attempt is enough.
            socket.write_all(response.as_bytes()).now_or_never();
        }
    }
}
