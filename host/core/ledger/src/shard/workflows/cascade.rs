//! The effects of ending, cancelling, retrying and purging a task on the tasks around it.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_types::workflow::{ENTRY_CANCEL, ENTRY_INTERRUPTED, EntryKind};
use quorate_types::{EventKind, TaskId, Time};

use super::table::{Cascade, Entry};
use crate::clock::ApplyAt;
use crate::limits::SWEEP_MAX;
use crate::outcome::Events;
use crate::shard::Shard;
use crate::shard::task::{Phase, Task};

impl Shard {
    /// Acts on the tasks whose end is reported in `events` from `seen` on. Then runs cascades until
    /// they have changed `SWEEP_MAX` tasks. One parent's children are never split over commands.
    pub(crate) fn follow_up(&mut self, at: ApplyAt, events: &mut Events, mut seen: usize) {
        if self.workflows.is_empty() {
            return;
        }
        let mut budget = SWEEP_MAX;
        loop {
            while let Some(event) = events.get(seen) {
                seen += 1;
                if let EventKind::Task { task, state, .. } = *event
                    && state.is_final()
                {
                    self.on_finished(at, task, events);
                }
            }
            let Some(task) = self.workflows.next_cascade().filter(|_task| budget > 0) else {
                return;
            };
            self.run_cascade(at, task, events);
            budget = budget.saturating_sub(1 + events.len() - seen);
        }
    }

    /// Reports a task's end to the entries that wait for it, and to its children. Safe to repeat.
    pub(super) fn on_finished(&mut self, at: ApplyAt, id: TaskId, events: &mut Events) {
        let Some(task) = self.task(id).filter(|task| task.finished().is_some()).cloned() else {
            return;
        };
        self.settle_watchers(at, &task, events);
        let Some(workflow) = self.workflows.get(id).filter(|it| it.finished.is_none()) else {
            return;
        };
        if matches!(workflow.cascade, Some(Cascade::Grace(_))) {
            self.run_cascade(at, id, events);
        }
        let has_children = self.attached_children(id).next().is_some();
        let cascade = has_children && !self.faults.injected().children_orphaned;
        self.workflows.remove_wait(id);
        self.workflows.update(id, |workflow| {
            (workflow.finished, workflow.missing) = (Some(at.now), 0);
            workflow.namespace = Some(task.spec.namespace.as_str().into());
            workflow.cascade = cascade.then_some(Cascade::End);
        });
    }

    /// The unfinished children that end with their parent.
    fn attached_children(&self, id: TaskId) -> impl Iterator<Item = TaskId> {
        self.workflows.children(id).filter(|child| {
            self.task(*child).is_some_and(|task| task.finished().is_none())
                && self.workflows.parent(*child).is_some_and(|parent| !parent.detached)
        })
    }

    fn run_cascade(&mut self, at: ApplyAt, id: TaskId, events: &mut Events) {
        let (cascade, cancel_by) =
            self.workflows.update(id, |workflow| (workflow.cascade.take(), workflow.cancel_by));
        let children: Vec<_> = self.attached_children(id).collect();
        match (cascade, cancel_by) {
            (Some(Cascade::End), _) => {
                for child in children {
                    // A child that shares the parent's grace period may use all of it.
                    let end = cancel_by.filter(|_end| self.workflows.is_cancelling(child));
                    self.cancel_by(at, child, end.unwrap_or(at.now), "its parent ended", events);
                }
            }
            (Some(Cascade::Grace(before)), Some(end)) => {
                for child in children.into_iter().filter(|child| *child < before) {
                    self.cancel_by(at, child, end, "its parent was cancelled", events);
                }
            }
            (Some(Cascade::Retry), _) => self.retry_failed_entries(at, id, events),
            (Some(Cascade::Grace(_)), None) | (None, _) => {}
        }
    }

    /// Cancels an unfinished task, whose handler gets `grace_ms` to compensate.
    pub(in crate::shard) fn cancel_within(
        &mut self,
        at: ApplyAt,
        id: TaskId,
        grace_ms: u64,
        events: &mut Events,
    ) {
        let end = at.now + Duration::from_millis(grace_ms);
        self.cancel_by(at, id, end, "cancelled by its owner", events);
    }

    pub(in crate::shard) fn cancel_by(
        &mut self,
        at: ApplyAt,
        id: TaskId,
        end: Time,
        reason: &str,
        events: &mut Events,
    ) {
        let Some(task) = self.task(id).filter(|task| task.finished().is_none()) else { return };
        let has_run = task.progress().attempts > 0 && self.workflows.size(id).entries > 0;
        let may_compensate = (has_run || task.lease().is_some()) && task.spec.liars_max == 0;
        if end <= at.now || !may_compensate {
            if self.workflows.is_cancelling(id) {
                self.workflows.update(id, |workflow| workflow.cancel_by = None);
            }
            return self.end_if_open(at, id, Phase::Cancelled { at: at.now }, reason, events);
        }
        let next_id = self.next_id();
        let was_cancelling = self.workflows.update(id, |workflow| {
            let earlier = workflow.cancel_by;
            workflow.cancel_by = Some(earlier.map_or(end, |earlier| earlier.min(end)));
            if earlier.is_none() {
                workflow.cascade = Some(Cascade::Grace(next_id));
            }
            earlier.is_some()
        });
        if !was_cancelling {
            let mut entry = Entry::new(id, ENTRY_CANCEL.to_owned(), EntryKind::Cancel, at.now);
            entry.content.due = Some(end);
            self.settle(at, entry, events);
            self.wake(at, id, "it is being cancelled", events);
        }
    }

    /// Prepares an operator's retry. Returns whether the task must stay suspended until its failed
    /// children and dependencies have been retried.
    pub(in crate::shard) fn start_retry(&mut self, id: TaskId) -> bool {
        let Some(workflow) = self.workflows.get(id) else { return false };
        if workflow.finished.is_some() {
            self.workflows
                .update(id, |it| (it.finished, it.namespace, it.cancel_by) = (None, None, None));
            self.remove_entry(id, ENTRY_CANCEL);
            self.remove_entry(id, ENTRY_INTERRUPTED);
        } else if workflow.cancel_by.is_some() {
            return false;
        }
        self.workflows.update(id, |workflow| workflow.cascade = Some(Cascade::Retry));
        true
    }

    /// Whether the handler did further work after a graceful cancel had interrupted it.
    pub(in crate::shard) fn has_compensated(&self, id: TaskId) -> bool {
        self.workflows.entry(id, ENTRY_INTERRUPTED).is_some_and(
            |Entry { content: mark, .. }| {
                self.workflows.entries(id, mark.seq).any(|Entry { content, .. }| {
                    content.kind == EntryKind::Step
                        || content.kind == EntryKind::Child && Some(content.created) >= mark.settled
                })
            },
        )
    }

    fn retry_failed_entries(&mut self, at: ApplyAt, id: TaskId, events: &mut Events) {
        let entries = self.workflows.entries(id, 0);
        let failed = entries.filter(|entry| entry.content.error.is_some() && !entry.handled);
        let failed: Vec<_> =
            failed.filter_map(|entry| Some((entry.content.task?, entry.clone()))).collect();
        for (linked, mut entry) in failed {
            let task = self.task(linked).cloned();
            let is_over = |task: &Task| task.finished().is_some() && task.result().is_none();
            let Some(task) = task.filter(|it| !is_over(it) || self.check_retry(at, it).is_ok())
            else {
                let name = entry.content.name;
                if entry.content.kind == EntryKind::Child {
                    // The handler spawns it again.
                    self.remove_entry(id, &name);
                    continue;
                }
                let reason = format!("its dependency `{name}` failed, and cannot be retried");
                return self.end_if_open(at, id, Phase::DeadLetter { at: at.now }, &reason, events);
            };
            (entry.content.settled, entry.content.error) = (None, None);
            self.append_entry(entry);
            if task.result().is_some() {
                self.settle_watchers(at, &task, events);
            } else if task.finished().is_some() {
                self.requeue(at, Task::clone(&task), events);
            }
        }
        let pending = self.dependencies(id).filter(|entry| entry.settled.is_none());
        let pending: BTreeSet<_> = pending.map(|entry| entry.name.clone()).collect();
        match u32::try_from(pending.len()).unwrap_or(u32::MAX) {
            0 => self.wake(at, id, "retried by its owner", events),
            missing => self.start_wait(id, pending, missing),
        }
    }

    /// Purges a finished task with its journal. Returns the number of records removed.
    pub(in crate::shard) fn discard(
        &mut self,
        at: ApplyAt,
        id: TaskId,
        events: &mut Events,
    ) -> usize {
        let mut names = Vec::new();
        if !self.workflows.is_empty() {
            // The task may have ended in this very command.
            self.on_finished(at, id, events);
            if self.workflows.get(id).is_some_and(|workflow| workflow.cascade.is_some()) {
                self.run_cascade(at, id, events);
            }
            names.extend(self.workflows.entries(id, 0).map(|entry| entry.content.name.clone()));
            names.iter().for_each(|name| self.remove_entry(id, name));
            self.workflows.remove_workflow(id);
        }
        self.purge(id);
        1 + names.len()
    }
}
