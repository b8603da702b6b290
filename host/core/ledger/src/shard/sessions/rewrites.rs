//! The latest changes that replaced or removed segments of lists. They tell a reader whether a list has only
//! grown between two of its pages. They are not part of the replicated state.

use std::sync::Arc;

use imbl::Vector;

use quorate_types::Index;
use quorate_types::session::SessionId;

/// A read starts over if the shard replaces more lists than this while it lasts.
const REWRITES_MAX: usize = 4096;

#[derive(Clone, Debug)]
struct Rewrite {
    entry: Index,
    session: SessionId,
    /// Absent if the session was removed.
    list: Option<Arc<str>>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Rewrites {
    /// The entry that is being applied.
    applying: Index,
    /// All rewrites after this entry are known. Absent until this replica applies one.
    known_after: Option<Index>,
    /// Oldest first.
    latest: Vector<Rewrite>,
}

/// Replicas with the same state remember different rewrites.
impl PartialEq for Rewrites {
    fn eq(&self, _other: &Self) -> bool {
        true
    }
}

impl Eq for Rewrites {}

impl Rewrites {
    /// An entry after which a list has only grown.
    pub(crate) fn grown_since(&self, id: &SessionId, key: &str) -> Option<Index> {
        let is_own =
            |it: &&Rewrite| it.session == *id && it.list.as_deref().is_none_or(|list| list == key);
        self.latest.iter().rev().find(is_own).map(|it| it.entry).or(self.known_after)
    }

    pub(crate) fn begin_entry(&mut self, entry: Index) {
        self.applying = entry;
        self.known_after.get_or_insert(Index(entry.0.saturating_sub(1)));
    }

    pub(super) fn note_list(&mut self, id: &SessionId, key: &str) {
        self.note(id, Some(key.into()));
    }

    pub(super) fn note_removal(&mut self, id: &SessionId) {
        self.note(id, None);
    }

    fn note(&mut self, id: &SessionId, list: Option<Arc<str>>) {
        if self.latest.len() == REWRITES_MAX {
            self.known_after = self.latest.pop_front().map(|forgotten| forgotten.entry);
        }
        self.latest.push_back(Rewrite { entry: self.applying, session: id.clone(), list });
    }
}
