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
mod apply;
mod compaction;
mod inbound;
mod instance;
mod leadership;
mod log;
mod observer;
mod raft;
mod rpc;
mod settings;
mod snapshot;
mod state_machine;
mod types;

#[cfg(test)]
mod tests;

pub use allow_list::AllowList;
pub use apply::ApplyThread;
pub use instance::OpenError;
pub use log::inspect::{
    LogEntry, bootstrap_membership, committed_mark, log_committed, log_entry, log_vote, self_vote,
    snapshot_voters,
};
pub use log::prepare_log_for_snapshot;
pub use observer::Observer;
pub use raft::members::MembersError;
pub use raft::propose::{ProposeError, Proposed, ReadError};
pub use raft::transfer::TransferError;
pub use raft::{GroupStatus, Raft, RaftOptions, StartError};
pub use rpc::message::{FRAME_VERSION, group_of, version_of};
pub use settings::{Compaction, LogSize, Profile, SNAPSHOT_BYTES_PER_S};
pub use state_machine::run_blocking;
