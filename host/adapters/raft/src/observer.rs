//! Callbacks for a group's applied entries, leadership, membership and failure.

use std::sync::Arc;

use quorate_ledger::Ledger;
use quorate_types::{EventKind, GroupId, Index, NodeId, Term};

/// Receives a group's events in order, on the group's own tasks. Implementations must not block or
/// call back into the group.
pub trait Observer: Send + Sync {
    /// The entry at `index` was applied. `view` is the already published state after the entry's
    /// batch. Called for every entry with events and for the last entry of each batch, including
    /// during replay after a restart.
    fn applied(&self, group: GroupId, index: Index, events: &Arc<[EventKind]>, view: &Arc<Ledger>);

    /// A snapshot that ends at `index` replaced the state. The entries that it covers produce no
    /// events.
    fn restored(&self, group: GroupId, index: Index, view: &Arc<Ledger>) {
        self.applied(group, index, &Arc::default(), view);
    }

    /// The leader known to this node changed; `None` means no leader.
    fn leadership(&self, group: GroupId, leader: Option<NodeId>, term: Term);

    /// The membership changed. During joint consensus the voters include both sets.
    fn membership(&self, _group: GroupId, _voters: &[NodeId], _learners: &[NodeId]) {}

    /// The group stopped permanently on this node, because applying an entry or writing the log
    /// failed.
    fn failed(&self, group: GroupId, reason: String);
}
