//! Reads the streamed body of a large HTTP request from the caller's node, before the call starts.

use bytes::{Bytes, BytesMut};
use quorate_types::{Payload, Reply};

use super::{HostedAgents, HostedCall, HostedCalls};
use crate::context::{Ctx, INTERNAL_TIMEOUT};
use crate::frame::{CallUpdate, OpResult, Operation, Response};
use crate::io::WorkId;
use crate::message::{Purpose, Target};

/// The streamed bodies that this node holds for its agents, which is as much as a caller's node
/// holds. Further calls are refused as busy.
const HELD_BYTES_MAX: u64 = 256 << 20;

/// A streamed body, and the parts of it that have arrived while the call has not started.
#[derive(Debug)]
pub(super) struct StreamedBody {
    size: u64,
    received: BytesMut,
}

impl StreamedBody {
    pub(super) fn new(size: u64) -> Self {
        Self { size, received: BytesMut::new() }
    }

    fn offset(&self) -> u64 {
        u64::try_from(self.received.len()).unwrap_or(u64::MAX)
    }
}

impl HostedCall {
    pub(super) fn request_body_part(&self, cx: &mut Ctx<'_>, work: WorkId) {
        let offset = self.body.as_ref().map_or(0, StreamedBody::offset);
        let part = Operation::CallBody { call: self.key.call, attempt: self.key.attempt, offset };
        cx.request(Purpose::ReadBody(work), Target::Node(self.key.from), part, INTERNAL_TIMEOUT);
    }
}

impl HostedCalls {
    pub(super) fn has_space_for_body(&self, size: u64) -> bool {
        let bodies = self.table.values().filter_map(|call| call.body.as_ref());
        let held: u64 = bodies.map(|body| body.size).sum();
        held.saturating_add(size) <= HELD_BYTES_MAX
    }
}

impl HostedAgents {
    /// Asks for the next part of a call's body, or starts the call after the last.
    pub(in crate::agents) fn on_body_part(
        &mut self,
        cx: &mut Ctx<'_>,
        work: WorkId,
        result: OpResult,
    ) {
        let Some(call) = self.calls.table.get_mut(&work) else { return };
        let Some(body) = &mut call.body else { return };
        let is_hosted = self.table.registration(call.order.agent).is_some();

        let part = part_of(result);
        body.received.extend_from_slice(&part);
        if part.is_empty() || body.offset() > body.size || !is_hosted {
            // The call has not run, so its router may send it again.
            call.key.send(cx, CallUpdate::Busy);
            self.remove_call(work);
        } else if body.offset() < body.size {
            call.request_body_part(cx, work);
        } else {
            call.order.input = Payload::Inline(std::mem::take(&mut body.received).freeze());
            self.deliver_call(cx, work);
        }
    }
}

/// The part that a node has sent, which is empty if the request for it has failed.
fn part_of(result: OpResult) -> Bytes {
    if let Ok(Response::Api(reply)) = result
        && let Reply::Body(part) = *reply
    {
        part
    } else {
        Bytes::new()
    }
}
