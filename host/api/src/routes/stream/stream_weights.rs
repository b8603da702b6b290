//! The share of a stream's limit that a frame takes, which also counts its largest possible reply.

use quorate_types::kv::{KvRead, KvRequest};
use quorate_types::limits::{FRAME_BYTES_MAX, KEY_BYTES_MAX, KV_VALUE_BYTES_MAX};
use quorate_types::stream_protocol::{ClientFrame, permits_for};

use super::IN_FLIGHT_MAX;

/// Upper bound on the reply size: an error may quote a key, and a get may return a maximal value.
pub(super) fn reply_bytes(request: &KvRequest) -> usize {
    request.operations.len() * KEY_BYTES_MAX + request.read_count() * KV_VALUE_BYTES_MAX
}

/// Upper bound on the reply size of a read frame. Other frames have short replies and count as 0.
pub(super) fn read_reply_bytes(message: &ClientFrame) -> usize {
    let ClientFrame::Read { reads, .. } = message else { return 0 };
    let found = |read: &KvRead| match read {
        KvRead::Get { .. } | KvRead::Lease(_) | KvRead::Lock { .. } => KV_VALUE_BYTES_MAX,
        KvRead::Range { .. } | KvRead::Leases { .. } | KvRead::Locks { .. } => FRAME_BYTES_MAX / 4,
    };
    reads.iter().map(found).sum::<usize>().min(FRAME_BYTES_MAX)
}

pub(super) fn weight(bytes: usize) -> u32 {
    permits_for(bytes).min(IN_FLIGHT_MAX)
}
