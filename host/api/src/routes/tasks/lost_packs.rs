//! Tells the clients that wait for a turn that it cannot start, because its session's state is in a
//! lost pack. The turn itself goes on waiting, and runs once the pack is back.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_types::service::NodeService;
use quorate_types::{RequestError, TaskId};
use tokio::time::{Instant, sleep_until};

/// A state comes back from disk far sooner, so a healthy turn is hardly ever checked.
const FIRST_PAUSE: Duration = Duration::from_secs(1);
/// Pauses double up to this, because a check of a turn that waits for memory reads a pack in vain.
const PAUSE_MAX: Duration = Duration::from_secs(8);

pub(super) struct LostPackWatch {
    due: Instant,
    pause: Duration,
}

impl LostPackWatch {
    pub(super) fn new() -> Self {
        Self { due: Instant::now() + FIRST_PAUSE, pause: FIRST_PAUSE }
    }

    /// Waits until one of the tasks is held up by a lost pack. Dropping the future skips one check.
    pub(super) async fn next(
        &mut self,
        node: &dyn NodeService,
        tasks: &BTreeSet<TaskId>,
    ) -> (TaskId, RequestError) {
        loop {
            sleep_until(self.due).await;
            self.pause = PAUSE_MAX.min(2 * self.pause);
            self.due = Instant::now() + self.pause;

            if let Some(blocked) = node.turn_with_lost_pack(tasks).await {
                // Other turns may need the same pack.
                self.due = Instant::now();
                return blocked;
            }
        }
    }
}
