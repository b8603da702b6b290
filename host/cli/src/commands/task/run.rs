//! A task's version, pause, failing step and cancel, as `task get` and `task why` show them.

use quorate_types::run::RunView;

use super::first_line;
use crate::commands::time_text;

/// The facts that the run has, each with its name.
pub(super) fn describe(run: &RunView) -> Vec<(&'static str, String)> {
    let mut facts = Vec::new();
    facts.extend(run.version.clone().map(|version| ("version", version)));
    facts.extend(run.paused.map(|since| ("paused since", time_text(since))));

    if let Some(failing) = &run.failing {
        let tries = if failing.tries == 1 { "try" } else { "tries" };
        let error = first_line(&failing.error);
        facts.push((
            "failing step",
            format!("`{}`, {} {tries}: {error}", failing.step, failing.tries),
        ));
    }

    if let Some(cancel) = run.cancel {
        let outcome = cancel.outcome.map_or("in progress", |outcome| outcome.name());
        facts.push((if cancel.stop { "stop" } else { "cancel" }, outcome.to_owned()));
    }
    facts
}
