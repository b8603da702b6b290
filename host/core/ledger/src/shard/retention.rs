//! Orders the ways in which tasks leave memory: a sweep, an operator's removal, and the archive.
//!
//! A sweep dead-letters tasks past their deadline or queue timeout, and purges finished tasks after
//! their retention, or sooner if there are too many. It spares those that are kept. It also fires the
//! timers of workflows, sessions and streams. The leader proposes the sweep, and ledger time decides
//! what is due.

use std::sync::Arc;

use bytes::Bytes;

use quorate_types::doctor::Evictions;
use quorate_types::recovery::TasksChanged;
use quorate_types::service::{Erasure, StreamId};
use quorate_types::{Digest, RequestError, TaskId, TaskState, Time};

use super::archive::PackFilter;
use super::eviction::excess;
use super::packs::{self, Drafts, Packed};
use super::task::Phase;
use super::{Lent, Shard, session_packs, turns};
use crate::blob_uses::{UseKind, UseList};
use crate::clock::ApplyAt;
use crate::command::{Eviction, Unarchived};
use crate::limits::SWEEP_MAX;
use crate::outcome::{Events, Outcome};

/// The packs that one entry drops. Each takes about a millisecond.
const DROPPED_MAX: usize = 4;

/// Sweeps and removals.
impl Shard {
    pub(super) fn sweep(&mut self, at: ApplyAt, rule: Eviction, events: &mut Events) -> Outcome {
        let now = at.now;
        self.fairness.advance(now);
        self.fairness.continue_rescan(now);

        let mut dead = 0;
        let mut purged = 0;
        let mut records = 0;
        while records < SWEEP_MAX {
            if let Some(id) = self.tasks.overdue(now) {
                self.time_out(at, id, events);
                dead += 1;
                records += 1;
            } else if let Some(changed) = self.fire_timer(at, events) {
                records += changed;
            } else if let Some(id) = self.next_purged(now, rule) {
                let Lent { cx, journals, .. } = &mut self.lend(at, events);
                if journals.keep_if_needed(cx, id) {
                    records += 1;
                    continue;
                }
                if rule == Eviction::FromLargest {
                    self.count_if_early(now, id);
                }
                records += self.discard(at, id, events);
                purged += 1;
            } else if self.archive.expire_pack(now, &mut self.blobs, &mut self.queues) {
                records += SWEEP_MAX / DROPPED_MAX;
            } else if self.fairness.drop_paid_debt(now) || self.streams.expire(now) {
                records += 1;
            } else {
                break;
            }
        }

        let more = self.tasks.overdue(now).is_some()
            || self.next_purged(now, rule).is_some()
            || self.journals.next_due(now).is_some_and(|due| due <= now)
            || self.sessions.next_due().is_some_and(|(due, _id)| *due <= now)
            || self.streams.next_due().is_some_and(|due| due <= now)
            || self.archive.next_due().is_some_and(|due| due <= now);
        Outcome::Swept { dead, purged, more }
    }

    /// The earliest time at which a sweep has work to do.
    pub(crate) fn next_due(&self, now: Time) -> Option<Time> {
        let times = [
            self.tasks.next_due(),
            self.tasks.next_to_keep().map(|_task| now),
            excess(&self.tasks, &self.journals, Eviction::FromLargest).map(|_task| now),
            self.archive.next_due(),
            self.journals.next_due(now),
            self.fairness.next_due(now),
            self.sessions.next_due().map(|(due, _id)| *due),
            self.streams.next_due(),
        ];
        times.into_iter().flatten().min()
    }

    fn next_purged(&self, now: Time, rule: Eviction) -> Option<TaskId> {
        self.tasks.expired(now).or_else(|| excess(&self.tasks, &self.journals, rule))
    }

    /// Counts an eviction, if the task is about to be purged before its retention ends.
    fn count_if_early(&mut self, now: Time, id: TaskId) {
        let Some(task) = self.task(id).filter(|task| task.expires() > Some(now)) else { return };
        let namespace = task.spec.namespace.clone();
        self.tasks.count_evictions(Evictions {
            tasks: 1,
            last: now,
            namespace,
            from_archive: false,
        });
    }

    fn time_out(&mut self, at: ApplyAt, id: TaskId, events: &mut Events) {
        let task = self.task(id).cloned();
        let Some(task) = task else { unreachable!("{id} is indexed but has no record") };
        let passed = task.spec.deadline().is_some_and(|deadline| deadline <= at.civil);
        let reason = if passed {
            "its deadline passed"
        } else {
            "no agent took it within its queue timeout"
        };

        let Lent { cx, journals, .. } = &mut self.lend(at, events);
        cx.end(&task, Phase::DeadLetter { at: at.now }, reason);
        // The same sweep must not take the turn's session for idle.
        turns::on_changed(cx, journals, id);
    }

    /// Fires one timer of a workflow or a session, and returns the number of records changed.
    fn fire_timer(&mut self, at: ApplyAt, events: &mut Events) -> Option<usize> {
        let Lent { cx, journals, .. } = &mut self.lend(at, events);
        journals.fire_timer(cx).then_some(1).or_else(|| turns::fire_timer(cx, journals))
    }

    fn discard(&mut self, at: ApplyAt, id: TaskId, events: &mut Events) -> usize {
        let Lent { cx, journals, .. } = &mut self.lend(at, events);
        turns::before_purge(cx, journals, id);
        journals.discard(cx, id) + cx.streams.remove(&StreamId::Task(id))
    }

    /// Removes those of the tasks that are finished, and in `state` if one is given.
    pub(super) fn remove_listed(
        &mut self,
        at: ApplyAt,
        mut tasks: Vec<TaskId>,
        state: Option<TaskState>,
        next: Option<TaskId>,
        events: &mut Events,
    ) -> Outcome {
        let is_accepted = |now: TaskState| now.is_final() && state.is_none_or(|it| it == now);
        tasks.retain(|id| self.listing().state_of(*id).is_ok_and(is_accepted));

        self.archive.remove_tasks(&tasks, &mut self.blobs, &mut self.queues);
        tasks.iter().for_each(|id| _ = self.discard(at, *id, events));
        Outcome::TasksChanged(TasksChanged { tasks, skipped: 0, next })
    }
}

/// The archive.
impl Shard {
    /// An estimate of the memory that archiving could free at most, bytes.
    pub(crate) const fn completed_memory(&self) -> u64 {
        packs::completed_memory(&self.tasks, &self.journals)
    }

    pub(crate) fn draft_packs(&self, memory_max: u64) -> Drafts {
        let Self { tasks, journals, sessions, kv, faults, .. } = self;
        packs::draft_packs(tasks, journals, sessions, &kv.caps, faults, memory_max)
    }

    /// Replaces tasks by a reference to their pack. Skips those that have changed or gone since the
    /// pack was written.
    pub(super) fn archive_tasks(
        &mut self,
        at: ApplyAt,
        digest: Digest,
        listed: Vec<(TaskId, u64)>,
        filter: Bytes,
        events: &mut Events,
    ) -> Outcome {
        // Even if the pack is not needed after all, no later entry will refer to it.
        self.blobs.uses.note(digest, UseKind::Opaque);

        let mut tasks = packs::unchanged(listed, &self.tasks, &self.journals, &self.sessions);
        let Some(namespace) = tasks.first().map(|task| task.spec.namespace.clone()) else {
            return Outcome::Done;
        };
        tasks.retain(|task| task.spec.namespace == namespace);

        let leaving: Vec<_> =
            tasks.iter().map(|task| packs::leaving(task, &self.journals)).collect();
        let pack = self.archive.describe(
            at.now,
            digest,
            PackFilter(filter),
            namespace,
            &leaving,
            &self.faults,
        );

        let Lent { cx, journals, .. } = &mut self.lend(at, events);
        for task in &tasks {
            cx.streams.detach(task);
            journals.discard(cx, task.id);
        }
        self.archive.store_pack(Arc::new(pack), &mut self.blobs, &mut self.queues);
        Outcome::Done
    }

    /// Brings kept tasks back for a retry. Skips those that have left their pack since it was read.
    pub(super) fn take_back(
        &mut self,
        at: ApplyAt,
        records: Unarchived,
    ) -> Result<(), RequestError> {
        let Unarchived { content, sources } = records;
        let is_current = |(id, source): &(TaskId, Digest)| {
            self.archive.pack_of(*id).is_some_and(|pack| pack.digest == *source)
        };
        let tasks: Vec<_> = sources.into_iter().filter(is_current).map(|(id, _pack)| id).collect();

        let read = packs::read(&content, &tasks, &mut self.specs);
        let invalid = |error| RequestError::Invalid(format!("invalid records in a retry: {error}"));
        let (mut records, _bytes) = read.map_err(invalid)?;

        for (task, _workflow) in &mut records {
            task.recovery_mut().returned = Some(at.index);
        }
        self.insert_archived(records);
        Ok(())
    }

    /// Takes tasks out of their packs, and stores their records in memory.
    pub(super) fn insert_archived(&mut self, records: Vec<Packed>) {
        let tasks: Vec<_> = records.iter().map(|(task, _workflow)| task.id).collect();
        self.archive.remove_tasks(&tasks, &mut self.blobs, &mut self.queues);

        for (task, workflow) in records {
            self.store().put(task);
            for record in workflow {
                self.journals.restore(record, &self.tasks, &mut self.blobs);
            }
        }
    }

    /// Drops the first packs of the largest namespace while the archive has too many tasks.
    pub(super) fn trim_archive(&mut self, now: Time, tasks_max: u64) -> Outcome {
        for _pack in 0..DROPPED_MAX {
            let evicted =
                self.archive.evict_pack(now, tasks_max, &mut self.blobs, &mut self.queues);
            let Some(evicted) = evicted else { break };
            self.tasks.count_evictions(evicted);
        }
        Outcome::Done
    }
}

/// Compaction.
impl Shard {
    pub(crate) fn erase(&mut self, at: ApplyAt, erasure: Erasure, events: &mut Events) {
        match erasure {
            Erasure::History(upto) => {
                self.kv.erase_history(upto);
                for list in UseList::ALL {
                    self.blob_uses_mut(list).erase(upto);
                }
            }
            Erasure::Responses(responses) => self.kv.erase_responses(&responses),
            Erasure::Pack(rewrite) => {
                self.blobs.uses.note(rewrite.new, UseKind::Opaque);
                self.archive.rewrite_pack(rewrite, &mut self.blobs, &mut self.queues);
            }
            Erasure::SessionPack(pack) => {
                let Lent { cx, journals, .. } = &mut self.lend(at, events);
                session_packs::adopt(cx, journals, pack);
            }
        }
    }
}
