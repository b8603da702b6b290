//! Checks that the turns of one session run one at a time, in the order in which they become due.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use quorate_types::{TaskId, Time};

use crate::invariant::{Invariant, Verdict};

struct Turn {
    /// The bounds of the ledger time at which the turn is due. A step of the clock can move a delay,
    /// and so removes them.
    due: Option<RangeInclusive<Time>>,
    is_delayed: bool,
    is_open: bool,
}

#[derive(Default)]
pub(super) struct Line {
    turns: BTreeMap<TaskId, Turn>,
    started: Vec<TaskId>,
}

impl Line {
    /// The turns that have had a lease, in order.
    pub(super) fn started(&self) -> &[TaskId] {
        &self.started
    }

    pub(super) fn add(&mut self, task: TaskId, created: RangeInclusive<Time>, delay_ms: u64) {
        let delay = Duration::from_millis(delay_ms);
        let due = Some(*created.start() + delay..=*created.end() + delay);
        self.turns.insert(task, Turn { due, is_delayed: delay_ms > 0, is_open: true });
    }

    pub(super) fn set_open(&mut self, task: TaskId, is_open: bool) {
        self.turns.entry(task).and_modify(|turn| turn.is_open = is_open);
    }

    pub(super) fn forget_delays(&mut self) {
        self.turns.values_mut().filter(|turn| turn.is_delayed).for_each(|turn| turn.due = None);
    }

    /// Whether `first` is certain to be due before `second`.
    fn precedes(&self, first: TaskId, second: TaskId) -> bool {
        let dues = self.turns[&first].due.as_ref().zip(self.turns[&second].due.as_ref());
        let is_older = first < second && !self.turns[&first].is_delayed;
        is_older || dues.is_some_and(|(first, second)| first.end() < second.start())
    }

    /// Checks a lease that was granted at `now` or earlier.
    pub(super) fn lease(&mut self, task: TaskId, now: Time) -> Verdict {
        if self.started.last() == Some(&task) {
            return Ok(());
        }

        let verdict = self.check_start(task, now);
        self.started.push(task);
        verdict
    }

    fn check_start(&self, task: TaskId, now: Time) -> Verdict {
        let is_open = |turn: &&TaskId| self.turns[*turn].is_open;
        let mut waiting = self.turns.keys().filter(is_open);

        let reason = if self.started.contains(&task) {
            "again after a later turn".to_owned()
        } else if let Some(running) = self.started.iter().find(is_open) {
            format!("before {running} has ended")
        } else if let Some(earlier) = waiting.find(|other| self.precedes(**other, task)) {
            format!("ahead of {earlier}")
        } else if let Some(later) = self.started.iter().find(|other| self.precedes(task, **other)) {
            format!("after the later turn {later}")
        } else if self.turns[&task].due.as_ref().is_some_and(|due| now < *due.start()) {
            "before its delay has passed".to_owned()
        } else {
            return Ok(());
        };
        Invariant::TurnOrder.violated(format!("turn {task} is leased {reason}"))
    }
}
