//! Chooses the finished task that is purged before its retention ends, when there are too many.

use quorate_types::TaskId;

use super::journals::Journals;
use super::shares::Measure;
use super::tasks::Tasks;
use crate::command::Eviction;
use crate::stores::{Store, Usage};

pub(crate) fn finished_usage(tasks: &Tasks, journals: &Journals) -> [Usage; 3] {
    let limits = tasks.fixed_limits();
    [
        Store::FinishedTasks.usage(tasks.finished().len(), limits.finished_max),
        Store::FinishedTaskBytes.usage(tasks.finished().weight(), limits.finished_bytes_max),
        Store::FinishedJournalBytes.usage(journals.finished().weight(), limits.finished_bytes_max),
    ]
}

/// The task to purge early. Journals have a limit of their own, so that a large one does not evict
/// plain tasks.
pub(super) fn excess(tasks: &Tasks, journals: &Journals, rule: Eviction) -> Option<TaskId> {
    let limits = tasks.fixed_limits();
    let plain = tasks.finished();
    let journals = journals.finished();

    let bytes_max = limits.finished_bytes_max;
    let (table, measure) = if plain.len() > limits.finished_max {
        (plain, Measure::Records)
    } else if plain.weight() > bytes_max {
        (plain, Measure::Weight)
    } else if journals.weight() > bytes_max && journals.len() > 1 {
        // A last journal stays whatever its size, so that its owner can read the result. So does
        // a namespace's only one, while the others' fit.
        let only = journals.largest(Measure::Weight).filter(|it| it.records.len() == 1);
        let fits = only.is_some_and(|only| journals.weight() - only.weight <= bytes_max);
        if fits && rule == Eviction::FromLargest {
            return None;
        }
        (journals, Measure::Weight)
    } else {
        return None;
    };

    let first = match rule {
        Eviction::Earliest => table.first(),
        Eviction::FromLargest => table.largest(measure)?.records.get_min().copied(),
    };
    first.map(|(_at, id)| id)
}
