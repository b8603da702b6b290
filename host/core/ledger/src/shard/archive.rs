//! The archive: finished tasks whose records have moved from memory into blobs.
//!
//! The leader writes the records of up to a thousand tasks of one namespace into a blob, a *pack*.
//! Once the pack is durable, it proposes `Archive`, and every replica drops those records. The
//! state keeps the pack's digest, its tasks' ids as bitmaps, and a *stub* by which a repeated
//! submission finds each task. Applying an entry therefore never reads a disk.
//!
//! A read loads the records that it needs into a private copy of the state, and then runs as if
//! they had never left. A pack of completed tasks expires as a whole, with the last of them.
//!
//! Kept tasks, such as dead letters, have packs of their own, which neither expire nor are evicted.
//! A retry is the only command that changes such a task, and it carries the records.

mod filter;
mod prefixes;
mod stubs;
mod table;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_types::doctor::Evictions;
use quorate_types::service::PackRewrite;
use quorate_types::{Digest, Faults, Payload, RequestError, TaskId, TaskState, Time};

pub(crate) use self::filter::{PackFilter, Terms};
pub(crate) use self::stubs::Fingerprint;
use self::stubs::Stubs;
pub(crate) use self::table::{Archive, Pack};
use super::blobs::{Blobs, blob_of};
use super::queues::Queues;
use super::shares::Measure;
use super::task::Task;

/// The refusal of a change to a finished task, and of any command that needs an archived record. An
/// idempotency key stores this text, so it cannot be reworded.
pub(crate) fn has_ended(id: TaskId, state: TaskState) -> RequestError {
    RequestError::Conflict(format!("task {id} has already ended: {state}"))
}

/// The answer to a retry that lacks its task's record. No idempotency key stores a `Busy`.
pub(crate) fn retry_of_archived() -> RequestError {
    RequestError::Busy { what: "the archive".to_owned(), retry_after_ms: 50 }
}

/// A task that is about to leave memory, with what its pack must know of its journal.
pub(super) struct Leaving<'a> {
    pub(super) task: &'a Task,
    /// Whether the task has a journal or a parent.
    pub(super) has_workflow: bool,
    /// The digest of the graph whose first task this is.
    pub(super) graph: Option<Digest>,
    /// The values of the journal's entries.
    pub(super) values: Vec<&'a Payload>,
}

/// Counts a pack in the parts that it shares with the tasks in memory.
fn count_pack(pack: &Pack, present: bool, blobs: &mut Blobs, queues: &mut Queues) {
    for blob in pack.blobs.iter().chain([&pack.digest]) {
        blobs.count(*blob, present);
    }
    for part in &pack.members {
        queues.count_archived(&pack.namespace, &part.queue, part.state, part.len(), present);
    }
}

impl Archive {
    /// The namespaces whose archived tasks have the blob as a value.
    pub(crate) fn holders(&self, blob: Digest) -> impl Iterator<Item = &str> {
        let packs = self.packs().values();
        let holding = packs.filter(move |pack| pack.blobs.binary_search(&blob).is_ok());
        holding.map(|pack| pack.namespace.as_str())
    }

    /// Describes the next pack, which holds these tasks of one namespace.
    pub(super) fn describe(
        &self,
        now: Time,
        digest: Digest,
        filter: PackFilter,
        namespace: String,
        leaving: &[Leaving<'_>],
        faults: &Faults,
    ) -> Pack {
        let tasks = || leaving.iter().map(|one| one.task);
        let blobs = leaving.iter().flat_map(|Leaving { task, values, .. }| {
            let payloads = values.iter().copied().chain([&task.spec.input]).chain(task.result());
            payloads.filter_map(blob_of)
        });

        let (mut keys, nonces) = Stubs::of(leaving.iter().map(|one| (one.task, one.graph)), now);
        if faults.injected().archived_key_dropped {
            keys = Stubs::default();
        }

        Pack {
            number: self.next_number(),
            digest,
            namespace,
            expires: tasks()
                .map(|task| task.expires().unwrap_or(table::NEVER))
                .max()
                .unwrap_or(now),
            members: table::members(tasks().map(|task| (&*task.spec.queue, task.state(), task.id))),
            has_workflows: leaving.iter().any(|one| one.has_workflow),
            blobs: blobs.collect::<BTreeSet<_>>().into_iter().collect(),
            keys,
            nonces_until: (!nonces.is_empty()).then(|| now + stubs::NONCE_WINDOW),
            nonces,
            filter,
        }
    }

    /// Adds a pack, or replaces the one with its number.
    pub(super) fn store_pack(&mut self, pack: Arc<Pack>, blobs: &mut Blobs, queues: &mut Queues) {
        count_pack(&pack, true, blobs, queues);
        if let Some(before) = self.insert(pack) {
            count_pack(&before, false, blobs, queues);
        }
    }

    fn drop_pack(
        &mut self,
        number: u32,
        blobs: &mut Blobs,
        queues: &mut Queues,
    ) -> Option<Arc<Pack>> {
        let pack = self.remove(number)?;
        count_pack(&pack, false, blobs, queues);
        Some(pack)
    }

    /// Takes those of the tasks that are archived out of their packs. The files stay as they are.
    pub(super) fn remove_tasks(
        &mut self,
        tasks: &[TaskId],
        blobs: &mut Blobs,
        queues: &mut Queues,
    ) {
        let packs = tasks.iter().filter_map(|id| self.pack_of(*id));
        let packs: BTreeMap<_, _> = packs.map(|pack| (pack.number, Arc::clone(pack))).collect();
        let removed = BTreeSet::from_iter(tasks.iter().copied());
        for (number, pack) in packs {
            let members = pack.members_without(&removed);
            if members.is_empty() {
                self.drop_pack(number, blobs, queues);
            } else {
                self.store_pack(Arc::new(Pack { members, ..Pack::clone(&pack) }), blobs, queues);
            }
        }
    }

    /// Gives a pack its new file. A pack only ever loses tasks, so that file has all that it lists.
    pub(super) fn rewrite_pack(
        &mut self,
        rewrite: PackRewrite,
        blobs: &mut Blobs,
        queues: &mut Queues,
    ) {
        let current = self.packs().get(&rewrite.number).filter(|pack| pack.digest == rewrite.old);
        let Some(current) = current else { return };

        let unused = BTreeSet::from_iter(rewrite.unused_blobs);
        let used = current.blobs.iter().enumerate().filter(|(at, _blob)| !unused.contains(at));
        let used = used.map(|(_at, blob)| *blob).collect();
        let filter = PackFilter(rewrite.filter);
        let pack = Pack { digest: rewrite.new, blobs: used, filter, ..Pack::clone(current) };
        self.store_pack(Arc::new(pack), blobs, queues);
    }

    /// Drops one expired pack, or the nonces of one. Returns whether there was any.
    pub(super) fn expire_pack(
        &mut self,
        now: Time,
        blobs: &mut Blobs,
        queues: &mut Queues,
    ) -> bool {
        if let Some((_at, number)) = self.shares().first().filter(|(at, _)| *at <= now) {
            self.drop_pack(number, blobs, queues);
        } else if let Some(pack) = self.with_stale_nonces(now) {
            let pack = Pack { nonces: Stubs::default(), nonces_until: None, ..Pack::clone(pack) };
            self.store_pack(Arc::new(pack), blobs, queues);
        } else {
            return false;
        }
        true
    }

    /// Drops the first pack of the largest namespace, if the archive has too many tasks.
    pub(super) fn evict_pack(
        &mut self,
        now: Time,
        tasks_max: u64,
        blobs: &mut Blobs,
        queues: &mut Queues,
    ) -> Option<Evictions> {
        let shares = self.shares();
        let largest = shares.largest(Measure::Weight).filter(|_| shares.weight() > tasks_max)?;
        let (_expires, number) = largest.records.get_min().copied()?;

        let pack = self.drop_pack(number, blobs, queues)?;
        let namespace = pack.namespace.clone();
        Some(Evictions { tasks: pack.len(), last: now, namespace, from_archive: true })
    }
}
