//! Chooses the tasks to archive, and writes their packs. This is the leader's policy, and not a
//! replicated rule. It scans all completed and kept tasks in memory, so it runs off the event loop.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;

use quorate_types::{Digest, Faults, TaskId, TaskState, Time, cbor};

use super::{checksum, families, file};
use crate::caps::Caps;
use crate::command::ShardCommand;
use crate::limits::SWEEP_MAX;
use crate::shard::archive::PackFilter;
use crate::shard::blobs::blob_of;
use crate::shard::journals::Journals;
use crate::shard::sessions::Sessions;
use crate::shard::task::{RECORD_BYTES, Task};
use crate::shard::tasks::Tasks;

/// A pack ends once its records have this size. Reading one record decompresses all of them.
const PACK_BYTES: u64 = 2 << 20;
/// A task with a larger journal stays in memory.
const TASK_BYTES_MAX: u64 = 4 << 20;
/// The packs that one scan writes.
const PACKS_MAX: usize = 64;

/// A pack that is not stored yet.
#[derive(Clone, Debug)]
pub struct PackDraft {
    /// The blob to store.
    pub content: Bytes,
    tasks: Vec<(TaskId, u64)>,
    filter: PackFilter,
}

impl PackDraft {
    /// The command to propose once the content is durable under this digest.
    pub fn into_command(self, digest: Digest) -> ShardCommand {
        ShardCommand::Archive(digest, self.tasks, self.filter.0)
    }
}

/// The result of one scan.
#[derive(Clone, Debug, Default)]
pub struct Drafts {
    /// The packs, oldest first.
    pub packs: Vec<PackDraft>,
    /// The part of [`crate::Ledger::completed_memory`] that another scan would leave too.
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

fn memory(tasks: &[&Task], journals: &Journals) -> u64 {
    tasks.iter().map(|task| task.memory() + journals.size(task.id).bytes).sum()
}

/// Divides tasks of one namespace into packs.
fn cut(mut tasks: Vec<Candidate<'_>>) -> Vec<Vec<Candidate<'_>>> {
    tasks.sort_by_key(|it| it.expires);
    let mut packs = Vec::<Vec<_>>::new();
    let mut bytes = 0;
    let mut until = Time::ZERO;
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

fn candidate<'a>(task: &'a Task, journals: &Journals) -> Option<Candidate<'a>> {
    let bytes = task.archivable_bytes()? + journals.size(task.id).bytes;
    let is_awaited = journals.retried_by(task.id).next().is_some();
    let may_leave = bytes <= TASK_BYTES_MAX && !is_awaited && !journals.pins_in_memory(task.id);
    may_leave.then_some(Candidate { task, expires: task.expires()?, bytes })
}

/// A pack does not know the sizes of its blobs, so archiving the task would take them off the cap.
fn has_capped_blob(task: &Task, journals: &Journals, caps: &Caps) -> bool {
    if caps.of(&task.spec.namespace).blob_bytes.is_none() {
        return false;
    }

    let values = journals.entries(task.id, 0).flat_map(|entry| &entry.content.value);
    values.chain([&task.spec.input]).chain(task.result()).any(|it| blob_of(it).is_some())
}

/// Divides the kept tasks that may leave memory into packs, each of one namespace and whole families.
fn cut_kept<'a>(
    tasks: &'a Tasks,
    journals: &'a Journals,
    sessions: &Sessions,
    caps: &Caps,
) -> Vec<Vec<&'a Task>> {
    let may_leave = |task: &&Task| {
        families::may_leave(task, journals, sessions) && !has_capped_blob(task, journals, caps)
    };

    let mut packs = Vec::<Vec<&Task>>::new();
    for (_namespace, share) in tasks.kept().iter() {
        // The size of the last pack, unless that belongs to another namespace.
        let mut filled = None;
        for family in families::of(share.records.iter().map(|(_at, id)| *id), tasks, journals) {
            if family.len() > SWEEP_MAX || !family.iter().all(may_leave) {
                continue;
            }
            let bytes = families::encoded_bytes(&family, journals);
            if bytes > families::BYTES_MAX {
                continue;
            }

            match packs.last_mut().zip(filled.as_mut()) {
                // A retry loads a whole pack, so this is no larger than what one command can take.
                Some((pack, filled))
                    if *filled + bytes <= families::BYTES_MAX
                        && pack.len() + family.len() <= SWEEP_MAX =>
                {
                    *filled += bytes;
                    pack.extend(family);
                }
                Some(_) | None => {
                    filled = Some(bytes);
                    packs.push(family);
                }
            }
        }
    }
    packs
}

fn draft(pack: &[&Task], journals: &Journals, faults: &Faults) -> PackDraft {
    let records = pack.iter().map(|it| {
        let mut task = Task::clone(it);
        if faults.injected().pack_incomplete {
            task.progress_mut().decisions.clear();
        }
        (task, journals.records_of(it.id).collect())
    });
    let tasks = pack.iter().map(|it| (it.id, checksum(it, journals))).collect();

    let mut specs: Vec<_> = pack.iter().map(|it| it.spec.expand()).collect();
    if faults.injected().pack_filter_incomplete {
        specs.truncate(1);
    }
    PackDraft { content: file::write(records), tasks, filter: PackFilter::of(&specs) }
}

/// An estimate of the memory that archiving could free at most, bytes.
pub(in crate::shard) const fn completed_memory(tasks: &Tasks, journals: &Journals) -> u64 {
    let kept = tasks.kept().weight() + journals.kept().weight();
    tasks.completed_bytes() + journals.finished().weight() + kept
}

/// Writes packs of the tasks that completed first, so that three quarters of `memory_max` remain,
/// and of all kept tasks.
pub(in crate::shard) fn draft_packs(
    tasks: &Tasks,
    journals: &Journals,
    sessions: &Sessions,
    caps: &Caps,
    faults: &Faults,
    memory_max: u64,
) -> Drafts {
    let ids = tasks.by_namespace().values().flat_map(|it| it.of(TaskState::Completed).iter());
    let mut candidates: Vec<_> =
        ids.filter_map(|((), id)| candidate(tasks.get(id)?, journals)).collect();
    candidates.retain(|it| !has_capped_blob(it.task, journals, caps));
    candidates.sort_by_key(|it| it.task.finished());
    let mut kept = 0;
    while let Some(latest) = candidates.pop_if(|latest| kept + latest.bytes <= memory_max / 4 * 3) {
        kept += latest.bytes;
    }

    let mut classes = BTreeMap::<_, Vec<_>>::new();
    for one in candidates {
        let spec = &one.task.spec;
        classes.entry((spec.namespace.as_str(), spec.retention_ms.ilog2())).or_default().push(one);
    }
    // Tasks that would make a tiny pack wait for more of their namespace.
    let bytes_min = (memory_max / 512).min(PACK_BYTES / 16);
    let completed = classes.into_values().flat_map(cut);
    let mut packs = cut_kept(tasks, journals, sessions, caps);
    packs.extend(completed.map(|pack| pack.into_iter().map(|it| it.task).collect::<Vec<_>>()));
    packs.retain(|pack| memory(pack, journals) >= bytes_min);
    packs.sort_by_key(|pack| pack.first().map(|first| first.finished()));

    let freed = packs.iter().map(|pack| memory(pack, journals)).sum();
    Drafts {
        packs: packs.iter().take(PACKS_MAX).map(|pack| draft(pack, journals, faults)).collect(),
        remainder: completed_memory(tasks, journals).saturating_sub(freed),
    }
}
