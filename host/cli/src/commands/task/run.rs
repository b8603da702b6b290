//! A task's version, pause, failing step and cancel, in the words of the commands that show them.

use quorate_types::run::{FailingStep, RunView, doubt_advice};
use quorate_types::view::TaskView;
use quorate_types::{TaskId, TaskState, Time};

use super::first_line;
use crate::commands::time_text;

/// The facts that the run has, each with its name.
pub(super) fn describe(run: &RunView) -> Vec<(&'static str, String)> {
    let mut facts = Vec::new();
    facts.extend(run.version.clone().map(|version| ("version", version)));
    facts.extend(run.paused.map(|since| ("paused since", time_text(since))));
    if run.until_retry && run.in_doubt.is_empty() {
        let text = "only `quorate task retry`, because another attempt could repeat an effect";
        facts.push(("resumed by", text.to_owned()));
    }
    if !run.in_doubt.is_empty() {
        let steps: Vec<_> = run.in_doubt.iter().map(|step| format!("`{step}`")).collect();
        facts.push(("in doubt", steps.join(", ")));
    }
    facts.extend(run.failing.as_ref().map(|failing| ("failing step", step_text(failing))));

    if let Some(cancel) = run.cancel {
        let outcome = cancel.outcome.map_or("in progress", |outcome| outcome.name());
        facts.push((if cancel.stop { "stop" } else { "cancel" }, outcome.to_owned()));
    }
    facts
}

fn step_text(FailingStep { step, tries, error, .. }: &FailingStep) -> String {
    let unit = if *tries == 1 { "try" } else { "tries" };
    format!("`{step}`, {tries} {unit}: {}", first_line(error))
}

/// The commands that end a pause, each after its purpose.
pub(super) fn ways_forward(id: TaskId, run: &RunView) -> Vec<String> {
    let resume = if run.until_retry {
        "check whether the last step has had its effect; to go on, and repeat it if it has no result"
    } else {
        "to go on, deploy a fix, or repair the cause and run"
    };
    let end = if run.cancel.is_some() {
        format!(
            "to end it without the rest of its compensation: quorate task cancel {id} --grace 0"
        )
    } else {
        format!("to give up, and let it compensate: quorate task cancel {id}")
    };

    if !run.in_doubt.is_empty() {
        let answer = |step: &String| format!("for `{step}`, {}", doubt_advice(id, step));
        return run.in_doubt.iter().map(answer).chain([end]).collect();
    }
    vec![
        format!("{resume}: quorate task retry {id}"),
        format!(
            "to forget an entry and whatever began after it, such as one that new code skips: \
             quorate task retry {id} --from NAME"
        ),
        end,
    ]
}

/// The failure of an unfinished task.
#[derive(Clone, Debug)]
pub(super) struct Failure {
    pub(super) task: TaskId,
    /// The start of the pause, and the failing step. Each further try has the same.
    pub(super) place: (Option<Time>, Option<String>),
    /// The first line of the latest error.
    pub(super) error: String,
    /// One line with the task, the step and the error.
    pub(super) summary: String,
    /// The commands that end a pause.
    pub(super) next: Vec<String>,
}

impl Failure {
    pub(super) fn of(task: &TaskView, run: Option<&RunView>) -> Option<Self> {
        let id = task.id;
        let failing = run.and_then(|run| run.failing.as_ref());
        let paused = run.filter(|run| run.paused.is_some());
        let reason = first_line(task.error.as_deref().unwrap_or_default());

        let (error, summary) = match (paused, failing) {
            (Some(_), Some(failing)) => {
                (reason, format!("{id} is paused: {reason}; failing step {}", step_text(failing)))
            }
            (Some(_), None) => (reason, format!("{id} is paused: {reason}")),
            (None, Some(failing)) => {
                let summary = format!("{id} is failing at step {}", step_text(failing));
                (first_line(&failing.error), summary)
            }
            // A deferred task has no failures, and a running one has the error of an earlier attempt.
            (None, None) if task.state == TaskState::Retrying && task.failures > 0 => {
                (reason, format!("{id} is failing: {reason}"))
            }
            (None, None) => return None,
        };

        Some(Self {
            task: id,
            place: (paused.and_then(|run| run.paused), failing.map(|it| it.step.clone())),
            error: error.to_owned(),
            summary,
            next: paused.map(|run| ways_forward(id, run)).unwrap_or_default(),
        })
    }
}
