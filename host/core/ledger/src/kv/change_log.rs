//! The most recent changes, for watchers. They are replicated state, the same on every node.

use std::sync::Arc;

use imbl::Vector;

use quorate_types::Index;
use quorate_types::kv::{Change, Holder, KvEvent, LockKind, Revision, WatchTarget};

use super::{KeyEntry, Kv, record_size};
use crate::set_hash::{Canonical, HashWriter, RecordHash};

/// The overhead of a change, excluding its key and value.
const CHANGE_BYTES: u64 = 64;

/// A logged change. A put shares its record with the key table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ChangeKind {
    Put(Arc<KeyEntry>),
    Deleted { key: Arc<str>, expired: bool },
    Lock { kind: LockKind, name: Arc<str>, holder: Option<Holder> },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ChangeEntry {
    pub(crate) namespace: Arc<str>,
    pub(crate) change: ChangeKind,
    hash: RecordHash,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ChangeLog {
    /// Oldest first.
    pub(crate) changes: Vector<(Revision, Arc<ChangeEntry>)>,
    pub(super) bytes: u64,
}

impl ChangeKind {
    fn bytes(&self) -> u64 {
        let size = |count: usize| u64::try_from(count).unwrap_or(u64::MAX);
        CHANGE_BYTES
            + match self {
                Self::Put(stored) => record_size(&stored.record),
                Self::Deleted { key, .. } => size(key.len()),
                Self::Lock { name, holder, .. } => {
                    let value_len = holder.as_ref().map_or(0, |holder| holder.value.0.len());
                    size(name.len() + value_len)
                }
            }
    }

    fn name(&self) -> &str {
        match self {
            Self::Put(stored) => &stored.record.key,
            Self::Deleted { key: name, .. } | Self::Lock { name, .. } => name,
        }
    }

    fn matches(&self, subject: &WatchTarget) -> bool {
        match (self, subject) {
            (Self::Put(stored), WatchTarget::Key(wanted)) => *stored.record.key == **wanted,
            (Self::Put(stored), WatchTarget::Prefix(prefix)) => {
                stored.record.key.starts_with(&**prefix)
            }
            (Self::Deleted { key, .. }, WatchTarget::Key(wanted)) => **key == **wanted,
            (Self::Deleted { key, .. }, WatchTarget::Prefix(prefix)) => key.starts_with(&**prefix),
            (Self::Lock { kind, name, .. }, WatchTarget::Seat(of, named)) => {
                kind == of && **name == **named
            }
            (Self::Lock { .. }, WatchTarget::Key(_) | WatchTarget::Prefix(_))
            | (Self::Put(_) | Self::Deleted { .. }, WatchTarget::Seat(..)) => false,
        }
    }

    pub(crate) fn to_event(&self) -> KvEvent {
        match self {
            Self::Put(stored) => KvEvent::Put(stored.record.clone()),
            Self::Deleted { key, expired } => {
                KvEvent::Deleted { key: Arc::clone(key), expired: *expired }
            }
            Self::Lock { kind, name, holder } => {
                KvEvent::Seat { kind: *kind, name: Arc::clone(name), holder: holder.clone() }
            }
        }
    }
}

impl Canonical for ChangeKind {
    fn write(&self, out: &mut HashWriter) {
        match self {
            Self::Put(stored) => {
                0_u8.write(out);
                stored.hash.write(out);
            }
            Self::Deleted { key, expired } => {
                (1_u8, *expired).write(out);
                key.write(out);
            }
            Self::Lock { kind, name, holder } => {
                (2_u8, *kind).write(out);
                name.write(out);
                holder.write(out);
            }
        }
    }
}

/// The fields that a change's hash covers.
struct ChangeRef<'a>(Revision, &'a Arc<str>, &'a ChangeKind);

impl Canonical for ChangeRef<'_> {
    fn write(&self, out: &mut HashWriter) {
        self.0.write(out);
        self.1.write(out);
        self.2.write(out);
    }
}

impl ChangeLog {
    pub(crate) fn newest(&self) -> Option<Revision> {
        self.changes.last().map(|(revision, _logged)| *revision)
    }

    pub(super) fn hashes(&self) -> impl Iterator<Item = RecordHash> {
        let of = |(revision, logged): &(Revision, Arc<ChangeEntry>)| {
            RecordHash::of("kv-change", &ChangeRef(*revision, &logged.namespace, &logged.change))
        };
        self.changes.iter().map(of)
    }

    fn entries_after(
        &self,
        after: Revision,
    ) -> impl Iterator<Item = &(Revision, Arc<ChangeEntry>)> {
        let position = self.changes.binary_search_by_key(&after, |(revision, _logged)| *revision);
        let later = position.map_or_else(|next| next, |same| same + 1)..self.changes.len();
        self.changes.focus().narrow(later).into_iter()
    }

    pub(crate) fn names_after(&self, after: Revision) -> impl Iterator<Item = (&str, &str)> {
        self.entries_after(after)
            .map(|(_revision, logged)| (&*logged.namespace, logged.change.name()))
    }

    /// The changes to a subject after a revision, oldest first.
    pub(crate) fn after<'a>(
        &'a self,
        namespace: &'a str,
        subject: &'a WatchTarget,
        after: Revision,
    ) -> impl Iterator<Item = Change> + 'a {
        self.entries_after(after)
            .filter(move |(_revision, logged)| {
                &*logged.namespace == namespace && logged.change.matches(subject)
            })
            .map(|(revision, logged)| Change {
                revision: *revision,
                what: logged.change.to_event(),
            })
    }
}

impl Kv {
    /// Empties the log. Watchers at a revision before `upto` must list again.
    pub(super) fn compact_all(&mut self, upto: Revision) {
        for (_revision, logged) in &std::mem::take(&mut self.change_log).changes {
            self.sum.remove(logged.hash);
        }
        self.counters.compacted = upto;
    }

    /// Appends a change, and compacts the oldest ones above the limits.
    pub(super) fn publish(&mut self, namespace: &Arc<str>, revision: Revision, change: ChangeKind) {
        assert!(self.change_log.newest() < Some(revision), "revision {revision} is out of order");
        let hash = RecordHash::of("kv-change", &ChangeRef(revision, namespace, &change));
        self.sum.add(hash);
        self.change_log.bytes += change.bytes();
        let logged = ChangeEntry { namespace: Arc::clone(namespace), change, hash };
        self.change_log.changes.push_back((revision, Arc::new(logged)));
        while self.change_log.changes.len() > self.limits.changes_max
            || self.change_log.bytes > self.limits.change_bytes_max
        {
            self.drop_oldest_change();
        }
    }

    /// Drops the changes of the entries up to `upto`.
    pub(crate) fn erase_history(&mut self, upto: Index) {
        while self.change_log.changes.front().is_some_and(|(oldest, _)| oldest.index <= upto) {
            self.drop_oldest_change();
        }
    }

    fn drop_oldest_change(&mut self) {
        let Some((oldest, logged)) = self.change_log.changes.pop_front() else {
            unreachable!("an empty change log is within its limits")
        };
        self.sum.remove(logged.hash);
        self.change_log.bytes -= logged.change.bytes();
        self.counters.compacted = oldest;
    }
}
