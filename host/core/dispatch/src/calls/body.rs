//! Serves the body of a large request, in parts, to the node of the agent that has the call.

use bytes::Bytes;
use quorate_types::{CallId, NodeId, RequestError};

use super::{Call, Calls};

/// A part of a streamed body is small enough not to delay the other responses between two nodes.
const BODY_PART_BYTES: usize = 256 << 10;

impl Calls {
    /// A part of a call's streamed body, for the node that has its current attempt.
    ///
    /// # Errors
    /// `Conflict` if that attempt has ended, or its response has begun.
    pub fn body_part(
        &self,
        reader: NodeId,
        (id, attempt): (CallId, u32),
        offset: u64,
    ) -> Result<Bytes, RequestError> {
        let call = self.calls.get(&id).filter(|call| {
            call.attempts == attempt && call.is_at(reader) && !call.reply.has_begun()
        });
        let Some(Call { spec, .. }) = call.map(Box::as_ref) else {
            let reason = "the request has ended, or its response has begun".to_owned();
            return Err(RequestError::Conflict(reason));
        };

        let start = usize::try_from(offset).unwrap_or(usize::MAX).min(spec.body.len());
        Ok(spec.body.slice(start..spec.body.len().min(start + BODY_PART_BYTES)))
    }
}
