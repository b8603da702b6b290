//! Bounds the compilations that run at once.

use parking_lot::{Condvar, Mutex};

/// With two, no single compilation delays another. More would take the memory of several
/// interpreters, and would finish no sooner, because each large one uses several cores.
const RUNNING_MAX: usize = 2;

/// A semaphore. Further compilations wait.
#[derive(Default)]
pub(super) struct Turns {
    running: Mutex<usize>,
    ended: Condvar,
}

/// Ends on drop.
pub(super) struct Turn<'a>(&'a Turns);

impl Turns {
    /// Blocks until a turn is free.
    pub(super) fn take(&self) -> Turn<'_> {
        let mut running = self.running.lock();
        self.ended.wait_while(&mut running, |running| *running >= RUNNING_MAX);
        *running += 1;
        Turn(self)
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        *self.0.running.lock() -= 1;
        self.0.ended.notify_one();
    }
}
