//! The host interfaces to the cluster: keys, calls, blobs, swarms, tasks and locks.

pub(super) mod action_calls;
pub(super) mod blob_calls;
pub(super) mod cluster_calls;
pub(super) mod host_calls;
pub(super) mod lock_calls;
