//! The entries that a function has asked for, and their outcomes.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use quorate_types::run::CHILD_PERMANENT;
use quorate_types::text::clipped;
use quorate_types::workflow::{EntryKind, JournalEntry, note};
use quorate_types::{Payload, Time};
use serde::Deserialize;
use serde_json::Value;

use super::journal::{Addition, Content};
use super::step_options::StepOptions;
use super::waits::WaitId;
use crate::failure::{Failure, Permanence};

const FAILURE_NOTE_BYTES_MAX: usize = 4 << 10;
/// The value of a failed child's entry, if the child declared its failure permanent.
const PERMANENT: Payload = Payload::Inline(Bytes::from_static(CHILD_PERMANENT.as_bytes()));

/// The index of an operation. An attempt numbers them in the order in which they were asked for.
pub type OperationId = usize;

/// The place of an outcome in the order of delivery. The default depends on no entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Position {
    pub(super) seq: u64,
    /// A step's failure is recorded late, so it has the `seq` that preceded it, and a number that
    /// orders it among the other failures there.
    pub(super) failure: Option<u64>,
}

/// The thing that a function asks for.
pub(super) enum Request {
    Step(StepOptions),
    SharedStep(StepOptions),
    /// A child, send, signal or sleep, with the entry that begins it.
    Entry(Content),
    Dependency,
    Patch,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// The journal lacks the entry, and nothing has been done about that.
    New,
    Running,
    /// A step waits for the sleep of this name before its next try.
    BackingOff(String),
    /// A graceful cancel has ended an interruptible step, whose branch waits for the interruption.
    Aborted,
    /// Only a change of the journal can settle it.
    Pending,
    Settled,
}

pub(super) struct Operation {
    pub(super) name: String,
    /// Absent from a call of `patched`.
    pub(super) kind: Option<EntryKind>,
    /// The defaults, unless this is a step.
    pub(super) options: StepOptions,
    /// Whether the entry is a step only in the journal, and has no function to run.
    pub(super) is_send: bool,
    /// Whether this is a step whose function belongs to no branch.
    pub(super) is_shared: bool,
    /// Whether the operation goes on without a wait, until a wait for it has ended.
    pub(super) is_eager: bool,
    /// Whether its failure has been delivered, but the function has not looked at it.
    pub(super) is_set_aside: bool,
    /// The entry of a child, send, signal or sleep, until it is added to a write.
    pub(super) content: Option<Content>,
    pub(super) phase: Phase,
    pub(super) waits: BTreeSet<WaitId>,
    /// Whether this is a child that ends with its parent, and that no branch has ever awaited.
    pub(super) is_unawaited_child: bool,
    /// Whether the function had got a failure that is not recorded when it asked for this.
    pub(super) follows_failure: bool,
    /// The note that something outside the journal began it, which is written with its entry.
    pub(super) mark: Option<Addition>,
    /// For a sleep or a timeout, the latest time at which it is due.
    pub(super) due: Option<Time>,
    /// A step's failed tries, in all attempts.
    pub(super) tries: u32,
    /// A step's failed tries in this attempt.
    pub(super) failures: Failures,
    pub(super) has_backed_off: bool,
    /// Whether the journal lacked the entry, so that any outcome is a product of this attempt.
    pub(super) is_fresh: bool,
    /// Whether this attempt, or an earlier one, may have called the step's function.
    pub(super) may_have_begun: bool,
    /// Whether this attempt has noted the start of a step that may run only once.
    pub(super) has_noted_start: bool,
    /// Whether any branch has got its outcome.
    pub(super) was_delivered: bool,
    /// Whether the step's future has the result, which therefore need not be fetched.
    pub(super) has_result: bool,
    /// Whether the core reads the step's result, which it therefore needs in any case.
    pub(super) is_read_by_core: bool,
    pub(super) outcome: Outcome,
}

#[derive(Default)]
pub(super) struct Failures {
    pub(super) count: u32,
    /// The latest error, until a note has it.
    pub(super) unnoted: Option<String>,
}

/// The end of an operation. It means nothing before that has settled.
#[derive(Default)]
pub(super) struct Outcome {
    pub(super) position: Position,
    pub(super) entry: Option<JournalEntry>,
    pub(super) error: Option<Failure>,
    /// Records the failure, if the function goes on after it.
    pub(super) record: Option<Addition>,
    /// Whether this is a step's failure after which the step may be tried again, if no branch reacts.
    pub(super) may_retry: bool,
    /// Whether this is the failure of a step that may have had its effect all the same.
    pub(super) is_in_doubt: bool,
    /// The answer to a call of `patched`.
    pub(super) is_patched: bool,
}

/// The part of a failed step's recorded cause that the clients share.
#[derive(Deserialize)]
struct Cause {
    /// Absent if the failure was delivered from the journal, at the place of its entry.
    after: Option<u64>,
    /// Whether the application had declared the failure permanent.
    ends_run: Option<bool>,
    in_doubt: Option<bool>,
    #[serde(rename = "type")]
    type_name: Option<Value>,
}

impl Cause {
    fn is_final(&self) -> bool {
        // Other clients may have recorded only the type.
        let has_type = self.type_name.as_ref().is_some_and(|name| name == "PermanentError");
        self.ends_run.unwrap_or(has_type)
    }
}

impl Operation {
    pub(super) fn new(name: String, request: Request) -> Self {
        let is_shared = matches!(request, Request::SharedStep(_));
        let options = match request {
            Request::Step(options) | Request::SharedStep(options) => options,
            Request::Entry(_) | Request::Dependency | Request::Patch => StepOptions::default(),
        };
        let (kind, content) = match request {
            Request::Step(_) | Request::SharedStep(_) => (Some(EntryKind::Step), None),
            Request::Entry(content) => (Some(content.kind()), Some(content)),
            Request::Dependency => (Some(EntryKind::Dependency), None),
            Request::Patch => (None, None),
        };
        Self {
            name,
            kind,
            options,
            is_shared,
            is_eager: false,
            is_set_aside: false,
            is_send: matches!(content, Some(Content::Send(_))),
            is_unawaited_child: matches!(content, Some(Content::Child { detached: false, .. })),
            content,
            phase: Phase::New,
            waits: BTreeSet::new(),
            follows_failure: false,
            mark: None,
            due: None,
            tries: 0,
            failures: Failures::default(),
            has_backed_off: false,
            is_fresh: false,
            may_have_begun: false,
            has_noted_start: false,
            was_delivered: false,
            has_result: false,
            is_read_by_core: false,
            outcome: Outcome::default(),
        }
    }

    pub(super) fn is_step(&self) -> bool {
        self.kind == Some(EntryKind::Step) && !self.is_send
    }

    pub(super) fn is_wanted(&self) -> bool {
        self.is_eager || !self.waits.is_empty()
    }

    pub(super) fn is_child(&self) -> bool {
        self.kind == Some(EntryKind::Child)
    }

    /// Whether the operation names an entry that the function itself creates.
    pub(super) fn creates_entry(&self) -> bool {
        self.kind.is_some_and(|kind| kind != EntryKind::Dependency)
    }

    /// The entry whose change the operation waits for.
    pub(super) fn awaited_name(&self) -> Option<&str> {
        match &self.phase {
            Phase::BackingOff(timer) => Some(timer),
            Phase::Pending => Some(&self.name),
            Phase::New | Phase::Running | Phase::Aborted | Phase::Settled => None,
        }
    }

    pub(super) fn start_timer(&mut self, now: Time, duration: Option<Duration>) {
        self.due = duration.map(|duration| now + duration);
    }

    /// The note that shows a step's failed tries in `task why`, unless it has been taken.
    pub(super) fn take_failure_note(&mut self) -> Option<Addition> {
        let error = self.failures.unnoted.take()?;
        let name = format!("{}{}/{}", note::FAILED, self.failures.count, self.name);
        Some(Addition::encoded_note(&name, clipped(error, FAILURE_NOTE_BYTES_MAX).into()))
    }

    /// The value that the function needs from the journal.
    pub(super) fn payload(&self) -> Payload {
        let is_needed = (self.is_read_by_core || !self.has_result) && self.outcome.error.is_none();
        let entry = self.outcome.entry.as_ref().filter(|_entry| is_needed);
        entry.and_then(|entry| entry.value.clone()).unwrap_or_default()
    }
}

impl Outcome {
    /// An error that is not in the journal, and never will be.
    pub(super) fn refused(error: Failure) -> Self {
        Self { error: Some(error), ..Self::default() }
    }

    pub(super) fn of_entry(entry: JournalEntry) -> Self {
        let mut outcome = Self::default();
        outcome.position.seq = entry.seq;
        let name = entry.name.clone();

        if let Some(error) = entry.error.clone() {
            let (error, is_final) = if entry.kind == EntryKind::Step {
                let cause = cause_of(&entry);
                if let Some(Cause { after, in_doubt, .. }) = cause {
                    outcome.is_in_doubt = in_doubt == Some(true);
                    if let Some(seq) = after {
                        outcome.position = Position { seq, failure: Some(entry.seq) };
                    }
                }
                let is_final = cause.is_some_and(|cause| cause.is_final());
                let mut error = Failure::needs_repair(error);
                if let Some(Payload::Inline(cause)) = &entry.value {
                    error = error.with_cause(cause.clone());
                }
                (error.of_step(name), is_final)
            } else {
                outcome.record = Some(Addition::new(&name, Content::Handled));
                let id = entry.task.unwrap_or_default();
                (Failure::child_failed(name, id, error), entry.value == Some(PERMANENT))
            };

            let permanence = if is_final { Permanence::Final } else { Permanence::Repairable };
            outcome.error = Some(error.with_permanence(permanence));
        }

        Self { entry: Some(entry), ..outcome }
    }
}

/// A stored failure may have no cause, and a worker that uses HTTP may have recorded anything.
fn cause_of(entry: &JournalEntry) -> Option<Cause> {
    let Some(Payload::Inline(data)) = &entry.value else { return None };
    serde_json::from_slice(data).ok()
}
