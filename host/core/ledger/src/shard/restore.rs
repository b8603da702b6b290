//! Changes that no command makes: restoring a snapshot, updating the copy of a reader or a worker
//! node, and starting a new generation.

use std::sync::Arc;

use super::blobs::JournalBlobs;
use super::sessions::Values;
use crate::feature_level::FEATURE_LEVEL_STREAMS;
use quorate_types::queue::ScopedName;
use quorate_types::{Digest, TaskId, TaskSpec, TaskState};

use super::archive::Pack;
use super::blob_rights::RightsRecord;
use super::counters::ShardCounters;
use super::epochs::{AdoptedAgent, AdoptedPolicy, EpochCount};
use super::fairness::QuotaRecord;
use super::journals::Record;
use super::listing::Listing;
use super::outbox::OutboxRecord;
use super::packs::{self, PackError};
use super::schedules::Schedule;
use super::session_packs::PartContent;
use super::sessions::SessionRecord;
use super::stored::StoredTask;
use super::streams::StreamRecord;
use super::task::Task;
use super::tasks::TaskCounters;
use super::{Lent, Shard, attempts, turns};
use crate::blob_uses::StoredUses;
use crate::clock::ApplyAt;
use crate::command::Revocation;

/// The records of a snapshot.
impl Shard {
    pub(crate) fn restore_counters(&mut self, counters: ShardCounters) {
        let ShardCounters {
            tasks,
            token,
            completions,
            adopted_from,
            limits,
            evictions,
            keeps_dead_letters,
        } = counters;
        self.tasks.restore_counters(TaskCounters {
            submitted: tasks,
            completions,
            limits,
            evictions,
            keeps_dead_letters,
        });
        self.leases.restore_token(token);
        self.epochs.restore_adopted_from(adopted_from);
    }

    pub(crate) fn restore_pause(&mut self, queue: ScopedName) {
        self.queues.store_pause(queue, true);
    }

    pub(crate) fn restore_schedule(&mut self, schedule: Schedule) {
        self.schedules.store(schedule, &mut self.blobs);
    }

    pub(crate) fn restore_quota_record(&mut self, record: QuotaRecord) {
        self.fairness.restore(record, &mut self.kv.caps);
    }

    /// Like [`Self::restore_task`], and shares the task's strings with others of its kind.
    pub(crate) fn restore_stored_task(&mut self, stored: StoredTask<'_, TaskSpec>) -> bool {
        let task = stored.into_task(&mut self.specs);
        self.restore_task(task)
    }

    /// Restores a task. Returns false if its id is already present.
    pub(crate) fn restore_task(&mut self, task: Task) -> bool {
        if self.task(task.id).is_some() {
            return false;
        }

        self.store().put(task);
        if self.faults.injected().keys_not_restored {
            self.tasks.clear_keys();
        }
        true
    }

    pub(crate) fn restore_agent(&mut self, adopted: AdoptedAgent) {
        self.epochs.store_agent(adopted);
    }

    pub(crate) fn restore_policy(&mut self, adopted: AdoptedPolicy) {
        self.epochs.store_policy(adopted);
    }

    pub(crate) fn restore_epoch_count(&mut self, decided: EpochCount) {
        self.epochs.store_count(decided);
    }

    pub(crate) fn restore_workflow_record(&mut self, record: Record) {
        self.journals.restore(record, &self.tasks, &mut self.blobs);
    }

    pub(crate) fn restore_session_record(&mut self, record: SessionRecord) {
        self.sessions.restore(record, &mut self.blobs, &mut self.kv);
    }

    pub(crate) fn restore_stream_record(&mut self, record: StreamRecord) {
        self.streams.restore(record, |id| self.sessions.shared_id(id));
    }

    pub(crate) fn restore_outbox_record(&mut self, record: OutboxRecord) {
        self.outbox.insert(record, &mut self.blobs);
    }

    pub(crate) fn restore_blob_rights(&mut self, record: Arc<RightsRecord>) {
        self.blob_rights.insert(record);
    }

    pub(crate) fn restore_attachment(&mut self, blob: Digest) {
        self.attachments.insert(blob);
    }

    /// Returns false if the record is corrupt.
    pub(crate) fn restore_blob_uses(&mut self, stored: StoredUses) -> bool {
        let Some(uses) = stored.verify() else { return false };
        for (list, used) in uses {
            self.blob_uses_mut(list).restore(used);
        }
        true
    }

    pub(crate) fn restore_pack(&mut self, pack: Arc<Pack>) {
        self.archive.store_pack(pack, &mut self.blobs, &mut self.queues);
    }
}

/// Changes to a copy of the state.
impl Shard {
    /// Drops a task's record. Only a worker node's copy of the state may do this.
    pub(crate) fn forget_task(&mut self, id: TaskId) {
        self.store().purge(id);
    }

    /// Brings archived tasks back from the content of their pack, and returns the size of their
    /// records. Only a reader's copy of the state may do this.
    pub(crate) fn unarchive(
        &mut self,
        content: &[u8],
        tasks: &[TaskId],
    ) -> Result<usize, PackError> {
        let (records, bytes) = packs::read(content, tasks, &mut self.specs)?;

        tasks.iter().for_each(|task| self.archive.mark_loaded(*task));
        self.insert_archived(records);
        Ok(bytes)
    }

    /// Brings a part of a session back. Only a reader's copy of the state may do this.
    pub(crate) fn load_part(&mut self, part: PartContent) {
        match part {
            PartContent::State(id, values) => {
                self.sessions.thaw(&id, values, &mut self.blobs, &mut self.kv);
            }
            PartContent::Key(id, values) => {
                self.sessions.load_key(&id, values, &mut self.blobs, &mut self.kv);
            }
            PartContent::Events(runs) => self.streams.thaw(runs),
            PartContent::Value(_) => unreachable!("a journal's value is no part of a session"),
        }
    }

    /// Like [`Self::load_part`], for values of a journal.
    pub(crate) fn load_values(&mut self, task: TaskId, values: Values) {
        let mut blobs = JournalBlobs { blobs: &mut self.blobs, tasks: &self.tasks };
        self.journals.thaw(task, values, &mut blobs);
    }

    /// Notes that a pack is lost. Only a reader's copy of the state may do this.
    pub(crate) fn mark_lost(&mut self, pack: Digest) {
        self.archive.mark_lost(pack);
    }
}

/// A new generation.
impl Shard {
    pub(crate) fn reset_generation(&mut self, at: ApplyAt, reason: &str, feature_level: u32) {
        self.tasks.reset_generation();
        self.leases.reset_generation();

        // Task watchers must list again, so these events are discarded.
        let mut discarded = Vec::new();
        let Lent { cx, journals, .. } = &mut self.lend(at, &mut discarded);
        for (id, token) in cx.store.leases().all(cx.tasks()) {
            let revocation = Revocation::without_cause(id, token, reason.to_owned());
            let revoked = attempts::revoke(cx, journals, revocation);
            assert!(revoked.is_some(), "the indexed lease of {id} is missing");
        }
        journals.follow_up(cx, 0);
        turns::follow_up(cx, journals, 0);

        if feature_level >= FEATURE_LEVEL_STREAMS {
            // A completed task's stream may outlast its pack.
            let listing = Listing { tasks: &self.tasks, archive: &self.archive };
            let is_completed =
                |id| listing.state_of(id).ok().is_none_or(|state| state == TaskState::Completed);
            self.streams.reset_generation(is_completed);
        }
        self.epochs.reset_generation();
        self.kv.reset_generation(at);
    }
}
