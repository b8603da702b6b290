//! Task expiry. A sweep dead-letters tasks past their deadline or queue timeout, and purges
//! finished tasks after their retention, or sooner if there are too many. It also fires the timers of
//! workflows. The leader proposes the sweep, and ledger time decides what is due.

use quorate_types::{TaskId, Time};

use super::Shard;
use super::task::Phase;
use crate::entry::ApplyAt;
use crate::limits::SWEEP_MAX;
use crate::outcome::{Events, Outcome};

impl Shard {
    pub(super) fn sweep(&mut self, at: ApplyAt, events: &mut Events) -> Outcome {
        let (mut dead, mut purged, mut records) = (0, 0, 0);
        self.keys.advance(&self.quotas, at.now);
        while records < SWEEP_MAX {
            if let Some(id) = self.overdue(at.now) {
                self.time_out(at, id, events);
                dead += 1;
                records += 1;
            } else if self.fire_timer(at, events) {
                records += 1;
            } else if let Some(id) = self.purgeable(at.now) {
                records += self.discard(at, id, events);
                purged += 1;
            } else if self.quotas.drop_paid_debt(at.now) {
                records += 1;
            } else {
                break;
            }
        }
        let more = self.overdue(at.now).or_else(|| self.purgeable(at.now)).is_some()
            || self.workflows.next_due(at.now).is_some_and(|due| due <= at.now);
        Outcome::Swept { dead, purged, more }
    }

    /// The earliest time at which a sweep has work to do.
    pub(crate) fn next_due(&self, now: Time) -> Option<Time> {
        let due = self.indexes.due.get_min().map(|(due, _id)| *due);
        let expires = self.indexes.expires.get_min().map(|(expires, _id)| *expires);
        let over_limit = (self.is_over_limit() || self.excess_journal().is_some()).then_some(now);
        let others = [self.workflows.next_due(now), self.quotas.next_due(), self.keys.next_due()];
        [due, expires, over_limit].into_iter().chain(others).flatten().min()
    }

    fn overdue(&self, now: Time) -> Option<TaskId> {
        self.indexes.due.get_min().filter(|(due, _id)| *due <= now).map(|(_due, id)| *id)
    }

    /// The next task to purge. Over the limit, the task whose retention ends first goes early.
    fn purgeable(&self, now: Time) -> Option<TaskId> {
        let (expires, id) = self.indexes.expires.get_min()?;
        (*expires <= now || self.is_over_limit()).then_some(*id).or_else(|| self.excess_journal())
    }

    /// Journals have a limit of their own, so that a large one does not evict plain tasks.
    fn excess_journal(&self) -> Option<TaskId> {
        self.workflows.excess(self.limits.finished_bytes_max)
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
