//! Checks that the tasks of a backlog get their first leases by priority, and then in order of
//! arrival. The workload announces the order before it starts the only worker that can take them.

use std::collections::VecDeque;

use quorate_types::{EventKind, TaskId, TaskState};

use crate::invariant::{Invariant, Verdict};
use crate::stats::Stats;

#[derive(Default)]
pub(crate) struct Priority {
    expected: VecDeque<TaskId>,
}

impl Priority {
    pub(crate) fn expect(&mut self, order: impl IntoIterator<Item = TaskId>) {
        self.expected.extend(order);
    }

    /// Checks one event. Called once per event, in log order.
    pub(crate) fn observe(&mut self, event: &EventKind, stats: &mut Stats) -> Verdict {
        let EventKind::Task { task, state: TaskState::Leased, .. } = event else { return Ok(()) };
        let Some(position) = self.expected.iter().position(|waiting| waiting == task) else {
            return Ok(());
        };
        let next = self.expected[0];
        self.expected.remove(position);
        if position > 0 {
            return Invariant::Priority.violated(format!("{task} was leased before {next}"));
        }
        stats.ordered += 1;
        Ok(())
    }
}
