//! The accept loop: connection limit, header timeout and graceful shutdown.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use quorate_types::NodeService;
use quorate_types::service::ReplyFuture;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;

use crate::routes::router;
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
    let permits = Arc::new(Semaphore::new(options.connections_max));
    let router = router(Arc::new(Api::new(node, options, ids, closing.clone())));
    let mut connections = JoinSet::new();
    loop {
        let accepted = tokio::select! {
            () = &mut shutdown => break,
            accepted = accept(&listener, &permits) => accepted,
            Some(_ended) = connections.join_next() => continue,
        };
        match accepted {
            Ok((stream, permit)) => {
                let (router, closing) = (router.clone(), Closing::new(closing.clone()));
                connections.spawn(async move {
                    serve_connection(stream, router, closing).await;
                    drop(permit);
                });
            }
            Err(error) => {
                tracing::warn!(%error, "cannot accept a connection");
                tokio::time::sleep(ACCEPT_BACKOFF).await;
            }
        }
    }
    drop(listener);
    close.send_replace(true);
    let finished = async { while connections.join_next().await.is_some() {} };
    if tokio::time::timeout(DRAIN_TIMEOUT, finished).await.is_err() {
        tracing::warn!("shutdown timed out; aborting requests in flight");
        connections.shutdown().await;
    }
    Ok(())
}

type Accepted = io::Result<(TcpStream, tokio::sync::OwnedSemaphorePermit)>;

async fn accept(listener: &TcpListener, permits: &Arc<Semaphore>) -> Accepted {
    let permit = match Arc::clone(permits).try_acquire_owned() {
        Ok(permit) => permit,
        Err(_full) => {
            tracing::warn!("API connection limit reached; new connections wait");
            Arc::clone(permits).acquire_owned().await.map_err(io::Error::other)?
        }
    };
    let (stream, _peer) = listener.accept().await?;
    stream.set_nodelay(true)?;
    Ok((stream, permit))
}

async fn serve_connection(stream: TcpStream, router: Router, mut closing: Closing) {
    let service = TowerToHyperService::new(router);
    let mut connection = pin!(
        hyper::server::conn::http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(HEADER_TIMEOUT)
            .max_buf_size(HEADER_BYTES_MAX)
            .serve_connection(TokioIo::new(stream), service)
            .with_upgrades()
    );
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
