//! One attempt's copy of its task's journal, and the changes that it has yet to write. No I/O.

use std::collections::{BTreeMap, BTreeSet};

use quorate_types::limits::REASON_BYTES_MAX;
use quorate_types::text::clipped;
use quorate_types::worker::Deferral;
use quorate_types::workflow::{
    ENTRY_CANCEL, ENTRY_INTERRUPTED, ENTRY_NAME_BYTES_MAX, EntryContent, EntryKind,
    JOURNAL_ENTRIES_MAX, JournalEntry, JournalWrite, NewEntry, WAIT_NAMES_MAX, WRITE_BYTES_MAX,
    WRITE_ENTRIES_MAX, Wait,
};
use quorate_types::{Payload, TaskId, Token, cbor};

use crate::agent::bindings::quorate::common::types::Fault;

/// A write has three parts of this size: its entries, its handled names and its wait. The last
/// entry may exceed its part, and the handled names never fill theirs.
const PART_BYTES: usize = WRITE_BYTES_MAX / 3;

/// Beyond this size, the copy leaves out values and errors, which are read again when needed.
/// Children's results can make a journal far larger than an instance's memory.
const COPY_BYTES_MAX: usize = 4 << 20;

/// The number of a wait's entries that must settle.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Need {
    One,
    All,
}

/// The workflow state of one delivery of a task.
pub(crate) struct Run {
    pub(super) task: TaskId,
    token: Token,
    /// Whether the stored journal has been read.
    pub(super) is_loaded: bool,
    /// Whether `spawn` may leave its child to a later write.
    pub(crate) batches_children: bool,
    /// The task's queue and priority, once a child has needed them.
    pub(super) inherited: Option<(String, u8)>,
    /// The memory that is reserved for `entries`.
    pub(super) held_bytes: u64,
    entries: BTreeMap<String, JournalEntry>,
    entries_bytes: usize,
    /// The entries whose value or error the copy leaves out.
    abridged: BTreeSet<String>,
    /// The page that was last read for an abridged entry.
    pub(super) reread: Vec<JournalEntry>,
    /// The highest `seq` read. The copy has no gap below it.
    seq: u64,
    /// The names that this attempt has used.
    claimed: BTreeMap<String, EntryKind>,
    /// The steps that have begun and not ended, with their start in milliseconds.
    running: BTreeMap<String, u64>,
    /// At most one write's worth. Entries stay here if their write fails, so later ones fail too.
    unwritten: Vec<NewEntry>,
    unwritten_bytes: usize,
    /// Failed children that the agent has seen, and has not yet gone on after.
    seen_failures: BTreeSet<String>,
    /// Failed children that it has gone on after, which the journal does not know yet.
    handled: BTreeSet<String>,
    was_interrupted: bool,
}

fn invalid<T>(name: &str, defect: &str) -> Result<T, Fault> {
    let name = clipped(name.to_owned(), ENTRY_NAME_BYTES_MAX);
    Err(Fault::Invalid(format!("the name `{name}` {defect}")))
}

impl Run {
    pub(crate) fn new(task: TaskId, token: Token) -> Self {
        Self {
            task,
            token,
            is_loaded: false,
            batches_children: true,
            inherited: None,
            held_bytes: 0,
            entries: BTreeMap::new(),
            entries_bytes: 0,
            abridged: BTreeSet::new(),
            reread: Vec::new(),
            seq: 0,
            claimed: BTreeMap::new(),
            running: BTreeMap::new(),
            unwritten: Vec::new(),
            unwritten_bytes: 0,
            seen_failures: BTreeSet::new(),
            handled: BTreeSet::new(),
            was_interrupted: false,
        }
    }

    /// Returns the request that hands this delivery back.
    pub(crate) fn deferral(&self, delay_ms: u64, reason: String) -> Deferral {
        let reason = clipped(reason, REASON_BYTES_MAX);
        Deferral { task: self.task, token: self.token, delay_ms, reason }
    }

    pub(super) const fn seq(&self) -> u64 {
        self.seq
    }

    pub(super) const fn was_interrupted(&self) -> bool {
        self.was_interrupted
    }

    pub(super) fn entry(&self, name: &str) -> Option<&JournalEntry> {
        self.entries.get(name)
    }

    /// Returns an entry with its value or error, unless that has to be read again.
    pub(super) fn whole_entry(&self, name: &str) -> Option<&JournalEntry> {
        if self.abridged.contains(name) {
            return self.reread.iter().find(|entry| entry.name == name);
        }
        self.entry(name)
    }

    /// Returns the size of the copy afterwards, in bytes.
    pub(super) fn merge(&mut self, changed: Vec<JournalEntry>) -> u64 {
        for mut entry in changed {
            self.seq = self.seq.max(entry.seq);
            let has_content = entry.value.is_some() || entry.error.is_some();
            if has_content && self.entries_bytes > COPY_BYTES_MAX && entry.name != ENTRY_INTERRUPTED
            {
                (entry.value, entry.error) = (None, None);
                self.abridged.insert(entry.name.clone());
            }
            self.entries_bytes += cbor::length(&entry);
            let replaced = self.entries.insert(entry.name.clone(), entry);
            self.entries_bytes -= replaced.map_or(0, |old| cbor::length(&old));
        }
        self.entries_bytes as u64
    }

    /// Takes a name for a step, a child or a wait. Returns whether the journal has its entry.
    pub(super) fn claim(&mut self, name: &str, kind: EntryKind) -> Result<bool, Fault> {
        let stored = self.entry(name).map(|entry| entry.kind);
        if name.is_empty() || name.len() > ENTRY_NAME_BYTES_MAX {
            return invalid(name, &format!("must have 1 to {ENTRY_NAME_BYTES_MAX} bytes"));
        } else if name.starts_with('$') {
            return invalid(name, "starts with `$`, which is reserved");
        } else if self.claimed.contains_key(name) {
            return invalid(name, "is used twice in one attempt; in a loop, add the index");
        } else if let Some(other) = stored.filter(|stored| *stored != kind) {
            return invalid(name, &format!("is a {other} in the journal, not a {kind}"));
        } else if self.claimed.len() >= JOURNAL_ENTRIES_MAX as usize {
            return invalid(name, &format!("exceeds the limit of {JOURNAL_ENTRIES_MAX} entries"));
        }
        self.claimed.insert(name.to_owned(), kind);
        self.go_on();
        Ok(stored.is_some())
    }

    /// Notes that the agent has dealt with the failures that it has seen so far.
    pub(super) fn go_on(&mut self) {
        self.handled.extend(std::mem::take(&mut self.seen_failures));
    }

    pub(super) fn saw_failure(&mut self, name: &str) {
        self.seen_failures.insert(name.to_owned());
    }

    pub(super) fn start_step(&mut self, name: String, now_ms: u64) {
        self.running.insert(name, now_ms);
    }

    /// Returns the time that a running step has taken, milliseconds.
    pub(super) fn step_time(&self, name: &str, now_ms: u64) -> Result<u64, Fault> {
        match self.running.get(name) {
            Some(started) => Ok(now_ms.saturating_sub(*started)),
            None => invalid(name, "is no running step; `begin-step` must return none first"),
        }
    }

    pub(super) fn add(&mut self, name: String, content: EntryContent) {
        self.running.remove(&name);
        let entry = NewEntry::new(name, content);
        self.unwritten_bytes += cbor::length(&entry);
        self.unwritten.push(entry);
    }

    pub(super) fn has_full_write(&self) -> bool {
        // One place is left for the record of an interruption.
        self.unwritten.len() >= WRITE_ENTRIES_MAX - 1 || self.unwritten_bytes >= PART_BYTES
    }

    pub(super) fn has_changes(&self) -> bool {
        !self.unwritten.is_empty() || !self.handled.is_empty()
    }

    /// Returns the next write, which has the wait only if it has all remaining changes.
    pub(super) fn next_write(&self, wait: Option<&Wait>) -> JournalWrite {
        JournalWrite {
            task: self.task,
            token: self.token,
            after: self.seq,
            entries: self.unwritten.clone(),
            handled: self.handled.iter().take(WRITE_ENTRIES_MAX).cloned().collect(),
            suspend: wait.filter(|_wait| self.handled.len() <= WRITE_ENTRIES_MAX).cloned(),
        }
    }

    /// Forgets the changes of the last [`Self::next_write`], which is committed.
    pub(super) fn on_written(&mut self) {
        (self.unwritten, self.unwritten_bytes) = (Vec::new(), 0);
        self.handled =
            std::mem::take(&mut self.handled).into_iter().skip(WRITE_ENTRIES_MAX).collect();
    }

    pub(super) fn check_is_task(&self, name: &str) -> Result<(), Fault> {
        let kind = self.entry(name).map(|entry| entry.kind).or(self.claimed.get(name).copied());
        if matches!(kind, Some(EntryKind::Child | EntryKind::Dependency)) {
            return Ok(());
        }
        invalid(name, "is neither a child nor a dependency of this task; call `spawn` first")
    }

    /// Returns the wait on which to suspend, or `None` if enough entries have settled. Those that
    /// settled after a graceful cancel do not avert the interruption, because an earlier attempt
    /// may not have seen them.
    pub(super) fn unmet(&mut self, names: &[String], need: Need) -> Result<Option<Wait>, Fault> {
        let cancel = self.entry(ENTRY_CANCEL).map_or(u64::MAX, |cancel| cancel.seq);
        let (mut pending, mut late) = (Vec::new(), Vec::new());
        for name in names {
            let settled = self.entry(name).filter(|entry| entry.settled.is_some());
            if settled.is_none_or(|entry| entry.seq > cancel) {
                late.push(name.as_str());
            }
            if settled.is_none() {
                pending.push(name);
            }
        }
        if need == Need::All || late.len() == names.len() {
            self.interrupt(&late)?;
        }
        if pending.is_empty() || (need == Need::One && pending.len() < names.len()) {
            return Ok(None);
        }
        // A wide join waits for a part at a time. The last children tend to end last.
        let mut bytes = 0;
        let fits = |name: &&&String| {
            bytes += cbor::length(name);
            bytes <= PART_BYTES
        };
        let part = pending.iter().rev().take(WAIT_NAMES_MAX).take_while(fits);
        let on: Vec<String> = part.map(|name| (*name).clone()).collect();
        if need == Need::One && on.len() < pending.len() {
            return Err(Fault::Invalid(format!(
                "`first` takes at most {WAIT_NAMES_MAX} names, of {PART_BYTES} bytes in total"
            )));
        }
        Ok(Some(Wait { on, need: (need == Need::One).then_some(1) }))
    }

    /// Fails if a graceful cancel applies here. `unmet` has the name of a new entry, or the names
    /// that a wait lacked at the cancel. The first of them identifies the place for later attempts.
    pub(super) fn interrupt(&mut self, unmet: &[&str]) -> Result<(), Fault> {
        let is_due = !self.was_interrupted && self.entries.contains_key(ENTRY_CANCEL);
        let Some(first) = unmet.first().filter(|_first| is_due) else { return Ok(()) };
        if let Some(recorded) = self.entry(ENTRY_INTERRUPTED) {
            let Some(Payload::Inline(place)) = &recorded.value else { return Ok(()) };
            let place: String = serde_json::from_slice(place).unwrap_or_default();
            if !unmet.contains(&place.as_str()) {
                return Ok(());
            }
        } else {
            let place = Payload::Inline(serde_json::json!(first).to_string().into());
            let step = EntryContent::Step { result: Ok(place), took_ms: 0 };
            self.add(ENTRY_INTERRUPTED.to_owned(), step);
        }
        self.was_interrupted = true;
        Err(Fault::Invalid(format!("the task was cancelled at `{first}`")))
    }
}
