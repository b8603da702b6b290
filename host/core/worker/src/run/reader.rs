//! Reads a journal: whole, since this worker last had its task, or since the last read.

use std::task::{Poll, ready};

use quorate_types::worker_stream::{WorkAnswer, WorkRequest};
use quorate_types::workflow::{JournalEntry, note};
use quorate_types::{Payload, TaskId, Token};

use super::cache::Cached;
use super::results::Budget;
use crate::blobs::{Downloads, OnOutage};
use crate::context::Cx;
use crate::failure::Failure;
use crate::net::{Fault, Retry, Ticket};

type Read = Poll<Result<Vec<JournalEntry>, Failure>>;

/// Reads all pages of the changes after a `seq`, so that the function never sees a part of them.
pub(super) struct Changes {
    task: TaskId,
    /// The node passes on entries only if this lease still holds. The next attempt may order later
    /// entries differently, and may have its own result for a step that has run here.
    token: Option<Token>,
    after: u64,
    entries: Vec<JournalEntry>,
    budget: Budget,
    ticket: Option<Ticket>,
}

impl Changes {
    pub(super) fn new(task: TaskId, token: Option<Token>, after: u64) -> Self {
        Self { task, token, after, entries: Vec::new(), budget: Budget::default(), ticket: None }
    }

    /// Goes on after entries that have already arrived.
    pub(super) fn following(self, entries: Vec<JournalEntry>) -> Self {
        Self { entries, ..self }
    }

    fn restarted(&self, after: u64) -> Self {
        Self::new(self.task, self.token, after)
    }

    pub(super) fn poll(&mut self, cx: &mut Cx<'_>) -> Read {
        loop {
            let after = self.entries.last().map_or(self.after, |last| last.seq);
            let request = || WorkRequest::ReadJournal { task: self.task, after, token: self.token };
            let ticket = *self.ticket.get_or_insert_with(|| cx.send(request(), Retry::ALWAYS));

            let answer = ready!(cx.answer(ticket));
            self.ticket = None;
            let Ok(WorkAnswer::Journal(mut page)) = answer else {
                return Poll::Ready(Err(refused(&answer.err().unwrap_or_else(Fault::unexpected))));
            };

            self.budget.apply(&mut page.entries);
            self.entries.extend(page.entries);
            if !page.more {
                return Poll::Ready(Ok(std::mem::take(&mut self.entries)));
            }
        }
    }
}

/// A stale token needs no case of its own: the node refuses the report of this failure too.
pub(super) fn refused(fault: &Fault) -> Failure {
    fault.failure("cannot use the journal")
}

/// The first read of an attempt.
pub(super) enum Load {
    /// The changes since the last settled entry of a cached copy, which they must start with.
    Validating(Box<Cached>, Changes),
    /// The changes that follow these entries.
    Completing(Vec<JournalEntry>, Changes),
    /// The events of aborted steps, which an interruption needs at hand.
    Fetching(Vec<JournalEntry>, Downloads),
}

impl Load {
    /// A journal that came with the lease needs no read.
    pub(super) fn new(cx: &mut Cx<'_>, whole: Changes, leased: Option<Vec<JournalEntry>>) -> Self {
        match (leased, cx.shared.cache.take(whole.task)) {
            (Some(entries), _cached) => Self::fetching(entries),
            (None, Some(cached)) => {
                let since_anchor = whole.restarted(cached.anchor.seq.saturating_sub(1));
                Self::Validating(Box::new(cached), since_anchor)
            }
            (None, None) => Self::Completing(Vec::new(), whole),
        }
    }

    pub(super) fn poll(&mut self, cx: &mut Cx<'_>) -> Read {
        loop {
            *self = match self {
                Self::Validating(cached, changes) => {
                    let changed = ready!(changes.poll(cx))?;
                    Self::after_validation(cached, changes, changed)
                }
                Self::Completing(kept, changes) => {
                    kept.extend(ready!(changes.poll(cx))?);
                    Self::fetching(std::mem::take(kept))
                }
                Self::Fetching(entries, downloads) => {
                    let fetched = ready!(downloads.poll(cx))?;
                    for (value, data) in aborted_events(entries).zip(fetched) {
                        *value = Payload::Inline(data);
                    }
                    return Poll::Ready(Ok(std::mem::take(entries)));
                }
            };
        }
    }

    fn after_validation(
        cached: &mut Cached,
        changes: &Changes,
        changed: Vec<JournalEntry>,
    ) -> Self {
        let is_rewound = changed.iter().any(|entry| entry.name == note::REWOUND);
        // A restored backup may have an earlier journal, or another task with this id.
        if is_rewound || changed.first() != Some(&cached.anchor) {
            return Self::Completing(Vec::new(), changes.restarted(0));
        }

        // A retry removes a child that failed meanwhile and cannot be retried, and leaves no trace.
        let mut entries = std::mem::take(&mut cached.entries);
        for entry in &changed {
            entries.remove(&entry.name);
        }
        let pending = entries.values().filter(|it| it.task.is_some() && it.settled.is_none());
        let start = pending.map(|child| child.seq).fold(cached.anchor.seq, u64::min);

        let kept = entries.into_values().filter(|entry| entry.seq < start);
        if start < cached.anchor.seq {
            return Self::Completing(kept.collect(), changes.restarted(start.saturating_sub(1)));
        }
        Self::fetching(kept.chain(changed).collect())
    }

    fn fetching(mut entries: Vec<JournalEntry>) -> Self {
        let payloads = aborted_events(&mut entries).map(|value| value.clone());
        let downloads = Downloads::new(payloads, OnOutage::Defer);
        Self::Fetching(entries, downloads)
    }
}

fn aborted_events(entries: &mut [JournalEntry]) -> impl Iterator<Item = &mut Payload> {
    let notes = entries.iter_mut().filter(|entry| entry.name.starts_with(note::ABORTED));
    notes.filter_map(|entry| entry.value.as_mut())
}
