//! The branches of a function that wait for entries, and the one wait on which their task suspends.

use std::collections::{BTreeMap, BTreeSet};

use quorate_types::workflow::{ENTRY_CANCEL, JournalEntry, WAIT_NAMES_MAX, Wait};
use serde_json::json;
use tokio::sync::oneshot;

/// The encoded names of a suspension, bytes. With a small write, a request stays below 1 MiB.
const NAMES_BYTES_MAX: usize = 768 << 10;

/// The number of a wait's entries that must settle.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Need {
    One,
    All,
}

struct Parked {
    /// The names in the function's order, including those that have settled since.
    names: Vec<String>,
    pending: BTreeSet<String>,
    need: Need,
    /// Dropping this wakes the branch.
    _waker: oneshot::Sender<()>,
}

#[derive(Default)]
pub(super) struct Waits {
    parked: BTreeMap<u64, Parked>,
    /// Each pending name, with the id of each wait for it.
    by_name: BTreeSet<(String, u64)>,
    last_id: u64,
}

impl Waits {
    pub(super) fn count(&self) -> usize {
        self.parked.len()
    }

    /// Returns the wait's id, and a channel that closes when the wait should be checked again.
    pub(super) fn park(
        &mut self,
        mut names: Vec<String>,
        need: Need,
    ) -> (u64, oneshot::Receiver<()>) {
        self.last_id += 1;
        let (id, mut pending, (waker, woken)) = (self.last_id, BTreeSet::new(), oneshot::channel());
        names.retain(|name| pending.insert(name.clone()));
        self.by_name.extend(names.iter().map(|name| (name.clone(), id)));
        self.parked.insert(id, Parked { names, pending, need, _waker: waker });
        (id, woken)
    }

    pub(super) fn wake(&mut self, id: u64) {
        for name in self.parked.remove(&id).into_iter().flat_map(|wait| wait.pending) {
            self.by_name.remove(&(name, id));
        }
    }

    pub(super) fn wake_all(&mut self) {
        self.parked.clear();
        self.by_name.clear();
    }

    /// Wakes the waits that these changes meet. A graceful cancel wakes all.
    pub(super) fn settle(&mut self, changed: &[JournalEntry]) {
        for JournalEntry { name, .. } in changed.iter().filter(|entry| entry.settled.is_some()) {
            if name == ENTRY_CANCEL {
                self.wake_all();
            }
            let waits = self.by_name.range((name.clone(), 0)..=(name.clone(), u64::MAX));
            let ids: Vec<u64> = waits.map(|(_name, id)| *id).collect();
            for id in ids {
                self.by_name.remove(&(name.clone(), id));
                let Some(wait) = self.parked.get_mut(&id) else { continue };
                wait.pending.remove(name);
                if wait.need == Need::One || wait.pending.is_empty() {
                    self.wake(id);
                }
            }
        }
    }

    /// One wait that is met no later than any of the parked ones, as far as the limits allow.
    pub(super) fn union(&self) -> Option<Wait> {
        let missing = |wait: &Parked| if wait.need == Need::All { wait.pending.len() } else { 1 };
        let need = self.parked.values().map(missing).min()?;
        // A join is not met before any `need` of its names have settled. The last ones tend to settle
        // last, which saves waking for each of the others.
        let mut parts: Vec<Vec<&String>> = Vec::new();
        for wait in self.parked.values() {
            let pending = wait.names.iter().rev().filter(|name| wait.pending.contains(*name));
            let count = if wait.need == Need::All { need } else { usize::MAX };
            parts.push(pending.take(count).collect());
        }
        parts.sort_by_key(Vec::len);
        let (mut on, mut size) = (BTreeSet::new(), 0);
        for name in parts.into_iter().flatten() {
            size += json!(name).to_string().len() + 1;
            if on.len() == WAIT_NAMES_MAX || size > NAMES_BYTES_MAX {
                break;
            }
            on.insert(name.clone());
        }
        let need = u32::try_from(need.min(on.len())).ok();
        Some(Wait { on: on.into_iter().collect(), need })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn park(waits: &mut Waits, names: &str, need: Need) -> u64 {
        waits.park(names.split(' ').map(str::to_owned).collect(), need).0
    }

    fn union(waits: &Waits) -> (String, u32) {
        let Wait { on, need } = waits.union().expect("a wait");
        (on.join(" "), need.expect("a number"))
    }

    #[test]
    fn union_has_the_least_need_and_the_last_names_of_a_join() {
        let mut waits = Waits::default();
        assert_eq!(waits.union(), None);
        park(&mut waits, "a b c a", Need::All);
        assert_eq!(union(&waits), ("a b c".to_owned(), 3));
        let race = park(&mut waits, "x y", Need::One);
        assert_eq!(union(&waits), ("c x y".to_owned(), 1));
        waits.wake(race);
        assert_eq!((union(&waits).1, waits.by_name.len()), (3, 3));
    }

    #[test]
    fn wide_join_waits_for_a_part() {
        for (width, count) in [(8, WAIT_NAMES_MAX), (253, NAMES_BYTES_MAX / 256)] {
            let mut waits = Waits::default();
            waits.park((0..=WAIT_NAMES_MAX).map(|n| format!("{n:0width$}")).collect(), Need::All);
            let Wait { on, need } = waits.union().expect("a wait");
            assert_eq!((on.len(), need), (count, u32::try_from(count).ok()));
        }
    }
}
