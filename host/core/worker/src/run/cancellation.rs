//! A graceful cancel, and the place at which it interrupts the function.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use quorate_types::run::CANCEL_STOP;
use quorate_types::workflow::{ENTRY_CANCEL, ENTRY_INTERRUPTED, JournalEntry, note};
use quorate_types::{Payload, Time, state_list};
use serde_json::json;

use super::events::TryEvents;
use super::history::is_old;
use super::journal::{Addition, Journal};
use super::operation::Operation;
use crate::failure::{Failure, Interruption};

/// The value of the cancel's entry, if the cancel is a Stop.
const STOP: Payload = Payload::Inline(Bytes::from_static(CANCEL_STOP.as_bytes()));

pub(super) struct Cancellation {
    /// The `seq` of the cancel.
    request: Option<u64>,
    checked: Time,
    /// Until then, running steps delay the interruption. A Stop has no such limit.
    pub(super) steps_deadline: Option<Time>,
    /// The entry at which the function was interrupted, in this or an earlier attempt.
    pub(super) place: Option<String>,
    /// Whether the journal has the stored form that interrupts one branch, at `place` alone.
    pub(super) is_single: bool,
    pub(super) recorded_seq: Option<u64>,
    pub(super) has_interrupted: bool,
    /// The events of each aborted step, as a JSON array.
    aborted: BTreeMap<String, Bytes>,
    in_doubt: BTreeSet<String>,
}

impl Cancellation {
    pub(super) const fn new(now: Time) -> Self {
        Self {
            request: None,
            checked: now,
            steps_deadline: None,
            place: None,
            is_single: false,
            recorded_seq: None,
            has_interrupted: false,
            aborted: BTreeMap::new(),
            in_doubt: BTreeSet::new(),
        }
    }

    /// Reads the notes of earlier attempts, whose blobs have been fetched.
    pub(super) fn on_loaded(&mut self, journal: &Journal) {
        for (name, entry) in journal.entries() {
            if let Some(step) = name.strip_prefix(note::DOUBT) {
                self.in_doubt.insert(step.to_owned());
            } else if let Some(step) = name.strip_prefix(note::ABORTED)
                && let Some(Payload::Inline(events)) = &entry.value
            {
                self.aborted.insert(step.to_owned(), events.clone());
            }
        }
    }

    /// Call this after each change of the journal.
    pub(super) fn refresh(&mut self, now: Time, journal: &Journal) {
        if self.request.is_none()
            && let Some(request) = journal.entries().get(ENTRY_CANCEL)
        {
            self.request = Some(request.seq);
            let half = request.due.map_or(Duration::ZERO, |due| due.since(request.created) / 2);
            // This machine's clock may be wrong, but the cancel came after the previous read.
            let age = now.since(request.created).min(now.since(self.checked));
            self.steps_deadline = Some(now + half.saturating_sub(age));
        }
        if self.request.is_some() && Self::is_stop(journal) {
            self.steps_deadline = None;
        }
        self.checked = now;

        if self.place.is_none()
            && let Some(JournalEntry { seq, value: Some(Payload::Inline(value)), .. }) =
                journal.entries().get(ENTRY_INTERRUPTED)
        {
            self.recorded_seq = Some(*seq);
            self.is_single = !value.ends_with(b"\n");
            self.place = serde_json::from_slice(value).ok();
        }
    }

    /// Whether the cancel is a Stop, which may have followed another graceful cancel.
    pub(super) fn is_stop(journal: &Journal) -> bool {
        journal.entries().get(ENTRY_CANCEL).is_some_and(|request| request.value == Some(STOP))
    }

    /// Whether the interruption was recorded by a worker in which any handler of errors caught it.
    pub(super) fn is_old(journal: &Journal) -> bool {
        let entries = journal.entries();
        entries.get(ENTRY_INTERRUPTED).is_some_and(|entry| is_old(entries, entry))
    }

    pub(super) const fn is_requested(&self) -> bool {
        self.request.is_some()
    }

    /// Whether the interruption names this step among those in doubt.
    pub(super) fn has_reported(&self, step: &str) -> bool {
        self.in_doubt.contains(step)
    }

    /// The `seq` of the cancel, or 0.
    pub(super) fn seq(&self) -> u64 {
        self.request.unwrap_or(0)
    }

    /// Whether the function may begin nothing until it has been interrupted.
    pub(super) const fn is_pending(&self) -> bool {
        self.request.is_some() && !self.has_interrupted && !self.is_single
    }

    /// Whether an outcome came too late to be delivered before the interruption.
    pub(super) fn is_late(&self, operation: &Operation) -> bool {
        let limit = if operation.is_step() { self.recorded_seq } else { self.request };
        let seq = operation.outcome.entry.as_ref().map_or(0, |entry| entry.seq);
        self.is_pending() && limit.is_some_and(|limit| seq > limit)
    }

    /// Repeats a stored interruption of one branch, if it was at `name`.
    pub(super) fn interrupts_alone(&mut self, name: &str) -> bool {
        let is_due = self.request.is_some() && self.is_single && !self.has_interrupted;
        let is_here = is_due && self.place.as_deref() == Some(name);
        self.has_interrupted |= is_here;
        is_here
    }

    /// Keeps the events of an aborted step's current try, if it is in one. `array` is their JSON.
    pub(super) fn on_aborted(
        &mut self,
        step: &str,
        events: Option<TryEvents>,
        array: Bytes,
        journal: &mut Journal,
    ) {
        self.aborted.insert(step.to_owned(), array.clone());

        let note = Addition::encoded_note(&format!("{}{step}", note::ABORTED), array);
        journal.add_beside_steps(Addition { events, ..note });
    }

    /// Notes the interruption of every branch. The first attempt to get here records `place`, and
    /// the steps in doubt.
    pub(super) fn interrupt(&mut self, place: &str, in_doubt: Vec<String>, journal: &mut Journal) {
        self.has_interrupted = true;
        if self.place.is_none() {
            for step in in_doubt {
                journal.add(Addition::note(&format!("{}{step}", note::DOUBT), &json!(true)));
                self.in_doubt.insert(step);
            }

            self.place = Some(place.to_owned());
            // The newline says that every branch was interrupted.
            let data = format!("{}\n", json!(place)).into();
            journal.add(Addition::encoded_note(ENTRY_INTERRUPTED, data));
        }
    }

    /// Notes the interruption of a sequential function, in the form for one branch.
    pub(super) fn interrupt_alone(&mut self, place: &str, journal: &mut Journal) {
        self.has_interrupted = true;
        if self.place.is_none() {
            self.place = Some(place.to_owned());
            journal.add(Addition::note(ENTRY_INTERRUPTED, &json!(place)));
        }
    }

    /// The error of a branch that was waiting for these entries.
    pub(super) fn error<'a>(&self, awaited: impl Iterator<Item = &'a str>) -> Failure {
        let arrays: Vec<_> = awaited.filter_map(|name| self.aborted.get(name)).collect();
        let items = arrays.iter().filter_map(|array| state_list::content(array));
        let events = (!arrays.is_empty()).then(|| state_list::join(items).into());

        let in_doubt = self.in_doubt.iter().cloned().collect();
        let place = self.place.as_deref().unwrap_or_default();
        Failure::cancelled(place, Interruption { events, in_doubt })
    }
}
