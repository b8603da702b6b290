//! Compares what a function asks for with what earlier attempts recorded.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_types::Payload;
use quorate_types::workflow::{EntryKind, note};
use serde::Deserialize;
use serde_json::json;

use super::journal::{Addition, Entries};
use crate::tasks::millis;
use crate::worker_loop::failure::{JobError, Permanence};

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

#[derive(Default)]
pub(super) struct History {
    /// The recorded steps and children that this attempt has not asked for.
    unasked: BTreeSet<String>,
    /// Those, and the signals and sleeps.
    ahead: BTreeSet<String>,
    /// The signals among them, if skipping one counts as a divergence.
    unasked_signals: BTreeSet<String>,
    /// The same for the sleeps.
    unasked_sleeps: BTreeSet<String>,
    /// The calls of `patched` in this attempt, by name.
    patches: BTreeMap<String, u32>,
    /// The failed tries of each step that has backed off.
    tries: BTreeMap<String, u32>,
    /// The marked entries that this attempt has not asked for.
    marks: BTreeMap<String, Mark>,
    mark_count: usize,
}

impl History {
    /// `guarded` are the kinds of waits that the function must not skip.
    pub(super) fn new(entries: &Entries, guarded: &[EntryKind]) -> Self {
        let own = || entries.values().filter(|entry| entry.is_from_handler());
        let work = own().filter(|entry| matches!(entry.kind, EntryKind::Step | EntryKind::Child));
        let waits = |kind: EntryKind| {
            let waits = own().filter(|entry| entry.kind == kind && guarded.contains(&kind));
            waits.map(|entry| entry.name.clone()).collect()
        };
        let mut history = Self {
            unasked_signals: waits(EntryKind::Signal),
            unasked_sleeps: waits(EntryKind::Sleep),
            unasked: work.map(|entry| entry.name.clone()).collect(),
            ahead: own().map(|entry| entry.name.clone()).collect(),
            ..Self::default()
        };

        for (name, entry) in entries {
            if let Some((number, step)) = retry_of(name) {
                let tries = history.tries.entry(step.to_owned()).or_default();
                *tries = number.saturating_add(1).max(*tries);
            } else if let Some(marked) = name.strip_prefix(note::TIMER)
                && let Some(Payload::Inline(data)) = &entry.value
                && entries.contains_key(marked)
            {
                let mark = serde_json::from_slice(data).unwrap_or_default();
                history.marks.insert(marked.to_owned(), mark);
            }
        }

        history.mark_count = history.marks.len();
        history
    }

    pub(super) fn on_asked(&mut self, name: &str) {
        self.unasked.remove(name);
        self.unasked_signals.remove(name);
        self.unasked_sleeps.remove(name);
        self.marks.remove(name);
        self.ahead.remove(name);
    }

    /// A recorded step, child or guarded wait that the function has not asked for.
    pub(super) fn skipped(&self) -> Option<&String> {
        // Unchanged code may skip a wait that it began after a native timer.
        if !self.marks.is_empty() {
            return self.unasked.first();
        }
        self.unasked.first().or(self.unasked_signals.first()).or(self.unasked_sleeps.first())
    }

    /// Whether an earlier attempt got further than this one has.
    pub(super) fn is_behind(&self) -> bool {
        !self.ahead.is_empty()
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
            self.unasked_signals.clear();
            self.unasked_sleeps.clear();
        }
    }

    pub(super) fn was_abandoned(&self, step: &str) -> bool {
        self.marks.values().any(|mark| mark.abandoned.iter().any(|name| name == step))
    }

    pub(super) fn missed_timer(&self, new: &str) -> Option<JobError> {
        let marked = self.marks.keys().next()?;
        Some(JobError::needs_repair(format!(
            "the replay diverged: it would begin `{new}`, but never asked for `{marked}`, which an \
             earlier attempt began after a timer or other event outside the journal; replace \
             native timers with `StepOptions::timeout`, or with `job.sleep` in `select!`"
        )))
    }

    /// `new` is the entry that the function is about to begin.
    pub(super) fn divergence(&self, new: Option<&str>) -> Option<JobError> {
        let skipped = self.skipped()?;
        let action = new.map_or("ended".to_owned(), |new| format!("began `{new}`"));
        let divergence = JobError::needs_repair(format!(
            "the replay diverged: it {action} without asking for the recorded `{skipped}`; guard \
             changed code with `job.patched`, and move whatever can differ between attempts into \
             a step"
        ));

        if self.unasked_signals.contains(skipped) {
            return Some(divergence.with_permanence(Permanence::SkippedSignal));
        }
        Some(divergence)
    }

    /// The divergence, if any, of a checked replay, which can go no further, or has ended with `error`.
    pub(super) fn verdict(
        &self,
        new: Option<&str>,
        error: Option<&JobError>,
    ) -> Result<(), JobError> {
        let Some(missing) = self.skipped().or(self.ahead.first()) else { return Ok(()) };
        Err(JobError::needs_repair(match (new, error) {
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

/// The name of the sleep that follows the last of a step's failed `tries`.
pub(super) fn retry_timer(step: &str, tries: u32) -> String {
    format!("{}{}/{step}", note::RETRY, tries.saturating_sub(1))
}

fn retry_of(name: &str) -> Option<(u32, &str)> {
    let (number, step) = name.strip_prefix(note::RETRY)?.split_once('/')?;
    Some((number.parse().ok()?, step))
}
