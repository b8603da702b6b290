//! Tells a delay, which keeps its length when the clock is corrected, from a chosen start time.
//!
//! Both are stored as `not_before`. A delay is a whole number of milliseconds after a time in
//! microseconds, which a chosen time hardly ever is. Below feature level 26, that is the only sign.
//! Later commands mark the one record in 1,000 for which it is wrong.

use quorate_types::{TaskSpec, Time};

use super::Task;
use crate::clock::ClockOffset;
use crate::shard::spec::SpecCache;

/// Each `created` is the civil time of the task's submission.
impl Task {
    pub(crate) fn has_delay(&self, created: Time) -> bool {
        let micros = |time: Time| time.0 % 1_000;
        let resembles_delay =
            |start: Time| start > created && micros(start) == micros(created) && micros(start) != 0;

        self.recovery()
            .has_delay
            .unwrap_or_else(|| self.spec.not_before().is_some_and(resembles_delay))
    }

    /// The ledger time before which the task does not start.
    pub(crate) fn start_time(&self, offset: ClockOffset) -> Time {
        let Some(not_before) = self.spec.not_before() else { return Time::ZERO };
        Time(offset.undo(not_before).0.saturating_sub(self.run().skipped_micros.unwrap_or(0)))
    }

    pub(crate) fn mark_delay(&mut self, created: Time, has_delay: bool) {
        if self.has_delay(created) != has_delay {
            self.recovery_mut().has_delay = Some(has_delay);
        }
    }

    /// Counts the task's delay from `created`, after its time of submission was corrected.
    pub(in crate::shard) fn restart_delay(
        &mut self,
        was_created: Time,
        created: Time,
        specs: &mut SpecCache,
    ) {
        let not_before = self.spec.not_before().map(|start| created + start.since(was_created));
        self.respecify(TaskSpec { not_before, ..self.spec.expand() }, specs);
    }
}
