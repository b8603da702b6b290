//! The archive: completed tasks whose records have moved from memory into blobs.
//!
//! The leader writes the records of up to a thousand tasks of one namespace into a blob, a *pack*.
//! Once the pack is durable, it proposes `Archive`, and every replica drops those records. The
//! state keeps the pack's digest, its tasks' ids as bitmaps, and a *stub* by which a repeated
//! submission finds each task. Applying an entry therefore never reads a disk.
//!
//! A read loads the records that it needs into a private copy of the state, and then runs as if
//! they had never left. Dead letters and cancelled tasks stay in memory, because they can be
//! retried. A pack expires as a whole, with the last of its tasks.

mod draft;
mod file;
mod prefixes;
mod stubs;
mod table;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_types::doctor::Evictions;
use quorate_types::{Digest, Payload, RequestError, TaskId, Time};

pub(crate) use self::draft::memory_of;
pub use self::draft::{Drafts, PackDraft};
pub use self::file::PackError;
pub(crate) use self::stubs::Fingerprint;
use self::stubs::Stubs;
pub(crate) use self::table::{Archive, Pack};
use super::Shard;
use super::shares::Measure;
use super::task::Task;
use crate::clock::ApplyAt;
use crate::maps::count_down;
use crate::outcome::{Events, Outcome};
use crate::set_hash::SetHash;

/// The packs that one entry drops. Each takes about a millisecond.
pub(super) const DROPPED_MAX: usize = 4;

fn blob_of(payload: &Payload) -> Option<Digest> {
    if let Payload::Blob { digest, .. } = payload { Some(*digest) } else { None }
}

/// The answer to a command that needs the record of an archived task. An idempotency key stores
/// this text, so it cannot be reworded.
pub(crate) fn refusal_of_archived(id: TaskId) -> RequestError {
    RequestError::Conflict(format!("task {id} has already ended: completed"))
}

impl Shard {
    /// A number that changes with a task's record or its journal.
    fn checksum(&self, task: &Task) -> u64 {
        let mut sum = SetHash::default();
        sum.add(task.stored_hash());
        self.workflows.records_of(task.id).for_each(|record| sum.add(record.hash()));
        sum.digest().0.first_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes))
    }

    /// Replaces tasks by a reference to their pack. Skips those that have changed or gone since the
    /// pack was written.
    pub(super) fn archive_tasks(
        &mut self,
        at: ApplyAt,
        digest: Digest,
        listed: Vec<(TaskId, u64)>,
        events: &mut Events,
    ) -> Outcome {
        let unchanged = BTreeMap::from_iter(listed).into_iter().filter_map(|(id, checksum)| {
            self.task(id).filter(|task| task.result().is_some() && self.checksum(task) == checksum)
        });
        let mut tasks: Vec<Arc<Task>> = unchanged.cloned().collect();
        let Some(namespace) = tasks.first().map(|task| task.spec.namespace.clone()) else {
            return Outcome::Done;
        };
        tasks.retain(|task| task.spec.namespace == namespace);
        let pack = self.describe_pack(at.now, digest, namespace, &tasks);
        tasks.iter().for_each(|task| _ = self.discard(at, task.id, events));
        self.store_pack(Arc::new(pack));
        Outcome::Done
    }

    fn describe_pack(
        &self,
        now: Time,
        digest: Digest,
        namespace: String,
        tasks: &[Arc<Task>],
    ) -> Pack {
        let blobs = tasks.iter().flat_map(|task| {
            let values = self.workflows.entries(task.id, 0).flat_map(|it| &it.content.value);
            values.chain([&task.spec.input]).chain(task.result()).filter_map(blob_of)
        });
        let graph = |task: &Task| self.workflows.get(task.id).and_then(|it| it.graph);
        let (mut keys, nonces) = Stubs::of(tasks.iter().map(|task| (&**task, graph(task))), now);
        if self.faults.injected().archived_key_dropped {
            keys = Stubs::default();
        }
        Pack {
            number: self.archive.next_number(),
            digest,
            namespace,
            expires: tasks.iter().filter_map(|task| task.expires()).max().unwrap_or(now),
            members: table::members(tasks.iter().map(|task| (task.spec.queue.as_str(), task.id))),
            has_workflows: tasks.iter().any(|task| self.workflows.get(task.id).is_some()),
            blobs: blobs.collect::<BTreeSet<_>>().into_iter().collect(),
            keys,
            nonces_until: (!nonces.is_empty()).then(|| now + stubs::NONCE_WINDOW),
            nonces,
        }
    }

    /// Adds a pack, or replaces the one with its number.
    pub(crate) fn store_pack(&mut self, pack: Arc<Pack>) {
        self.count_pack(&pack, true);
        if let Some(before) = self.archive.insert(pack) {
            self.count_pack(&before, false);
        }
    }

    fn drop_pack(&mut self, number: u32) -> Option<Arc<Pack>> {
        let pack = self.archive.remove(number)?;
        self.count_pack(&pack, false);
        Some(pack)
    }

    /// Counts a pack in the indexes that it shares with the tasks in memory.
    fn count_pack(&mut self, pack: &Pack, present: bool) {
        for blob in pack.blobs.iter().chain([&pack.digest]) {
            if present {
                *self.indexes.blobs.entry(*blob).or_default() += 1;
            } else {
                count_down(&mut self.indexes.blobs, blob);
            }
        }
        for part in &pack.members {
            self.indexes.by_queue.count_archived(&pack.namespace, &part.queue, part.len(), present);
        }
    }

    /// Takes those of the tasks that are archived out of their packs. The files stay as they are.
    pub(super) fn remove_archived(&mut self, tasks: &[TaskId]) {
        let packs = tasks.iter().filter_map(|id| self.archive.pack_of(*id));
        let packs: BTreeMap<_, _> = packs.map(|pack| (pack.number, Arc::clone(pack))).collect();
        let removed = BTreeSet::from_iter(tasks);
        for (number, pack) in packs {
            let members = table::members(pack.tasks().filter(|(_queue, id)| !removed.contains(id)));
            if members.is_empty() {
                self.drop_pack(number);
            } else {
                self.store_pack(Arc::new(Pack { members, ..Pack::clone(&pack) }));
            }
        }
    }

    /// Drops one expired pack, or the nonces of one. Returns whether there was any.
    pub(super) fn expire_pack(&mut self, now: Time) -> bool {
        if let Some((_at, number)) = self.archive.shares().first().filter(|(at, _)| *at <= now) {
            self.drop_pack(number);
        } else if let Some(pack) = self.archive.with_stale_nonces(now) {
            let pack = Pack { nonces: Stubs::default(), nonces_until: None, ..Pack::clone(pack) };
            self.store_pack(Arc::new(pack));
        } else {
            return false;
        }
        true
    }

    /// Drops the first packs of the largest namespace while the archive has too many tasks.
    pub(super) fn trim_archive(&mut self, at: ApplyAt, tasks_max: u64) -> Outcome {
        for _pack in 0..DROPPED_MAX {
            let shares = self.archive.shares();
            let largest = shares.largest(Measure::Weight).filter(|_| shares.weight() > tasks_max);
            let first = largest.and_then(|share| share.records.get_min().copied());
            let Some(pack) = first.and_then(|(_at, number)| self.drop_pack(number)) else { break };
            let (tasks, namespace) = (pack.len(), pack.namespace.clone());
            self.count_evictions(Evictions { tasks, last: at.now, namespace, from_archive: true });
        }
        Outcome::Done
    }

    /// Brings archived tasks back from the content of their pack, and returns the size of their
    /// records. Only a reader's copy of the state may do this.
    pub(crate) fn unarchive(
        &mut self,
        content: &[u8],
        tasks: &[TaskId],
    ) -> Result<usize, PackError> {
        let (records, bytes) = file::read(content, tasks, &mut self.specs)?;
        self.remove_archived(tasks);
        for (task, workflow) in records {
            self.store(task);
            workflow.into_iter().for_each(|record| self.restore_workflow_record(record));
        }
        Ok(bytes)
    }
}
