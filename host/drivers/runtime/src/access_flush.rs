//! Makes the commit index durable whenever the API tokens or the feature level change.
//!
//! The log saves the commit index only with its next write, and a node that restarts without a
//! quorum applies nothing beyond the saved index. Such a node still serves gossip keys and stale
//! reads, so it must not forget that the cluster's last entry issued or revoked a token.

use std::sync::Arc;

use parking_lot::Mutex;
use quorate_ledger::Ledger;
use quorate_raft::Observer;
use quorate_types::{EventKind, GroupId, Index, NodeId, Term};

/// A Raft observer that calls `flush` after such a change, and forwards every event.
pub(crate) struct AccessFlush<F, O> {
    flush: F,
    previous: Mutex<Option<Arc<Ledger>>>,
    inner: O,
}

impl<F, O> AccessFlush<F, O> {
    pub(crate) fn new(flush: F, inner: O) -> Self {
        Self { flush, previous: Mutex::new(None), inner }
    }
}

fn has_same_access(one: &Ledger, other: &Ledger) -> bool {
    // Tokens are stored with the plugins, whose comparison is only that of two pointers.
    one.feature_level() == other.feature_level()
        && (one.has_plugins_of(other) || one.access_list().tokens == other.access_list().tokens)
}

impl<F: Fn() + Send + Sync + 'static, O: Observer> Observer for AccessFlush<F, O> {
    fn applied(&self, group: GroupId, index: Index, events: &Arc<[EventKind]>, view: &Arc<Ledger>) {
        if group == GroupId::SYSTEM {
            let previous = self.previous.lock().replace(Arc::clone(view));
            if previous.is_none_or(|previous| !has_same_access(&previous, view)) {
                (self.flush)();
            }
        }
        self.inner.applied(group, index, events, view);
    }

    fn restored(&self, group: GroupId, index: Index, view: &Arc<Ledger>) {
        if group == GroupId::SYSTEM {
            *self.previous.lock() = Some(Arc::clone(view));
        }
        self.inner.restored(group, index, view);
    }

    fn leadership(&self, group: GroupId, leader: Option<NodeId>, term: Term) {
        self.inner.leadership(group, leader, term);
    }

    fn membership(&self, group: GroupId, voters: &[NodeId], learners: &[NodeId]) {
        self.inner.membership(group, voters, learners);
    }

    fn failed(&self, group: GroupId, reason: String) {
        self.inner.failed(group, reason);
    }
}
