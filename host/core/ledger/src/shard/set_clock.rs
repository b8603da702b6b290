//! A step of civil time: moves the appointments of tasks and schedules, and no duration.

use std::sync::Arc;

use quorate_types::{TaskSpec, Time};

use super::Shard;
use super::submit::body_digest;
use super::task::Task;
use crate::clock::ApplyAt;
use crate::clock::{CLOCK_STEP_MIN, CivilClock, ClockOffset};

impl Shard {
    /// Makes `civil` the current civil time, unless the clock is close to it already.
    pub(crate) fn set_clock(&mut self, at: ApplyAt, civil: Time) {
        if ClockOffset::between(at.now, civil).distance(self.clock.offset()) < CLOCK_STEP_MIN / 2 {
            return;
        }
        if civil < at.civil && self.faults.injected().clock_not_set_back {
            return;
        }
        let mut clock = self.clock.clone();
        clock.set(at.now, civil);
        self.store_clock(clock);
        // Only now, because a forgotten step corrects no task's time.
        self.clock.trim();
        self.rewind_schedules(at.index, civil);
    }

    /// Replaces the clock. Scans all tasks, and stores those with an appointment again.
    pub(crate) fn store_clock(&mut self, clock: CivilClock) {
        let is_dated =
            |task: &&Arc<Task>| task.spec.not_before().or(task.spec.deadline()).is_some();
        let dated: Vec<_> = self.tasks.values().filter(is_dated).cloned().collect();
        dated.iter().for_each(|task| self.purge(task.id));
        self.indexes.offset = clock.offset();
        let before = std::mem::replace(&mut self.clock, clock);
        for task in dated {
            let mut task = Arc::unwrap_or_clone(task);
            let [was_created, created] = [&before, &self.clock].map(|it| it.display(task.created));
            self.restart_delay(&mut task, was_created, created);
            self.store(task);
        }
    }

    /// Counts a task's delay from `created`, after its time of submission was corrected.
    ///
    /// Records do not say whether `not_before` came from a delay. But a delay is a whole number of
    /// milliseconds after a time in microseconds, which a time that a client chose hardly ever is.
    /// A round time counts as chosen.
    fn restart_delay(&mut self, task: &mut Task, was_created: Time, created: Time) {
        let Some(not_before) = task.spec.not_before().filter(|time| *time > was_created) else {
            return;
        };
        let micros = |time: Time| time.0 % 1_000;
        let is_delay = micros(not_before) == micros(was_created) && micros(not_before) != 0;
        if created == was_created || !is_delay {
            return;
        }
        let not_before = Some(created + not_before.since(was_created));
        let spec = TaskSpec { not_before, ..task.spec.expand() };
        task.body = body_digest(&spec);
        task.spec = self.specs.compact(spec, task.spec.nonce());
    }
}
