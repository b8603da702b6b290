//! The content of packs: the records of finished tasks together with their journals. The archive
//! keeps only the references to packs.

mod draft;
mod families;
mod file;
mod returning;
mod rewrite;

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_types::TaskId;

pub use self::draft::{Drafts, PackDraft};
pub(super) use self::draft::{completed_memory, draft_packs};
pub use self::file::PackError;
pub(crate) use self::file::task_pack_mentions;
pub(super) use self::file::{Packed, length, malformed, read};
pub(crate) use self::returning::Returning;
pub use self::rewrite::ListedPack;
use super::archive::Leaving;
use super::journals::Journals;
use super::sessions::Sessions;
use super::task::Task;
use super::tasks::Tasks;
use crate::set_hash::SetHash;

/// A number that changes with a task's record or its journal.
fn checksum(task: &Task, journals: &Journals) -> u64 {
    let mut sum = SetHash::default();
    sum.add(task.stored_hash());
    journals.records_of(task.id).for_each(|record| sum.add(record.hash()));
    sum.digest().0.first_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes))
}

/// The listed tasks that have neither changed nor gone since their pack was written, by id. A kept
/// task counts only together with its whole family.
pub(super) fn unchanged(
    listed: Vec<(TaskId, u64)>,
    tasks: &Tasks,
    journals: &Journals,
    sessions: &Sessions,
) -> Vec<Arc<Task>> {
    let unchanged = listed.into_iter().filter_map(|(id, written)| {
        let task = tasks.get(id).filter(|task| task.result().is_some() || task.is_kept())?;
        (checksum(task, journals) == written).then_some((id, task))
    });
    let mut unchanged = BTreeMap::from_iter(unchanged);

    let kept = unchanged.values().filter(|task| task.is_kept()).map(|task| task.id);
    let kept: Vec<_> = kept.collect();
    for family in families::of(kept.into_iter(), tasks, journals) {
        let may_leave = family.iter().all(|task| {
            unchanged.contains_key(&task.id) && families::may_leave(task, journals, sessions)
        });
        if !may_leave {
            family.iter().for_each(|task| _ = unchanged.remove(&task.id));
        }
    }
    unchanged.into_values().cloned().collect()
}

pub(super) fn leaving<'a>(task: &'a Task, journals: &'a Journals) -> Leaving<'a> {
    let workflow = journals.get(task.id);
    Leaving {
        task,
        has_workflow: workflow.is_some(),
        graph: workflow.and_then(|workflow| workflow.graph),
        values: journals.entries(task.id, 0).flat_map(|entry| &entry.content.value).collect(),
    }
}
