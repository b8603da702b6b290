//! The accept loop: connection budget, header timeout and graceful shutdown.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use axum::Router;
use axum::http::header::{CONNECTION, HeaderValue};
use axum::response::Response;
use hyper::Request;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service as _, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use quorate_types::NodeService;
use quorate_types::service::ReplyFuture;
use tokio::io::AsyncWriteExt as _;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::routes::router;
use crate::server::connection::{ConnectionBudget, Slot, over_budget};
use crate::server::id_generator::IdGenerator;
use crate::server::options::ApiOptions;
use crate::server::state::{Api, Closing};

/// Time to receive request headers, counted from when the connection became idle. Closes both slow
/// senders and unused connections. Clients should use a shorter idle timeout.
const HEADER_TIMEOUT: Duration = Duration::from_secs(30);

/// Maximum size of request headers. Ours carry a token, a key and a trace id.
const HEADER_BYTES_MAX: usize = 64 << 10;

/// Time that requests in flight get to finish at shutdown.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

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
/// requests in flight up to 5 s to finish, and returns.
///
/// The future is boxed, so that the calling crate does not compile every route again.
pub fn serve(
    listener: TcpListener,
    node: Arc<dyn NodeService>,
    options: ApiOptions,
    shutdown: ReplyFuture<()>,
) -> ReplyFuture<Result<(), ServeError>> {
    Box::pin(accept_loop(listener, node, options, shutdown))
}

async fn accept_loop(
    listener: TcpListener,
    node: Arc<dyn NodeService>,
    options: ApiOptions,
    mut shutdown: ReplyFuture<()>,
) -> Result<(), ServeError> {
    let ids = IdGenerator::new().map_err(ServeError::Entropy)?;
    let (close, closing) = watch::channel(false);
    let (budget, limit) = (ConnectionBudget::new(&options), options.connections_max);
    let router = router(Arc::new(Api::new(node, options, ids, closing.clone())));
    let mut connections = JoinSet::new();
    let mut warned: Option<Instant> = None;
    loop {
        let accepted = tokio::select! {
            () = &mut shutdown => break,
            accepted = accept(&listener, &budget) => accepted,
        };
        while connections.try_join_next().is_some() {}
        match accepted {
            Ok((stream, slot)) if slot.is_surplus() => {
                if warned.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) {
                    tracing::warn!(limit, "API connection limit reached; new clients get 503");
                    warned = Some(Instant::now());
                }
                connections.spawn(serve_surplus(stream, router.clone(), slot, budget.crowded()));
            }
            Ok((stream, slot)) => {
                let closing = Closing::new(closing.clone());
                connections.spawn(serve_connection(stream, router.clone(), slot, closing));
            }
            Err(error) => {
                tracing::warn!(%error, "cannot accept a connection");
                tokio::time::sleep(ACCEPT_BACKOFF).await;
            }
        }
    }
    // Surplus connections end with the budget.
    drop((listener, budget));
    close.send_replace(true);
    let finished = async { while connections.join_next().await.is_some() {} };
    if tokio::time::timeout(DRAIN_TIMEOUT, finished).await.is_err() {
        tracing::warn!("shutdown timed out; aborting requests in flight");
        connections.shutdown().await;
    }
    Ok(())
}

async fn accept(
    listener: &TcpListener,
    budget: &ConnectionBudget,
) -> io::Result<(TcpStream, Arc<Slot>)> {
    let (stream, _peer) = listener.accept().await?;
    // This fails only if the client has left, which the first read reports too.
    stream.set_nodelay(true).ok();
    Ok((stream, budget.slot().await))
}

fn http() -> http1::Builder {
    let mut builder = http1::Builder::new();
    builder.timer(TokioTimer::new()).header_read_timeout(HEADER_TIMEOUT);
    builder.max_buf_size(HEADER_BYTES_MAX);
    builder
}

fn respond(
    router: &TowerToHyperService<Router>,
    slot: &Arc<Slot>,
    mut request: Request<Incoming>,
) -> impl Future<Output = Result<Response, std::convert::Infallible>> + use<> {
    let slot = Arc::clone(slot);
    request.extensions_mut().insert(Arc::clone(&slot));
    let response = router.call(request);
    async move {
        let mut response = response.await?;
        if slot.is_surplus() {
            response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        }
        Ok(response)
    }
}

async fn serve_connection(
    stream: TcpStream,
    router: Router,
    slot: Arc<Slot>,
    mut closing: Closing,
) {
    let router = TowerToHyperService::new(router);
    let service = service_fn(move |request| respond(&router, &slot, request));
    let mut connection =
        pin!(http().serve_connection(TokioIo::new(stream), service).with_upgrades());
    let ended = tokio::select! {
        ended = connection.as_mut() => ended,
        () = closing.wait() => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };
    if let Err(error) = ended {
        tracing::debug!(%error, "connection failed");
    }
}

/// Answers one request on a connection beyond the budget. A silent client gets 503 unasked.
async fn serve_surplus(
    mut stream: TcpStream,
    router: Router,
    slot: Arc<Slot>,
    mut crowded: watch::Receiver<bool>,
) {
    let (router, has_request) = (TowerToHyperService::new(router), AtomicBool::new(false));
    let served = async {
        let service = service_fn(|request| {
            has_request.store(true, Ordering::Relaxed);
            respond(&router, &slot, request)
        });
        http().serve_connection(TokioIo::new(&mut stream), service).await.ok();
        // Closing with an unread body would reset the connection and discard the response.
        stream.shutdown().await.ok();
        tokio::io::copy(&mut stream, &mut tokio::io::sink()).await.ok();
    };
    let evicted = async {
        tokio::time::sleep(SURPLUS_TIMEOUT_CROWDED).await;
        let waiting = async { crowded.wait_for(|crowded| *crowded).await.is_ok() };
        tokio::time::timeout(SURPLUS_TIMEOUT, waiting).await.ok();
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
        stream.try_write(response.as_bytes()).ok();
    }
}
