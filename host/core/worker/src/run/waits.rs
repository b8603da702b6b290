//! The branches of a function that wait for operations, and the order in which they go on.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::operation::{Operation, OperationId, Phase, Position};

/// The number of a wait. An attempt numbers them in the order in which they were first polled.
pub type WaitId = u64;

/// The number of a wait's operations that must settle.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need {
    /// The first to end.
    One,
    /// Each of them.
    All,
}

/// The news that a branch finds when it is next polled.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Offer {
    /// The step is to run.
    Start,
    Outcome,
    /// A graceful cancel.
    Interruption,
}

/// News for a step that is running, which does not wait for its turn.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Notice {
    /// The pause after a failed try is over.
    Retry,
    Abort,
}

pub(super) struct Wait {
    pub(super) operations: Vec<OperationId>,
    pub(super) need: Need,
    pub(super) pending: BTreeSet<OperationId>,
    /// The operations whose outcomes the branch gets, once the wait is met.
    pub(super) met: Option<Vec<OperationId>>,
    /// The values of those operations, once they are at hand.
    pub(super) values: Option<Vec<Bytes>>,
    /// Whether the outcome is a stored interruption of this branch alone.
    pub(super) is_interrupted: bool,
    /// Whether a step's failure is recorded if the task suspends for the other operations.
    pub(super) keeps_failures: bool,
    pub(super) offer: Option<Offer>,
    /// Whether the function holds the future, but does not poll it at present.
    pub(super) is_dormant: bool,
    pub(super) notice: Option<Notice>,
    position: Position,
}

#[derive(Default)]
pub(super) struct Waits {
    all: BTreeMap<WaitId, Wait>,
    /// The waits that are met, and are neither dormant nor have an offer.
    ready: BTreeSet<(Position, WaitId)>,
    /// The waits that have an offer.
    offered: BTreeSet<WaitId>,
    /// The number of offers so far.
    offers: u64,
    /// The waits whose branches have yet to be told of their news.
    woken: Vec<WaitId>,
    last_id: WaitId,
}

impl Waits {
    pub(super) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub(super) fn len(&self) -> usize {
        self.all.len()
    }

    pub(super) fn has_offers(&self) -> bool {
        !self.offered.is_empty()
    }

    pub(super) const fn offers(&self) -> u64 {
        self.offers
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (WaitId, &Wait)> {
        self.all.iter().map(|(id, wait)| (*id, wait))
    }

    pub(super) fn get(&self, id: WaitId) -> Option<&Wait> {
        self.all.get(&id)
    }

    pub(super) fn get_mut(&mut self, id: WaitId) -> Option<&mut Wait> {
        self.all.get_mut(&id)
    }

    pub(super) fn add(&mut self, operations: Vec<OperationId>, need: Need) -> WaitId {
        let wait = Wait {
            operations,
            need,
            pending: BTreeSet::new(),
            met: None,
            values: None,
            is_interrupted: false,
            keeps_failures: false,
            offer: None,
            is_dormant: false,
            notice: None,
            position: Position::default(),
        };
        self.last_id += 1;
        self.all.insert(self.last_id, wait);
        self.last_id
    }

    pub(super) fn remove(&mut self, id: WaitId) -> Option<Wait> {
        let wait = self.all.remove(&id)?;
        self.ready.remove(&(wait.position, id));
        self.offered.remove(&id);
        Some(wait)
    }

    /// Compares a new wait with the operations, which have been looked up.
    pub(super) fn register(&mut self, id: WaitId, operations: &[Operation]) {
        let Some(wait) = self.all.get_mut(&id) else { return };
        let (settled, pending): (Vec<_>, Vec<_>) =
            wait.operations.iter().partition(|one| operations[**one].phase == Phase::Settled);
        wait.pending = pending.into_iter().collect();

        let first = settled.iter().copied().min_by_key(|one| operations[*one].outcome.position);
        if wait.is_interrupted {
            self.meet(id, Vec::new(), operations);
        } else if let Some(first) = first.filter(|_first| wait.need == Need::One) {
            self.meet(id, vec![first], operations);
        } else if wait.pending.is_empty() {
            self.meet(id, settled, operations);
        }
    }

    /// Meets the waits that lacked only this operation.
    pub(super) fn settle(&mut self, settled: OperationId, operations: &[Operation]) {
        for id in &operations[settled].waits {
            let Some(wait) = self.all.get_mut(id) else { continue };
            if !wait.pending.remove(&settled) || wait.met.is_some() {
                continue;
            }
            if wait.need == Need::One {
                self.meet(*id, vec![settled], operations);
            } else if wait.pending.is_empty() {
                let all = wait.operations.clone();
                self.meet(*id, all, operations);
            }
        }
    }

    fn meet(&mut self, id: WaitId, met: Vec<OperationId>, operations: &[Operation]) {
        let Some(wait) = self.all.get_mut(&id) else { return };
        let positions = met.iter().map(|one| operations[*one].outcome.position);
        wait.position = positions.max().unwrap_or_default();
        wait.met = Some(met);
        if wait.offer.is_none() && !wait.is_dormant {
            self.ready.insert((wait.position, id));
        }
    }

    /// The met wait with the lowest position.
    pub(super) fn first_ready(&self) -> Option<(WaitId, &Wait)> {
        let (_position, id) = self.ready.first()?;
        self.all.get(id).map(|wait| (*id, wait))
    }

    /// Leaves out the first met wait, whose branch is going to be interrupted.
    pub(super) fn skip_first_ready(&mut self) {
        self.ready.pop_first();
    }

    pub(super) fn offer(&mut self, id: WaitId, offer: Offer) {
        let Some(wait) = self.all.get_mut(&id) else { return };
        self.ready.remove(&(wait.position, id));
        self.offered.insert(id);
        self.offers += 1;
        wait.offer = Some(offer);
        self.woken.push(id);
    }

    /// Takes back the offers that a quiet function has left, since it does not await them now.
    /// Otherwise a later `select!` could find two branches ready, and would choose at random.
    pub(super) fn withdraw_offers(&mut self) {
        for id in std::mem::take(&mut self.offered) {
            let Some(wait) = self.all.get_mut(&id) else { continue };
            wait.is_dormant = true;
            wait.offer.take_if(|offer| *offer != Offer::Interruption);
        }
    }

    /// Takes the offer of a wait that is being polled.
    pub(super) fn poll(&mut self, id: WaitId) -> Option<Offer> {
        let wait = self.all.get_mut(&id)?;
        if std::mem::take(&mut wait.is_dormant) && wait.met.is_some() && wait.offer.is_none() {
            self.ready.insert((wait.position, id));
        }

        self.offered.remove(&id);
        wait.offer.take()
    }

    pub(super) fn notify(&mut self, id: WaitId, notice: Notice) {
        if let Some(wait) = self.all.get_mut(&id) {
            wait.notice = Some(notice);
            self.woken.push(id);
        }
    }

    pub(super) const fn has_woken(&self) -> bool {
        !self.woken.is_empty()
    }

    pub(super) fn take_woken(&mut self) -> Vec<WaitId> {
        std::mem::take(&mut self.woken)
    }
}
