//! Counters and histograms of task events.

use quorate_ledger::AttemptTiming;
use quorate_types::metrics::{Histogram, Page};
use quorate_types::{EventKind, TaskState, Time};

/// Bucket bounds in microseconds, from one commit to an hour.
const BUCKETS: &[u64] = &[
    1_000,
    2_500,
    5_000,
    10_000,
    25_000,
    50_000,
    100_000,
    250_000,
    500_000,
    1_000_000,
    2_500_000,
    5_000_000,
    10_000_000,
    30_000_000,
    60_000_000,
    300_000_000,
    900_000_000,
    3_600_000_000,
];

#[derive(Clone)]
pub(super) struct TaskCounts {
    submitted: u64,
    redelivered: u64,
    completed: u64,
    dead: u64,
    cancelled: u64,
    wait: Histogram,
    run: Histogram,
}

impl Default for TaskCounts {
    fn default() -> Self {
        let (wait, run) = (Histogram::new(BUCKETS), Histogram::new(BUCKETS));
        Self { submitted: 0, redelivered: 0, completed: 0, dead: 0, cancelled: 0, wait, run }
    }
}

/// Whether an event reports a new task. A task that is queued again always has a reason.
pub(super) fn is_submission(event: &EventKind) -> bool {
    matches!(event, EventKind::Task { state: TaskState::Queued, attempt: 0, reason: None, .. })
}

impl TaskCounts {
    /// Counts an event. `timing` belongs to the attempt that the event starts or ends.
    pub(super) fn record(
        &mut self,
        event: &EventKind,
        timing: Option<AttemptTiming<'_>>,
        now: Time,
    ) {
        let EventKind::Task { state, attempt, reason, .. } = event else { return };
        match state {
            TaskState::Queued => self.submitted += u64::from(is_submission(event)),
            // A lease has a reason only if it resumes a suspended task.
            TaskState::Leased => self.redelivered += u64::from(*attempt > 1 && reason.is_none()),
            TaskState::Retrying => {}
            TaskState::Completed => self.completed += 1,
            TaskState::DeadLetter => self.dead += 1,
            TaskState::Cancelled => self.cancelled += 1,
        }
        let Some(AttemptTiming { ready, leased, .. }) = timing else { return };
        if *state != TaskState::Leased {
            self.run.record(now.since(leased));
        } else if *attempt == 1 {
            self.wait.record(leased.since(ready));
        }
    }

    pub(super) fn write(&self, page: &mut Page) {
        page.counter("quorate_tasks_submitted_total", "Tasks created.", self.submitted);
        let finished = [
            ([("state", "completed")], self.completed),
            ([("state", "dead-letter")], self.dead),
            ([("state", "cancelled")], self.cancelled),
        ];
        page.counters(
            "quorate_tasks_finished_total",
            "Tasks that reached a final state.",
            finished,
        );
        let help = "Task attempts after the first.";
        page.counter("quorate_task_redeliveries_total", help, self.redelivered);
        let help = "Time from when a task may start until its first lease.";
        page.histogram("quorate_task_wait_seconds", help, &self.wait);
        let help = "Time from a task's lease until the end of that attempt.";
        page.histogram("quorate_task_run_seconds", help, &self.run);
    }
}
