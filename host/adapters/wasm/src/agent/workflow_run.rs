//! The workflow state of one attempt: what it has asked for, and the changes that it has yet to
//! write. No I/O.

use std::collections::BTreeMap;

use quorate_types::limits::REASON_BYTES_MAX;
use quorate_types::progress::Progress;
use quorate_types::text::clipped;
use quorate_types::worker::Deferral;
use quorate_types::workflow::{
    ENTRY_CANCEL, ENTRY_INTERRUPTED, ENTRY_NAME_BYTES_MAX, EntryContent, EntryKind,
    JOURNAL_ENTRIES_MAX, JournalEntry, JournalWrite, NewEntry, WAIT_NAMES_MAX, WRITE_BYTES_MAX,
    WRITE_ENTRIES_MAX, Wait, note,
};
use quorate_types::{Payload, TaskId, Token, cbor};
use tokio::task::JoinSet;

use super::workflow_children::Children;
use super::workflow_copy::JournalCopy;
use super::workflow_halt::Halt;
use super::workflow_history::{History, overlap_note};
use super::workflow_steps::RunningSteps;
use crate::agent::bindings::quorate::common::types::Fault;

/// A write has three parts of this size: its entries, its handled names and its wait. The last
/// entry may exceed its part, and the handled names never fill theirs.
const PART_BYTES: usize = WRITE_BYTES_MAX / 3;

/// From this many entries, a replay costs more than waiting for a short timer in the instance.
const KEPT_ALIVE_ENTRIES_MIN: usize = 16;
/// An attempt waits in its instance only until it is this old, milliseconds, so that other tasks get
/// the slot in turn.
const KEPT_ALIVE_MS_MAX: u64 = 1_000;

/// The number of a wait's entries that must settle.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Need {
    One,
    All,
}

#[derive(Clone)]
pub(super) struct Settings {
    pub(super) queue: String,
    pub(super) priority: u8,
    pub(super) run_timeout_ms: Option<u64>,
}

/// A step, child or wait that the journal lacks.
struct NewWork {
    name: String,
    /// Whether this is a step that an earlier attempt has begun.
    is_retry: bool,
}

/// The workflow state of one delivery of a task.
pub(crate) struct Run {
    pub(super) task: TaskId,
    pub(super) token: Token,
    pub(super) attempt: u32,
    /// The time at which the stored journal was read, milliseconds.
    pub(super) loaded_ms: Option<u64>,
    /// Whether the cluster had feature level 28 at that time.
    pub(super) has_safe_defaults: bool,
    /// Whether `spawn` may leave its child to a later write.
    pub(crate) batches_children: bool,
    /// The parts of the task's definition that matter here, once they have been needed.
    pub(super) settings: Option<Settings>,
    /// The memory that is reserved for `journal`.
    pub(super) held_bytes: u64,
    /// The latest progress, until the shard's leader has it.
    pub(super) progress: Option<Progress>,
    /// Publishes events, from the first one until the run is dropped.
    pub(super) publisher: Option<JoinSet<()>>,
    pub(super) journal: JournalCopy,
    pub(super) history: History,
    pub(super) steps: RunningSteps,
    pub(super) children: Children,
    /// The names of the locks that this attempt has taken and not released, by their handles.
    pub(super) locks: BTreeMap<u32, String>,
    /// The text of the latest fault `invalid` with which the host has refused a call.
    pub(super) refusal: Option<String>,
    /// Whether this attempt has called `first`.
    pub(super) has_raced: bool,
    /// The names that this attempt has used.
    claimed: BTreeMap<String, EntryKind>,
    /// The last two of those names, with the latest at the end.
    latest_claims: [Option<String>; 2],
    /// The first new work since the last check for a divergence.
    unchecked: Option<NewWork>,
    halt: Option<Halt>,
    /// At most one write's worth. Entries stay here if their write fails, so later ones fail too.
    unwritten: Vec<NewEntry>,
    unwritten_bytes: usize,
    /// The text of the fault with which a graceful cancel has interrupted this attempt.
    interruption: Option<String>,
}

pub(super) fn note_step(name: String, value: &serde_json::Value, took_ms: u64) -> NewEntry {
    let result = Ok(Payload::Inline(value.to_string().into()));
    NewEntry::new(name, EntryContent::Step { result, took_ms })
}

fn invalid<T>(name: &str, defect: &str) -> Result<T, Fault> {
    let name = clipped(name.to_owned(), ENTRY_NAME_BYTES_MAX);
    Err(Fault::Invalid(format!("the name `{name}` {defect}")))
}

impl Run {
    pub(crate) fn new(task: TaskId, token: Token, attempt: u32) -> Self {
        Self {
            task,
            token,
            attempt,
            loaded_ms: None,
            has_safe_defaults: false,
            batches_children: true,
            settings: None,
            held_bytes: 0,
            progress: None,
            publisher: None,
            journal: JournalCopy::default(),
            history: History::default(),
            steps: RunningSteps::default(),
            children: Children::default(),
            locks: BTreeMap::new(),
            refusal: None,
            has_raced: false,
            claimed: BTreeMap::new(),
            latest_claims: [None, None],
            unchecked: None,
            halt: None,
            unwritten: Vec::new(),
            unwritten_bytes: 0,
            interruption: None,
        }
    }

    /// Returns the request that hands this delivery back.
    pub(crate) fn deferral(&self, delay_ms: u64, reason: String) -> Deferral {
        let reason = clipped(reason, REASON_BYTES_MAX);
        Deferral { task: self.task, token: self.token, delay_ms, reason }
    }

    pub(super) const fn was_interrupted(&self) -> bool {
        self.interruption.is_some()
    }

    pub(super) fn interruption(&self) -> Option<&str> {
        self.interruption.as_deref()
    }

    /// Whether this attempt has asked for a step, a child or a wait.
    pub(super) fn has_begun(&self) -> bool {
        !self.claimed.is_empty()
    }

    pub(super) fn entry(&self, name: &str) -> Option<&JournalEntry> {
        self.journal.entry(name)
    }

    pub(super) fn merge(&mut self, changed: Vec<JournalEntry>) {
        for entry in changed {
            if self.loaded_ms.is_none() {
                self.history.on_recorded(&entry);
            }
            self.journal.insert(entry);
        }
    }

    /// The reason why this attempt must pause the run instead of going on.
    pub(super) const fn halted(&self) -> Option<&Halt> {
        self.halt.as_ref()
    }

    pub(super) fn halt(&mut self, halt: Halt) {
        self.halt.get_or_insert(halt);
    }

    /// Takes a name for a step, a child or a wait. Returns whether the journal has its entry.
    pub(super) fn claim(&mut self, name: &str, kind: EntryKind) -> Result<bool, Fault> {
        if name.is_empty() || name.len() > ENTRY_NAME_BYTES_MAX {
            return invalid(name, &format!("must have 1 to {ENTRY_NAME_BYTES_MAX} bytes"));
        } else if name.starts_with('$') {
            return invalid(name, "starts with `$`, which is reserved");
        } else if self.claimed.contains_key(name) {
            return invalid(name, "is used twice in one attempt; in a loop, add the index");
        } else if self.claimed.len() >= JOURNAL_ENTRIES_MAX as usize {
            return invalid(name, &format!("exceeds the limit of {JOURNAL_ENTRIES_MAX} entries"));
        }

        let stored = self.journal.stored_kind(name, kind);
        match stored {
            None => self.on_new_work(name),
            Some(stored) if stored != kind => {
                self.halt(Halt::OtherKind { name: name.to_owned(), stored, wanted: kind });
            }
            Some(_) if self.history.hides_order(name) => {
                self.halt(Halt::Overlap { step: name.to_owned() });
            }
            Some(_) => {}
        }

        self.claimed.insert(name.to_owned(), kind);
        self.latest_claims = [self.latest_claims[1].take(), Some(name.to_owned())];
        self.history.on_asked(name);
        self.children.go_on();
        Ok(stored.is_some())
    }

    fn on_new_work(&mut self, name: &str) {
        // A cancel keeps the work from beginning. After the first interruption, the journal may have
        // a compensation, for which the agent cannot have asked yet.
        let is_cancelled = self.is_cancel_pending();
        if is_cancelled && self.journal.has(ENTRY_INTERRUPTED) {
            return;
        }

        let is_retry = self.history.was_tried(name);
        self.unchecked.get_or_insert_with(|| NewWork { name: name.to_owned(), is_retry });
        if is_cancelled {
            return;
        }

        if self.journal.has(note::OVERDUE) {
            self.halt(Halt::Overdue { name: name.to_owned() });
        }
        self.check_locks(name);
    }

    fn check_locks(&mut self, name: &str) {
        if let Some(lock) = self.locks.values().next().cloned() {
            self.halt(Halt::UnderLock { name: name.to_owned(), lock });
        }
    }

    /// Halts if new work would skip recorded work. The check comes only at the next step, wait or
    /// write, because a retry can remove one of several children or waits that began together.
    pub(super) fn check_path(&mut self) {
        if let Some(NewWork { name, is_retry }) = self.unchecked.take() {
            self.check_skipped(Some(name), is_retry);
        }
    }

    /// Halts if ending the run would skip recorded work.
    pub(super) fn check_end(&mut self) {
        self.check_path();
        self.check_skipped(None, false);
    }

    fn check_skipped(&mut self, new: Option<String>, is_retry: bool) {
        if let Some((skipped, what)) = self.history.skipped(is_retry) {
            let skipped = skipped.to_owned();
            self.halt(Halt::Skipped { new, skipped, what });
        }
    }

    /// Halts if a suspension, which drops the instance, would cut a step short or release a lock.
    pub(super) fn check_suspension(&mut self, wait: &str) {
        self.check_path();
        if let Some(step) = self.steps.any() {
            self.halt(Halt::Unended { step, wait: Some(wait.to_owned()) });
        }
        self.check_locks(wait);
    }

    /// Returns whether this call of `patched` is true, and the name of the note that records it.
    pub(super) fn patched(&mut self, name: &str) -> Result<(bool, String), Fault> {
        if name.is_empty() || name.len() > ENTRY_NAME_BYTES_MAX {
            return invalid(name, &format!("must have 1 to {ENTRY_NAME_BYTES_MAX} bytes"));
        }

        let note = format!("{}{}/{name}", note::PATCH, self.history.count_patch(name));
        let is_recorded = self.journal.has(&note);
        let is_true = is_recorded || !self.history.is_in_past();
        if is_true && !is_recorded {
            self.push(note_step(note.clone(), &true.into(), 0));
        }
        Ok((is_true, note))
    }

    /// Whether a graceful cancel has arrived, and has yet to interrupt the agent.
    pub(super) fn is_cancel_pending(&self) -> bool {
        !self.was_interrupted() && self.journal.has(ENTRY_CANCEL)
    }

    /// Whether the journal is long enough, and the attempt young enough, to wait in the instance.
    pub(super) fn may_stay_for(&self, ms: u64, now_ms: u64) -> bool {
        let age_ms = now_ms.saturating_sub(self.loaded_ms.unwrap_or(now_ms));
        let run_timeout_ms = self.settings.as_ref().and_then(|settings| settings.run_timeout_ms);
        let limit_ms = run_timeout_ms.map_or(KEPT_ALIVE_MS_MAX, |ms| KEPT_ALIVE_MS_MAX.min(ms / 2));
        self.journal.entry_count() >= KEPT_ALIVE_ENTRIES_MIN && age_ms + ms <= limit_ms
    }

    /// Whether the agent uses its journal, and another attempt could continue where this one is.
    pub(super) fn can_replay(&self) -> bool {
        let is_result = |entry: &NewEntry| {
            matches!(entry.content, EntryContent::Step { .. }) && !note::is_note(&entry.name)
        };
        self.has_begun() && self.steps.can_replay() && !self.unwritten.iter().any(is_result)
    }

    /// Returns the time that a running step has taken, milliseconds.
    pub(super) fn step_time(&self, name: &str, now_ms: u64) -> Result<u64, Fault> {
        match self.steps.started_ms(name) {
            Some(started_ms) => Ok(now_ms.saturating_sub(started_ms)),
            None => invalid(name, "is no running step; `begin-step` must return none first"),
        }
    }

    pub(super) fn add(&mut self, name: String, content: EntryContent) {
        if content.kind() != EntryKind::Signal {
            self.journal.remove_early_signal(&name);
        }

        let began_after = self.steps.end(&name);
        let has_overlapped = began_after.is_some() && !self.steps.is_empty();
        let overlap = has_overlapped.then(|| note_step(overlap_note(&name), &true.into(), 0));

        let began_after = began_after.filter(|seq| *seq < self.journal.seq());
        self.push(NewEntry { began_after, ..NewEntry::new(name, content) });
        // The note follows its step, so that a retry from the step removes it too.
        if let Some(note) = overlap {
            self.push(note);
        }
    }

    fn push(&mut self, entry: NewEntry) {
        self.unwritten_bytes += cbor::length(&entry);
        self.unwritten.push(entry);
    }

    pub(super) fn has_full_write(&self) -> bool {
        // Places are left for the next entry, and for the two records of an interruption.
        self.unwritten.len() >= WRITE_ENTRIES_MAX - 3 || self.unwritten_bytes >= PART_BYTES
    }

    pub(super) fn has_changes(&self) -> bool {
        !self.unwritten.is_empty() || !self.children.handled().is_empty()
    }

    pub(super) const fn empty_write(&self) -> JournalWrite {
        JournalWrite {
            task: self.task,
            token: self.token,
            after: self.journal.seq(),
            entries: Vec::new(),
            handled: Vec::new(),
            suspend: None,
            events: Vec::new(),
        }
    }

    /// Returns the next write, which has the wait only if it has all remaining changes.
    pub(super) fn next_write(&self, wait: Option<&Wait>) -> JournalWrite {
        let handled = self.children.handled();
        JournalWrite {
            entries: self.unwritten.clone(),
            handled: handled.iter().take(WRITE_ENTRIES_MAX).cloned().collect(),
            suspend: wait.filter(|_wait| handled.len() <= WRITE_ENTRIES_MAX).cloned(),
            ..self.empty_write()
        }
    }

    /// Forgets the changes of the last [`Self::next_write`], which is committed.
    pub(super) fn on_written(&mut self) {
        (self.unwritten, self.unwritten_bytes) = (Vec::new(), 0);
        self.children.on_handled_written(WRITE_ENTRIES_MAX);
    }

    pub(super) fn check_is_task(&self, name: &str) -> Result<(), Fault> {
        let kind = self.claimed.get(name).copied().or(self.entry(name).map(|entry| entry.kind));
        if matches!(kind, Some(EntryKind::Child | EntryKind::Dependency)) {
            return Ok(());
        }
        invalid(name, "is neither a child nor a dependency of this task; call `spawn` first")
    }

    /// Checks a name of `all` or `first`, which may also be that of a signal or a sleep.
    pub(super) fn check_is_awaitable(&self, name: &str) -> Result<(), Fault> {
        match self.claimed.get(name) {
            Some(EntryKind::Signal | EntryKind::Sleep) => Ok(()),
            Some(_) | None => self.check_is_task(name),
        }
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
            if settled.is_none() && !(self.was_interrupted() && self.children.is_withheld(name)) {
                pending.push(name);
            }
        }
        if need == Need::All || late.len() == names.len() {
            self.interrupt_wait(&late)?;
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

    /// Fails if a graceful cancel applies at a wait that lacked these names at the cancel. The first
    /// of them identifies the place for later attempts.
    fn interrupt_wait(&mut self, unmet: &[&str]) -> Result<(), Fault> {
        let Some(first) = unmet.first() else { return Ok(()) };
        if let Some(recorded) = self.entry(ENTRY_INTERRUPTED) {
            let Some(Payload::Inline(place)) = &recorded.value else { return Ok(()) };
            let place: String = serde_json::from_slice(place).unwrap_or_default();
            if !unmet.contains(&place.as_str()) {
                return Ok(());
            }
        }
        self.interrupt(first)
    }

    /// Fails if a graceful cancel is pending, which keeps the new entry `name` from beginning.
    pub(super) fn interrupt(&mut self, name: &str) -> Result<(), Fault> {
        if !self.is_cancel_pending() {
            return Ok(());
        }

        if !self.journal.has(ENTRY_INTERRUPTED) {
            if let Some(wait) = self.wait_before(name).filter(|_wait| self.has_safe_defaults) {
                self.push(note_step(format!("{}{wait}", note::LAST_WAIT), &true.into(), 0));
            }
            self.push(note_step(ENTRY_INTERRUPTED.to_owned(), &name.into(), 0));
        }
        let text = self.interruption.insert(format!("the task was cancelled at `{name}`"));
        Err(Fault::Invalid(text.clone()))
    }

    /// The signal or sleep that the agent got just before it asked for `name`, which is new work.
    fn wait_before(&self, name: &str) -> Option<&str> {
        // Without the winner of a race, a replay would get the loser.
        if self.has_raced {
            return None;
        }

        let [Some(wait), Some(latest)] = &self.latest_claims else { return None };
        let entry = self.entry(wait).filter(|entry| entry.settled.is_some())?;

        let is_wait = matches!(entry.kind, EntryKind::Signal | EntryKind::Sleep);
        (is_wait && latest == name && !self.journal.has(name)).then_some(wait)
    }
}
