//! The further requests of a sequential function, which blocks in each of them, as a plugin does.

use bytes::Bytes;
use quorate_types::TaskId;
use quorate_types::workflow::JournalEntry;

use super::{OperationId, Run, TryId};
use crate::failure::Failure;

impl Run {
    /// Declares the function sequential, before its first request. With `is_before_raise`, the
    /// cluster is below feature level 28, and the run stays one that release 0.1.0 can replay.
    pub const fn make_sequential(&mut self, is_before_raise: bool) {
        self.scheduler.make_sequential(is_before_raise);
    }

    /// Loads the journal, and returns whether it is at hand. That must precede the first `ask`.
    pub const fn poll_journal(&mut self) -> bool {
        self.scheduler.require_journal();
        self.scheduler.journal.is_loaded()
    }

    /// A stored entry.
    pub fn entry(&self, name: &str) -> Option<&JournalEntry> {
        self.scheduler.journal.entries().get(name)
    }

    /// Records the outcome of a running step. Unlike [`Self::end_try`], this also records a failure
    /// at once, and its reason as it is.
    pub fn end_step(&mut self, step: OperationId, outcome: Result<Bytes, String>) {
        self.scheduler.end_step(step, outcome);
        self.commit_soon();
    }

    /// Whether a quorum has stored the outcomes of all steps that have ended.
    pub const fn are_steps_stored(&self) -> bool {
        !self.scheduler.journal.has_uncommitted_outcome()
    }

    /// The function has failed in the middle of its running steps.
    pub fn fail_running_steps(&mut self, reason: &str) {
        self.scheduler.fail_running_steps(reason);
    }

    /// Tells readers to discard the events of a running step, and returns the try for its next ones.
    pub fn drop_events(&mut self, step: OperationId) -> Option<TryId> {
        self.scheduler.restart_try(step)
    }

    /// Whether so many events are unwritten that the function should wait before the next.
    pub const fn has_event_backlog(&self) -> bool {
        self.scheduler.events.buffer.needs_write()
    }

    /// Returns the graceful cancel that keeps an entry from beginning, if no wait is to get that.
    pub fn interrupt_if_new(&mut self, operation: OperationId) -> Result<(), Failure> {
        self.scheduler.interrupt_if_new(operation)
    }

    /// Returns the id of a child or a dependency. A new child is created once the function is quiet.
    pub fn poll_task(&mut self, operation: OperationId) -> Option<Result<TaskId, Failure>> {
        self.scheduler.poll_task(operation)
    }

    /// The function has seen or caused the end of this task. If it is a child, the run need not wait
    /// for it.
    pub fn release_child(&mut self, task: TaskId) {
        self.scheduler.release_child(task);
    }

    /// Stops the attempt if the function has skipped an entry, although it is about to fail.
    pub fn check_end(&mut self) {
        self.scheduler.check_end();
    }
}
