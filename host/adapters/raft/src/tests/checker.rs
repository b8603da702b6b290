//! An observer that records each node's events, and a checker for invariants across nodes.

use std::collections::BTreeMap;
use std::sync::Arc;

use openraft_rt::{AsyncRuntime, Watch, WatchSender};
use parking_lot::Mutex;
use quorate_ledger::Ledger;
use quorate_types::{Digest, EventKind, GroupId, Index, NodeId, Term};

use crate::observer::Observer;

#[derive(Default)]
pub(super) struct Checker {
    violations: Vec<String>,
    leaders: BTreeMap<Term, NodeId>,
    digests: BTreeMap<Index, Digest>,
}

impl Checker {
    /// Raft paper, figure 3: at most one leader per term.
    fn leader(&mut self, term: Term, leader: NodeId) {
        let first = *self.leaders.entry(term).or_insert(leader);
        if first != leader {
            self.violations.push(format!("{first} and {leader} both lead term {term}"));
        }
    }

    /// Equal prefixes make equal states.
    fn state(&mut self, node: NodeId, view: &Ledger) {
        let (index, digest) = (view.index(), view.digest());
        let first = *self.digests.entry(index).or_insert(digest);
        if first != digest {
            self.violations.push(format!("{node} has another state at {index}"));
        }
    }

    pub(super) fn report(&mut self, what: String) {
        self.violations.push(what);
    }

    pub(super) fn violations(&self) -> &[String] {
        &self.violations
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct Observed {
    pub(super) applied: Index,
    pub(super) restored: Vec<Index>,
    pub(super) leadership: Vec<(Option<NodeId>, Term)>,
    pub(super) failed: Vec<String>,
    pub(super) events: usize,
}

pub(super) struct RecordingObserver<RT: AsyncRuntime> {
    pub(super) node: NodeId,
    pub(super) observed: Mutex<Observed>,
    pub(super) checker: Arc<Mutex<Checker>>,
    /// Signalled at every event.
    pub(super) notifier: Mutex<<RT::Watch as Watch>::Sender<u64>>,
}

impl<RT: AsyncRuntime> RecordingObserver<RT> {
    fn notify(&self) {
        self.notifier.lock().send_if_modified(|version| {
            *version += 1;
            true
        });
    }
}

impl<RT: AsyncRuntime> Observer for RecordingObserver<RT> {
    fn applied(
        &self,
        _group: GroupId,
        index: Index,
        events: &Arc<[EventKind]>,
        view: &Arc<Ledger>,
    ) {
        let mut observed = self.observed.lock();
        let mut checker = self.checker.lock();
        if index <= observed.applied {
            checker.report(format!("{} observed {index} after {}", self.node, observed.applied));
        }
        observed.applied = index;
        observed.events += events.len();
        checker.state(self.node, view);
        drop((observed, checker));
        self.notify();
    }

    fn restored(&self, _group: GroupId, index: Index, view: &Arc<Ledger>) {
        let mut observed = self.observed.lock();
        observed.applied = index;
        observed.restored.push(index);
        self.checker.lock().state(self.node, view);
        drop(observed);
        self.notify();
    }

    fn leadership(&self, _group: GroupId, leader: Option<NodeId>, term: Term) {
        self.observed.lock().leadership.push((leader, term));
        if let Some(leader) = leader {
            self.checker.lock().leader(term, leader);
        }
        self.notify();
    }

    fn failed(&self, _group: GroupId, reason: String) {
        self.observed.lock().failed.push(reason);
        self.notify();
    }
}
