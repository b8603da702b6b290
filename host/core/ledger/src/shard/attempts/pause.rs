//! A worker's request to pause a run, and the leader's decision to try it at another version.

use quorate_types::run::Pause;
use quorate_types::worker::Deferral;

use super::release::{self, End};
use super::report::{defer, reject_unsigned};
use crate::command::Resumption;
use crate::limits::clip;
use crate::outcome::{Outcome, StepResult};
use crate::shard::context::Ctx;
use crate::shard::journals::Journals;
use crate::shard::task::{Phase, Task};

/// A run in its grace period waits this long instead of pausing, since a worker with other code
/// may yet compensate. The delay is part of the replicated state.
const CANCELLING_DELAY_MS: u64 = 2_000;

pub(in crate::shard) fn pause(cx: &mut Ctx<'_>, journals: &Journals, pause: Pause) -> StepResult {
    let Pause { task: id, token, reason, until_retry } = pause;
    let task = cx.find(id)?;
    if task.progress().failed == Some(token) || task.was_deferred(token) {
        return Ok(Outcome::Done);
    }
    let lease = cx.check_token(&task, token)?;
    reject_unsigned(lease, id)?;

    // A compensation that is deferred would repeat the step that has had its effect.
    let would_repeat = until_retry && task.run().cancel.is_some_and(|it| it.has_interrupted);
    if !journals.may_pause(&task) && !task.is_stopped() && !would_repeat {
        return defer(cx, Deferral { task: id, token, delay_ms: CANCELLING_DELAY_MS, reason });
    }

    let reason = clip(reason);
    let mut failed = Task::clone(&task);
    release::record_failure(&mut failed, token, &reason);
    if until_retry {
        failed.update_run(|run| run.until_retry = true);
    } else if journals.may_pause(&task) && failed.return_to_tie() {
        cx.release(failed, lease, Phase::Retrying { at: cx.at.now }, reason);
        return Ok(Outcome::Done);
    }

    release::give_up(cx, journals, failed, lease, reason, End::Paused);
    Ok(Outcome::Done)
}

/// Unlike an operator's retry, this leaves failed children alone. They may have been cancelled on
/// purpose, or be allowed only one attempt.
pub(in crate::shard) fn resume(cx: &mut Ctx<'_>, runs: Vec<Resumption>) -> Outcome {
    for Resumption { task: id, attempts, version } in runs {
        let Some(task) = cx.task(id) else { continue };
        if !task.is_paused() || task.progress().attempts != attempts {
            continue;
        }

        let mut task = Task::clone(task);
        task.note_resumption(version);
        cx.start_over(task, Phase::Queued, "a worker of another version is up");
    }
    Outcome::Done
}
