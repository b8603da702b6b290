//! Wakes the idle watches that a change of a key or a lock may concern.
//!
//! A watch is indexed by its namespace and its key, prefix or lock, and wakes for every name that
//! starts with those. All watches wake now and then, so that they can report their progress.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::channel::oneshot;
use parking_lot::Mutex;
use quorate_ledger::Ledger;
use quorate_types::GroupId;
use quorate_types::kv::{KvWatch, Revision, WatchTarget};

/// The entries after which all watches of a group wake.
const WAKE_ALL_INTERVAL: u64 = 5_000;

/// The indexed name, and the number of the wait.
type Key = (Vec<u8>, u64);

fn indexed_name(namespace: &str, name: &str) -> Vec<u8> {
    [namespace.as_bytes(), name.as_bytes()].join(&0)
}

#[derive(Debug, Default)]
struct Group {
    newest: Revision,
    all_woken_at: Revision,
    /// Each gets the revision up to which no change has concerned it.
    waiting: BTreeMap<Key, oneshot::Sender<Revision>>,
}

impl Group {
    /// A quarter of the history since the last time leaves a watch the time to report its progress.
    fn must_wake_all(&self, newest: Revision, compacted: Revision) -> bool {
        let entries = newest.index.0.saturating_sub(self.all_woken_at.index.0);
        let retained = newest.index.0.saturating_sub(compacted.index.0);
        self.newest < compacted
            || entries >= WAKE_ALL_INTERVAL
            || (compacted.index.0 > 0 && 4 * entries > retained)
    }

    /// Removes one wait for a prefix of `name`, and shortens `name` to the part that others can have.
    fn take_match(&mut self, name: &mut Key) -> Option<oneshot::Sender<Revision>> {
        loop {
            let (key @ (watched, _number), _sender) =
                self.waiting.range::<Key, _>(..=&*name).next_back()?;
            let shared = watched.iter().zip(&name.0).take_while(|(a, b)| a == b).count();
            name.0.truncate(shared);
            if shared == watched.len() {
                return self.waiting.remove(&key.clone());
            }
        }
    }
}

#[derive(Debug, Default)]
struct Table {
    groups: BTreeMap<GroupId, Group>,
    last_number: u64,
    is_closed: bool,
}

/// Clones share the watches.
#[derive(Clone, Debug, Default)]
pub(crate) struct KeyWatchers(Arc<Mutex<Table>>);

impl KeyWatchers {
    /// Takes a group's new state, which the watches must be able to read already.
    pub(crate) fn notify(&self, group: GroupId, view: &Ledger) {
        // A snapshot from after a compaction may have no change at all.
        let newest = view.kv_newest().unwrap_or(view.kv_compacted());
        let mut table = self.0.lock();
        let group = table.groups.entry(group).or_default();
        if group.newest == newest {
            return;
        }

        let mut woken = Vec::new();
        if group.must_wake_all(newest, view.kv_compacted()) {
            group.all_woken_at = newest;
            woken.extend(std::mem::take(&mut group.waiting).into_values());
        } else if !group.waiting.is_empty() {
            for (namespace, name) in view.kv_changed_after(group.newest) {
                let mut name = (indexed_name(namespace, name), u64::MAX);
                woken.extend(std::iter::from_fn(|| group.take_match(&mut name)));
            }
        }
        let quiet_until = std::mem::replace(&mut group.newest, newest);
        drop(table);

        for sender in woken {
            sender.send(quiet_until).ok();
        }
    }

    /// Ends all current and future waits.
    pub(crate) fn close(&self) {
        let mut table = self.0.lock();
        table.is_closed = true;
        table.groups.clear();
    }

    /// Starts to wait for a change. Call this before reading the state, so that none is missed.
    pub(crate) fn wait(&self, group: GroupId, watch: &KvWatch) -> Wait {
        let (WatchTarget::Key(name) | WatchTarget::Prefix(name) | WatchTarget::Seat(_, name)) =
            &watch.subject;
        let (sender, woken) = oneshot::channel();
        let mut table = self.0.lock();
        table.last_number += 1;
        let key = (indexed_name(&watch.namespace, name), table.last_number);

        if !table.is_closed {
            table.groups.entry(group).or_default().waiting.insert(key.clone(), sender);
        }
        Wait { watchers: self.clone(), group, key, woken }
    }
}

pub(crate) struct Wait {
    watchers: KeyWatchers,
    group: GroupId,
    key: Key,
    woken: oneshot::Receiver<Revision>,
}

impl Wait {
    /// The revision up to which the watch has missed nothing, or `None` if the node stops.
    pub(crate) async fn woken(&mut self) -> Option<Revision> {
        (&mut self.woken).await.ok()
    }
}

impl Drop for Wait {
    fn drop(&mut self) {
        if let Some(group) = self.watchers.0.lock().groups.get_mut(&self.group) {
            group.waiting.remove(&self.key);
        }
    }
}
