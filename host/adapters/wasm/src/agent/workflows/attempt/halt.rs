//! The reasons for a pause that only the host can see. Each names a way forward.

use quorate_types::TaskId;
use quorate_worker::Failure;

pub(in crate::agent) enum Halt {
    /// The agent has passed on the host's refusal of one of its calls.
    Refused {
        refusal: String,
    },
    /// A child has failed, and the agent has not dealt with that.
    ChildFailed {
        child: String,
        error: String,
    },
    /// The agent has returned in the middle of a step.
    Unended {
        step: String,
    },
    Unstorable {
        step: String,
        error: String,
    },
    LockLost {
        step: String,
        lock: String,
    },
}

impl Halt {
    pub(super) fn failure(&self, task: TaskId) -> Failure {
        let retry = format!("quorate task retry {task}");
        let after_effect = |reason| Failure::needs_repair(reason).after_effect();

        match self {
            Self::Refused { refusal } => {
                Failure::needs_repair(format!("{refusal}; deploy repaired code"))
            }
            Self::ChildFailed { child, error } => Failure::needs_repair(format!(
                "the child `{child}` failed; `{retry}` tries it again: {error}"
            )),
            Self::Unended { step } => after_effect(format!(
                "the step `{step}` has not ended, and the agent would return; call `end-step` first, \
                 also after a failure; `{retry}` runs the step again"
            )),
            Self::Unstorable { step, error } => after_effect(format!(
                "the step `{step}` has run, but its result cannot be stored: {error}; `{retry}` runs \
                 the step again"
            )),
            Self::LockLost { step, lock } => after_effect(format!(
                "the lock `{lock}` was lost in the step `{step}`, whose effect is in doubt; check \
                 it, and run `{retry}` to run the step again"
            )),
        }
    }
}
