//! One attempt's copy of its task's journal, and the additions that it has yet to write.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use quorate_types::text::clipped;
use quorate_types::workflow::{
    ENTRY_CANCEL, ENTRY_INTERRUPTED, ENTRY_NAME_BYTES_MAX, EntryKind, JournalEntry,
};
use quorate_types::{Payload, TaskSpec};
use serde_json::json;

use super::waits::Need;
use crate::worker_loop::failure::JobError;

/// A part of a write.
pub(super) struct Addition {
    pub(super) name: String,
    pub(super) content: Content,
}

pub(super) enum Content {
    Step {
        result: Result<Bytes, String>,
        took: Duration,
    },
    Child {
        spec: Box<TaskSpec>,
        detached: bool,
    },
    Signal {
        timeout: Option<Duration>,
    },
    Sleep(Duration),
    /// Marks a child's failure as one that the function has dealt with.
    Handled,
}

impl Content {
    pub(super) const fn kind(&self) -> EntryKind {
        match self {
            Self::Step { .. } => EntryKind::Step,
            Self::Child { .. } | Self::Handled => EntryKind::Child,
            Self::Signal { .. } => EntryKind::Signal,
            Self::Sleep(_) => EntryKind::Sleep,
        }
    }
}

/// The state of a wait.
pub(super) enum Checked {
    /// The settled entries, in the order of the wait's names.
    Met(Vec<JournalEntry>),
    /// The names that have not settled.
    Pending(Vec<String>),
}

#[derive(Default)]
pub(super) struct Journal {
    entries: BTreeMap<String, JournalEntry>,
    /// The highest `seq` read. The copy has no gap below it.
    seq: u64,
    /// The names that this attempt has used.
    claimed: BTreeSet<String>,
    /// Failures that the function has got, and may yet return.
    raised: Vec<Addition>,
    /// Each workflow call adds one item, so the limit on a journal's entries bounds the length.
    buffer: VecDeque<Addition>,
    /// The number of additions so far.
    added: usize,
    /// The number of additions that the node has committed.
    committed: usize,
    /// The number of additions that must be committed before a step may start.
    barrier: usize,
    was_interrupted: bool,
}

impl Journal {
    pub(super) const fn seq(&self) -> u64 {
        self.seq
    }

    pub(super) const fn added(&self) -> usize {
        self.added
    }

    pub(super) const fn committed(&self) -> usize {
        self.committed
    }

    pub(super) const fn barrier(&self) -> usize {
        self.barrier
    }

    pub(super) fn has_buffered(&self) -> bool {
        !self.buffer.is_empty()
    }

    pub(super) fn claim(&mut self, name: &str) -> Result<(), JobError> {
        let defect = if name.is_empty() || name.len() > ENTRY_NAME_BYTES_MAX {
            format!("must have 1 to {ENTRY_NAME_BYTES_MAX} bytes")
        } else if name.starts_with('$') {
            "starts with `$`, which is reserved".to_owned()
        } else if self.claimed.insert(name.to_owned()) {
            return Ok(());
        } else {
            "is used twice in one attempt; in a loop, add the index".to_owned()
        };
        let name = clipped(name.to_owned(), ENTRY_NAME_BYTES_MAX);
        Err(JobError::permanent(format!("the name `{name}` {defect}")))
    }

    pub(super) fn entry(
        &self,
        name: &str,
        kind: EntryKind,
    ) -> Result<Option<&JournalEntry>, JobError> {
        match self.entries.get(name) {
            Some(entry) if entry.kind != kind => Err(JobError::permanent(format!(
                "`{name}` is a {} in the journal, not a {kind}; use another name",
                entry.kind
            ))),
            entry => Ok(entry),
        }
    }

    /// Buffers an addition, and returns the number of additions up to it.
    pub(super) fn add(&mut self, name: &str, content: Content) -> usize {
        self.added += 1;
        // Concurrent steps need not wait for each other's results.
        if name == ENTRY_INTERRUPTED || !matches!(content, Content::Step { result: Ok(_), .. }) {
            self.barrier = self.added;
        }
        self.buffer.push_back(Addition { name: name.to_owned(), content });
        self.added
    }

    /// Notes a failure that is about to be returned to the function.
    pub(super) fn raise(&mut self, name: &str, content: Content) {
        self.raised.push(Addition { name: name.to_owned(), content });
    }

    /// Buffers the raised failures, because the function has gone on after them.
    pub(super) fn keep_failures(&mut self) {
        for Addition { name, content } in std::mem::take(&mut self.raised) {
            self.add(&name, content);
        }
    }

    /// Takes the next addition that the journal lacks.
    pub(super) fn take(&mut self) -> Result<Option<Addition>, JobError> {
        while let Some(next) = self.buffer.pop_front() {
            let is_stored = self.entry(&next.name, next.content.kind())?.is_some();
            if !is_stored || matches!(next.content, Content::Handled) {
                return Ok(Some(next));
            }
        }
        Ok(None)
    }

    /// Applies the node's answer, if any, after which all additions that were taken are committed.
    pub(super) fn merge(&mut self, changed: Vec<JournalEntry>) {
        self.committed = self.added - self.buffer.len();
        for entry in changed {
            self.seq = self.seq.max(entry.seq);
            self.entries.insert(entry.name.clone(), entry);
        }
    }

    /// Checks a wait. Entries that settled after a graceful cancel do not avert the interruption,
    /// because an earlier attempt may not have seen them.
    pub(super) fn check(
        &mut self,
        names: &[String],
        kind: EntryKind,
        need: Need,
    ) -> Result<Checked, JobError> {
        let cancel = self.entries.get(ENTRY_CANCEL).map_or(u64::MAX, |cancel| cancel.seq);
        let (mut settled, mut pending, mut late) = (Vec::new(), Vec::new(), Vec::new());
        for name in names {
            let entry = self.entry(name, kind)?.filter(|entry| entry.settled.is_some());
            if entry.is_none_or(|entry| entry.seq > cancel) {
                late.push(name.as_str());
            }
            match entry {
                Some(entry) => settled.push(entry.clone()),
                None => pending.push(name.clone()),
            }
        }
        if need == Need::All || late.len() == names.len() {
            self.interrupt(&late)?;
        }
        let is_met = pending.is_empty() || (need == Need::One && !settled.is_empty());
        Ok(if is_met { Checked::Met(settled) } else { Checked::Pending(pending) })
    }

    /// Fails if a graceful cancel applies here. `unmet` has the name of a new entry, or the names
    /// that a wait lacked at the cancel. The first of them identifies the place for later attempts.
    pub(super) fn interrupt(&mut self, unmet: &[&str]) -> Result<(), JobError> {
        let is_due = !self.was_interrupted && self.entries.contains_key(ENTRY_CANCEL);
        let Some(first) = unmet.first().filter(|_first| is_due) else { return Ok(()) };
        if let Some(recorded) = self.entries.get(ENTRY_INTERRUPTED) {
            let Some(Payload::Inline(place)) = &recorded.value else { return Ok(()) };
            let place: String = serde_json::from_slice(place).unwrap_or_default();
            if !unmet.contains(&place.as_str()) {
                return Ok(());
            }
        } else {
            let result = Ok(json!(first).to_string().into());
            self.add(ENTRY_INTERRUPTED, Content::Step { result, took: Duration::ZERO });
        }
        self.was_interrupted = true;
        Err(JobError::cancelled(first))
    }
}
