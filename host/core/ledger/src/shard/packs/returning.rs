//! Gathers the archived records that a retry needs, from a reader's copy of the state.

use std::collections::BTreeMap;

use quorate_types::{Digest, TaskId};

use super::{families, file};
use crate::command::Unarchived;
use crate::shard::journals::Journals;
use crate::shard::listing::Listing;
use crate::shard::task::Task;

pub(crate) struct Returning<'a> {
    listing: Listing<'a>,
    journals: &'a Journals,
    /// Each task with the pack that it was loaded from.
    sources: BTreeMap<TaskId, Digest>,
    bytes: u64,
}

impl<'a> Returning<'a> {
    pub(crate) const fn new(listing: Listing<'a>, journals: &'a Journals) -> Self {
        Self { listing, journals, sources: BTreeMap::new(), bytes: 0 }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.sources.is_empty()
    }

    /// Adds a task's family, if it was loaded. Returns false if the command has no space left for it.
    pub(crate) fn add(&mut self, id: TaskId) -> bool {
        let Listing { tasks, archive } = self.listing;
        if archive.source_of(id).is_none() || self.sources.contains_key(&id) {
            return true;
        }

        let family: Vec<_> =
            families::of([id].into_iter(), tasks, self.journals).flatten().collect();
        let bytes = self.bytes + families::encoded_bytes(&family, self.journals);
        if bytes > families::BYTES_MAX && !self.is_empty() {
            return false;
        }

        self.bytes = bytes;
        self.sources
            .extend(family.iter().filter_map(|it| Some((it.id, archive.source_of(it.id)?))));
        true
    }

    pub(crate) fn finish(self) -> Unarchived {
        let tasks = self.sources.keys().filter_map(|id| self.listing.tasks.get(*id));
        let records = tasks.map(|it| (Task::clone(it), self.journals.records_of(it.id).collect()));
        Unarchived { content: file::write(records), sources: self.sources.into_iter().collect() }
    }
}
