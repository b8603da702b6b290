//! Feeds member discovery from the system group's applied state.

use std::sync::Arc;

use quorate_ledger::Ledger;
use quorate_raft::Observer;
use quorate_types::{EventKind, GroupId, Index, Network, NodeId, Term};

use super::Discovery;
use crate::inbox::Mailbox;

/// A Raft observer that updates member discovery, then forwards each event to the kernel.
#[derive(Debug)]
pub struct DiscoveryObserver<W> {
    /// The discovery state to update.
    pub discovery: Discovery<W>,
    /// The kernel's mailbox.
    pub inner: Mailbox,
}

impl<W: Network> DiscoveryObserver<W> {
    fn update(&self, group: GroupId, view: &Ledger) {
        if group == GroupId::SYSTEM {
            self.discovery.follow(view);
        }
    }
}

impl<W: Network> Observer for DiscoveryObserver<W> {
    fn applied(&self, group: GroupId, index: Index, events: &Arc<[EventKind]>, view: &Arc<Ledger>) {
        self.update(group, view);
        self.inner.applied(group, index, events, view);
    }

    fn restored(&self, group: GroupId, index: Index, view: &Arc<Ledger>) {
        self.update(group, view);
        self.inner.restored(group, index, view);
    }

    fn leadership(&self, group: GroupId, leader: Option<NodeId>, term: Term) {
        if group == GroupId::SYSTEM {
            self.discovery.0.state().leader = leader;
        }
        self.inner.leadership(group, leader, term);
    }

    fn membership(&self, group: GroupId, voters: &[NodeId], learners: &[NodeId]) {
        if group == GroupId::SYSTEM {
            self.discovery.0.state().voters = voters.iter().copied().collect();
        }
        self.inner.membership(group, voters, learners);
    }

    fn failed(&self, group: GroupId, reason: String) {
        self.inner.failed(group, reason);
    }
}
