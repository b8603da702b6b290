//! `POST /v1/stream`: the native stream for clients behind a proxy that passes no upgrade on.
//!
//! Each request is a stream of its own that carries one client frame, so a proxy may send each to
//! another node. The response holds heartbeats and then the frame's answer. The response to a watch
//! or a bind lasts until the client closes it, which stops the watch or revokes the lease. An empty
//! body is a probe, and gets one heartbeat. A worker's request carries a batch of its frames instead.

use std::sync::Arc;

use axum::body::Body;
use axum::http::header::CONTENT_TYPE;
use axum::response::IntoResponse as _;
use bytes::{Buf as _, Bytes, BytesMut};
use quorate_types::limits::FRAME_BYTES_MAX;
use quorate_types::stream_protocol::{ClientFrame, HEARTBEAT, read_frame, take_frame};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};

use super::stream_socket::{Peer, run};
use super::{Connection, worker};
use crate::server::answer::raw_answer;
use crate::server::connection::{Slot, over_budget};
use crate::server::operation::OCTET_STREAM;
use crate::server::{ApiError, ApiResult, Input};

/// Bytes between the stream and the response. When they are unread, the stream waits.
const PIPE_BYTES: usize = 64 << 10;

raw_answer! {
    /// The frames that answer one frame.
    Frames, |operation| operation.bytes(200, OCTET_STREAM, "Heartbeats and answers, as CBOR frames.")
}

pub(crate) async fn frame(input: &Input) -> ApiResult<Frames> {
    let respond = |body: Body| Frames(([(CONTENT_TYPE, OCTET_STREAM)], body).into_response());
    let limit = u64::try_from(HEARTBEAT.len() + FRAME_BYTES_MAX).unwrap_or(u64::MAX);
    let request = input.bytes("the frame", limit).await?;
    input.access.check_valid(&input.api)?;

    if worker::is_requested(input)? {
        return Ok(respond(worker::answer_post(Peer::of(input), &request).await?));
    }
    if request.is_empty() {
        return Ok(respond(Body::from(HEARTBEAT)));
    }
    let is_endless = is_endless(&request)?;
    let slot = input.parts.extensions.get::<Arc<Slot>>();
    if is_endless && slot.is_some_and(|slot| !slot.start_stream()) {
        return Err(over_budget());
    }
    let connection = Connection::new(Peer::of(input));
    let permit = input.api.native_stream_permit()?;
    let (mut pipe, connection_end) = tokio::io::duplex(PIPE_BYTES);
    // Spawned, because the stream revokes its lease after the response is dropped.
    tokio::spawn(async move {
        run(connection, connection_end).await;
        drop(permit);
    });
    // If the stream has ended, so does the response, without an answer.
    pipe.write_all(&request).await.ok();
    let frames = futures::stream::try_unfold(Some(pipe), move |pipe| async move {
        let Some(mut pipe) = pipe else { return Ok(None) };
        let Some(frame) = next_frame(&mut pipe).await else { return Ok(None) };
        let has_more = is_endless || frame == HEARTBEAT;
        Ok::<_, std::convert::Infallible>(Some((frame, has_more.then_some(pipe))))
    });
    Ok(respond(Body::from_stream(frames)))
}

/// Whether the frame in `request` lasts until the client disconnects.
fn is_endless(request: &[u8]) -> Result<bool, ApiError> {
    let mut rest = BytesMut::from(request);
    let only = take_frame(&mut rest).ok().flatten().filter(|_frame| rest.is_empty());
    match only.and_then(|frame| read_frame::<ClientFrame>(&frame).ok()) {
        Some(ClientFrame::Watch { .. } | ClientFrame::Bind { .. }) => Ok(true),
        Some(
            ClientFrame::Kv { .. }
            | ClientFrame::Read { .. }
            | ClientFrame::KeepAlive { .. }
            | ClientFrame::Submit { .. }
            | ClientFrame::Call { .. }
            | ClientFrame::Broadcast { .. }
            | ClientFrame::Exchange { .. }
            | ClientFrame::Proxy { .. },
        ) => Ok(false),
        Some(
            ClientFrame::Unbind { .. } | ClientFrame::Unwatch { .. } | ClientFrame::Cancel { .. },
        )
        | None => Err(ApiError::invalid(
            "the body is not one request frame of the native stream",
            "send one frame with its length; to end a request, close its connection",
        )),
    }
}

/// The stream's next frame with its length, or `None` if the stream has ended.
async fn next_frame(pipe: &mut DuplexStream) -> Option<Bytes> {
    let mut frame = vec![0; HEARTBEAT.len()];
    pipe.read_exact(&mut frame).await.ok()?;
    let length = usize::try_from(frame.as_slice().get_u32()).ok()?;
    frame.resize(HEARTBEAT.len() + length, 0);
    pipe.read_exact(&mut frame[HEARTBEAT.len()..]).await.ok()?;
    Some(frame.into())
}
