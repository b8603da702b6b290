//! The reasons for which an attempt cannot go on, and pauses its run. Each names a way forward.

use quorate_types::TaskId;
use quorate_types::workflow::EntryKind;

#[derive(Clone, Debug)]
pub(super) enum Halt {
    /// The agent would begin `new`, or end, without asking for an entry of an earlier attempt.
    Skipped {
        new: Option<String>,
        skipped: String,
        what: String,
    },
    /// The agent uses a recorded name for something else.
    OtherKind {
        name: String,
        stored: EntryKind,
        wanted: EntryKind,
    },
    /// A replay has reached a step that ended while another was running.
    Overlap {
        step: String,
    },
    /// The agent would begin or await `name` while it holds a lock.
    UnderLock {
        name: String,
        lock: String,
    },
    /// The agent has passed on the host's refusal of one of its calls.
    Refused {
        refusal: String,
    },
    /// A child has failed, and the agent has not dealt with that.
    ChildFailed {
        child: String,
        error: String,
    },
    /// The agent would suspend on `wait`, or end, in the middle of a step.
    Unended {
        step: String,
        wait: Option<String>,
    },
    Unstorable {
        step: String,
        error: String,
    },
    LockLost {
        step: String,
        lock: String,
    },
    /// The agent would begin `name` long after a cancel has interrupted it.
    Overdue {
        name: String,
    },
}

impl Halt {
    /// Whether the code differs from that of the journal, so that nothing of this attempt may stay.
    pub(super) const fn is_divergence(&self) -> bool {
        matches!(self, Self::Skipped { .. } | Self::OtherKind { .. } | Self::Overlap { .. })
    }

    /// Whether another attempt could repeat an effect, so that only an operator may start it.
    pub(super) const fn needs_retry(&self) -> bool {
        match self {
            Self::Skipped { .. }
            | Self::OtherKind { .. }
            | Self::Overlap { .. }
            | Self::UnderLock { .. }
            | Self::Refused { .. }
            | Self::ChildFailed { .. } => false,
            Self::Unended { .. }
            | Self::Unstorable { .. }
            | Self::LockLost { .. }
            | Self::Overdue { .. } => true,
        }
    }

    pub(super) fn reason(&self, task: TaskId) -> String {
        let retry = format!("quorate task retry {task}");
        match self {
            Self::Skipped { new, skipped, what } => {
                let action = new.as_ref().map_or("end".to_owned(), |new| format!("begin `{new}`"));
                format!(
                    "the replay diverged: it would {action} without asking for the {what} \
                     `{skipped}`; deploy code that asks for it, and guard changes with `patched`, \
                     or run `{retry} --from {skipped}`"
                )
            }
            Self::OtherKind { name, stored, wanted } => format!(
                "the replay diverged: `{name}` is a {stored} in the journal, not a {wanted}; deploy \
                 code that uses another name, or run `{retry} --from {name}`"
            ),
            Self::Overlap { step } => format!(
                "the step `{step}` ended while another was running, and a replay cannot repeat that \
                 order; deploy code that runs one step at a time, and run `{retry} --from {step}`"
            ),
            Self::UnderLock { name, lock } => format!(
                "`{name}` is refused under the lock `{lock}`, because a wait or a failure would \
                 release the lock while the replay keeps what it read; take the lock inside one \
                 step, or use a session or an ordered quota"
            ),
            Self::Refused { refusal } => format!("{refusal}; deploy repaired code"),
            Self::ChildFailed { child, error } => {
                format!("the child `{child}` failed; `{retry}` tries it again: {error}")
            }
            Self::Unended { step, wait } => {
                let action =
                    wait.as_ref().map_or("return".to_owned(), |it| format!("wait for `{it}`"));
                format!(
                    "the step `{step}` has not ended, and the agent would {action}; call `end-step` \
                     first, also after a failure; `{retry}` runs the step again"
                )
            }
            Self::Unstorable { step, error } => format!(
                "the step `{step}` has run, but its result cannot be stored: {error}; `{retry}` runs \
                 the step again"
            ),
            Self::LockLost { step, lock } => format!(
                "the lock `{lock}` was lost in the step `{step}`, whose effect is in doubt; check \
                 it, and run `{retry}` to run the step again"
            ),
            Self::Overdue { name } => format!(
                "the handler went on after its cancel, and would begin `{name}`; `{retry}` lets it \
                 continue, and `quorate task cancel {task} --grace 0` ends it"
            ),
        }
    }
}
