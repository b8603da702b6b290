//! Forming, changing, deploying and restoring a cluster.

mod backups;
mod deploy;
mod discovery;
mod feature_levels;
mod joining;
mod membership;
pub(crate) mod missing_blobs;
mod mounted;
pub(crate) mod tls;
mod worker_nodes;
