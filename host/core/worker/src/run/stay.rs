//! Decides whether a blocked function stays in its slot, and when it reads its journal again.
//!
//! A suspension costs a replay, so a loop that suspends at every turn takes quadratic time. A stay
//! costs the slot and some reads, and one more commit if it is in vain. So a function stays for a
//! wait that is likely to be short: its timer is near, or the run's latest waits were all short.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_types::Time;
use quorate_types::workflow::{EntryKind, JournalEntry};

/// With fewer entries, a replay costs less than a read.
const ENTRIES_MIN: usize = 16;
/// An attempt stays only until it is this old, so that other tasks get the slot in turn.
const AGE_MAX: Duration = Duration::from_secs(10);
const SHORT_TIMER: Duration = Duration::from_secs(1);

/// The waits that predict the next. A stay that is in vain thus rules out this many more.
const RECENT_WAITS: usize = 8;
/// The longest median of those waits that counts as short.
const SHORT_WAIT: Duration = Duration::from_millis(50);
const WAIT_LIMIT_MIN: Duration = Duration::from_millis(20);

/// For any other wait, a function stays for as long as a replay would take, unless that is negligible.
const REPLAY_PER_ENTRY: Duration = Duration::from_micros(50);
const REPLAY_MIN: Duration = Duration::from_millis(10);

const READ_PAUSE_MIN: Duration = Duration::from_millis(1);
const READ_PAUSE_MAX: Duration = Duration::from_millis(100);

/// The state of a function whose branches all wait for the journal to change.
pub(super) struct Waiting {
    pub(super) now: Time,
    /// The time at which a branch last went on or began to wait.
    pub(super) since: Time,
    /// The time of the node's latest answer.
    pub(super) answered_at: Time,
    /// The time of the next sleep or timeout.
    pub(super) due: Option<Time>,
    /// The length of the journal.
    pub(super) entries: usize,
}

pub(super) struct Stay {
    /// The time from which the task suspends at every wait.
    deadline: Time,
    /// A child may need the worker's last slot, and a drain needs them all.
    pub(super) can_spare_slot: bool,
    /// A step that follows a stay would have less of the timeout than one that begins an attempt.
    has_run_timeout: bool,
    /// The durations of the latest waits, by `seq`.
    recent: BTreeMap<u64, Duration>,
    written_at: Time,
    /// The round trip of the latest write.
    commit_time: Duration,
}

impl Stay {
    pub(super) fn new(now: Time, run_timeout: Option<Duration>) -> Self {
        Self {
            deadline: now + run_timeout.map_or(AGE_MAX, |timeout| AGE_MAX.min(timeout / 2)),
            can_spare_slot: false,
            has_run_timeout: run_timeout.is_some(),
            recent: BTreeMap::new(),
            written_at: now,
            commit_time: Duration::ZERO,
        }
    }

    pub(super) fn on_written(&mut self, now: Time, sent_at: Time) {
        self.written_at = now;
        self.commit_time = now.since(sent_at).min(READ_PAUSE_MAX);
    }

    /// Learns from the journal, so that the waits of earlier attempts count too.
    pub(super) fn on_entries(&mut self, changed: &[JournalEntry]) {
        for entry in changed {
            let is_wait =
                matches!(entry.kind, EntryKind::Child | EntryKind::Signal | EntryKind::Sleep);
            // Nothing has waited for a signal that came early.
            let Some(settled) = entry.settled.filter(|at| is_wait && *at > entry.created) else {
                continue;
            };

            self.recent.insert(entry.seq, settled.since(entry.created));
            if self.recent.len() > RECENT_WAITS {
                self.recent.pop_first();
            }
        }
    }

    /// The time of the next read, or `None` if the task is to suspend.
    pub(super) fn next_read(&self, waiting: &Waiting) -> Option<Time> {
        if waiting.entries < ENTRIES_MIN || waiting.now >= self.deadline {
            return None;
        }

        let predictions = [self.end_of_timer(waiting), self.end_of_short_wait(waiting)];
        let predicted = predictions.into_iter().flatten().min();
        let end = predicted.or_else(|| is_replay_longer(waiting).then_some(waiting.since))?;

        // Each read costs a read barrier. So the first is at the expected end, and the rest back off.
        let overdue = waiting.answered_at.since(end.max(waiting.since));
        let pause = end.since(waiting.answered_at).max(overdue);
        Some(waiting.answered_at + pause.clamp(READ_PAUSE_MIN, READ_PAUSE_MAX))
    }

    /// The leader fires a timer once that is both stored and due, which takes another commit.
    fn end_of_timer(&self, waiting: &Waiting) -> Option<Time> {
        let is_near = |due: &Time| *due <= waiting.now + SHORT_TIMER && *due < self.deadline;
        let due = waiting.due.filter(is_near)?;
        Some(due.max(self.written_at) + self.commit_time)
    }

    /// The end of a wait that is like the latest ones, if those were short and regular.
    fn end_of_short_wait(&self, waiting: &Waiting) -> Option<Time> {
        if !self.can_spare_slot || self.has_run_timeout || self.recent.len() < RECENT_WAITS {
            return None;
        }

        let mut durations: Vec<_> = self.recent.values().copied().collect();
        durations.sort_unstable();
        let median = durations[RECENT_WAITS / 2];
        let longest = durations[RECENT_WAITS - 1];
        let waited = waiting.now.since(waiting.since.max(self.written_at));

        let limit = median.saturating_mul(4).max(WAIT_LIMIT_MIN);
        let is_short = median <= SHORT_WAIT && longest.max(waited) < limit;
        is_short.then(|| self.written_at + median)
    }
}

/// Whether a replay would take longer than the function has waited.
fn is_replay_longer(waiting: &Waiting) -> bool {
    let entries = u32::try_from(waiting.entries).unwrap_or(u32::MAX);
    let replay = REPLAY_PER_ENTRY.saturating_mul(entries);
    replay >= REPLAY_MIN && waiting.now.since(waiting.since) < replay.min(SHORT_TIMER)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_young_attempt_with_a_long_journal_stays_for_a_short_timer() {
        let now = Time::from_millis(1000);
        let pause = |timer_ms, entries, run_timeout| {
            let due = Some(now + Duration::from_millis(timer_ms));
            let waiting = Waiting { now, since: now, answered_at: now, due, entries };
            Stay::new(now, run_timeout).next_read(&waiting).map(|at| at.since(now))
        };

        assert_eq!(pause(30, 16, None), Some(Duration::from_millis(30)));
        assert_eq!(pause(30, 15, None), None);
        assert_eq!(pause(2000, 16, None), None);
        assert_eq!(pause(30, 16, Some(Duration::from_millis(40))), None);
    }

    #[test]
    fn attempt_with_a_run_timeout_does_not_stay_for_a_short_wait() {
        let now = Time::from_millis(1000);
        let stays = |run_timeout| {
            let mut stay = Stay::new(now, run_timeout);
            stay.can_spare_slot = true;
            stay.recent = (0..8).map(|seq| (seq, Duration::from_millis(3))).collect();

            let waiting = Waiting { now, since: now, answered_at: now, due: None, entries: 16 };
            stay.next_read(&waiting).is_some()
        };

        assert!(stays(None));
        assert!(!stays(Some(Duration::from_secs(60))));
    }
}
