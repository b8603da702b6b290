//! Reads of journals, and of the trees that children form.

use quorate_types::text::clipped;
use quorate_types::view::SkippedTasks;
use quorate_types::workflow::{JournalEntry, JournalPage, TaskTree, TreeTask, WorkflowFields};
use quorate_types::{TaskId, Token, cbor};

use crate::ledger::Ledger;
use crate::shard::journals::PAGE_BYTES_MAX;
use crate::shard::task::Task;

/// The part of an error that a tree shows.
const TREE_ERROR_BYTES_MAX: usize = 200;
/// The longest journal that goes with a lease: a quarter of an inline input, or about 45 short entries.
const SHORT_JOURNAL_BYTES: u64 = 16 << 10;

/// Workflows. Each read returns `None` if the task is not in memory.
impl Ledger {
    /// A page of a task's entries with a `seq` above `after`.
    pub fn journal(&self, task: TaskId, after: u64) -> Option<JournalPage> {
        self.shard
            .task(task)
            .map(|task| self.shard.journals().page(task.id, after, self.shard.clock()))
    }

    /// A task's whole journal, if it is short. A worker node's copy of the ledger has no journals.
    pub fn short_journal(&self, task: TaskId) -> Option<Vec<JournalEntry>> {
        if self.shard.journals().size(task).bytes > SHORT_JOURNAL_BYTES {
            return None;
        }
        self.journal(task, 0).filter(|page| !page.more).map(|page| page.entries)
    }

    /// The fields that workflows add to a task.
    pub fn workflow_fields(&self, task: TaskId) -> Option<WorkflowFields> {
        self.shard.task(task).map(|task| self.shard.journals().workflow_fields(task))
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
        let mut tasks = vec![self.tree_task(shard.task(task)?, 0)];
        let mut bytes = 0;
        for (id, depth) in shard.journals().walk(task, shard.archive()).skip(1) {
            if shard.archive().is_lost(id) {
                skipped.push(id);
                continue;
            }

            let fits = tasks.len() < limit && bytes < PAGE_BYTES_MAX;
            let Some(child) = shard.task(id).filter(|_child| fits) else {
                return Some((TaskTree { tasks, truncated: true }, skipped));
            };
            let child = self.tree_task(child, depth);
            bytes += cbor::length(&child);
            tasks.push(child);
        }
        Some((TaskTree { tasks, truncated: false }, skipped))
    }

    fn tree_task(&self, task: &Task, depth: u32) -> TreeTask {
        let WorkflowFields { workflow, waiting } = self.shard.journals().workflow_fields(task);
        TreeTask {
            id: task.id,
            depth,
            state: task.state(),
            capabilities: task.spec.capabilities.clone(),
            created: self.display_time(task.created),
            finished: task.finished().map(|at| self.display_time(at)),
            error: task.progress().error.clone().map(|it| clipped(it, TREE_ERROR_BYTES_MAX)),
            workflow,
            waiting,
        }
    }

    /// Whether the memory for journals refuses the children of workflows, or even their steps.
    pub fn lacks_journal_memory(&self) -> bool {
        self.shard.tasks().check_workflow_capacity(0, self.shard.journals().open_bytes()).is_err()
    }

    /// The task that spawned this one, if any.
    pub fn parent_of(&self, task: TaskId) -> Option<TaskId> {
        self.shard.journals().parent(task).map(|parent| parent.task)
    }

    /// Whether an unfinished task's latest ended attempt was a suspension, so that its run goes on.
    pub fn is_between_steps(&self, task: TaskId) -> bool {
        let Some(task) = self.shard.task(task).filter(|task| task.finished().is_none()) else {
            return false;
        };
        let ended = task.progress().decisions.iter().rfind(|decision| decision.ended.is_some());
        ended.is_some_and(|decision| task.was_suspended(decision.token))
    }

    /// Returns whether the attempt under this lease ended by suspending its task.
    pub fn was_suspended(&self, task: TaskId, token: Token) -> bool {
        self.shard.task(task).is_some_and(|task| task.was_suspended(token))
    }
}
