//! The change log: the most recent changes, for watchers. The log is replicated state, so every
//! node has the same changes.

use std::sync::Arc;

use imbl::Vector;

use quorate_types::kv::{Change, Holder, Revision, SeatKind, Subject, What};

use super::{Kept, Kv, weight};
use crate::set_hash::{Canon, Canonical, Mark};

/// The overhead of a change, excluding its key and value.
const CHANGE_BYTES: u64 = 64;

/// A logged change. A put shares its record with the key table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Told {
    Put(Arc<Kept>),
    Deleted { key: Arc<str>, expired: bool },
    Seat { kind: SeatKind, name: Arc<str>, holder: Option<Holder> },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Noted {
    pub(crate) namespace: Arc<str>,
    pub(crate) told: Told,
    mark: Mark,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Window {
    /// Oldest first.
    pub(crate) changes: Vector<(Revision, Arc<Noted>)>,
    pub(super) bytes: u64,
}

impl Told {
    fn bytes(&self) -> u64 {
        let long = |count: usize| u64::try_from(count).unwrap_or(u64::MAX);
        CHANGE_BYTES
            + match self {
                Self::Put(kept) => weight(&kept.record),
                Self::Deleted { key, .. } => long(key.len()),
                Self::Seat { name, holder, .. } => {
                    let shown = holder.as_ref().map_or(0, |holder| holder.value.0.len());
                    long(name.len() + shown)
                }
            }
    }

    fn is_about(&self, subject: &Subject) -> bool {
        match (self, subject) {
            (Self::Put(kept), Subject::Key(wanted)) => *kept.record.key == **wanted,
            (Self::Put(kept), Subject::Prefix(prefix)) => kept.record.key.starts_with(&**prefix),
            (Self::Deleted { key, .. }, Subject::Key(wanted)) => **key == **wanted,
            (Self::Deleted { key, .. }, Subject::Prefix(prefix)) => key.starts_with(&**prefix),
            (Self::Seat { kind, name, .. }, Subject::Seat(of, named)) => {
                kind == of && **name == **named
            }
            (Self::Seat { .. }, Subject::Key(_) | Subject::Prefix(_))
            | (Self::Put(_) | Self::Deleted { .. }, Subject::Seat(..)) => false,
        }
    }

    /// Converts the change to the form that watchers receive.
    pub(crate) fn shown(&self) -> What {
        match self {
            Self::Put(kept) => What::Put(kept.record.clone()),
            Self::Deleted { key, expired } => {
                What::Deleted { key: Arc::clone(key), expired: *expired }
            }
            Self::Seat { kind, name, holder } => {
                What::Seat { kind: *kind, name: Arc::clone(name), holder: holder.clone() }
            }
        }
    }
}

impl Canonical for Told {
    fn write(&self, canon: &mut Canon) {
        match self {
            Self::Put(kept) => {
                0_u8.write(canon);
                kept.mark.write(canon);
            }
            Self::Deleted { key, expired } => {
                (1_u8, *expired).write(canon);
                key.write(canon);
            }
            Self::Seat { kind, name, holder } => {
                (2_u8, *kind).write(canon);
                name.write(canon);
                holder.write(canon);
            }
        }
    }
}

/// The fields that a change's hash covers.
struct Of<'a>(Revision, &'a Arc<str>, &'a Told);

impl Canonical for Of<'_> {
    fn write(&self, canon: &mut Canon) {
        self.0.write(canon);
        self.1.write(canon);
        self.2.write(canon);
    }
}

impl Window {
    pub(crate) fn newest(&self) -> Option<Revision> {
        self.changes.last().map(|(revision, _noted)| *revision)
    }

    /// Recomputes the hashes of all changes.
    pub(super) fn marks(&self) -> impl Iterator<Item = Mark> {
        let of = |(revision, noted): &(Revision, Arc<Noted>)| {
            Mark::of("kv-change", &Of(*revision, &noted.namespace, &noted.told))
        };
        self.changes.iter().map(of)
    }

    /// The changes to a subject after a revision, oldest first.
    pub(crate) fn after<'a>(
        &'a self,
        namespace: &'a str,
        subject: &'a Subject,
        after: Revision,
    ) -> impl Iterator<Item = Change> + 'a {
        let place = self.changes.binary_search_by_key(&after, |(revision, _noted)| *revision);
        let later = place.map_or_else(|next| next, |same| same + 1)..self.changes.len();
        let changes = self.changes.focus().narrow(later);
        changes
            .into_iter()
            .filter(move |(_revision, noted)| {
                &*noted.namespace == namespace && noted.told.is_about(subject)
            })
            .map(|(revision, noted)| Change { revision: *revision, what: noted.told.shown() })
    }
}

impl Kv {
    /// Empties the log. Watchers at a revision before `upto` must list again.
    pub(super) fn forget_changes(&mut self, upto: Revision) {
        for (_revision, noted) in &std::mem::take(&mut self.window).changes {
            self.sum.remove(noted.mark);
        }
        self.counters.forgotten = upto;
    }

    /// Appends a change, and compacts the oldest ones above the limits.
    pub(super) fn tell(&mut self, namespace: &Arc<str>, revision: Revision, told: Told) {
        assert!(self.window.newest() < Some(revision), "revision {revision} is out of order");
        let mark = Mark::of("kv-change", &Of(revision, namespace, &told));
        self.sum.add(mark);
        self.window.bytes += told.bytes();
        let noted = Noted { namespace: Arc::clone(namespace), told, mark };
        self.window.changes.push_back((revision, Arc::new(noted)));
        while self.window.changes.len() > self.bounds.window_max
            || self.window.bytes > self.bounds.window_bytes_max
        {
            let Some((oldest, noted)) = self.window.changes.pop_front() else { return };
            self.sum.remove(noted.mark);
            self.window.bytes -= noted.told.bytes();
            self.counters.forgotten = oldest;
        }
    }
}
