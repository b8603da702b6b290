//! One attempt's copy of its task's journal, and the additions that it has yet to write.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use quorate_types::worker_stream::NewTask;
use quorate_types::workflow::{EntryKind, JournalEntry, note};
use serde_json::Value;

use super::events::TryEvents;
use super::footprint::{self, ITEM_BYTES};
use super::turn_state::Changes;
use crate::failure::Failure;

/// The entries of a journal, by name.
pub(super) type Entries = BTreeMap<String, JournalEntry>;

/// A part of a write.
pub(super) struct Addition {
    pub(super) name: String,
    pub(super) content: Content,
    /// The journal's `seq` when the step or the child began.
    pub(super) began_after: Option<u64>,
    /// The events that are stored with a step's result.
    pub(super) events: Option<TryEvents>,
}

#[derive(Clone)]
pub(super) enum Content {
    Step {
        data: Bytes,
        types: Option<String>,
        took: Duration,
    },
    Failure {
        error: String,
        cause: Option<Bytes>,
        took: Duration,
        /// The journal's `seq` when the step failed, if the function got the failure before its record.
        after: Option<u64>,
        kind: FailureKind,
    },
    Child {
        task: NewTask,
        detached: bool,
    },
    /// A message to a session, which the journal records as a step.
    Send(NewTask),
    Signal {
        timeout: Option<Duration>,
    },
    Sleep(Duration),
    /// Marks a child's failure as one that the function has dealt with.
    Handled,
    /// Changes to the state of a turn's session.
    Save(Changes),
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum FailureKind {
    Error,
    /// The step's function returned [`Failure::permanent`].
    Permanent,
    /// The step's function was dropped before it returned, so it may have had its effect.
    Dropped,
}

impl Addition {
    pub(super) fn new(name: &str, content: Content) -> Self {
        Self { name: name.to_owned(), content, began_after: None, events: None }
    }

    /// Whether this is a child, send or wait, which a replay would add again. Any other addition
    /// records something that has happened.
    pub(super) fn begins_work(&self) -> bool {
        match self.content {
            Content::Child { .. } | Content::Send(_) | Content::Signal { .. } => true,
            Content::Sleep(_) => !note::is_note(&self.name),
            Content::Step { .. }
            | Content::Failure { .. }
            | Content::Handled
            | Content::Save(_) => false,
        }
    }

    pub(super) fn without_events(&self) -> Self {
        Self { began_after: self.began_after, ..Self::new(&self.name, self.content.clone()) }
    }

    pub(super) fn note(name: &str, value: &Value) -> Self {
        Self::encoded_note(name, value.to_string().into())
    }

    pub(super) fn encoded_note(name: &str, data: Bytes) -> Self {
        Self::new(name, Content::Step { data, types: None, took: Duration::ZERO })
    }
}

impl Content {
    pub(super) const fn kind(&self) -> EntryKind {
        match self {
            Self::Step { .. } | Self::Failure { .. } | Self::Send(_) | Self::Save(_) => {
                EntryKind::Step
            }
            Self::Child { .. } | Self::Handled => EntryKind::Child,
            Self::Signal { .. } => EntryKind::Signal,
            Self::Sleep(_) => EntryKind::Sleep,
        }
    }

    pub(super) const fn timer(&self) -> Option<Duration> {
        match self {
            Self::Signal { timeout } => *timeout,
            Self::Sleep(duration) => Some(*duration),
            Self::Step { .. }
            | Self::Failure { .. }
            | Self::Child { .. }
            | Self::Send(_)
            | Self::Handled
            | Self::Save(_) => None,
        }
    }
}

#[derive(Default)]
pub(super) struct Journal {
    entries: Entries,
    /// The highest `seq` read. The copy has no gap below it.
    seq: u64,
    /// Whether the node has sent the journal.
    is_loaded: bool,
    /// Each workflow call adds a few items, so the limit on a journal's entries bounds the length.
    buffer: VecDeque<Addition>,
    /// The number of additions so far.
    added: usize,
    /// The number of additions that the node has committed.
    committed: usize,
    /// The number of additions that must be committed before a step may start.
    barrier: usize,
    /// The number of additions up to the latest outcome of a step.
    last_outcome: usize,
    /// Whether a request has found no space since the last commit.
    lacks_space: bool,
}

impl Journal {
    pub(super) const fn entries(&self) -> &Entries {
        &self.entries
    }

    pub(super) fn held_bytes(&self) -> usize {
        let buffered = self.buffer.iter().map(|it| ITEM_BYTES + footprint::of_content(&it.content));
        self.entries.values().map(footprint::of_entry).chain(buffered).sum()
    }

    /// Empties the copy, for an attempt that has ended.
    pub(super) fn take_entries(&mut self) -> Entries {
        std::mem::take(&mut self.entries)
    }

    pub(super) const fn seq(&self) -> u64 {
        self.seq
    }

    pub(super) const fn is_loaded(&self) -> bool {
        self.is_loaded
    }

    pub(super) const fn added(&self) -> usize {
        self.added
    }

    pub(super) const fn committed(&self) -> usize {
        self.committed
    }

    /// Whether an addition has to be committed before a step may start.
    pub(super) const fn holds_up_steps(&self) -> bool {
        self.committed < self.barrier
    }

    /// Whether the outcome of a step has yet to be committed.
    pub(super) const fn has_uncommitted_outcome(&self) -> bool {
        self.committed < self.last_outcome
    }

    pub(super) fn has_buffered(&self) -> bool {
        !self.buffer.is_empty()
    }

    pub(super) fn entry(
        &self,
        name: &str,
        kind: EntryKind,
    ) -> Result<Option<&JournalEntry>, Failure> {
        match self.entries.get(name) {
            // The cluster sets such a signal aside, so that no outside sender can break a run.
            Some(entry) if entry.kind != kind && entry.is_early_signal() => Ok(None),
            Some(entry) if entry.kind != kind => Err(Failure::needs_repair(format!(
                "`{name}` is a {} in the journal, not a {kind}; use another name",
                entry.kind
            ))),
            entry => Ok(entry),
        }
    }

    /// Buffers a child, a wait or a decision, on which the side effects of later steps may depend.
    pub(super) fn add(&mut self, addition: Addition) {
        self.add_beside_steps(addition);
        self.barrier = self.added;
    }

    /// Buffers an addition that holds up no step, such as the result of another step.
    pub(super) fn add_beside_steps(&mut self, addition: Addition) {
        self.added += 1;
        let is_step = matches!(addition.content, Content::Step { .. } | Content::Failure { .. });
        if is_step && !addition.name.starts_with('$') {
            self.last_outcome = self.added;
        }
        self.buffer.push_back(addition);
    }

    /// Takes the next addition, unless its name is `end`.
    pub(super) fn take(&mut self, end: Option<&str>) -> Option<Addition> {
        self.buffer.pop_front_if(|next| Some(next.name.as_str()) != end)
    }

    /// Whether writing this addition would change nothing.
    pub(super) fn has(&self, addition: &Addition) -> Result<bool, Failure> {
        let is_stored = self.entry(&addition.name, addition.content.kind())?.is_some();
        let is_update = matches!(addition.content, Content::Handled | Content::Save(_))
            || addition.name.starts_with(note::RUNNING);
        Ok(is_stored && !is_update)
    }

    /// Leaves the addition that was taken last to the next write.
    pub(super) fn put_back(&mut self, addition: Addition) {
        self.buffer.push_front(addition);
    }

    /// The number of additions that have been taken.
    pub(super) fn taken(&self) -> usize {
        self.added - self.buffer.len()
    }

    /// Notes that the first `count` additions are committed.
    pub(super) fn commit(&mut self, count: usize) {
        self.committed = count;
        self.lacks_space = false;
    }

    pub(super) const fn lacks_space(&self) -> bool {
        self.lacks_space
    }

    pub(super) const fn on_no_space(&mut self) {
        self.lacks_space = true;
    }

    pub(super) fn merge(&mut self, changed: &[JournalEntry]) {
        self.is_loaded = true;
        for entry in changed {
            self.seq = self.seq.max(entry.seq);
            self.entries.insert(entry.name.clone(), entry.clone());
        }
    }
}
