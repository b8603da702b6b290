//! Feeds member discovery from the system group's applied state.

use std::sync::Arc;

use quorate_ledger::Ledger;
use quorate_raft::Observer;
use quorate_types::{EventKind, GroupId, Index, NodeId, Term, Wire};

use super::Contacts;
use crate::inbox::Mailbox;

/// A Raft observer that updates member discovery, then forwards each event to the kernel.
#[derive(Debug)]
pub struct Listener<W> {
    /// The discovery state to update.
    pub contacts: Contacts<W>,
    /// The kernel's mailbox.
    pub inside: Mailbox,
}

impl<W: Wire> Listener<W> {
    fn look(&self, group: GroupId, view: &Ledger) {
        if group == GroupId::SYSTEM {
            self.contacts.follow(view);
        }
    }
}

impl<W: Wire> Observer for Listener<W> {
    fn applied(&self, group: GroupId, index: Index, events: &[EventKind], view: &Arc<Ledger>) {
        self.look(group, view);
        self.inside.applied(group, index, events, view);
    }

    fn restored(&self, group: GroupId, index: Index, view: &Arc<Ledger>) {
        self.look(group, view);
        self.inside.restored(group, index, view);
    }

    fn leadership(&self, group: GroupId, leader: Option<NodeId>, term: Term) {
        if group == GroupId::SYSTEM {
            self.contacts.0.state().leader = leader;
        }
        self.inside.leadership(group, leader, term);
    }

    fn membership(&self, group: GroupId, voters: &[NodeId], learners: &[NodeId]) {
        if group == GroupId::SYSTEM {
            self.contacts.0.state().voters = voters.iter().copied().collect();
        }
        self.inside.membership(group, voters, learners);
    }

    fn failed(&self, group: GroupId, reason: String) {
        self.inside.failed(group, reason);
    }
}
