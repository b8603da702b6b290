//! One attempt's copy of its task's journal, and the changes that it has yet to write. No I/O.

use std::collections::{BTreeMap, BTreeSet};

use quorate_types::limits::REASON_BYTES_MAX;
use quorate_types::progress::Progress;
use quorate_types::run::Pause;
use quorate_types::text::clipped;
use quorate_types::worker::Deferral;
use quorate_types::workflow::{
    ENTRY_CANCEL, ENTRY_INTERRUPTED, ENTRY_NAME_BYTES_MAX, EntryContent, EntryKind,
    JOURNAL_ENTRIES_MAX, JournalEntry, JournalWrite, NewEntry, WAIT_NAMES_MAX, WRITE_BYTES_MAX,
    WRITE_ENTRIES_MAX, Wait, note,
};
use quorate_types::{Payload, TaskId, Token, cbor};
use tokio::task::JoinSet;

use super::workflow_history::History;
use crate::agent::bindings::quorate::common::types::Fault;

/// A write has three parts of this size: its entries, its handled names and its wait. The last
/// entry may exceed its part, and the handled names never fill theirs.
const PART_BYTES: usize = WRITE_BYTES_MAX / 3;

/// Beyond this size, the copy leaves out values and errors, which are read again when needed.
/// Children's results can make a journal far larger than an instance's memory.
const COPY_BYTES_MAX: usize = 4 << 20;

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

struct RunningStep {
    started_ms: u64,
    /// The journal's `seq` at the start.
    began_after: u64,
    /// Writes the note that the step is still running, unless it is dropped first.
    _notice: JoinSet<()>,
}

/// The workflow state of one delivery of a task.
pub(crate) struct Run {
    pub(super) task: TaskId,
    pub(super) token: Token,
    pub(super) attempt: u32,
    /// The time at which the stored journal was read, milliseconds.
    pub(super) loaded_ms: Option<u64>,
    pub(super) is_strict: bool,
    history: History,
    /// The divergence that has stopped a strict attempt.
    divergence: Option<String>,
    /// Whether that divergence is only a skipped signal, which pauses the run.
    skips_signal: bool,
    /// The children that were spawned between a graceful cancel and the interruption.
    withheld: BTreeSet<String>,
    /// Whether `spawn` may leave its child to a later write.
    pub(crate) batches_children: bool,
    /// The parts of the task's definition that matter here, once they have been needed.
    pub(super) settings: Option<Settings>,
    /// The memory that is reserved for `entries`.
    pub(super) held_bytes: u64,
    /// The latest progress, until the shard's leader has it.
    pub(super) progress: Option<Progress>,
    /// Publishes events, from the first one until the run is dropped.
    pub(super) publisher: Option<JoinSet<()>>,
    entries: BTreeMap<String, JournalEntry>,
    entries_bytes: usize,
    /// The entries whose value or error the copy leaves out.
    abridged: BTreeSet<String>,
    /// The signals that arrived before any wait for them. An abridged entry does not show that.
    early_signals: BTreeSet<String>,
    /// The page that was last read for an abridged entry.
    pub(super) reread: Vec<JournalEntry>,
    /// The highest `seq` read. The copy has no gap below it.
    seq: u64,
    /// The names that this attempt has used.
    claimed: BTreeMap<String, EntryKind>,
    /// The steps that have begun and not ended.
    running: BTreeMap<String, RunningStep>,
    /// At most one write's worth. Entries stay here if their write fails, so later ones fail too.
    unwritten: Vec<NewEntry>,
    unwritten_bytes: usize,
    /// Failed children that the agent has seen, and has not yet gone on after.
    seen_failures: BTreeSet<String>,
    /// Failed children that it has gone on after, which the journal does not know yet.
    handled: BTreeSet<String>,
    was_interrupted: bool,
    has_warned_of_overlap: bool,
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
            is_strict: false,
            history: History::default(),
            divergence: None,
            skips_signal: false,
            withheld: BTreeSet::new(),
            batches_children: true,
            settings: None,
            held_bytes: 0,
            progress: None,
            publisher: None,
            entries: BTreeMap::new(),
            entries_bytes: 0,
            abridged: BTreeSet::new(),
            early_signals: BTreeSet::new(),
            reread: Vec::new(),
            seq: 0,
            claimed: BTreeMap::new(),
            running: BTreeMap::new(),
            unwritten: Vec::new(),
            unwritten_bytes: 0,
            seen_failures: BTreeSet::new(),
            handled: BTreeSet::new(),
            was_interrupted: false,
            has_warned_of_overlap: false,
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
            if entry.is_early_signal() {
                self.early_signals.insert(entry.name.clone());
            } else {
                self.early_signals.remove(&entry.name);
            }
            if self.loaded_ms.is_none() {
                self.history.on_recorded(&entry);
            }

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
        self.check_divergence()?;
        let stored = self.stored_kind(name, kind);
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
        self.history.on_asked(name);
        if stored.is_none() {
            self.check_path(name)?;
        }
        self.go_on();
        Ok(stored.is_some())
    }

    /// The kind of a stored entry. An early signal gives way to an entry of another kind.
    pub(super) fn stored_kind(&self, name: &str, wanted: EntryKind) -> Option<EntryKind> {
        let gives_way = wanted != EntryKind::Signal && self.early_signals.contains(name);
        self.entry(name).map(|entry| entry.kind).filter(|_kind| !gives_way)
    }

    /// The warning for a step or a wait that begins while a step is running, once for each task. A
    /// replay returns results in the order in which it asks for them, and a wait drops the instance.
    pub(super) fn overlap(&mut self, name: &str) -> Option<String> {
        let running = self.running.keys().next()?;
        if self.has_warned_of_overlap || self.entries.contains_key(note::OVERLAP) {
            return None;
        }

        self.has_warned_of_overlap = true;
        Some(format!(
            "`{name}` overlaps the step `{running}`, so a replay may see them end in another order, \
             or run the step again; run steps one after another, or deploy a worker's source"
        ))
    }

    /// Warns or fails if beginning `new` skips recorded work.
    fn check_path(&mut self, new: &str) -> Result<(), Fault> {
        let Some(message) = self.history.divergence(new) else {
            if self.is_strict {
                self.divergence = self.history.skipped_signal(new);
                self.skips_signal = self.divergence.is_some();
            }
            return self.check_divergence();
        };

        if self.is_strict {
            self.divergence = Some(message);
        } else if self.entry(note::DIVERGED).is_none() {
            tracing::warn!(task = %self.task, "{message}");
            self.push(note_step(note::DIVERGED.to_owned(), &message.into(), 0));
        }
        self.check_divergence()
    }

    /// The request that pauses a strict run, if it has diverged and must not simply fail. A dead letter
    /// would be sent again without its signal, and a cancelled run would never compensate.
    pub(super) fn pause(&self) -> Option<Pause> {
        let reason = self.divergence.clone()?;
        let must_pause = self.skips_signal || self.entries.contains_key(ENTRY_CANCEL);
        must_pause.then_some(Pause { task: self.task, token: self.token, reason })
    }

    fn check_divergence(&self) -> Result<(), Fault> {
        self.divergence.clone().map_or(Ok(()), |message| Err(Fault::Invalid(message)))
    }

    /// Returns whether this call of `patched` is true, and the name of the note that records it.
    pub(super) fn patched(&mut self, name: &str) -> Result<(bool, String), Fault> {
        self.check_divergence()?;
        if name.is_empty() || name.len() > ENTRY_NAME_BYTES_MAX {
            return invalid(name, &format!("must have 1 to {ENTRY_NAME_BYTES_MAX} bytes"));
        }

        let note = format!("{}{}/{name}", note::PATCH, self.history.count_patch(name));
        let is_recorded = self.entry(&note).is_some();
        let is_true = is_recorded || !self.history.is_in_past();
        if is_true && !is_recorded {
            self.push(note_step(note.clone(), &true.into(), 0));
        }
        Ok((is_true, note))
    }

    /// Whether a graceful cancel has arrived, and has yet to interrupt the agent.
    pub(super) fn is_cancel_pending(&self) -> bool {
        !self.was_interrupted && self.entries.contains_key(ENTRY_CANCEL)
    }

    pub(super) fn withhold(&mut self, child: String) {
        self.withheld.insert(child);
    }

    pub(super) fn is_withheld(&self, child: &str) -> bool {
        self.withheld.contains(child)
    }

    /// Fails if the agent's success would hide a divergence, or a child that was never created.
    pub(super) fn check_success(&self) -> Result<(), Fault> {
        self.check_divergence()?;
        let withheld = self.withheld.first().filter(|_child| !self.was_interrupted);
        withheld.map_or(Ok(()), |name| {
            Err(Fault::Invalid(format!("the task was cancelled at `{name}`")))
        })
    }

    /// Whether the journal is long enough, and the attempt young enough, to wait in the instance.
    pub(super) fn may_stay_for(&self, ms: u64, now_ms: u64) -> bool {
        let age_ms = now_ms.saturating_sub(self.loaded_ms.unwrap_or(now_ms));
        let run_timeout_ms = self.settings.as_ref().and_then(|settings| settings.run_timeout_ms);
        let limit_ms = run_timeout_ms.map_or(KEPT_ALIVE_MS_MAX, |ms| KEPT_ALIVE_MS_MAX.min(ms / 2));
        self.entries.len() >= KEPT_ALIVE_ENTRIES_MIN && age_ms + ms <= limit_ms
    }

    /// Notes that the agent has dealt with the failures that it has seen so far.
    pub(super) fn go_on(&mut self) {
        self.handled.extend(std::mem::take(&mut self.seen_failures));
    }

    pub(super) fn saw_failure(&mut self, name: &str) {
        self.seen_failures.insert(name.to_owned());
    }

    pub(super) fn start_step(&mut self, name: String, now_ms: u64, notice: JoinSet<()>) {
        let step = RunningStep { started_ms: now_ms, began_after: self.seq, _notice: notice };
        self.running.insert(name, step);
    }

    pub(super) fn has_running_step(&self) -> bool {
        !self.running.is_empty()
    }

    /// Whether the agent uses its journal, and every step that it has begun is recorded.
    pub(super) fn can_replay(&self) -> bool {
        let is_result = |entry: &NewEntry| {
            matches!(entry.content, EntryContent::Step { .. }) && !note::is_note(&entry.name)
        };
        !self.claimed.is_empty()
            && !self.has_running_step()
            && !self.unwritten.iter().any(is_result)
    }

    /// Returns the time that a running step has taken, milliseconds.
    pub(super) fn step_time(&self, name: &str, now_ms: u64) -> Result<u64, Fault> {
        match self.running.get(name) {
            Some(step) => Ok(now_ms.saturating_sub(step.started_ms)),
            None => invalid(name, "is no running step; `begin-step` must return none first"),
        }
    }

    pub(super) fn add(&mut self, name: String, content: EntryContent) {
        let began_after = self.running.remove(&name).map(|step| step.began_after);
        let began_after = began_after.filter(|seq| *seq < self.seq);
        if content.kind() != EntryKind::Signal && self.early_signals.remove(&name) {
            self.entries.remove(&name);
            self.abridged.remove(&name);
        }
        self.push(NewEntry { began_after, ..NewEntry::new(name, content) });
    }

    fn push(&mut self, entry: NewEntry) {
        self.unwritten_bytes += cbor::length(&entry);
        self.unwritten.push(entry);
    }

    pub(super) fn has_notes(&self) -> bool {
        self.unwritten.iter().any(|entry| note::is_note(&entry.name) || entry.began_after.is_some())
    }

    /// Leaves out the notes, which a cluster below feature level 26 refuses.
    pub(super) fn drop_notes(&mut self) {
        self.unwritten.retain(|entry| !note::is_note(&entry.name));
        self.unwritten.iter_mut().for_each(|entry| entry.began_after = None);
    }

    pub(super) fn has_full_write(&self) -> bool {
        // Places are left for the records of a divergence and an interruption.
        self.unwritten.len() >= WRITE_ENTRIES_MAX - 2 || self.unwritten_bytes >= PART_BYTES
    }

    pub(super) fn has_changes(&self) -> bool {
        !self.unwritten.is_empty() || !self.handled.is_empty()
    }

    pub(super) const fn empty_write(&self) -> JournalWrite {
        JournalWrite {
            task: self.task,
            token: self.token,
            after: self.seq,
            entries: Vec::new(),
            handled: Vec::new(),
            suspend: None,
            events: Vec::new(),
        }
    }

    /// Returns the next write, which has the wait only if it has all remaining changes.
    pub(super) fn next_write(&self, wait: Option<&Wait>) -> JournalWrite {
        JournalWrite {
            entries: self.unwritten.clone(),
            handled: self.handled.iter().take(WRITE_ENTRIES_MAX).cloned().collect(),
            suspend: wait.filter(|_wait| self.handled.len() <= WRITE_ENTRIES_MAX).cloned(),
            ..self.empty_write()
        }
    }

    /// Forgets the changes of the last [`Self::next_write`], which is committed.
    pub(super) fn on_written(&mut self) {
        (self.unwritten, self.unwritten_bytes) = (Vec::new(), 0);
        self.handled =
            std::mem::take(&mut self.handled).into_iter().skip(WRITE_ENTRIES_MAX).collect();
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
        self.check_divergence()?;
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
            if settled.is_none() && !(self.was_interrupted && self.is_withheld(name)) {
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
        let Some(first) = unmet.first().filter(|_first| self.is_cancel_pending()) else {
            return Ok(());
        };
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
