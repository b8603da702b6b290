//! Holds new work back, or stops the attempt, if a replay has left the journal's path.

use std::time::Duration;

use quorate_types::workflow::{ENTRY_CANCEL, note};
use serde_json::json;

use super::Scheduler;
use crate::failure::Failure;
use crate::functions::Mode;
use crate::run::journal::Addition;
use crate::run::operation::Outcome;

/// The time that a branch which is busy outside a step gets to ask for a recorded entry, before that
/// counts as a divergence.
pub(super) const DOUBT: Duration = Duration::from_millis(100);
/// A wrong verdict costs more if it stops the task.
pub(super) const DOUBT_STRICT: Duration = Duration::from_secs(1);
/// Nothing shows whether a task that the function has spawned is still busy.
const DOUBT_THREADS: Duration = Duration::from_secs(10);
/// The time for which a divergence defers a task that is being cancelled, and cannot pause.
const DIVERGED_DELAY: Duration = Duration::from_secs(2);

impl Scheduler {
    /// Returns whether there is new work, and it may begin.
    pub(super) fn may_begin(&mut self) -> bool {
        let new = self.first_new();
        if new.is_none() && self.waits.is_empty() {
            return false;
        }
        if !self.has_passed_timers(new.as_deref()) {
            return false;
        }

        if self.mode == Mode::Check {
            if !(self.history.is_behind() && self.holds_until(self.active_at + DOUBT_STRICT)) {
                self.stop(self.history.verdict(new.as_deref(), None));
            }
            return false;
        }

        let Some(new) = new else { return false };
        if self.is_checked || !self.history.has_skipped() || self.is_retry(&new) {
            return true;
        }
        // The recorded entries may belong to items for which a pool has no thread yet.
        if self.shared.may_threads_lag {
            return true;
        }

        let doubt = match self.mode {
            Mode::Strict if self.has_threads => DOUBT_THREADS,
            Mode::Strict => DOUBT_STRICT,
            Mode::Lenient if self.has_threads => return true,
            Mode::Lenient | Mode::Check => DOUBT,
        };
        !self.holds_until(self.active_at + doubt) && self.check_path(Some(&new))
    }

    /// A function that is behind its journal may not have reached the code that compensates.
    pub(super) fn may_interrupt(&mut self) -> bool {
        let interruption = self.cancellation.recorded_seq.unwrap_or(u64::MAX);
        let is_checked = self.mode == Mode::Strict && !self.shared.may_threads_lag;
        if !is_checked || !self.history.has_skipped_before(interruption) {
            return true;
        }

        let doubt = if self.has_threads { DOUBT_THREADS } else { DOUBT_STRICT };
        let has_branches = !self.is_sequential();
        if has_branches
            && (!self.has_passed_timers(None) || self.holds_until(self.active_at + doubt))
        {
            return false;
        }
        if let Some(divergence) = self.history.divergence(self.task, "met its cancel") {
            self.stop_diverged(divergence);
        }
        false
    }

    /// Gives the native timers that steered an earlier attempt the time to do so again.
    fn has_passed_timers(&mut self, new: Option<&str>) -> bool {
        let Some(hold) = self.history.timer_hold() else { return true };
        if self.holds_until(self.active_at + hold) {
            return false;
        }

        if !self.withheld.is_empty() {
            for id in std::mem::take(&mut self.withheld) {
                if let Some(entry) = self.journal.entries().get(&self.operations[id].name) {
                    self.settle(id, Outcome::of_entry(entry.clone()));
                }
            }
            self.alarm = Some(self.active_at);
            return false;
        }

        new.is_none_or(|new| self.passes_marks(new))
    }

    fn passes_marks(&mut self, new: &str) -> bool {
        // Work that also follows events outside the journal may only have changed its order.
        if !(self.native.has_begun_work || self.has_threads)
            && let Some(missed) = self.history.missed_timer(self.task, new)
        {
            self.stop_diverged(missed);
            return false;
        }
        self.history.forget_marks();
        true
    }

    /// Failing a cancelled task would skip its compensation, which other code may yet run.
    pub(super) fn stop_diverged(&mut self, mut divergence: Failure) {
        if self.journal.entries().contains_key(ENTRY_CANCEL) {
            divergence.delay = Some(DIVERGED_DELAY);
        }
        self.has_diverged = true;
        self.stop(Err(divergence));
    }

    /// Returns whether the function may begin `new`, or end.
    pub(super) fn check_path(&mut self, new: Option<&str>) -> bool {
        if new.is_some_and(|new| !self.passes_marks(new)) {
            return false;
        }
        // A task that a Rust function has spawned may yet ask for the rest. A pool's threads are joined.
        let is_open = self.has_threads && new.is_none() && !self.raises_failures;
        if std::mem::replace(&mut self.is_checked, true) || is_open {
            return true;
        }

        let action = new.map_or("ended".to_owned(), |new| format!("began `{new}`"));
        let Some(divergence) = self.history.divergence(self.task, &action) else { return true };
        if self.mode == Mode::Strict {
            self.stop_diverged(divergence);
            return false;
        }

        if !self.journal.entries().contains_key(note::DIVERGED) {
            self.warning = Some(divergence.to_string());
            self.journal.add(Addition::note(note::DIVERGED, &json!(divergence.to_string())));
        }
        true
    }
}
