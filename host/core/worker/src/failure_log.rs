//! Decides which failures a developer is shown, because a run that keeps retrying repeats them.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_types::{Digest, TaskId, Time};

/// The least time between two reports of one task's failure with the same reason.
const REPEAT_INTERVAL: Duration = Duration::from_secs(120);
/// The failures that a worker remembers, in about 1 MiB. Any further ones are reported at each try.
const REMEMBERED_MAX: usize = 16_384;

#[derive(Default)]
pub(crate) struct FailureLog {
    /// The time of each failure's last report.
    times: BTreeMap<(TaskId, Digest), Time>,
    pruned_at: Option<Time>,
}

impl FailureLog {
    pub(crate) fn is_due(&mut self, now: Time, task: TaskId, text: &str) -> bool {
        let is_recent = |time: &Time| now.since(*time) < REPEAT_INTERVAL;
        if !self.pruned_at.as_ref().is_some_and(is_recent) {
            self.times.retain(|_failure, time| is_recent(time));
            self.pruned_at = Some(now);
        }

        // A message may have a request's id or a time, which differs in every try.
        let words = text.lines().next().unwrap_or_default().split_whitespace();
        let lasting = words.filter(|word| !word.contains(|it: char| it.is_ascii_digit()));
        let failure = (task, Digest::of(lasting.collect::<String>().as_bytes()));
        if self.times.get(&failure).is_some_and(is_recent) {
            return false;
        }
        if self.times.len() < REMEMBERED_MAX {
            self.times.insert(failure, now);
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ten_minutes_of_retries_are_reported_five_times_and_a_new_failure_at_once() {
        let mut log = FailureLog::default();
        let at = |seconds: u64| Time::from_millis(1000 * seconds);

        let text = |seconds: u64| format!("down (request r{seconds})");
        let reports =
            (0..600).filter(|seconds| log.is_due(at(*seconds), TaskId(1), &text(*seconds)));
        assert_eq!(reports.collect::<Vec<_>>(), [0, 120, 240, 360, 480]);
        assert!(log.is_due(at(599), TaskId(1), "declined"));
        assert!(log.is_due(at(599), TaskId(2), "down"));
    }
}
