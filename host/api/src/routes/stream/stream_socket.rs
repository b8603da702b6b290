//! The socket of a native stream: reads its frames, writes the replies, and closes it.
//!
//! A call is handed to a worker only once. So a stream whose token ends is not closed at once: its
//! polls first return their calls, or deliver those that they took while the token was valid.

use std::convert::Infallible;
use std::future::pending;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use quorate_types::stream_protocol::{FrameError, HEARTBEAT, HEARTBEAT_INTERVAL};
use quorate_types::{RequestError, TraceId};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::time::timeout;

use super::{Connection, Running};
use crate::server::Shared;
use crate::server::access::Access;
use crate::server::audit::Origin;

const READ_BYTES: usize = 256 << 10;
/// Capacity that the write buffer retains after a burst.
const WRITE_BYTES: usize = 256 << 10;
/// Longer than a poll needs to notice that its token has ended, and to get the node's answer.
const LAST_POLLS_TIMEOUT: Duration = Duration::from_secs(3);
/// The time in which a client must read its last replies, and close its end.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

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

pub(in crate::routes) async fn run(
    api: Shared,
    access: Access,
    origin: Origin,
    trace: TraceId,
    socket: impl AsyncRead + AsyncWrite,
) {
    let connection = Arc::new(Connection::new(api, access, origin, trace));
    let (mut reader, mut writer) = tokio::io::split(socket);
    let mut running = Running::default();

    let has_token_ended = {
        let mut writing = pin!(write_replies(&connection, &mut writer));
        let result = tokio::select! {
            result = read_requests(&connection, &mut reader, &mut running) => result,
            Err(error) = &mut writing => Err(error.into()),
            _ended = connection.access.while_valid(&connection.api, pending::<()>()) => {
                Err(StreamError::TokenEnded)
            }
            () = connection.work.shut_down() => Ok(()),
        };
        if let Err(error) = &result {
            tracing::debug!(%error, "stream ended");
        }
        running.requests.abort_all();

        let has_token_ended = matches!(result, Err(StreamError::TokenEnded));
        if has_token_ended {
            tokio::select! {
                _answered = timeout(LAST_POLLS_TIMEOUT, connection.work.answered()) => {}
                _failed = writing => {}
            }
        }
        has_token_ended
    };
    running.polls.abort_all();

    let closing = async {
        if has_token_ended {
            timeout(CLOSE_TIMEOUT, close(reader, writer)).await.ok();
        }
    };
    tokio::join!(connection.revoke_bound(), closing);
}

async fn read_requests(
    connection: &Arc<Connection>,
    reader: &mut (impl AsyncRead + Unpin),
    running: &mut Running,
) -> Result<(), StreamError> {
    let mut buffer = BytesMut::new();
    while connection.work.has_valid_token() {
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
    connection: &Connection,
    writer: &mut (impl AsyncWrite + Unpin),
) -> io::Result<Infallible> {
    let mut out = BytesMut::new();
    loop {
        // The writer sends heartbeats unprompted, because a full stream is not being read.
        if !connection.outbox.take(&mut out, HEARTBEAT_INTERVAL).await {
            out.extend_from_slice(HEARTBEAT);
        } else if connection.work.has_requests() {
            connection.outbox.gather(&mut out).await;
        }
        writer.write_all(&out).await?;
        writer.flush().await?;

        out.clear();
        if out.capacity() > WRITE_BYTES {
            out = BytesMut::new();
        }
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
