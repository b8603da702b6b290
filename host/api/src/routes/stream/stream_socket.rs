//! The socket of a native stream: reads its frames, writes the replies, and closes it.
//!
//! A call is handed to a worker only once. So a stream whose token ends is not closed at once: its
//! polls first return their calls, or deliver those that they took while the token was valid.

use std::convert::Infallible;
use std::future::pending;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::BytesMut;
use quorate_types::stream_protocol::{FrameError, HEARTBEAT, HEARTBEAT_INTERVAL};
use quorate_types::{RequestError, TraceId};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::time::timeout;

use super::Running;
use crate::server::access::Access;
use crate::server::audit::{Origin, Transport};
use crate::server::outbox::{Outbox, recycle};
use crate::server::{Input, Shared};

const READ_BYTES: usize = 256 << 10;
/// Longer than a poll needs to notice that its token has ended, and to get the node's answer.
const LAST_POLLS_TIMEOUT: Duration = Duration::from_secs(3);
/// The time in which a client must read its last replies, and close its end.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);
/// The interval at which a stream is checked for requests while it ends.
const SHUTDOWN_INTERVAL: Duration = Duration::from_millis(10);
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug, thiserror::Error)]
pub(super) enum StreamError {
    #[error("connection failed: {0}")]
    Io(#[from] io::Error),
    #[error(transparent)]
    Frame(#[from] FrameError),
    #[error(transparent)]
    Denied(#[from] RequestError),
    #[error("the token was revoked or has expired")]
    TokenEnded,
}

/// The client of a stream, and the replies on their way to it.
pub(super) struct Peer {
    pub(super) api: Shared,
    pub(super) access: Access,
    pub(super) outbox: Outbox,
    pub(super) origin: Origin,
    pub(super) trace: TraceId,
    /// A withheld reply leaves a gap, so a token that becomes valid again must not revive the stream.
    has_token_ended: AtomicBool,
}

impl Peer {
    pub(super) fn of(input: &Input) -> Arc<Self> {
        Arc::new(Self {
            api: Arc::clone(&input.api),
            access: input.access.clone(),
            outbox: Outbox::new(input.account.clone()),
            origin: Origin::new(Transport::Stream, &input.parts.extensions),
            trace: input.trace,
            has_token_ended: AtomicBool::new(false),
        })
    }

    pub(super) fn has_valid_token(&self) -> bool {
        if self.access.check_valid(&self.api).is_err() {
            self.has_token_ended.store(true, Ordering::Relaxed);
        }
        !self.has_token_ended.load(Ordering::Relaxed)
    }
}

/// The frames that a stream carries: a client's, or a worker's.
pub(super) trait Protocol: Send + Sync {
    fn peer(&self) -> &Peer;

    /// Starts the requests in the buffer's complete frames.
    fn handle_frames(
        self: &Arc<Self>,
        buffer: &mut BytesMut,
        running: &mut Running,
    ) -> impl Future<Output = Result<(), StreamError>> + Send;

    /// Whether requests are in flight that a stopping node has to answer.
    fn has_requests(&self) -> bool;

    /// The last frame of a stream that this node ends, if the protocol has one.
    fn farewell(&self, error: &StreamError) -> Option<BytesMut>;

    fn on_closed(&self) -> impl Future<Output = ()> + Send;
}

pub(super) async fn run<P: Protocol>(connection: Arc<P>, socket: impl AsyncRead + AsyncWrite) {
    let peer = connection.peer();
    let (mut reader, mut writer) = tokio::io::split(socket);
    let mut running = Running::default();

    let has_last_words = {
        let mut writing = pin!(write_replies(&*connection, &mut writer));
        let result = tokio::select! {
            result = read_requests(&connection, &mut reader, &mut running) => result,
            Err(error) = &mut writing => Err(error.into()),
            _ended = peer.access.while_valid(&peer.api, pending::<()>()) => Err(StreamError::TokenEnded),
            () = shut_down(&*connection) => Ok(()),
        };
        running.requests.abort_all();

        let error = result.err().inspect(|error| tracing::debug!(%error, "stream ended"));
        let farewell = error.as_ref().and_then(|error| connection.farewell(error));
        let has_token_ended = matches!(error, Some(StreamError::TokenEnded));
        if !has_token_ended {
            running.polls.abort_all();
        }

        let has_last_words = has_token_ended || farewell.is_some();
        if has_last_words {
            tokio::select! {
                _written = timeout(LAST_POLLS_TIMEOUT, finish(&*connection, farewell)) => {}
                _failed = writing => {}
            }
        }
        has_last_words
    };

    running.polls.abort_all();
    let closing = async {
        if has_last_words {
            timeout(CLOSE_TIMEOUT, close(reader, writer)).await.ok();
        }
    };
    tokio::join!(connection.on_closed(), closing);
}

/// Writes the answers of the last polls, and then the reason for the end.
async fn finish(connection: &impl Protocol, farewell: Option<BytesMut>) {
    answered(connection).await;
    if let Some(frame) = farewell {
        connection.peer().outbox.put(|out| out.extend_from_slice(&frame)).await;
        answered(connection).await;
    }
}

/// Completes when no request is in flight, and all replies are written.
async fn answered(connection: &impl Protocol) {
    while connection.has_requests() || !connection.peer().outbox.is_flushed() {
        tokio::time::sleep(SHUTDOWN_INTERVAL).await;
    }
}

/// Completes when the server shuts down, once the requests in flight have been answered.
async fn shut_down(connection: &impl Protocol) {
    let api = &connection.peer().api;
    api.closing().wait().await;

    let cut = async {
        api.options.drained().await;
        // The drain ends with the last call, whose answer has yet to be written.
        tokio::time::sleep(FLUSH_TIMEOUT).await;
    };
    tokio::select! {
        () = answered(connection) => {}
        () = cut => {}
    }
}

async fn read_requests(
    connection: &Arc<impl Protocol>,
    reader: &mut (impl AsyncRead + Unpin),
    running: &mut Running,
) -> Result<(), StreamError> {
    let mut buffer = BytesMut::new();

    while connection.peer().has_valid_token() {
        connection.handle_frames(&mut buffer, running).await?;
        buffer.reserve(READ_BYTES);
        if reader.read_buf(&mut buffer).await? == 0 {
            return Ok(());
        }
        while running.requests.try_join_next().is_some() {}
        while running.polls.try_join_next().is_some() {}
    }
    Err(StreamError::TokenEnded)
}

async fn write_replies(
    connection: &impl Protocol,
    writer: &mut (impl AsyncWrite + Unpin),
) -> io::Result<Infallible> {
    let outbox = &connection.peer().outbox;
    let mut out = BytesMut::new();

    loop {
        // The writer sends heartbeats unprompted, because a full stream is not being read.
        if !outbox.take(&mut out, HEARTBEAT_INTERVAL).await {
            out.extend_from_slice(HEARTBEAT);
        } else if connection.has_requests() {
            outbox.gather(&mut out).await;
        }
        writer.write_all(&out).await?;
        writer.flush().await?;
        recycle(&mut out);
    }
}

/// Waits for the client to close too. Closing a socket that has unread bytes resets the connection,
/// and the client would then miss its last replies.
async fn close(
    mut reader: impl AsyncRead + Unpin,
    mut writer: impl AsyncWrite + Unpin,
) -> io::Result<()> {
    writer.shutdown().await?;
    tokio::io::copy(&mut reader, &mut tokio::io::sink()).await?;
    Ok(())
}
