//! The families of kept tasks, which leave memory and return to it as a whole.

use std::collections::BTreeSet;

use quorate_types::{TaskId, cbor};

use crate::shard::journals::Journals;
use crate::shard::sessions::Sessions;
use crate::shard::task::Task;
use crate::shard::tasks::Tasks;

/// The records that one retry brings back, which must fit a command. A larger family stays in memory.
pub(super) const BYTES_MAX: u64 = 1 << 20;

/// The distinct families of these tasks.
pub(super) fn of<'a>(
    ids: impl Iterator<Item = TaskId>,
    tasks: &'a Tasks,
    journals: &'a Journals,
) -> impl Iterator<Item = Vec<&'a Task>> {
    let mut seen = BTreeSet::new();
    ids.filter_map(move |id| {
        let family = (!seen.contains(&id)).then(|| journals.family(tasks, id))?;
        seen.extend(family.iter().copied());
        Some(family.into_iter().filter_map(|id| tasks.get(id)).map(|task| &**task).collect())
    })
}

/// Whether a member allows its family to be archived. A session's latest turn does not, because its
/// record is what keeps the state for its retry in memory.
pub(super) fn may_leave(task: &Task, journals: &Journals, sessions: &Sessions) -> bool {
    let session = task.spec.session().and_then(|id| sessions.get(id));
    let is_latest_turn = session.and_then(|it| it.last_run).is_some_and(|(_, id)| id == task.id);
    task.is_kept() && !is_latest_turn && !journals.pins_in_memory(task.id)
}

/// The size of a family's records in a pack, before compression.
pub(super) fn encoded_bytes(family: &[&Task], journals: &Journals) -> u64 {
    let of_task = |task: &&Task| {
        let workflow: usize = journals.records_of(task.id).map(|it| cbor::length(&it)).sum();
        (cbor::length(*task) + workflow) as u64
    };
    family.iter().map(of_task).sum()
}
