//! The events that one reader has after applying its drops.

use std::collections::BTreeMap;

use quorate_types::task_event::{TaskEvent, TaskEventKind};
use quorate_types::{TaskId, TaskState};

use crate::invariant::{Invariant, Verdict};
use crate::stats::Stats;

#[derive(Default)]
pub(crate) struct Transcript {
    offset: u64,
    data: Vec<TaskEvent>,
    /// The latest end of each task.
    ends: BTreeMap<TaskId, TaskState>,
    dropped: u64,
}

impl Transcript {
    /// The offset from which the reader resumes.
    pub(crate) const fn offset(&self) -> u64 {
        self.offset
    }

    pub(crate) fn end_of(&self, task: TaskId) -> Option<TaskState> {
        self.ends.get(&task).copied()
    }

    pub(crate) fn count(&self, stats: &mut Stats) {
        stats.events_read += self.data.len() as u64;
        stats.events_dropped += self.dropped;
    }

    pub(super) fn push(&mut self, event: &TaskEvent) -> Verdict {
        let last = std::mem::replace(&mut self.offset, event.offset);
        if event.offset <= last {
            return Invariant::Events
                .violated(format!("a reader got {event:?} after offset {last}"));
        }

        if event.kind == TaskEventKind::Data {
            self.data.push(event.clone());
        } else if event.kind == TaskEventKind::Drop {
            self.dropped += self.data.extract_if(.., |it| event.drops(it.offset)).count() as u64;
        } else {
            self.ends.extend(event.task.zip(event.state));
        }
        Ok(())
    }

    /// The offsets and the texts of a task's events.
    pub(super) fn events_of(&self, task: TaskId) -> (Vec<u64>, Vec<&str>) {
        let own = self.data.iter().filter(|event| event.task == Some(task));
        own.map(|it| (it.offset, str::from_utf8(it.bytes()).unwrap_or_default())).unzip()
    }

    /// The task of each run of consecutive events.
    pub(super) fn tasks(&self) -> Vec<TaskId> {
        let mut tasks: Vec<_> = self.data.iter().filter_map(|event| event.task).collect();
        tasks.dedup();
        tasks
    }
}
