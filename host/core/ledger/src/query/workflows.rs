//! Reads of journals, and of the trees that children form.

use quorate_types::limits::FRAME_BYTES_MAX;
use quorate_types::text::clipped;
use quorate_types::view::SkippedTasks;
use quorate_types::workflow::{
    EntryKind, JournalEntry, JournalPage, TaskTree, TreeTask, Waiting, WorkflowFields,
    WorkflowSummary,
};
use quorate_types::{TaskId, Token, cbor};

use crate::ledger::Ledger;
use crate::shard::Shard;
use crate::shard::task::Task;
use crate::shard::workflows::Entry;

const PAGE_MAX: usize = 1000;
/// A page or a tree ends once it has this size, so that it fits a frame.
const PAGE_BYTES_MAX: usize = FRAME_BYTES_MAX / 4;
/// The names that describe a wait.
const WAITING_NAMES_MAX: usize = 3;
/// The part of an error that a tree shows.
const TREE_ERROR_BYTES_MAX: usize = 200;

impl Shard {
    pub(crate) fn journal_page(&self, task: TaskId, after: u64) -> JournalPage {
        let (mut page, mut bytes) = (JournalPage::default(), 0);
        for entry in self.workflows.entries(task, after) {
            if page.entries.len() == PAGE_MAX || bytes >= PAGE_BYTES_MAX {
                page.more = true;
                break;
            }
            bytes += usize::try_from(entry.size().bytes).unwrap_or(PAGE_BYTES_MAX);
            page.entries.push(self.entry_view(entry));
        }
        page
    }

    fn entry_view(&self, Entry { content, .. }: &Entry) -> JournalEntry {
        let display = |time| self.clock.display(time);
        JournalEntry {
            created: display(content.created),
            settled: content.settled.map(display),
            due: content.due.map(display),
            ..content.clone()
        }
    }

    /// The first pending entries of a task's wait.
    pub(crate) fn awaited(&self, task: TaskId) -> impl Iterator<Item = &Entry> {
        let names = self.workflows.wait(task).into_iter().flat_map(|wait| &wait.on);
        let entries = names.filter_map(move |name| self.workflows.entry(task, name));
        entries.filter(|entry| entry.is_pending()).take(WAITING_NAMES_MAX)
    }

    /// Whether a task has no parent, or none that is still stored.
    pub(crate) fn is_root(&self, task: TaskId) -> bool {
        self.workflows.parent(task).is_none_or(|parent| !self.is_stored(parent.task))
    }

    /// A task's stored children, in the order of their creation.
    fn stored_children(&self, task: TaskId) -> std::vec::IntoIter<TaskId> {
        let mut children: Vec<_> = self.workflows.children(task).collect();
        if !self.archive.is_empty() {
            let entries = self.workflows.entries(task, 0).map(|entry| &entry.content);
            let spawned = entries.filter(|it| it.kind == EntryKind::Child).filter_map(|it| it.task);
            children.extend(spawned.filter(|child| self.archive.contains(*child)));
            children.sort_unstable();
        }
        children.into_iter()
    }

    /// A task and its descendants in depth-first order, each with its depth. The descendants of an
    /// archived task are known only once it is loaded.
    pub(crate) fn walk(&self, root: TaskId) -> impl Iterator<Item = (TaskId, u32)> {
        let mut path = vec![vec![root].into_iter()];
        std::iter::from_fn(move || {
            loop {
                if let Some(id) = path.last_mut()?.next() {
                    let depth = u32::try_from(path.len() - 1).unwrap_or(u32::MAX);
                    path.push(self.stored_children(id));
                    return Some((id, depth));
                }
                path.pop();
            }
        })
    }

    fn workflow_fields(&self, task: &Task) -> WorkflowFields {
        let Some(workflow) = self.workflows.get(task.id) else { return WorkflowFields::default() };
        let (size, parent) = (self.workflows.size(task.id), workflow.parent.as_ref());
        let summary = WorkflowSummary {
            parent: parent.map(|parent| parent.task),
            name: parent.map(|parent| parent.name.clone()),
            entries: size.entries,
            settled: size.settled,
            cancelling: workflow.cancel_by.is_some() && workflow.finished.is_none(),
        };
        let waiting = task.is_suspended().then(|| Waiting {
            need: workflow.missing,
            on: self.awaited(task.id).map(|entry| entry.content.name.clone()).collect(),
        });
        WorkflowFields { workflow: Some(summary), waiting }
    }

    fn tree_task(&self, task: &Task, depth: u32) -> TreeTask {
        let WorkflowFields { workflow, waiting } = self.workflow_fields(task);
        TreeTask {
            id: task.id,
            depth,
            state: task.state(),
            capabilities: task.spec.capabilities.clone(),
            created: self.clock.display(task.created),
            finished: task.finished().map(|at| self.clock.display(at)),
            error: task.progress().error.clone().map(|it| clipped(it, TREE_ERROR_BYTES_MAX)),
            workflow,
            waiting,
        }
    }
}

/// Workflows. Each read returns `None` if the task is not in memory.
impl Ledger {
    /// A page of a task's entries with a `seq` above `after`.
    pub fn journal(&self, task: TaskId, after: u64) -> Option<JournalPage> {
        self.shard.task(task).map(|task| self.shard.journal_page(task.id, after))
    }

    /// The fields that workflows add to a task.
    pub fn workflow_fields(&self, task: TaskId) -> Option<WorkflowFields> {
        self.shard.task(task).map(|task| self.shard.workflow_fields(task))
    }

    /// A task and its descendants, up to `limit` of them in all.
    pub fn tree(&self, task: TaskId, limit: usize) -> Option<TaskTree> {
        self.tree_with_skipped(task, limit).map(|(tree, _skipped)| tree)
    }

    /// Like [`Self::tree`], with the descendants that it leaves out because their pack is lost.
    pub fn tree_with_skipped(
        &self,
        task: TaskId,
        limit: usize,
    ) -> Option<(TaskTree, SkippedTasks)> {
        let shard = &self.shard;
        let mut skipped = SkippedTasks::default();
        let (mut tasks, mut bytes) = (vec![shard.tree_task(shard.task(task)?, 0)], 0);
        for (id, depth) in shard.walk(task).skip(1) {
            if shard.archive.is_lost(id) {
                skipped.push(id);
                continue;
            }

            let fits = tasks.len() < limit && bytes < PAGE_BYTES_MAX;
            let Some(child) = shard.task(id).filter(|_child| fits) else {
                return Some((TaskTree { tasks, truncated: true }, skipped));
            };
            let child = shard.tree_task(child, depth);
            bytes += cbor::length(&child);
            tasks.push(child);
        }
        Some((TaskTree { tasks, truncated: false }, skipped))
    }

    /// The task that spawned this one, if any.
    pub fn parent_of(&self, task: TaskId) -> Option<TaskId> {
        self.shard.workflows.parent(task).map(|parent| parent.task)
    }

    /// Returns whether the attempt under this lease ended by suspending its task.
    pub fn was_suspended(&self, task: TaskId, token: Token) -> bool {
        self.shard.task(task).is_some_and(|task| task.was_suspended(token))
    }
}
