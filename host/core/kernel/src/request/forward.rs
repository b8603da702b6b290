//! The frame in which a request goes to another node.
//!
//! A request must get the same answer whichever node receives it. A frame holds twice as much as a
//! log entry, but an entry has the common fields of a submission's tasks only once. So a submission
//! that is too large for a frame travels in the form that it has in the log.

use bytes::Bytes;
use quorate_ledger::TaskBatch;
use quorate_types::{Request, RequestError};

use super::pending::Pending;
use super::{too_large, too_large_for_the_log};
use crate::context::Ctx;
use crate::frame::{self, ControlFrame, FORWARDED_BYTES_MAX, Operation};
use crate::message::PendingId;

/// The limit on the expanded templates of one frame, beyond which it is refused. The API admits a
/// sixteenth of this, but a small frame could otherwise exhaust the memory.
const EXPANDED_BYTES_MAX: usize = 64 << 20;

/// Encodes a request. Fails if the transport would drop the frame, and leave the client waiting.
pub(super) fn encode(
    cx: &Ctx<'_>,
    id: PendingId,
    pending: &Pending,
) -> Result<Bytes, RequestError> {
    let left = pending.deadline.since(cx.now.mono);
    let timeout_ms = u64::try_from(left.as_millis()).unwrap_or(u64::MAX);
    let group = pending.target.group();
    let fitting = |operation| {
        let frame = frame::encode(&ControlFrame::Request { id, group, operation, timeout_ms });
        (frame.len() <= FORWARDED_BYTES_MAX).then_some(frame)
    };
    if let Some(frame) = fitting(pending.forwarded()) {
        return Ok(frame);
    }

    // Any other request is as large in the log, so the leader would give this answer too.
    let Some(Request::Submit(submissions)) = pending.operation.as_request() else {
        return Err(too_large_for_the_log());
    };
    let batches = TaskBatch::group(submissions.clone());
    fitting(Operation::SubmitBatches(batches)).ok_or_else(too_large_for_the_log)
}

/// Restores the request that a peer has received from its client.
pub(super) fn expand(operation: Operation) -> Result<Operation, RequestError> {
    let Operation::SubmitBatches(batches) = operation else { return Ok(operation) };

    let bytes = batches.iter().map(TaskBatch::expanded_bytes).fold(0, usize::saturating_add);
    if bytes > EXPANDED_BYTES_MAX {
        return Err(too_large("the submission", EXPANDED_BYTES_MAX));
    }
    let submissions = batches.into_iter().flat_map(TaskBatch::into_submissions);
    Ok(Request::Submit(submissions.collect()).into())
}

#[cfg(test)]
mod tests {
    use quorate_types::{Submission, TaskSpec};

    use super::*;

    #[test]
    fn expansion_restores_each_submission_up_to_a_limit() {
        let one = |nth: u64| {
            let queue = format!("queue-{}", nth / 2);
            let spec =
                TaskSpec { queue, idempotency_key: Some(nth.to_string()), ..TaskSpec::default() };
            Submission { spec, nonce: (1, 2, nth), counts_lost: nth == 3, delay_ms: nth / 4 }
        };
        let submissions: Vec<_> = (0..6).map(one).collect();
        let sent = Operation::SubmitBatches(TaskBatch::group(submissions.clone()));
        assert_eq!(expand(sent), Ok(Request::Submit(submissions).into()));

        let large = TaskSpec { queue: "q".repeat(1 << 20), ..TaskSpec::default() };
        let pair = TaskBatch::group(vec![Submission::new(large, (1, 2, 3)); 2]).remove(0);
        let refused = expand(Operation::SubmitBatches(vec![pair; 32]));
        assert!(matches!(refused, Err(RequestError::TooLarge { .. })));
    }
}
