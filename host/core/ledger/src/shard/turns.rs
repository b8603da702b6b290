//! Moves the lines of sessions along.
//!
//! Only a session's *current* turn can be leased, and only while no shared part of the state is on disk.
//! The others are suspended, so they cost the queues and the leader nothing. A turn is created or
//! retried like any task, and [`follow_up`] puts it in its place before the command ends.

use quorate_types::recovery::TasksChanged;
use quorate_types::service::{Delivery, StreamId};
use quorate_types::session::{SessionId, SessionSettings, TURNS_MAX};
use quorate_types::{EventKind, RequestError, TaskId};

use super::context::Ctx;
use super::journals::Journals;
use super::sessions::place_of;
use super::task::{Phase, Task};
use crate::command::CancelKind;
use crate::limits::{SWEEP_MAX, check_settings, check_task_or_turn};
use crate::outcome::{Outcome, StepResult};

/// Acts on the turns whose change is reported in the events from `seen` on.
pub(super) fn follow_up(cx: &mut Ctx<'_>, journals: &mut Journals, mut seen: usize) {
    if cx.store.sessions().is_empty() {
        return;
    }
    while let Some(event) = cx.events.get(seen) {
        seen += 1;
        if let EventKind::Task { task, .. } = *event {
            on_changed(cx, journals, task);
        }
    }
}

/// Brings a session in line with the state of one of its turns. Safe to repeat.
pub(super) fn on_changed(cx: &mut Ctx<'_>, journals: &mut Journals, turn: TaskId) {
    let Some(task) = cx.task(turn).filter(|it| it.spec.session().is_some() && it.lease().is_none())
    else {
        return;
    };
    let task = task.clone();
    let Some(id) = task.spec.session() else { return };

    if task.finished().is_some() {
        let now = cx.at.now;
        end_current(cx, journals, id);
        cx.store.sessions_mut().update(id, |session| session.active = now);
    } else if task.progress().attempts > 0 {
        // A retried turn takes its place back. `check_retry` has seen that no other has started.
        let other = current(cx, id);
        if other != Some(turn) {
            other.into_iter().for_each(|other| hold_back(cx, other));
            journals.exchange_saves(cx, &task);
        }
        cx.store.sessions_mut().update(id, |session| session.current = Some(turn));
    } else if task.progress().stage == Phase::Queued {
        resume_current(cx, journals, id);
    }

    advance(cx, journals, id);
    if current(cx, id) != Some(turn) || cx.store.sessions().is_cold(id) {
        hold_back(cx, turn);
    }
}

/// Records the end of a turn that is about to be purged, which may have ended in this very command.
pub(super) fn before_purge(cx: &mut Ctx<'_>, journals: &mut Journals, turn: TaskId) {
    let Some(id) = cx.task(turn).and_then(|task| task.spec.session()).cloned() else { return };
    if current(cx, &id) == Some(turn) {
        on_changed(cx, journals, turn);
    }

    let last_run = cx.store.sessions().get(&id).and_then(|session| session.last_run);
    if last_run.is_some_and(|(_due, last)| last == turn) {
        cx.store.sessions_mut().drop_displaced(&id, cx.kv);
    }
}

fn current(cx: &Ctx<'_>, id: &SessionId) -> Option<TaskId> {
    cx.store.sessions().get(id)?.current
}

/// Tries the paused runs of the current turn again, because its session has got a message.
fn resume_current(cx: &mut Ctx<'_>, journals: &Journals, id: &SessionId) {
    let Some(turn) = current(cx, id) else { return };

    let paused = journals.paused_within(turn, cx.tasks());
    let paused = paused.filter(|task| !task.run().until_retry).take(SWEEP_MAX);
    for task in paused.map(|task| Task::clone(task)).collect::<Vec<_>>() {
        cx.start_over(task, Phase::Queued, "its session got a message");
    }
}

fn hold_back(cx: &mut Ctx<'_>, turn: TaskId) {
    let queued = cx.task(turn).filter(|task| task.progress().stage == Phase::Queued);
    let Some(task) = queued.filter(|_task| !cx.faults.injected().turns_overlap) else { return };

    let mut task = Task::clone(task);
    task.progress_mut().stage = Phase::Suspended;
    cx.store.replace(task);
}

/// Frees the session of its current turn, if that has finished.
fn end_current(cx: &mut Ctx<'_>, journals: &mut Journals, id: &SessionId) {
    let task = current(cx, id).and_then(|turn| cx.task(turn));
    let Some(task) = task.filter(|task| task.finished().is_some()).cloned() else { return };

    let now = cx.at.now;
    journals.end_saves(cx, &task);
    cx.streams.end_turn(now, &task);
    cx.evict_events(id.namespace());

    let ran_at = (task.progress().attempts > 0).then(|| place_of(&task, cx.clock.offset()));
    cx.store.sessions_mut().update(id, |session| {
        session.current = None;
        session.last_run = ran_at.or(session.last_run);
        session.ended_turns += 1;
        session.active = now;
    });
}

/// Makes the head of the line the current turn, if it is due and no other turn has started.
fn advance(cx: &mut Ctx<'_>, journals: &mut Journals, id: &SessionId) {
    let head = cx.store.sessions().head(id).filter(|(due, _turn)| *due <= cx.at.now);
    let Some((_due, head)) = head else { return };

    if let Some(current) = current(cx, id) {
        // Only a retry or a step of the clock puts a turn ahead of the current one.
        let is_unstarted = |task: &Task| task.progress().attempts == 0;
        if current == head || !cx.tasks().unfinished(current).is_some_and(|it| is_unstarted(it)) {
            return;
        }
        hold_back(cx, current);
    }

    cx.store.sessions_mut().update(id, |session| session.current = Some(head));
    wake_current(cx, journals, id);
}

/// Lets the current turn run, unless it has to wait for state that is on disk.
pub(super) fn wake_current(cx: &mut Ctx<'_>, journals: &mut Journals, id: &SessionId) {
    if let Some(turn) = current(cx, id)
        && !cx.store.sessions().is_cold(id)
    {
        journals.wake(cx, turn, "its turn has come");
    }
}

/// Checks that a retry would not run a turn out of order.
pub(super) fn check_retry(cx: &Ctx<'_>, task: &Task) -> Result<(), RequestError> {
    let Some(id) = task.spec.session().filter(|_id| task.finished().is_some()) else {
        return Ok(());
    };
    let conflict = |cause: &str| {
        let turn = task.id;
        Err(RequestError::Conflict(format!(
            "task {turn} is a turn of session `{id}`, {cause}; send its message again"
        )))
    };
    let sessions = cx.store.sessions();
    let Some(session) = sessions.get(id).filter(|session| session.created <= task.created) else {
        return conflict("which has been deleted");
    };

    let offset = cx.clock.offset();
    let running = session.current.and_then(|turn| cx.task(turn));
    let running = running.filter(|running| running.progress().attempts > 0);
    let latest = running.map(|running| place_of(running, offset)).or(session.last_run);
    let is_in_order = match task.progress().attempts {
        0 => latest < Some(place_of(task, offset)),
        _ => latest.is_some_and(|(_due, turn)| turn == task.id),
    };
    if !is_in_order {
        return conflict("in which a later turn has started");
    }
    sessions.check_turn(id, TURNS_MAX, cx.kv)
}

/// Starts one delayed turn, or deletes one idle session. Returns the number of records changed.
pub(super) fn fire_timer(cx: &mut Ctx<'_>, journals: &mut Journals) -> Option<usize> {
    let sessions = cx.store.sessions();
    let (_due, id) = sessions.next_due().filter(|(due, _id)| *due <= cx.at.now)?.clone();
    if sessions.length(&id) == 0 {
        return Some(delete(cx, &id));
    }

    advance(cx, journals, &id);
    Some(1)
}

/// Skips time in a namespace. If that includes its delayed turns, starts those that are due then.
pub(super) fn skip_time(
    cx: &mut Ctx<'_>,
    journals: &mut Journals,
    namespace: &str,
    ms: u64,
    includes_turns: bool,
) -> StepResult {
    let delayed = if includes_turns {
        cx.store.sessions().delayed_in(namespace, cx.at.now)
    } else {
        Vec::new()
    };
    let skipped = journals.skip_time(cx, namespace, ms, &delayed)?;

    for (_due, turn) in delayed.into_iter().take(SWEEP_MAX) {
        if let Some(id) = cx.task(turn).and_then(|task| task.spec.session()).cloned() {
            advance(cx, journals, &id);
        }
    }
    Ok(skipped)
}

/// Creates the turns that another shard has sent. Their sender has checked the limits.
pub(super) fn deliver(cx: &mut Ctx<'_>, Delivery { from, messages }: Delivery) -> StepResult {
    let keeps_events = cx.streams.keeps_events();
    messages.iter().try_for_each(|(_number, turn)| check_task_or_turn(&turn.spec, keeps_events))?;

    for (number, turn) in messages {
        if cx.outbox.receive(from, number) || cx.faults.injected().send_doubled {
            cx.create(turn, None, |_task| {});
        }
    }
    Ok(Outcome::Done)
}

/// Stops a turn. If `pauses`, a current turn runs even if it has recorded nothing yet.
pub(super) fn stop(
    cx: &mut Ctx<'_>,
    journals: &mut Journals,
    id: &SessionId,
    turn: TaskId,
    pauses: bool,
) -> StepResult {
    let mut stopped = TasksChanged::default();
    let foreign = || RequestError::NotFound(format!("turn {turn} of session `{id}`"));
    cx.store.sessions().get(id).ok_or_else(|| id.not_found())?;

    match cx.task(turn) {
        Some(task) if task.spec.session() != Some(id) => return Err(foreign()),
        Some(task) if task.finished().is_none() => {
            let runs = pauses && current(cx, id) == Some(turn);
            journals.stop(cx, turn, if runs { CancelKind::StopAndRun } else { CancelKind::Stop });
            stopped.tasks.push(turn);
        }
        None if !cx.tasks().allocated(turn) => return Err(foreign()),
        // Only a task that has ended leaves memory.
        Some(_) | None => {}
    }
    Ok(Outcome::TasksChanged(stopped))
}

pub(super) fn configure(cx: &mut Ctx<'_>, id: &SessionId, settings: SessionSettings) -> StepResult {
    check_settings(settings, cx.streams.keeps_events())?;
    cx.store.sessions().get(id).ok_or_else(|| id.not_found())?;

    cx.open_session(id, settings);
    Ok(Outcome::Done)
}

pub(super) fn remove(
    cx: &mut Ctx<'_>,
    journals: &mut Journals,
    id: &SessionId,
    force: bool,
) -> StepResult {
    let sessions = cx.store.sessions();
    sessions.get(id).ok_or_else(|| id.not_found())?;
    let line: Vec<_> = sessions.line(id).collect();
    if !line.is_empty() && !force {
        return Err(RequestError::Conflict(format!(
            "session `{id}` has unfinished turns: {}; wait for them, or cancel them with `force`",
            line.len()
        )));
    }

    for (_due, turn) in line {
        journals.cancel_by(cx, turn, cx.at.now, "its session was deleted");
    }
    // This moves the stream past the offsets of the running attempt, so that none is used again.
    end_current(cx, journals, id);
    delete(cx, id);
    Ok(Outcome::Done)
}

fn delete(cx: &mut Ctx<'_>, id: &SessionId) -> usize {
    cx.streams.remove(&StreamId::Session(id.clone())) + cx.store.remove_session(id, cx.kv)
}
