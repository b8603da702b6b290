//! Metrics of this node's council replica, counted since the node started.

use std::sync::Arc;

use parking_lot::Mutex;

/// The metrics of one member or follower.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CouncilMetrics {
    /// The last height decided on this node.
    pub height: u64,
    /// The epoch, which increases with each reconfiguration.
    pub epoch: u64,
    /// Whether this node votes.
    pub votes: bool,
    /// Members caught equivocating.
    pub equivocators: u64,
    /// Commands decided.
    pub decided: u64,
    /// Rounds that ended without a decision.
    pub rounds_lost: u64,
    /// Vote signatures verified.
    pub signatures: u64,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct SharedMetrics(Arc<Mutex<CouncilMetrics>>);

impl SharedMetrics {
    pub(crate) fn get(&self) -> CouncilMetrics {
        *self.0.lock()
    }

    pub(crate) fn set(&self, counts: CouncilMetrics) {
        *self.0.lock() = counts;
    }
}
