//! Compares what an agent asks for with what earlier attempts recorded.

use std::collections::{BTreeMap, BTreeSet};

use quorate_types::Time;
use quorate_types::workflow::{EntryKind, JournalEntry, note};

/// A step, child or wait of an earlier attempt.
#[derive(Clone, Copy)]
struct Recorded {
    kind: EntryKind,
    seq: u64,
    written: Time,
    /// Whether this is a step that was begun, and has no result.
    is_tried: bool,
}

/// The name of the note that a step has ended while another was running.
pub(super) fn overlap_note(step: &str) -> String {
    format!("{}/{step}", note::OVERLAP)
}

/// The time at which an entry was written. A step's `created` is its start.
fn written(entry: &JournalEntry) -> Time {
    entry.settled.filter(|_time| entry.kind == EntryKind::Step).unwrap_or(entry.created)
}

#[derive(Default)]
pub(super) struct History {
    /// The entries that this attempt has yet to ask for.
    unasked: BTreeMap<String, Recorded>,
    /// The highest `seq` among the entries that it has asked for.
    asked_seq: u64,
    /// The same among the steps with a result.
    asked_step_seq: u64,
    /// The steps that ended while another was running.
    overlapping: BTreeSet<String>,
    /// The number of calls of `patched`, by name.
    patches: BTreeMap<String, u32>,
    old: OldEntries,
}

/// The entries from attempts on release 0.1.0, which went on after a divergence.
#[derive(Default)]
struct OldEntries {
    /// Whether that release may still serve the run, as it may below feature level 28.
    are_all: bool,
    /// The time at which the run left that release.
    until: Option<Time>,
    has_diverged: bool,
    /// That release noted only that some steps had overlapped, and not which.
    has_overlap: bool,
}

impl OldEntries {
    fn include(&self, written: Time) -> bool {
        self.are_all || self.until.is_some_and(|until| written < until)
    }
}

impl History {
    /// Takes the entries of the stored journal.
    pub(super) fn on_recorded(&mut self, entry: &JournalEntry) {
        let name = entry.name.as_str();
        let recorded =
            Recorded { kind: entry.kind, seq: entry.seq, written: written(entry), is_tried: false };

        if entry.is_from_handler() {
            self.unasked.insert(name.to_owned(), recorded);
        } else if let Some(step) =
            name.strip_prefix(note::TRIED).or(name.strip_prefix(note::RUNNING))
        {
            self.unasked.entry(step.to_owned()).or_insert(Recorded { is_tried: true, ..recorded });
        } else if let Some(step) = name.strip_prefix(&overlap_note("")) {
            self.overlapping.insert(step.to_owned());
        } else if name == note::UPGRADED {
            self.old.until = Some(entry.created);
        } else if name == note::DIVERGED {
            self.old.has_diverged = true;
        } else if name == note::OVERLAP {
            self.old.has_overlap = true;
        }
    }

    pub(super) const fn treat_all_as_old(&mut self) {
        self.old.are_all = true;
    }

    /// Whether release 0.1.0 wrote this entry, or could have. `None` is one that is not stored yet.
    pub(super) fn is_old(&self, entry: Option<&JournalEntry>) -> bool {
        entry.map_or(self.old.are_all, |entry| self.old.include(written(entry)))
    }

    pub(super) fn was_tried(&self, step: &str) -> bool {
        self.unasked.get(step).is_some_and(|recorded| recorded.is_tried)
    }

    /// Whether asking for this step now would hide that it had ended before another. The agent gets
    /// each recorded result at once, so a race between them could have another winner.
    pub(super) fn hides_order(&self, step: &str) -> bool {
        let Some(recorded) = self.unasked.get(step) else { return false };
        if recorded.kind != EntryKind::Step || recorded.is_tried {
            return false;
        }

        let is_out_of_order = recorded.seq < self.asked_step_seq;
        self.overlapping.contains(step) || (self.old.has_overlap && is_out_of_order)
    }

    pub(super) fn on_asked(&mut self, name: &str) {
        let Some(recorded) = self.unasked.remove(name).filter(|it| !it.is_tried) else { return };

        self.asked_seq = self.asked_seq.max(recorded.seq);
        if recorded.kind == EntryKind::Step {
            self.asked_step_seq = self.asked_step_seq.max(recorded.seq);
        }
    }

    /// The entries that the agent must still ask for. That excludes those which an attempt of release
    /// 0.1.0 has already gone past.
    fn due(&self) -> impl Iterator<Item = (&String, &Recorded)> {
        self.unasked.iter().filter(|(_name, recorded)| {
            let is_wait = matches!(recorded.kind, EntryKind::Signal | EntryKind::Sleep);
            let was_skipped = self.old.include(recorded.written)
                && recorded.seq < self.asked_seq
                && (is_wait || self.old.has_diverged);
            !was_skipped
        })
    }

    /// Whether an earlier attempt got further than this one has.
    pub(super) fn is_in_past(&self) -> bool {
        self.due().next().is_some()
    }

    /// Returns the number of earlier calls of `patched` with this name.
    pub(super) fn count_patch(&mut self, name: &str) -> u32 {
        let calls = self.patches.entry(name.to_owned()).or_default();
        *calls += 1;
        *calls - 1
    }

    /// The earliest entry that the agent skips if it goes on now, with a description of its kind.
    /// Steps that failed together are tried again one by one, so such a retry skips none of them.
    pub(super) fn skipped(&self, is_retry: bool) -> Option<(&str, String)> {
        let skipped = self.due().filter(|(_name, recorded)| !(is_retry && recorded.is_tried));
        let (name, recorded) = skipped.min_by_key(|(_name, recorded)| recorded.seq)?;

        let state = if recorded.is_tried { "tried" } else { "recorded" };
        Some((name, format!("{state} {}", recorded.kind)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use EntryKind::{Signal, Step};

    /// Each entry is written one second after the one before it.
    fn history(entries: &[(&str, EntryKind)]) -> History {
        let mut history = History::default();
        for (seq, (name, kind)) in (1..).zip(entries) {
            let entry = serde_json::json!({
                "name": name, "kind": kind, "seq": seq, "created": Time(seq * 1_000_000),
            });
            history.on_recorded(&serde_json::from_value(entry).unwrap());
        }
        history
    }

    fn skipped(entries: &[(&str, EntryKind)], asked: &str) -> Option<String> {
        let mut history = history(entries);
        history.on_asked(asked);
        history.skipped(false).map(|(name, _what)| name.to_owned())
    }

    #[test]
    fn only_what_the_last_release_went_past_is_excused() {
        let upgraded = (note::UPGRADED, Step);
        let diverged = (note::DIVERGED, Step);
        for (entries, expected) in [
            (&[("a", Signal), ("b", Step), upgraded][..], None),
            (&[("a", Signal), ("b", Step)], Some("a")),
            (&[upgraded, ("a", Signal), ("b", Step)], Some("a")),
            (&[("b", Step), ("a", Signal), upgraded], Some("a")),
            (&[("a", Step), ("b", Step), upgraded], Some("a")),
            (&[("a", Step), diverged, ("b", Step), upgraded], None),
        ] {
            assert_eq!(skipped(entries, "b").as_deref(), expected, "{entries:?}");
        }
    }

    #[test]
    fn every_entry_is_old_before_the_raise() {
        let mut history = history(&[("a", Signal), ("b", Step)]);
        history.treat_all_as_old();
        history.on_asked("b");

        assert!(!history.is_in_past());
        assert!(history.is_old(None));
    }

    #[test]
    fn steps_that_were_tried_together_are_tried_again_one_by_one() {
        let history = history(&[("$tried/a", Step), ("$running/b", Step)]);

        assert!(history.was_tried("b"));
        assert_eq!(history.skipped(true), None);
        assert_eq!(history.skipped(false), Some(("a", "tried step".to_owned())));
    }

    #[test]
    fn overlap_of_the_last_release_counts_only_out_of_order() {
        let entries = [(note::OVERLAP, Step), ("fast", Step), ("slow", Step)];
        for (first, second, hides_order) in [("fast", "slow", false), ("slow", "fast", true)] {
            let mut history = history(&entries);
            history.on_asked(first);
            assert_eq!(history.hides_order(second), hides_order);
        }
    }
}
