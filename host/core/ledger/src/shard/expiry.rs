//! Task expiry. A sweep dead-letters tasks past their deadline or queue timeout, and purges
//! finished tasks after their retention, or sooner if there are too many. It also fires the timers of
//! workflows. The leader proposes the sweep, and ledger time decides what is due.

use std::sync::Arc;

use quorate_types::doctor::Evictions;
use quorate_types::{TaskId, Time};

use super::Shard;
use super::archive::DROPPED_MAX;
use super::shares::Measure;
use super::task::{Phase, Task};
use crate::clock::ApplyAt;
use crate::limits::SWEEP_MAX;
use crate::outcome::{Events, Outcome};

/// The finished task that goes first when there are too many.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Eviction {
    /// The one whose retention ends first. This is the rule below feature level 22.
    Earliest,
    /// The same, within the namespace that has the most.
    FromLargest,
}

impl Shard {
    pub(super) fn sweep(&mut self, at: ApplyAt, rule: Eviction, events: &mut Events) -> Outcome {
        let (mut dead, mut purged, mut records) = (0, 0, 0);
        self.keys.advance(&self.quotas, at.now);
        while records < SWEEP_MAX {
            if let Some(id) = self.overdue(at.now) {
                self.time_out(at, id, events);
                dead += 1;
                records += 1;
            } else if self.fire_timer(at, events) {
                records += 1;
            } else if let Some(id) = self.expired(at.now).or_else(|| self.excess(rule)) {
                let is_early = |task: &&Arc<Task>| task.expires() > Some(at.now);
                let early =
                    self.task(id).filter(is_early).filter(|_| rule == Eviction::FromLargest);
                if let Some(namespace) = early.map(|task| task.spec.namespace.clone()) {
                    self.count_evictions(Evictions {
                        tasks: 1,
                        last: at.now,
                        namespace,
                        from_archive: false,
                    });
                }
                records += self.discard(at, id, events);
                purged += 1;
            } else if self.expire_pack(at.now) {
                records += SWEEP_MAX / DROPPED_MAX;
            } else if self.quotas.drop_paid_debt(at.now) {
                records += 1;
            } else {
                break;
            }
        }
        let more = self.overdue(at.now).or(self.expired(at.now)).or(self.excess(rule)).is_some()
            || self.workflows.next_due(at.now).is_some_and(|due| due <= at.now)
            || self.archive.next_due().is_some_and(|due| due <= at.now);
        Outcome::Swept { dead, purged, more }
    }

    /// The earliest time at which a sweep has work to do.
    pub(crate) fn next_due(&self, now: Time, rule: Eviction) -> Option<Time> {
        let due = self.indexes.due.get_min().map(|(due, _id)| *due);
        let expires = self.indexes.expires.first().map(|(expires, _id)| expires);
        let over_limit = self.excess(rule).map(|_task| now);
        let others = [self.workflows.next_due(now), self.quotas.next_due(), self.keys.next_due()];
        [due, expires, over_limit, self.archive.next_due()]
            .into_iter()
            .chain(others)
            .flatten()
            .min()
    }

    fn overdue(&self, now: Time) -> Option<TaskId> {
        self.indexes.due.get_min().filter(|(due, _id)| *due <= now).map(|(_due, id)| *id)
    }

    fn expired(&self, now: Time) -> Option<TaskId> {
        self.indexes.expires.first().filter(|(expires, _id)| *expires <= now).map(|(_at, id)| id)
    }

    /// The task to purge early. Journals have a limit of their own, so that a large one does not
    /// evict plain tasks.
    fn excess(&self, rule: Eviction) -> Option<TaskId> {
        let (plain, journals) = (&self.indexes.expires, self.workflows.finished());
        let bytes_max = self.limits.finished_bytes_max;
        let (table, measure) = if plain.len() > self.limits.finished_max {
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

    pub(super) fn count_evictions(&mut self, latest: Evictions) {
        let earlier = self.counters.evictions.as_ref().map_or(0, |it| it.tasks);
        self.counters.evictions = Some(Evictions { tasks: earlier + latest.tasks, ..latest });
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
        self.end(at, &task, Phase::DeadLetter { at: at.now }, reason, events);
    }
}
