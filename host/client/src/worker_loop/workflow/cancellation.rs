//! A graceful cancel, and the place at which it interrupts the function.

use std::time::{Duration, SystemTime};

use quorate_types::workflow::{ENTRY_CANCEL, ENTRY_INTERRUPTED, JournalEntry};
use quorate_types::{Payload, Time};
use serde_json::json;
use tokio::time::Instant;

use super::journal::{Addition, Content, Journal};
use super::operation::Operation;
use crate::worker_loop::failure::JobError;

pub(super) struct Cancellation {
    /// The `seq` of the cancel.
    request: Option<u64>,
    checked: Instant,
    /// Until then, running steps delay the interruption.
    pub(super) steps_deadline: Instant,
    /// The entry at which the function was interrupted, in this or an earlier attempt.
    pub(super) place: Option<String>,
    /// Earlier releases interrupted one branch, at `place` and nowhere else.
    is_single: bool,
    recorded_seq: Option<u64>,
    pub(super) has_interrupted: bool,
}

impl Cancellation {
    pub(super) fn new() -> Self {
        let now = Instant::now();
        Self {
            request: None,
            checked: now,
            steps_deadline: now,
            place: None,
            is_single: false,
            recorded_seq: None,
            has_interrupted: false,
        }
    }

    /// Call this after each change of the journal.
    pub(super) fn refresh(&mut self, journal: &Journal) {
        if self.request.is_none()
            && let Some(request) = journal.entries().get(ENTRY_CANCEL)
        {
            self.request = Some(request.seq);
            let half = request.due.map_or(Duration::ZERO, |due| due.since(request.created) / 2);
            // This machine's clock may be wrong, but the cancel came after the previous read.
            let age = age_of(request.created).min(self.checked.elapsed());
            self.steps_deadline = Instant::now() + half.saturating_sub(age);
        }
        self.checked = Instant::now();

        if self.place.is_none()
            && let Some(JournalEntry { seq, value: Some(Payload::Inline(value)), .. }) =
                journal.entries().get(ENTRY_INTERRUPTED)
        {
            self.recorded_seq = Some(*seq);
            self.is_single = !value.ends_with(b"\n");
            self.place = serde_json::from_slice(value).ok();
        }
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

    /// Repeats an interruption that a worker of an earlier release recorded, if it was at `name`.
    pub(super) fn interrupts_alone(&mut self, name: &str) -> bool {
        let is_due = self.request.is_some() && self.is_single && !self.has_interrupted;
        let is_here = is_due && self.place.as_deref() == Some(name);
        self.has_interrupted |= is_here;
        is_here
    }

    /// Notes the interruption of every branch. The first attempt to get here records `place`.
    pub(super) fn interrupt(&mut self, place: &str, journal: &mut Journal) {
        self.has_interrupted = true;
        if self.place.is_none() {
            self.place = Some(place.to_owned());
            // The newline says that every branch was interrupted. Older workers ignore it.
            let data = format!("{}\n", json!(place)).into();
            let content = Content::Step { data, took: Duration::ZERO };
            journal.add(Addition::new(ENTRY_INTERRUPTED, content));
        }
    }

    pub(super) fn error(&self) -> JobError {
        JobError::cancelled(self.place.as_deref().unwrap_or_default())
    }
}

fn age_of(Time(micros): Time) -> Duration {
    let then = SystemTime::UNIX_EPOCH + Duration::from_micros(micros);
    then.elapsed().unwrap_or_default()
}
