//! Turns the bytes of a stream, or of a POST's response, into frames.

use bytes::BytesMut;
use quorate_types::cbor;
use quorate_types::stream_protocol::take_frame;
use quorate_types::tolerant::read_response;
use quorate_types::worker_stream::{JOINED_BYTES_MAX, NodeFrame};

use super::batching::Lane;
use super::routes::Route;

/// The number of a stream or of a POST. None is used twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ChannelId(pub u64);

pub(super) struct Channel {
    pub(super) route: Route,
    /// The lane whose frames a POST carries.
    pub(super) lane: Option<Lane>,
    /// The requests that wait for an answer here.
    pub(super) flights: usize,
    /// Whether the layer has yet to write the last bytes. New requests collect meanwhile.
    pub(super) is_writing: bool,
    pub(super) silent_ticks: u32,
    /// Whether nothing needed the channel at the last tick.
    pub(super) was_unused: bool,
    /// Less than one frame, between two calls of `push`.
    unread: BytesMut,
    /// The parts of a large frame so far.
    parts: Vec<u8>,
}

impl Channel {
    pub(super) fn new(route: Route, lane: Option<Lane>) -> Self {
        Self {
            route,
            lane,
            flights: 0,
            is_writing: false,
            silent_ticks: 0,
            was_unused: false,
            unread: BytesMut::new(),
            parts: Vec::new(),
        }
    }

    pub(super) fn push(&mut self, data: &[u8]) {
        self.silent_ticks = 0;
        self.unread.extend_from_slice(data);
    }

    /// Skips heartbeats, and joins parts. An error describes the defect.
    pub(super) fn next_frame(&mut self) -> Result<Option<NodeFrame>, String> {
        while let Some(bytes) = take_frame(&mut self.unread).map_err(garbled)? {
            if bytes.is_empty() {
                continue;
            }

            let frame = decode(&bytes)?;
            let NodeFrame::Part { bytes, is_last } = frame else { return Ok(Some(frame)) };
            if self.parts.len() + bytes.len() > JOINED_BYTES_MAX {
                return Err(garbled("the parts of a frame exceed the limit"));
            }
            self.parts.extend_from_slice(&bytes);

            if is_last {
                let joined = decode(&std::mem::take(&mut self.parts))?;
                let is_nested = matches!(joined, NodeFrame::Part { .. });
                return if is_nested { Err(garbled("a part has parts")) } else { Ok(Some(joined)) };
            }
        }
        Ok(None)
    }
}

fn decode(bytes: &[u8]) -> Result<NodeFrame, String> {
    let decoded = read_response(|| cbor::decode_input(bytes, JOINED_BYTES_MAX));
    let mut frame = decoded.map_err(garbled)?;

    if let NodeFrame::Work(work) = &mut frame {
        work.decode_broadcasts().map_err(garbled)?;
    }
    Ok(frame)
}

fn garbled(defect: impl std::fmt::Display) -> String {
    format!("unexpected response: {defect}; check that this is a quorate node")
}
