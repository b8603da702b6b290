//! Compares what a function asks for with what earlier attempts recorded.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_types::workflow::{EntryKind, JournalEntry, note};
use quorate_types::{Payload, TaskId};
use serde::Deserialize;
use serde_json::json;

use super::journal::{Addition, Entries};
use crate::failure::{Failure, retry_command};
use crate::millis;

/// A function that does much outside its steps would otherwise get a mark for each of them.
const MARKS_MAX: usize = 100;
/// The abandoned names that a mark lists.
const ABANDONED_MAX: usize = 32;

/// An entry that began without a result having arrived, as after a native timer.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Mark {
    waited_ms: u64,
    /// The entries that the function stopped waiting for at that time.
    abandoned: Vec<String>,
}

/// The trace that an earlier attempt has left of a name.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Trace {
    /// A step or a child.
    Work,
    /// A signal or a sleep.
    Wait,
    /// A step that has no result, but may have had its effect.
    Tried,
}

struct Unasked {
    trace: Trace,
    seq: u64,
    /// Whether a worker that did not stop for it may have skipped it already.
    is_excusable: bool,
}

#[derive(Default)]
pub(super) struct History {
    /// The names of earlier attempts that this one has not asked for.
    unasked: BTreeMap<String, Unasked>,
    /// The highest `seq` among those that it has asked for.
    reached: u64,
    /// Whether skipping a wait or a tried step counts as a divergence.
    is_strict: bool,
    /// The calls of `patched` in this attempt, by name.
    patches: BTreeMap<String, u32>,
    /// The failed tries of each step that has backed off.
    tries: BTreeMap<String, u32>,
    /// The marked entries that this attempt has not asked for.
    marks: BTreeMap<String, Mark>,
    mark_count: usize,
}

impl History {
    pub(super) fn new(entries: &Entries, is_strict: bool) -> Self {
        let mut history = Self { is_strict, ..Self::default() };

        let has_diverged = entries.contains_key(note::DIVERGED);
        for entry in entries.values() {
            let Some((name, trace)) = trace_of(entries, entry) else { continue };
            let is_excusable = (trace == Trace::Wait || has_diverged) && is_old(entries, entry);
            history
                .unasked
                .insert(name.to_owned(), Unasked { trace, seq: entry.seq, is_excusable });
        }

        for (name, entry) in entries {
            if let Some((number, step)) = retry_of(name) {
                let tries = history.tries.entry(step.to_owned()).or_default();
                *tries = number.saturating_add(1).max(*tries);
            } else if let Some(marked) = name.strip_prefix(note::TIMER)
                && let Some(Payload::Inline(data)) = &entry.value
                && history.unasked.contains_key(marked)
            {
                let mark = serde_json::from_slice(data).unwrap_or_default();
                history.marks.insert(marked.to_owned(), mark);
            }
        }

        history.mark_count = history.marks.len();
        history
    }

    /// Treats every entry as one from a worker that did not stop for a divergence.
    pub(super) fn excuse_all(&mut self, entries: &Entries) {
        let has_diverged = entries.contains_key(note::DIVERGED);
        for unasked in self.unasked.values_mut() {
            unasked.is_excusable = unasked.trace == Trace::Wait || has_diverged;
        }
    }

    /// Whether all that the function has yet to ask for are steps without a result.
    pub(super) fn owes_only_tries(&self) -> bool {
        self.unasked.values().all(|unasked| unasked.trace == Trace::Tried)
    }

    pub(super) fn on_asked(&mut self, name: &str) {
        if let Some(asked) = self.unasked.remove(name) {
            self.reached = self.reached.max(asked.seq);
        }
        self.marks.remove(name);
    }

    /// Whether new work would be a divergence.
    pub(super) fn has_skipped(&self) -> bool {
        self.skipped().is_some()
    }

    pub(super) fn has_skipped_before(&self, seq: u64) -> bool {
        self.skipped().is_some_and(|(_name, unasked)| unasked.seq < seq)
    }

    fn skipped(&self) -> Option<(&String, &Unasked)> {
        // Unchanged code may skip a wait or a try that it began after a native timer.
        self.first_unasked(self.is_strict && self.marks.is_empty())
    }

    /// The earliest step or child that the function owes, or with `is_any` the earliest of all names.
    fn first_unasked(&self, is_any: bool) -> Option<(&String, &Unasked)> {
        let is_owed = |unasked: &Unasked| {
            let is_excused = unasked.is_excusable && unasked.seq < self.reached;
            (is_any || unasked.trace == Trace::Work) && !is_excused
        };
        self.unasked.iter().filter(|(_name, it)| is_owed(it)).min_by_key(|(_name, it)| it.seq)
    }

    /// Whether an earlier attempt got further than this one has.
    pub(super) fn is_behind(&self) -> bool {
        !self.unasked.is_empty()
    }

    /// Whether an earlier attempt has tried this step, for which this one has not asked yet.
    pub(super) fn was_tried(&self, step: &str) -> bool {
        self.unasked.get(step).is_some_and(|unasked| unasked.trace == Trace::Tried)
    }

    pub(super) fn tries(&self, step: &str) -> u32 {
        self.tries.get(step).copied().unwrap_or(0)
    }

    /// The name of the note that records a true answer to this call of `patched`.
    pub(super) fn next_patch(&mut self, name: &str) -> String {
        let calls = self.patches.entry(name.to_owned()).or_default();
        *calls += 1;
        format!("{}{}/{name}", note::PATCH, *calls - 1)
    }

    pub(super) fn mark(
        &mut self,
        name: &str,
        waited: Duration,
        abandoned: &[String],
    ) -> Option<Addition> {
        self.mark_count += 1;
        let abandoned = &abandoned[..abandoned.len().min(ABANDONED_MAX)];
        let facts = json!({ "waited_ms": millis(waited), "abandoned": abandoned });
        (self.mark_count <= MARKS_MAX)
            .then(|| Addition::note(&format!("{}{name}", note::TIMER), &facts))
    }

    /// The time that a native timer may need to begin a marked entry again, if one is left.
    pub(super) fn timer_hold(&self) -> Option<Duration> {
        let waited = Duration::from_millis(self.marks.values().map(|mark| mark.waited_ms).max()?);
        Some(waited + waited / 4 + Duration::from_secs(1))
    }

    pub(super) fn forget_marks(&mut self) {
        if !std::mem::take(&mut self.marks).is_empty() {
            self.is_strict = false;
        }
    }

    pub(super) fn was_abandoned(&self, step: &str) -> bool {
        self.marks.values().any(|mark| mark.abandoned.iter().any(|name| name == step))
    }

    pub(super) fn missed_timer(&self, task: TaskId, new: &str) -> Option<Failure> {
        let marked = self.marks.keys().next()?;
        Some(Failure::needs_repair(format!(
            "the replay diverged: it would begin `{new}`, but never asked for `{marked}`, which an \
             earlier attempt began after a timer or other event outside the journal; replace \
             native timers with a step's `timeout`, or with `job.sleep` in a race; to go on \
             without it, use {}",
            retry_command(task, marked)
        )))
    }

    /// `action` is what the function has got to, such as "ended".
    pub(super) fn divergence(&self, task: TaskId, action: &str) -> Option<Failure> {
        let (skipped, Unasked { trace, .. }) = self.skipped()?;
        let state = if *trace == Trace::Tried { "tried" } else { "recorded" };

        Some(Failure::needs_repair(format!(
            "the replay diverged: it {action} without asking for the {state} `{skipped}`; roll the \
             code back, guard the change with `job.patched`, or move whatever can differ into \
             a step; to forget `{skipped}` and all that began after it, use {}",
            retry_command(task, skipped)
        )))
    }

    /// The divergence, if any, of a checked replay, which can go no further, or has ended with `error`.
    pub(super) fn verdict(
        &self,
        new: Option<&str>,
        error: Option<&Failure>,
    ) -> Result<(), Failure> {
        let Some((missing, _unasked)) = self.first_unasked(true) else { return Ok(()) };
        Err(Failure::needs_repair(match (new, error) {
            (Some(new), _) => format!(
                "it would begin `{new}` in its past, before it asks for the recorded `{missing}`; \
                 guard the change with `job.patched`"
            ),
            (None, Some(error)) => {
                format!("it no longer asks for the recorded `{missing}`, and fails: {error}")
            }
            (None, None) => format!("it no longer asks for the recorded `{missing}`"),
        }))
    }
}

/// The name that the function must ask for because of this entry, if any.
fn trace_of<'a>(entries: &Entries, entry: &'a JournalEntry) -> Option<(&'a str, Trace)> {
    if entry.is_from_handler() {
        let is_work = matches!(entry.kind, EntryKind::Step | EntryKind::Child);
        return Some((&entry.name, if is_work { Trace::Work } else { Trace::Wait }));
    }

    let step = entry.name.strip_prefix(note::TRIED).or(entry.name.strip_prefix(note::RUNNING))?;
    let has_entry = entries.get(step).is_some_and(JournalEntry::is_from_handler);
    (!has_entry).then_some((step, Trace::Tried))
}

/// Whether the entry is from a worker that could skip it in a replay, and that waited for no child
/// by itself.
pub(super) fn is_old(entries: &Entries, entry: &JournalEntry) -> bool {
    // A step's `created` is only an estimate of its start.
    let written = entry.settled.filter(|_time| entry.kind == EntryKind::Step);
    let upgraded = entries.get(note::UPGRADED);
    upgraded.is_some_and(|upgraded| written.unwrap_or(entry.created) < upgraded.created)
}

/// The name of the sleep that follows the last of a step's failed `tries`.
pub(super) fn retry_timer(step: &str, tries: u32) -> String {
    format!("{}{}/{step}", note::RETRY, tries.saturating_sub(1))
}

fn retry_of(name: &str) -> Option<(u32, &str)> {
    let (number, step) = name.strip_prefix(note::RETRY)?.split_once('/')?;
    Some((number.parse().ok()?, step))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each entry is written at the time of its `seq`.
    fn journal(entries: &[(&str, &str)]) -> Entries {
        let entry = |(&(name, kind), seq): (&(&str, &str), u64)| {
            let fields =
                json!({ "name": name, "kind": kind, "seq": seq, "created": seq, "settled": seq });
            (name.to_owned(), serde_json::from_value(fields).expect("an entry"))
        };
        entries.iter().zip(1..).map(entry).collect()
    }

    fn skipped(entries: &[(&str, &str)], asked: &[&str]) -> Option<String> {
        let mut history = History::new(&journal(entries), true);
        asked.iter().for_each(|name| history.on_asked(name));
        history.skipped().map(|(name, _unasked)| name.clone())
    }

    #[test]
    fn step_that_was_tried_or_running_must_be_asked_for() {
        for note in ["$tried/pay", "$running/pay"] {
            assert_eq!(skipped(&[(note, "step")], &["charge"]).as_deref(), Some("pay"));
            assert_eq!(skipped(&[(note, "step")], &["pay"]), None);
        }
    }

    #[test]
    fn only_an_entry_that_an_older_worker_has_passed_is_excused() {
        let (nap, fax, mail) = (("nap", "sleep"), ("fax", "step"), ("mail", "step"));
        let (upgraded, diverged) = ((note::UPGRADED, "step"), (note::DIVERGED, "step"));

        assert_eq!(skipped(&[nap, mail, upgraded], &["mail"]), None);
        assert_eq!(skipped(&[fax, diverged, mail, upgraded], &["mail"]), None);

        assert_eq!(skipped(&[mail, nap, upgraded], &["mail"]).as_deref(), Some("nap"));
        assert_eq!(skipped(&[upgraded, nap, mail], &["mail"]).as_deref(), Some("nap"));
        assert_eq!(skipped(&[fax, mail, upgraded], &["mail"]).as_deref(), Some("fax"));
    }
}
