//! Chooses the tasks to archive, and writes their packs. This is the leader's policy, and not a
//! replicated rule. It scans all completed tasks in memory, so it runs off the event loop.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;

use quorate_types::{Digest, TaskId, TaskState, Time, cbor};

use super::file;
use crate::command::ShardCommand;
use crate::ledger::Ledger;
use crate::limits::SWEEP_MAX;
use crate::shard::Shard;
use crate::shard::task::Task;

/// The memory of a finished record and its index keys, apart from its inline content.
const RECORD_BYTES: u64 = 800;
/// A task with a shorter retention would expire soon after it was written.
const RETENTION_MS_MIN: u64 = 60_000;
/// A pack ends once its records have this size. Reading one record decompresses all of them.
const PACK_BYTES: u64 = 2 << 20;
/// A task with a larger journal stays in memory.
const TASK_BYTES_MAX: u64 = 4 << 20;
/// The packs that one scan writes.
const PACKS_MAX: usize = 64;

/// The memory that archiving a task would free, apart from its journal.
pub(crate) fn memory_of(task: &Task) -> Option<u64> {
    let is_kept = task.result().is_some() && task.spec.retention_ms >= RETENTION_MS_MIN;
    is_kept.then(|| RECORD_BYTES + task.inline_bytes())
}

/// A pack that is not stored yet.
#[derive(Clone, Debug)]
pub struct PackDraft {
    /// The blob to store.
    pub content: Bytes,
    tasks: Vec<(TaskId, u64)>,
}

impl PackDraft {
    /// The command to propose once the content is durable under this digest.
    pub fn into_command(self, digest: Digest) -> ShardCommand {
        ShardCommand::Archive(digest, self.tasks)
    }
}

/// The result of one scan.
#[derive(Clone, Debug, Default)]
pub struct Drafts {
    /// The packs, oldest first.
    pub packs: Vec<PackDraft>,
    /// The part of [`Ledger::completed_memory`] that another scan would leave too.
    pub remainder: u64,
}

struct Candidate<'a> {
    task: &'a Task,
    expires: Time,
    bytes: u64,
}

impl Candidate<'_> {
    /// The latest expiry of a pack that has this task.
    fn expires_by(&self) -> Time {
        self.expires + Duration::from_millis(self.task.spec.retention_ms / 8)
    }
}

fn memory(tasks: &[Candidate<'_>]) -> u64 {
    tasks.iter().map(|it| it.bytes).sum()
}

/// Divides tasks of one namespace into packs.
fn cut(mut tasks: Vec<Candidate<'_>>) -> Vec<Vec<Candidate<'_>>> {
    tasks.sort_by_key(|it| it.expires);
    let (mut packs, mut bytes, mut until) = (Vec::<Vec<_>>::new(), 0, Time::ZERO);
    for task in tasks {
        // The estimate of a task's memory leaves out its labels and errors.
        let size =
            task.bytes - RECORD_BYTES + cbor::length(task.task) as u64 - task.task.inline_bytes();
        let fits = bytes < PACK_BYTES && task.expires <= until;
        match packs.last_mut().filter(|pack| fits && pack.len() < SWEEP_MAX) {
            Some(pack) => {
                (bytes, until) = (bytes + size, until.min(task.expires_by()));
                pack.push(task);
            }
            None => {
                (bytes, until) = (size, task.expires_by());
                packs.push(vec![task]);
            }
        }
    }
    packs
}

impl Shard {
    fn candidate<'a>(&self, task: &'a Task) -> Option<Candidate<'a>> {
        let bytes = memory_of(task)? + self.workflows.size(task.id).bytes;
        let may_leave = bytes <= TASK_BYTES_MAX && !self.workflows.pins_in_memory(task.id);
        may_leave.then_some(Candidate { task, expires: task.expires()?, bytes })
    }

    fn draft(&self, pack: &[Candidate<'_>]) -> PackDraft {
        let records = pack.iter().map(|it| {
            let mut task = it.task.clone();
            if self.faults.injected().pack_incomplete {
                task.progress_mut().decisions.clear();
            }
            (task, self.workflows.records_of(it.task.id).collect())
        });
        let tasks = pack.iter().map(|it| (it.task.id, self.checksum(it.task))).collect();
        PackDraft { content: file::write(records), tasks }
    }
}

impl Ledger {
    /// An estimate of the memory that archiving could free at most, bytes.
    pub const fn completed_memory(&self) -> u64 {
        self.shard.indexes.completed_bytes + self.shard.workflows.finished().weight()
    }

    /// Writes packs of the tasks that completed first, so that three quarters of `memory_max` remain.
    /// Tasks that would make a tiny pack wait for more of their namespace.
    pub fn draft_packs(&self, memory_max: u64) -> Drafts {
        let shard = &self.shard;
        let ids = shard.indexes.by_state.values().flat_map(|it| it.of(TaskState::Completed).iter());
        let mut tasks: Vec<_> =
            ids.filter_map(|((), id)| shard.candidate(shard.task(id)?)).collect();
        tasks.sort_by_key(|it| it.task.finished());
        let mut kept = 0;
        while let Some(latest) = tasks.pop_if(|latest| kept + latest.bytes <= memory_max / 4 * 3) {
            kept += latest.bytes;
        }
        let mut classes = BTreeMap::<_, Vec<_>>::new();
        for one in tasks {
            let spec = &one.task.spec;
            classes
                .entry((spec.namespace.as_str(), spec.retention_ms.ilog2()))
                .or_default()
                .push(one);
        }
        let bytes_min = (memory_max / 512).min(PACK_BYTES / 16);
        let packs = classes.into_values().flat_map(cut).filter(|pack| memory(pack) >= bytes_min);
        let mut packs: Vec<_> = packs.collect();
        packs.sort_by_key(|pack| pack.first().map(|first| first.task.finished()));
        let freed = packs.iter().map(|pack| memory(pack)).sum();
        Drafts {
            packs: packs.iter().take(PACKS_MAX).map(|pack| shard.draft(pack)).collect(),
            remainder: self.completed_memory().saturating_sub(freed),
        }
    }
}
