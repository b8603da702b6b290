//! The model of one task's journal: entries settle once, only the lease holder writes steps, no timer
//! fires early, and every reader sees the same settled entries in the same order.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use quorate_types::workflow::{EntryKind, JournalEntry, Wait};
use quorate_types::{Payload, TaskId, Time, Token};

use super::program::writer_of;
use crate::invariant::{Invariant, Verdict};
use crate::stats::Stats;

pub(super) struct Journal {
    task: TaskId,
    entries: BTreeMap<String, JournalEntry>,
    seq: u64,
    /// The lengths of the sleeps and timeouts, as the worker requested them.
    timers: BTreeMap<String, Duration>,
    /// For each entry, a ledger time that is not after its creation.
    created: BTreeMap<String, Time>,
    lease: Option<Token>,
    /// The leases that were valid at some point of the current batch of log entries.
    writers: Vec<Token>,
}

/// The parts of an entry that a handler observes. Its times change when the clock is corrected.
fn observed(entry: &JournalEntry) -> (u64, &str, Option<&Payload>, Option<&str>, bool) {
    (entry.seq, &entry.name, entry.value.as_ref(), entry.error.as_deref(), entry.timed_out)
}

impl Journal {
    pub(super) fn new(task: TaskId) -> Self {
        let (entries, timers, created, writers) = Default::default();
        Self { task, entries, seq: 0, timers, created, lease: None, writers }
    }

    pub(super) const fn seq(&self) -> u64 {
        self.seq
    }

    pub(super) fn get(&self, name: &str) -> Option<&JournalEntry> {
        self.entries.get(name)
    }

    /// The entries in the order of their names.
    pub(super) fn entries(&self) -> impl Iterator<Item = &JournalEntry> {
        self.entries.values()
    }

    pub(super) fn meets(&self, wait: &Wait) -> bool {
        let settled = wait.on.iter().filter_map(|name| self.get(name)?.settled).count();
        settled >= wait.need.and_then(|need| usize::try_from(need).ok()).unwrap_or(wait.on.len())
    }

    pub(super) fn expect_timer(&mut self, name: &str, length_ms: u64) {
        self.timers.insert(name.to_owned(), Duration::from_millis(length_ms));
    }

    pub(super) fn set_lease(&mut self, lease: Option<Token>) {
        self.lease = lease;
        self.writers.extend(lease);
    }

    /// Checks the entries that a batch of log entries changed, within `span` of ledger time.
    pub(super) fn follow(
        &mut self,
        changed: Vec<JournalEntry>,
        span: &RangeInclusive<Time>,
        stats: &mut Stats,
    ) -> Verdict {
        let mut verdict = Ok(());
        for entry in changed {
            let created = *self.created.entry(entry.name.clone()).or_insert(*span.start());
            verdict = verdict.and(self.check_change(&entry, span.end().since(created), stats));
            self.seq = entry.seq;
            self.entries.insert(entry.name.clone(), entry);
        }
        self.writers.retain(|token| Some(*token) == self.lease);
        verdict
    }

    /// `age_max` is the longest time for which the entry may have existed.
    fn check_change(&self, entry: &JournalEntry, age_max: Duration, stats: &mut Stats) -> Verdict {
        let (task, name) = (self.task, &entry.name);
        if entry.timed_out && entry.value.is_some() {
            return Invariant::Journal
                .violated(format!("the signal `{name}` of {task} both arrived and timed out"));
        }
        if self.get(name).is_some_and(|before| before.settled.is_some()) {
            return Invariant::Journal
                .violated(format!("`{name}` of {task} changed after it had settled"));
        }
        if let Some(writer) = entry.value.as_ref().and_then(writer_of)
            && !self.writers.contains(&writer)
        {
            return Invariant::Fencing
                .violated(format!("the stale token {writer} wrote `{name}` of {task}"));
        }
        if entry.timed_out || (entry.kind == EntryKind::Sleep && entry.settled.is_some()) {
            stats.timers += 1;
            if let Some(length) = self.timers.get(name).filter(|length| age_max < **length) {
                return Invariant::Timer.violated(format!(
                    "`{name}` of {task} fired within {age_max:?}, but is {length:?} long"
                ));
            }
        }
        Ok(())
    }

    /// Checks a page that a node returned for the entries after `after`.
    pub(super) fn read(&self, after: u64, page: &[JournalEntry]) -> Verdict {
        let last = page.last().map_or(after, |entry| entry.seq);
        let is_settled = |entry: &&JournalEntry| entry.settled.is_some();
        let in_page = self.entries().filter(|entry| entry.seq > after && entry.seq <= last);
        let mut expected: Vec<_> = in_page.filter(is_settled).map(observed).collect();
        expected.sort_by_key(|(seq, ..)| *seq);
        let got: Vec<_> = page.iter().filter(is_settled).map(observed).collect();
        if got == expected {
            return Ok(());
        }
        Invariant::Journal.violated(format!(
            "the journal of {} was read as {got:?}, but holds {expected:?}",
            self.task
        ))
    }
}
