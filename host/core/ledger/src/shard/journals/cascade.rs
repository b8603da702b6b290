//! The effects of ending, cancelling and purging a task on the tasks around it.

use std::sync::Arc;

use quorate_types::{EventKind, TaskId, TaskState, Time};

use super::cancel::inherited_kind;
use super::records::Cascade;
use super::table::Journals;
use crate::command::CancelKind;
use crate::limits::SWEEP_MAX;
use crate::shard::context::Ctx;
use crate::shard::task::Task;
use crate::shard::tasks::Tasks;

/// Whether the unfinished children of an ended task get as long as they need. They do not if it was
/// cancelled at once or with a grace period, which ends at `cancel_by`.
fn lets_children_compensate(parent: &Task, cancel_by: Option<Time>) -> bool {
    match cancel_by {
        Some(_end) => parent.unlimited_cancel().is_some(),
        None => parent.state() != TaskState::Cancelled && parent.run().has_safe_defaults(),
    }
}

impl Journals {
    /// Acts on the tasks whose end is reported in the events from `seen` on. Then runs cascades until
    /// they have changed `SWEEP_MAX` tasks. One parent's children are never split over commands.
    pub(in crate::shard) fn follow_up(&mut self, cx: &mut Ctx<'_>, mut seen: usize) {
        if self.is_empty() {
            return;
        }

        let mut budget = SWEEP_MAX;
        loop {
            while let Some(event) = cx.events.get(seen) {
                seen += 1;
                if let EventKind::Task { task, state, .. } = *event
                    && state.is_final()
                {
                    self.on_finished(cx, task);
                }
            }
            let Some(task) = self.next_cascade().filter(|_task| budget > 0) else {
                return;
            };
            self.run_cascade(cx, task);
            budget = budget.saturating_sub(1 + cx.events.len() - seen);
        }
    }

    /// Reports a task's end to the entries that wait for it, and to its children. Safe to repeat.
    pub(super) fn on_finished(&mut self, cx: &mut Ctx<'_>, id: TaskId) {
        let Some(task) = cx.task(id).filter(|task| task.finished().is_some()).cloned() else {
            return;
        };
        self.settle_watchers(cx, &task);
        // The children that end with a dead letter can then move to disk with it.
        let is_kept = self.keep_if_needed(cx, id);

        let Some(workflow) = self.get(id).filter(|it| it.finished.is_none()) else { return };
        if matches!(workflow.cascade, Some(Cascade::Grace(_))) {
            self.run_cascade(cx, id);
        }

        let has_children = self.attached_children(id, cx.tasks()).next().is_some();
        let cascade = has_children && !cx.faults.injected().children_orphaned;
        self.remove_wait(id);
        self.update(id, |workflow| {
            workflow.finished = Some(cx.at.now);
            workflow.missing = 0;
            workflow.namespace = Some(task.spec.namespace.as_str().into());
            workflow.is_completed = task.result().is_some();
            workflow.is_kept = is_kept;
            workflow.cascade = cascade.then_some(Cascade::End);
        });
    }

    /// The unfinished children that end with their parent.
    fn attached_children(&self, id: TaskId, tasks: &Tasks) -> impl Iterator<Item = TaskId> {
        self.children(id).filter(|child| {
            tasks.unfinished(*child).is_some()
                && self.parent(*child).is_some_and(|parent| !parent.detached)
        })
    }

    /// The paused runs among a task and its attached descendants.
    pub(crate) fn paused_within<'a>(
        &'a self,
        id: TaskId,
        tasks: &'a Tasks,
    ) -> impl Iterator<Item = &'a Arc<Task>> {
        let mut unvisited = Vec::from_iter((!tasks.runs().paused().is_empty()).then_some(id));
        let family = std::iter::from_fn(move || {
            let id = unvisited.pop()?;
            unvisited.extend(self.attached_children(id, tasks));
            Some(id)
        });
        family.filter_map(|id| tasks.unfinished(id)).filter(|task| task.is_paused())
    }

    fn run_cascade(&mut self, cx: &mut Ctx<'_>, id: TaskId) {
        let (cascade, cancel_by) =
            self.update(id, |workflow| (workflow.cascade.take(), workflow.cancel_by));
        let children: Vec<_> = self.attached_children(id, cx.tasks()).collect();

        match (cascade, cancel_by) {
            (Some(Cascade::End), _) => {
                let parent = cx.task(id);
                if parent.is_some_and(|parent| lets_children_compensate(parent, cancel_by)) {
                    children
                        .into_iter()
                        .for_each(|it| self.cancel(cx, it, true, "its parent ended"));
                    return;
                }

                for child in children {
                    // A child that shares the parent's grace period may use all of it.
                    let end = cancel_by.filter(|_end| self.is_cancelling(child));
                    // A stopped child has a grace period of its own, which waits for its steps.
                    if end.is_some() && cx.task(child).is_some_and(|child| child.is_stopped()) {
                        continue;
                    }
                    self.cancel_by(cx, child, end.unwrap_or(cx.at.now), "its parent ended");
                }
            }
            (Some(Cascade::Grace(before)), Some(end)) => {
                let kind = cx.task(id).map_or(CancelKind::Plain, |task| inherited_kind(task));
                for child in children.into_iter().filter(|child| *child < before) {
                    self.cancel_as(cx, child, end, kind, "its parent was cancelled");
                }
            }
            (Some(Cascade::Retry), _) => self.retry_failed_entries(cx, id),
            (Some(Cascade::Grace(_)), None) | (None, _) => {}
        }
    }

    /// Purges a finished task with its journal. Returns the number of records removed.
    pub(in crate::shard) fn discard(&mut self, cx: &mut Ctx<'_>, id: TaskId) -> usize {
        let mut names = Vec::new();
        if !self.is_empty() {
            // The task may have ended in this very command.
            self.on_finished(cx, id);
            if self.get(id).is_some_and(|workflow| workflow.cascade.is_some()) {
                self.run_cascade(cx, id);
            }
            let linked: Vec<_> = self.retried_with(id).collect();
            names.extend(self.entries(id, 0).map(|entry| entry.content.name.clone()));
            names.iter().for_each(|name| self.drop_entry(id, name, &mut cx.store.journal_blobs()));
            self.remove_workflow(id);
            linked.into_iter().for_each(|linked| self.stop_keeping(cx, linked));
        }

        cx.store.purge(id);
        1 + names.len()
    }
}
