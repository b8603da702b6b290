//! The rules and settings that concern worker nodes.

use std::time::Duration;

use quorate_types::member::NodeRole;

use super::NodeConfig;

/// A shorter time would remove workers that only restart.
const REMOVE_AFTER_MS_MIN: u64 = 1_000;

/// A day outlasts a repair and most network outages.
pub(super) const fn remove_after_default() -> u64 {
    86_400_000
}

impl NodeConfig {
    /// Whether this node is a worker, which stores no shards and never votes.
    pub fn is_worker(&self) -> bool {
        self.node.role == NodeRole::Worker
    }

    /// Returns the time after which a worker that is down is removed, if it ever is.
    pub(crate) fn remove_worker_after(&self) -> Option<Duration> {
        let millis = self.cluster.remove_worker_after_ms;
        (millis > 0).then(|| Duration::from_millis(millis))
    }

    pub(super) fn check_role(&self) -> Result<(), String> {
        let reason = if (1..REMOVE_AFTER_MS_MIN).contains(&self.cluster.remove_worker_after_ms) {
            "cluster.remove_worker_after_s must be at least 1 second, or 0 for never"
        } else if self.is_worker() && self.members.len() < 2 {
            "a worker needs at least one server as a [[member]] to contact"
        } else if self.is_worker() && self.council.is_some() {
            "a worker cannot be in the council; remove [council], or make the node a server"
        } else if !self.is_worker() && self.api.credentials_file.is_some() {
            "api.credentials_file is only for a node with `role = \"worker\"`"
        } else {
            return Ok(());
        };
        Err(reason.to_owned())
    }
}
