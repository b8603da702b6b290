//! Limits shared by several crates. A limit that only one crate needs is defined there.

use std::time::Duration;

/// The longest deadline or wait that a request may ask for, milliseconds.
pub const DEADLINE_MS_MAX: u64 = 300_000;

/// Time for a node to fetch, compile and test a component. The slowest components embed a language
/// runtime and are compiled at the lowest priority.
pub const PREPARE_TIMEOUT: Duration = Duration::from_secs(290);

// The client that applies a policy must be able to wait that long.
const _: () = assert!(PREPARE_TIMEOUT.as_secs() * 1000 < DEADLINE_MS_MAX);

/// Maximum frame on any lane, bytes. An append of 1,024 small commands or a 64 KiB blob chunk fits
/// many times over. A longer frame is rejected before anything is allocated.
pub const FRAME_BYTES_MAX: usize = 4 << 20;

/// Maximum input or result stored in a task's record, bytes. Larger content must be a blob.
pub const INLINE_BYTES_MAX: usize = 64 << 10;

/// Maximum blob, bytes.
pub const BLOB_BYTES_MAX: u64 = 64 << 20;

/// Size of a blob chunk sent between nodes, bytes.
pub const BLOB_CHUNK_BYTES: usize = 64 << 10;

/// Maximum request or reply body of a call, bytes. Leaves space in a frame for the header.
pub const CALL_BYTES_MAX: usize = 1 << 20;

/// Maximum tasks submitted in one request.
pub const SUBMIT_BATCH_MAX: usize = 1024;

/// Maximum encoded log command, bytes. The largest command is a batch of submissions.
pub const COMMAND_BYTES_MAX: usize = 2 << 20;

const _: () = assert!(COMMAND_BYTES_MAX < FRAME_BYTES_MAX);
const _: () = assert!(CALL_BYTES_MAX < FRAME_BYTES_MAX);
const _: () = assert!(INLINE_BYTES_MAX < CALL_BYTES_MAX);

/// Maximum failure reason in a task's record, bytes. Longer text is truncated.
pub const REASON_BYTES_MAX: usize = 4096;

/// Maximum note of a progress report, bytes. Longer text is truncated.
pub const NOTE_BYTES_MAX: usize = 256;

/// Maximum streamed output of one attempt, bytes.
pub const OUTPUT_BYTES_MAX: u64 = BLOB_BYTES_MAX;

/// The longest delay that a worker may ask for before a retry, milliseconds.
pub const DEFER_MS_MAX: u64 = RETENTION_MS_MAX;

/// Maximum namespace name, bytes.
pub const NAMESPACE_BYTES_MAX: usize = 128;

/// Maximum capabilities of a task or an agent.
pub const CAPABILITIES_MAX: usize = 64;

/// Maximum labels of a task.
pub const LABELS_MAX: usize = 32;

/// Maximum attempts of a task.
pub const ATTEMPTS_MAX: u32 = 1000;

/// Maximum time for which a finished task is stored, milliseconds.
pub const RETENTION_MS_MAX: u64 = 30 * 24 * 3600 * 1000;

/// Maximum Byzantine nodes that a task tolerates. At this limit, the task runs up to eleven times.
pub const BYZANTINE_MAX: u8 = 5;

/// Maximum concurrency of an agent.
pub const SLOTS_PER_AGENT_MAX: u32 = 10_000;

/// Maximum key, bytes.
pub const KEY_BYTES_MAX: usize = 1 << 10;

/// Maximum value, bytes. For more, store a blob and put its digest in the key.
pub const KV_VALUE_BYTES_MAX: usize = 64 << 10;

/// Maximum keys that the agents of one plugin own in a namespace.
pub const AGENT_KEYS_MAX: usize = 1 << 16;

/// Maximum size of those keys and their values, bytes: an eighth of a group's capacity.
pub const AGENT_KEYS_BYTES_MAX: u64 = 32 << 20;

/// Maximum conditions and operations in one transaction.
pub const TXN_OPS_MAX: usize = 128;

/// Maximum operations in one request. The command size limit admits only 16 of the largest.
pub const KV_OPERATIONS_MAX: usize = 128;

/// Maximum key-value reads in one request.
pub const KV_READS_MAX: usize = 128;

/// Maximum key-value requests of a client, counted from its oldest unacknowledged one. The ledger
/// stores that many responses and rejects further requests until the client acknowledges some.
pub const KV_UNACKED_MAX: u64 = 4096;

/// Minimum lease TTL, milliseconds. One late packet would expire a shorter lease.
pub const LEASE_MS_MIN: u64 = 500;
/// Maximum lease TTL, milliseconds. A longer lease says nothing about liveness.
pub const LEASE_MS_MAX: u64 = 3_600_000;

/// Maximum bytes queued on one lane to one peer: two of the largest frames, so that one is written
/// while the next is prepared. A sender with less in flight never fills the queue by itself.
pub const LANE_BYTES_MAX: usize = 2 * FRAME_BYTES_MAX;
