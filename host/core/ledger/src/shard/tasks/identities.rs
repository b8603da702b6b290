//! The index that finds the task of a repeated submission. Its keys have two levels, so that the
//! namespace or the submitting node is stored once.

use std::sync::Arc;

use imbl::OrdMap;

use quorate_types::TaskId;

use crate::command::SubmitNonce;
use crate::maps::slot;
use crate::shard::spec::Identity;
use crate::shard::task::Task;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Identities {
    keys: OrdMap<Arc<str>, OrdMap<Arc<str>, TaskId>>,
    nonces: OrdMap<(u64, u64), OrdMap<u64, TaskId>>,
}

impl Identities {
    /// The task that has the idempotency key of `spec`.
    pub(super) fn by_key(&self, namespace: &str, key: &str) -> Option<TaskId> {
        self.keys.get(namespace)?.get(key).copied()
    }

    pub(super) fn by_nonce(&self, (node, incarnation, sequence): SubmitNonce) -> Option<TaskId> {
        self.nonces.get(&(node, incarnation))?.get(&sequence).copied()
    }

    pub(super) fn insert(&mut self, task: &Task) {
        match &task.spec.identity {
            Identity::Key(key) => {
                slot(&mut self.keys, &task.spec.namespace).insert(Arc::clone(key), task.id);
            }
            Identity::Nonce((node, incarnation, sequence)) => {
                self.nonces.entry((*node, *incarnation)).or_default().insert(*sequence, task.id);
            }
            Identity::None => {}
        }
    }

    pub(super) fn remove(&mut self, task: &Task) {
        match &task.spec.identity {
            Identity::Key(key) => {
                let namespace = task.spec.namespace.as_str();
                if self.keys.get_mut(namespace).is_some_and(|keys| remove_key(keys, key)) {
                    self.keys.remove(namespace);
                }
            }
            Identity::Nonce((node, incarnation, sequence)) => {
                let origin = (*node, *incarnation);
                if self.nonces.get_mut(&origin).is_some_and(|all| remove_key(all, sequence)) {
                    self.nonces.remove(&origin);
                }
            }
            Identity::None => {}
        }
    }

    /// Injected bug: drops the index of idempotency keys.
    pub(super) fn clear_keys(&mut self) {
        self.keys.clear();
    }
}

/// Removes a key, and returns whether no other is left.
fn remove_key<K: Ord + Clone>(tasks: &mut OrdMap<K, TaskId>, key: &K) -> bool {
    tasks.remove(key);
    tasks.is_empty()
}
