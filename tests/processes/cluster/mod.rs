//! Forming, changing, deploying and restoring a cluster.

mod backups;
mod deploy;
mod discovery;
mod feature_levels;
mod joining;
mod membership;
mod mounted;
pub(crate) mod tls;
mod worker_nodes;
