//! Raft groups. This is the only crate that uses openraft, and it exposes none of its types.
//!
//! A group replicates opaque commands (Ongaro and Ousterhout, 2014), applies them to the ledger in
//! log order, publishes an immutable view and notifies an observer. A proposal returns only after
//! its command is fsynced on a quorum and applied locally.
//!
//! `raft` is the public handle and `inbound` dispatches frames. `leadership` and `compaction` drive
//! the current `instance`, which is built from `log`, `rpc`, `snapshot`, `state_machine` and
//! `apply`, with the safety-critical configuration in `settings`.
//!
//! Reads never rely on leader leases, and plugins never run here. An unknown entry stops the group
//! and is never skipped. The code is generic over the runtime, so it runs on tokio and in the
//! simulator.

#![forbid(unsafe_code)]

mod allow_list;
mod assembly;
mod clock;
mod compaction;
mod extent;
mod hand_off;
mod inbound;
mod instance;
mod log;
mod machine;
mod members;
mod message;
mod network;
mod observer;
mod outbox;
mod pipeline;
mod propose;
mod raft;
mod read_back;
mod reads;
mod record;
mod sending;
mod settings;
mod state_machine;
mod succession;
mod supervisor;
mod types;

#[cfg(test)]
mod tests;

pub use allow_list::AllowList;
pub use hand_off::TransferError;
pub use instance::OpenError;
pub use log::make_way_for_snapshot;
pub use members::MembersError;
pub use message::{FRAME_VERSION, group_of, version_of};
pub use observer::Observer;
pub use propose::{ProposeError, Proposed, ReadError};
pub use raft::{GroupStatus, Raft, RaftOptions, StartError};
pub use read_back::{
    LogEntry, committed_mark, founding_membership, log_committed, log_entry, log_vote,
    snapshot_voters, vote_for_itself,
};
pub use settings::{Compaction, LogSize, Profile, SNAPSHOT_BYTES_PER_S};
