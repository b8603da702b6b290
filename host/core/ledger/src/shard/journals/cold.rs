//! Moves the large values of unfinished tasks' journals to packs.
//!
//! No command reads the value of a step or of a completed child, so a task runs on while these are on
//! disk. A page of the journal ends before such an entry, and its reader loads the value into its own
//! copy of the ledger. Once the task has completed, the leader brings the values back for the archive.

use std::sync::Arc;

use bytes::Bytes;
use imbl::{OrdMap, OrdSet};

use quorate_types::{Digest, Payload, TaskId};

use super::records::{ColdValue, Entry, JournalSize, Workflow};
use super::table::Journals;
use crate::shard::blobs::JournalBlobs;
use crate::shard::cold::{ColdPacks, PackRef};
use crate::shard::sessions::Values;

/// A kept task with more such values moves them, instead of waiting for the archive.
const KEPT_BYTES_MAX: u64 = 512 << 10;

pub(crate) fn value_checksum(value: &[u8]) -> u64 {
    let Digest(bytes) = Digest::of(value);
    bytes.first_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes))
}

/// The journals whose values could move, or must come back. Derived from the entries.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ColdIndex {
    pub(super) packs: ColdPacks,
    /// The bytes that each unfinished or kept task could move, and their sum.
    movable: OrdMap<TaskId, u64>,
    movable_bytes: u64,
    /// The completed tasks that have values on disk.
    completed: OrdSet<TaskId>,
}

impl ColdIndex {
    pub(crate) const fn packs(&self) -> &ColdPacks {
        &self.packs
    }

    pub(crate) const fn movable(&self) -> &OrdMap<TaskId, u64> {
        &self.movable
    }

    pub(crate) const fn movable_bytes(&self) -> u64 {
        self.movable_bytes
    }

    pub(crate) const fn completed(&self) -> &OrdSet<TaskId> {
        &self.completed
    }

    pub(super) fn update(&mut self, task: TaskId, size: JournalSize, workflow: Option<&Workflow>) {
        let has_ended = workflow.is_some_and(|it| it.finished.is_some());
        self.movable_bytes -= self.movable.remove(&task).unwrap_or(0);
        // A dead letter that the archive cannot take would otherwise stay in memory for good.
        let is_large = size.cold > 0 || size.movable_bytes > KEPT_BYTES_MAX;
        let may_move =
            !has_ended || is_large && workflow.is_some_and(|it| it.is_kept && !it.is_completed);
        if may_move && size.movable_bytes > 0 {
            self.movable.insert(task, size.movable_bytes);
            self.movable_bytes += size.movable_bytes;
        }

        if workflow.is_some_and(|it| it.is_completed) && size.cold > 0 {
            self.completed.insert(task);
        } else {
            self.completed.remove(&task);
        }
    }
}

impl Journals {
    pub(crate) fn place_of(&self, task: TaskId, name: &str) -> Option<PackRef> {
        Some(self.entry(task, name)?.cold.as_ref()?.place)
    }

    /// The place of any value of a task that is on disk.
    pub(crate) fn first_place(&self, task: TaskId) -> Option<PackRef> {
        self.entries(task, 0).find_map(|entry| Some(entry.cold.as_ref()?.place))
    }

    /// Points an entry to a pack, unless its value is another by now.
    pub(in crate::shard) fn freeze(
        &mut self,
        task: TaskId,
        name: &str,
        place: PackRef,
        blobs: &mut JournalBlobs<'_>,
    ) {
        let Some(entry) = self.entry(task, name) else { return };
        let is_open = self.cold_index().movable.contains_key(&task);

        let bytes = match (&entry.cold, entry.movable_value()) {
            (Some(cold), _) if cold.place.checksum == place.checksum => cold.bytes,
            (None, Some(value)) if is_open && value_checksum(value) == place.checksum => {
                value.len() as u64
            }
            _ => return,
        };

        let mut entry = Entry { cold: Some(Box::new(ColdValue { place, bytes })), ..entry.clone() };
        entry.content.value = None;
        self.store_entry(Arc::new(entry), blobs);
    }

    /// Brings back those of the values that are still on disk. Returns false if there are none.
    pub(in crate::shard) fn thaw(
        &mut self,
        task: TaskId,
        values: Values,
        blobs: &mut JournalBlobs<'_>,
    ) -> bool {
        let mut has_thawed = false;
        for (name, value) in values {
            let Some(entry) = self.awaiting(task, &name, &value) else { continue };

            let mut entry = Entry { cold: None, ..entry.clone() };
            entry.content.value = Some(Payload::Inline(value));
            self.store_entry(Arc::new(entry), blobs);
            has_thawed = true;
        }
        has_thawed
    }

    /// The entry whose value on disk is this one.
    pub(crate) fn awaiting(&self, task: TaskId, name: &str, value: &Bytes) -> Option<&Entry> {
        let entry = self.entry(task, name)?;
        (entry.cold.as_ref()?.place.checksum == value_checksum(value)).then_some(entry)
    }
}
