//! Steps that may run only once.
//!
//! Such a step counts as running from the time at which it notes its start, and its function is called
//! once that note is committed. So a drain or a cancel waits for it as for any step. Nothing is
//! delivered meanwhile, because the function might then lose interest in a step that has a start.
//!
//! A step that has started and gets no outcome is *in doubt*, and pauses its run. The exception is a
//! step that a graceful cancel reports to the function, whose compensation then decides.

use bytes::Bytes;
use quorate_types::run::doubt_advice;
use quorate_types::workflow::{ENTRY_INTERRUPTED, JournalEntry, note};
use quorate_types::{Payload, Time, Token};
use serde_json::json;

use super::Scheduler;
use crate::failure::Failure;
use crate::run::journal::{Addition, Content, FailureKind};
use crate::run::operation::{OperationId, Phase};
use crate::run::waits::Notice;

const STARTED_EARLIER: &str = "an earlier attempt started it, and its result is not in the journal";
pub(super) const NEVER_CALLED: &str =
    "it was dropped before its function was called, and has had no effect";
pub(super) const STOPPED: &str = "it was stopped before it returned";

/// The value of an attempt's notes. A lease may be delivered twice, so its token is not enough.
fn start_mark(token: Token, began: Time) -> Bytes {
    json!({ "token": token, "at": began }).to_string().into()
}

impl Scheduler {
    fn note_of(&self, prefix: &str, step: &str) -> Option<&JournalEntry> {
        self.journal.entries().get(&format!("{prefix}{step}"))
    }

    /// Whether the start of a step is on its way into the journal.
    pub(super) fn is_noting_start(&self) -> bool {
        self.running.values().any(|step| step.starts_after.is_some())
    }

    /// Whether an earlier attempt has started the step. A first attempt skips the lookup.
    pub(super) fn has_started(&self, step: &str) -> bool {
        self.is_replay && self.note_of(note::ONCE, step).is_some()
    }

    /// Notes the start of a step, unless it needs no note or has one. Returns whether it did.
    pub(super) fn note_start(&mut self, id: OperationId) -> bool {
        let operation = &mut self.operations[id];
        if !operation.options.is_once || operation.has_noted_start {
            return false;
        }
        let Some(step) = self.running.get_mut(&id) else { return false };

        operation.has_noted_start = true;
        operation.may_have_begun = true;
        let name = format!("{}{}", note::ONCE, operation.name);
        let mark = start_mark(self.token, self.began);
        self.journal.add_beside_steps(Addition::encoded_note(&name, mark));
        step.starts_after = Some(self.journal.added());
        true
    }

    /// Calls the functions of the steps whose starts have been committed.
    pub(in crate::run) fn start_noted_steps(&mut self) {
        let committed = self.journal.committed();
        let due = self.running.iter_mut().filter_map(|(id, step)| {
            step.starts_after.take_if(|additions| *additions <= committed).map(|_additions| *id)
        });

        for id in due.collect::<Vec<_>>() {
            // The cluster keeps the first note of a name, and accepts the others as repetitions.
            let stored =
                self.note_of(note::ONCE, self.name_of(id)).and_then(|it| it.value.as_ref());
            if stored != Some(&Payload::Inline(start_mark(self.token, self.began))) {
                self.end_in_doubt(id, Failure::needs_repair(STARTED_EARLIER));
            } else if self.operations[id].is_shared {
                self.order_try(id);
            } else {
                for wait in &self.operations[id].waits {
                    self.waits.notify(*wait, Notice::Retry);
                }
            }
        }
    }

    /// Takes the failure of a step's function. Only its own verdict shows that it had no effect.
    pub(super) fn fail_once(&mut self, id: OperationId, error: Failure) {
        if !error.is_permanent() || error.workflow_failure().is_some() {
            return self.end_in_doubt(id, error);
        }

        // The function gets this failure from the journal, as it would get a result.
        let Some((took, began_after)) = self.begin_recording(id) else { return };
        let cause = error.cause().cloned();
        let kind = FailureKind::Permanent;
        let content = Content::Failure { error: error.summary, cause, took, after: None, kind };
        let addition = Addition::new(self.name_of(id), content);
        self.journal.add_beside_steps(Addition { began_after: Some(began_after), ..addition });
    }

    fn end_in_doubt(&mut self, id: OperationId, cause: Failure) {
        self.stop_in_doubt(id, cause);
        self.remove_running(id);
    }

    /// Ends the attempt because a step will get no outcome, unless the function has been told so.
    pub(super) fn stop_in_doubt(&mut self, id: OperationId, cause: Failure) {
        let operation = &mut self.operations[id];
        // Such a step has only one try, and the first cause of its doubt is the most exact.
        let is_known = operation.failures.count > 0;
        if is_known || self.cancellation.has_reported(&operation.name) {
            return;
        }

        operation.failures.count = 1;
        operation.failures.unnoted = Some(cause.summary.clone());
        self.note_try(id);
        self.stop(Err(self.doubt(self.name_of(id), cause)));
    }

    fn doubt(&self, step: &str, cause: Failure) -> Failure {
        let advice = doubt_advice(self.task, step);
        cause.into_doubt(&format!("the step `{step}` may run only once, and is in doubt"), &advice)
    }

    /// The steps that the journal shows as started, and that have no outcome there.
    pub(super) fn started_without_outcome(&self) -> impl Iterator<Item = &str> {
        let entries = self.journal.entries();
        let names = entries.range(note::ONCE.to_owned()..).map(|(name, _entry)| name);
        let steps = names.map_while(|name| name.strip_prefix(note::ONCE));

        // A retry from an earlier step forgets the try, because the run may now take another path.
        steps.filter(|step| {
            !entries.get(*step).is_some_and(JournalEntry::is_from_handler)
                && self.note_of(note::TRIED, step).is_some()
        })
    }

    /// Ends a replay that finds a step in doubt, since the function could get past it: by another
    /// branch that wins a race, or by code that no longer has the step.
    pub(super) fn stop_at_earlier_doubt(&mut self) {
        let is_interrupted = self.journal.entries().contains_key(ENTRY_INTERRUPTED);
        if self.cancellation.is_requested() && !is_interrupted {
            return;
        }

        let step = self.started_without_outcome().find(|it| !self.cancellation.has_reported(it));
        if let Some(doubt) = step.map(|it| self.doubt(it, Failure::needs_repair(STARTED_EARLIER))) {
            self.stop(Err(doubt));
        }
    }

    /// Ends the attempt if one of the new steps has started before. Returns whether it did.
    pub(super) fn refuse_second_start(&mut self) -> bool {
        let is_repeat = |id: &OperationId| {
            let operation = &self.operations[*id];
            let has_note = |prefix| self.note_of(prefix, &operation.name).is_some();
            // Earlier code may have tried the step without the option.
            let was_tried =
                operation.options.is_once && (has_note(note::TRIED) || has_note(note::RUNNING));
            let is_new_step = operation.is_step() && operation.phase == Phase::New;
            is_new_step
                && (operation.has_noted_start || was_tried || self.has_started(&operation.name))
        };
        let started: Vec<_> = self.new.iter().copied().filter(is_repeat).collect();

        for id in &started {
            let cause = Failure::needs_repair(STARTED_EARLIER);
            self.stop_in_doubt(*id, cause.clone());
            // A compensation that has been told of the doubt may not ask for the step either.
            self.stop(Err(self.doubt(self.name_of(*id), cause)));
        }
        !started.is_empty()
    }
}
