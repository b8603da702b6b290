//! The submissions that wait for arbiters, or behind one that does.
//!
//! Submissions with the same fairness key or session keep the order of their arrival. No others wait
//! for each other.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};

use quorate_types::TaskSpec;

use crate::message::PendingId;

/// The hash of a fairness key or a session. A collision only makes a submission wait.
pub(super) type OrderKey = u64;

pub(super) fn order_keys(spec: &TaskSpec) -> impl Iterator<Item = OrderKey> {
    let session = spec.session.as_ref().map(|session| &session.name);
    let names = spec.fairness_key.iter().chain(session);
    names.map(|name| {
        BuildHasherDefault::<DefaultHasher>::default().hash_one((&spec.namespace, name))
    })
}

#[derive(Debug)]
struct Waiter {
    keys: BTreeSet<OrderKey>,
    unanswered: usize,
}

/// The pending requests bound this table. Their ids ascend.
#[derive(Debug, Default)]
pub(super) struct Waiting {
    table: BTreeMap<PendingId, Waiter>,
    by_key: BTreeSet<(OrderKey, PendingId)>,
    /// The submissions that may have become ready.
    woken: BTreeSet<PendingId>,
}

impl Waiting {
    pub(super) fn contains(&self, id: PendingId) -> bool {
        self.table.contains_key(&id)
    }

    /// Adds a submission, unless it can go on at once.
    pub(super) fn enter(&mut self, id: PendingId, keys: BTreeSet<OrderKey>, unanswered: usize) {
        let waiter = Waiter { keys, unanswered };
        if !self.is_ready(id, &waiter) {
            self.by_key.extend(waiter.keys.iter().map(|key| (*key, id)));
            self.table.insert(id, waiter);
        }
    }

    pub(super) fn on_answer(&mut self, id: PendingId) {
        if let Some(waiter) = self.table.get_mut(&id) {
            waiter.unanswered -= 1;
            self.woken.insert(id);
        }
    }

    pub(super) fn remove(&mut self, id: PendingId) {
        let Some(waiter) = self.table.remove(&id) else { return };
        for key in waiter.keys {
            self.by_key.remove(&(key, id));
            let next = self.first(key);
            self.woken.extend(next);
        }
    }

    pub(super) fn pop_ready(&mut self) -> Option<PendingId> {
        while let Some(id) = self.woken.pop_first() {
            if self.table.get(&id).is_some_and(|waiter| self.is_ready(id, waiter)) {
                self.remove(id);
                return Some(id);
            }
        }
        None
    }

    fn is_ready(&self, id: PendingId, waiter: &Waiter) -> bool {
        waiter.unanswered == 0
            && waiter.keys.iter().all(|key| self.first(*key).is_none_or(|first| id <= first))
    }

    fn first(&self, key: OrderKey) -> Option<PendingId> {
        self.by_key.range((key, 0)..=(key, PendingId::MAX)).next().map(|(_key, id)| *id)
    }
}
