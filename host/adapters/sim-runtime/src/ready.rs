//! The set of ready tasks. Wakers add tasks, and the executor removes a random one.
//!
//! Each waker has a flag that keeps its task from being queued twice, so a wake needs no search.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Wake;

use quorate_types::rng::Rng;

use super::executor::try_with_core;

/// A task's slot and spawn number. Slots are reused, but numbers are not.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct TaskKey {
    pub(super) slot: usize,
    number: u64,
}

impl TaskKey {
    /// The future passed to `block_on`.
    pub(super) const MAIN: Self = Self { slot: usize::MAX, number: 0 };

    pub(super) const fn new(slot: usize, number: u64) -> Self {
        Self { slot, number }
    }

    pub(super) const fn number(self) -> u64 {
        self.number
    }

    pub(super) const fn is_main(self) -> bool {
        self.number == 0
    }
}

#[derive(Debug, Default)]
pub(super) struct Ready(Vec<TaskKey>);

impl Ready {
    pub(super) fn put(&mut self, id: TaskKey) {
        self.0.push(id);
    }

    pub(super) fn draw(&mut self, rng: &mut Rng) -> Option<TaskKey> {
        let at = match self.0.len() {
            0 => return None,
            1 => 0,
            many => usize::try_from(rng.below(u64::try_from(many).unwrap_or(1))).unwrap_or(0),
        };
        Some(self.0.swap_remove(at))
    }

    /// Queues a new task and returns its waker.
    pub(super) fn waker(&mut self, id: TaskKey) -> Arc<TaskWaker> {
        self.put(id);
        Arc::new(TaskWaker { id, queued: AtomicBool::new(true) })
    }
}

/// Queues one task in the ready set of this thread's run.
#[derive(Debug)]
pub(super) struct TaskWaker {
    id: TaskKey,
    /// Atomic only because a waker must be `Sync`.
    queued: AtomicBool,
}

impl TaskWaker {
    /// Allows the task to be queued again. Called before each poll.
    pub(super) fn start_poll(&self) {
        self.queued.store(false, Ordering::Relaxed);
    }

    /// Makes later wakes no-ops, after the task has finished.
    pub(super) fn end(&self) {
        self.queued.store(true, Ordering::Relaxed);
    }
}

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if !self.queued.load(Ordering::Relaxed) {
            let is_queued = try_with_core(|core| core.ready.put(self.id)).is_some();
            self.queued.store(is_queued, Ordering::Relaxed);
        }
    }
}
