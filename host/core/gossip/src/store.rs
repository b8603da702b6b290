//! The keys of all namespaces, with their timers and their memory use.
//!
//! A *path* is one character for the length of the namespace, then the namespace and the key. The
//! empty namespace, which no client can name, holds the *receipts* of idempotent requests.

mod changes;
mod key;

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use quorate_types::Time;
use quorate_types::gossip::{GossipEntry, GossipPage};

use self::changes::ChangeLog;
pub use self::changes::Lagged;
use self::key::Key;
use crate::entry::{Entry, Sibling};
use crate::knowledge::Knowledge;

/// Time for which a tombstone is kept. A node that is away for longer needs a costlier repair.
pub(crate) const TOMBSTONE_TTL: Duration = Duration::from_secs(60);

/// Memory for receipts, about 30,000 of single writes. Beyond it, the oldest expire early.
pub(crate) const RECEIPT_BYTES_MAX: usize = 16 << 20;

/// Writers in a key's clock beyond which those without a sibling are dropped.
const CLOCK_PRUNE_ABOVE: usize = 64;

/// Keys that one step examines or expires, which takes about a millisecond.
pub(crate) const STEP_KEYS: usize = 4096;

/// Size of the values at which a page of a listing or a watch ends.
const PAGE_BYTES: usize = 1 << 20;

pub(crate) fn path(namespace: &str, key: &str) -> String {
    let length = u8::try_from(namespace.len()).unwrap_or(u8::MAX);
    let mut path = String::with_capacity(2 + namespace.len() + key.len());
    path.push(char::from(length));
    path + namespace + key
}

pub(crate) fn is_receipt(path: &str) -> bool {
    path.starts_with('\0')
}

/// The size of a node's gossip keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// Keys that have a value.
    pub keys: usize,
    /// Deleted or expired keys that are not collected yet.
    pub tombstones: usize,
    /// The memory of both, bytes.
    pub bytes: usize,
    /// The memory of the results that are recorded for idempotency keys, bytes.
    pub receipt_bytes: usize,
}

impl Usage {
    fn count(&mut self, path: &str, entry: &Entry, change: fn(&mut usize, usize)) {
        let bytes = entry.bytes(path);
        if entry.siblings.is_empty() {
            change(&mut self.tombstones, usize::from(bytes > 0));
            change(&mut self.bytes, bytes);
        } else if is_receipt(path) {
            change(&mut self.receipt_bytes, bytes);
        } else {
            change(&mut self.keys, 1);
            change(&mut self.bytes, bytes);
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Timer {
    Expiry,
    Receipt,
    Tombstone,
    /// A tombstone that names a write which this node has not seen.
    Unsettled,
}

const TIMERS: [Timer; 4] = [Timer::Expiry, Timer::Receipt, Timer::Tombstone, Timer::Unsettled];

#[derive(Debug)]
struct Slot {
    path: Arc<str>,
    entry: Entry,
    timer: Option<(Timer, Time)>,
    /// The position of the entry's latest change in the change log.
    changed: u64,
}

/// The deadlines of each kind of timer. A slot has at most one.
#[derive(Debug, Default)]
struct Timers([BTreeSet<(Time, Arc<str>)>; TIMERS.len()]);

impl Timers {
    fn set(&mut self, slot: &mut Slot, timer: Option<(Timer, Time)>) {
        if slot.timer == timer {
            return;
        }
        if let Some((kind, at)) = std::mem::replace(&mut slot.timer, timer) {
            self.0[kind as usize].remove(&(at, Arc::clone(&slot.path)));
        }
        if let Some((kind, at)) = timer {
            self.0[kind as usize].insert((at, Arc::clone(&slot.path)));
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Store {
    slots: BTreeMap<Key, Slot>,
    timers: Timers,
    changes: ChangeLog,
    usage: Usage,
    pub(crate) knowledge: Knowledge,
}

impl Store {
    pub(crate) const fn usage(&self) -> Usage {
        self.usage
    }

    pub(crate) fn get(&self, path: &str) -> Option<&Entry> {
        self.slots.get(path.as_bytes()).map(|slot| &slot.entry)
    }

    /// The entries whose paths follow `after`, in order.
    pub(crate) fn after(&self, after: &str) -> impl Iterator<Item = (&Arc<str>, &Entry)> {
        self.slots_from(Bound::Excluded(after)).map(|slot| (&slot.path, &slot.entry))
    }

    /// Like [`Self::after`], for the paths that start with one of these ordered prefixes.
    pub(crate) fn after_in<'a>(
        &'a self,
        after: &'a str,
        prefixes: &'a [String],
    ) -> impl Iterator<Item = (&'a Arc<str>, &'a Entry)> {
        prefixes.iter().flat_map(move |prefix| {
            let entries = self.after(after.max(prefix));
            entries.take_while(move |(path, _entry)| path.starts_with(prefix))
        })
    }

    fn slots_from(&self, from: Bound<&str>) -> impl Iterator<Item = &Slot> {
        let range = (from.map(str::as_bytes), Bound::Unbounded);
        self.slots.range::<[u8], _>(range).map(|(_key, slot)| slot)
    }

    /// Replaces an entry by the one that `change` derives from it, unless `change` fails.
    pub(crate) fn update<E>(
        &mut self,
        now: Time,
        path: &str,
        change: impl FnOnce(&Entry, &Knowledge) -> Result<Entry, E>,
    ) -> Result<(), E> {
        let Self { slots, timers, changes, usage, knowledge } = self;
        let (slot, mut entry) = if let Some(slot) = slots.get_mut(path.as_bytes()) {
            let entry = change(&slot.entry, knowledge)?;
            (slot, entry)
        } else {
            let entry = change(&Entry::default(), knowledge)?;
            if entry.siblings.is_empty() && knowledge.has_settled(&entry.clock) {
                knowledge.collect(&entry.clock);
                return Ok(());
            }
            let path = Arc::<str>::from(path);
            let slot = Slot { path, entry: Entry::default(), timer: None, changed: 0 };
            (slots.entry(Key::new(&slot.path)).or_insert(slot), entry)
        };
        if entry.clock.dots().len() > CLOCK_PRUNE_ABOVE && !entry.siblings.is_empty() {
            prune(&mut entry, knowledge);
        }
        let has_same_values = entry.siblings.len() == slot.entry.siblings.len()
            && entry.siblings.iter().zip(&slot.entry.siblings).all(|(new, old)| new.dot == old.dot);
        if !has_same_values && !is_receipt(path) {
            slot.changed = changes.append(Arc::clone(&slot.path));
        }
        if !has_same_values || entry.clock != slot.entry.clock {
            knowledge.note_change(&entry.clock);
        }
        let expiry = entry.siblings.iter().filter_map(|sibling| sibling.expires).min();
        let timer = match (entry.siblings.is_empty(), is_receipt(path)) {
            (true, _) if has_same_values && slot.timer.is_some() => slot.timer,
            (true, true) => Some((Timer::Tombstone, now)),
            (true, false) => Some((Timer::Tombstone, now + TOMBSTONE_TTL)),
            (false, true) => Some((Timer::Receipt, expiry.unwrap_or(now))),
            (false, false) => expiry.map(|at| (Timer::Expiry, at)),
        };
        timers.set(slot, timer);
        usage.count(path, &slot.entry, |total, part| *total -= part);
        usage.count(path, &entry, |total, part| *total += part);
        entry.siblings.shrink_to_fit();
        slot.entry = entry;
        Ok(())
    }

    /// Removes the siblings of an entry that fail `keep`.
    pub(crate) fn retain(&mut self, now: Time, path: &str, keep: impl FnMut(&Sibling) -> bool) {
        let Ok(()) = self.update::<Infallible>(now, path, |entry, _knowledge| {
            let mut entry = entry.clone();
            entry.siblings.retain(keep);
            Ok(entry)
        });
    }

    /// The time at which `expire` next has work.
    pub(crate) fn next_deadline(&self) -> Option<Time> {
        self.timers.0.iter().filter_map(|timers| Some(timers.first()?.0)).min()
    }

    /// Expires values and collects tombstones, early if the store is near `bytes_max`.
    pub(crate) fn expire(&mut self, now: Time, bytes_max: usize) {
        for kind in TIMERS {
            for _ in 0..STEP_KEYS {
                let is_tight = self.usage.bytes > bytes_max - bytes_max / 8;
                let is_early = match kind {
                    Timer::Receipt => self.usage.receipt_bytes > RECEIPT_BYTES_MAX,
                    Timer::Tombstone => is_tight,
                    Timer::Expiry | Timer::Unsettled => false,
                };
                let first = self.timers.0[kind as usize].first();
                let Some((_at, path)) = first.filter(|(at, _path)| is_early || *at <= now) else {
                    break;
                };
                let path = Arc::clone(path);
                match kind {
                    Timer::Expiry => self.retain(now, &path, |sibling| sibling.is_live(now)),
                    Timer::Receipt => self.retain(now, &path, |_sibling| false),
                    Timer::Tombstone => self.collect(now, &path, false),
                    // The write may never arrive, and the tombstone must not fill the store for ever.
                    Timer::Unsettled => self.collect(now, &path, is_tight),
                }
            }
        }
    }

    /// Drops a tombstone once the node's own clock rejects every value that the tombstone does.
    fn collect(&mut self, now: Time, path: &str, is_forced: bool) {
        let Some(slot) = self.slots.get_mut(path.as_bytes()) else { return };
        if !is_forced && !self.knowledge.has_settled(&slot.entry.clock) {
            return self.timers.set(slot, Some((Timer::Unsettled, now + TOMBSTONE_TTL)));
        }
        self.timers.set(slot, None);
        self.knowledge.collect(&slot.entry.clock);
        self.usage.count(path, &slot.entry, |total, part| *total -= part);
        self.slots.remove(path.as_bytes());
    }

    pub(crate) fn list(
        &self,
        now: Time,
        (namespace, prefix): (&str, &str),
        cursor: Option<&str>,
        limit: usize,
    ) -> GossipPage {
        let start = path(namespace, prefix);
        let key_at = start.len() - prefix.len();
        let after = cursor.map(|cursor| path(namespace, cursor)).filter(|after| *after >= start);
        let from = after.as_deref().map_or(Bound::Included(start.as_str()), Bound::Excluded);
        let slots = self.slots_from(from).take_while(|slot| slot.path.starts_with(&start));
        let (mut page, mut bytes, mut last) = (GossipPage::default(), 0, None);
        for (examined, slot) in slots.enumerate() {
            let path = &slot.path;
            let found = view(now, &path[key_at..], &slot.entry);
            let is_full = page.entries.len() >= limit.max(1) || bytes >= PAGE_BYTES;
            if is_full && !found.values.is_empty() || examined >= 4 * STEP_KEYS {
                page.cursor = last.map(str::to_owned);
                break;
            }
            last = Some(&path[key_at..]);
            if !found.values.is_empty() {
                bytes += slot.entry.value_bytes();
                page.entries.push(found);
            }
        }
        page
    }

    pub(crate) const fn position(&self) -> u64 {
        self.changes.newest()
    }

    /// Returns the state of some keys that changed after `position`, and advances `position`.
    pub(crate) fn changes(
        &self,
        now: Time,
        (namespace, prefix): (&str, &str),
        position: &mut u64,
    ) -> Result<Vec<GossipEntry>, Lagged> {
        let start = path(namespace, prefix);
        let key_at = start.len() - prefix.len();
        let (mut changed, mut bytes) = (Vec::new(), 0);
        for path in self.changes.after(*position)?.take(STEP_KEYS) {
            *position += 1;
            if !path.starts_with(&start) {
                continue;
            }
            match self.slots.get(path.as_bytes()) {
                // A later change of the key is in the log.
                Some(slot) if slot.changed != *position && slot.changed != 0 => {}
                Some(slot) => {
                    bytes += slot.entry.value_bytes();
                    changed.push(view(now, &path[key_at..], &slot.entry));
                }
                None => changed.push(view(now, &path[key_at..], &Entry::default())),
            }
            if bytes >= PAGE_BYTES {
                break;
            }
        }
        Ok(changed)
    }
}

pub(crate) fn view(now: Time, key: &str, entry: &Entry) -> GossipEntry {
    GossipEntry { key: key.to_owned(), values: entry.values(now), clock: entry.clock.clone() }
}

/// Drops the writers that have no sibling and that the node's own clock covers.
fn prune(entry: &mut Entry, knowledge: &mut Knowledge) {
    let Entry { clock, siblings } = entry;
    knowledge.collect(clock);
    clock.retain(|dot| {
        let has_sibling = siblings.binary_search_by_key(&dot.writer, |it| it.dot.writer).is_ok();
        has_sibling || !knowledge.is_settled(*dot)
    });
}
