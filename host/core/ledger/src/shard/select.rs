//! An operator's retry, cancellation and removal of tasks, by id or by filter. A filter is applied in
//! pages, one entry each, so that it does not hold up other entries.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_types::recovery::{TaskSelector, TasksChanged};
use quorate_types::{RequestError, TaskId, TaskSpec, TaskState};

use super::archive::{Terms, has_ended, retry_of_archived};
use super::context::Ctx;
use super::journals::Journals;
use super::listing::Listing;
use super::task::Task;
use super::turns;
use crate::command::{CancelKind, Retry};
use crate::limits::check_timer;
use crate::outcome::{Outcome, StepResult};

/// Tasks examined per entry.
pub(crate) const PAGE_MAX: usize = 1000;

/// The selected tasks, and the start of the next page.
type Page = (Vec<TaskId>, Option<TaskId>);

/// The states in which a command accepts a task.
struct Accepted {
    states: &'static [TaskState],
    /// The states that a filter without a state selects.
    default: &'static [TaskState],
    rule: &'static str,
    /// Whether the command needs the record of an archived task.
    needs_record: bool,
}

const FINISHED: &[TaskState] = &[TaskState::Completed, TaskState::DeadLetter, TaskState::Cancelled];
const REMOVE: Accepted = Accepted {
    states: FINISHED,
    default: FINISHED,
    rule: "only a finished task can be removed; cancel it first",
    needs_record: false,
};
const RETRY: Accepted = Accepted {
    states: &[TaskState::DeadLetter, TaskState::Cancelled, TaskState::Retrying],
    default: &[TaskState::DeadLetter],
    rule: "only a dead-letter, cancelled or retrying task can be retried",
    needs_record: true,
};
const PAUSED: Accepted = Accepted {
    states: &[TaskState::Retrying],
    default: &[TaskState::Retrying],
    rule: "a paused run is retrying",
    needs_record: false,
};
const UNFINISHED: &[TaskState] = &[TaskState::Queued, TaskState::Leased, TaskState::Retrying];
const CANCEL: Accepted = Accepted {
    states: UNFINISHED,
    default: UNFINISHED,
    rule: "only an unfinished task can be cancelled",
    needs_record: false,
};

pub(super) fn cancel(cx: &mut Ctx<'_>, journals: &mut Journals, id: TaskId) -> StepResult {
    let state = cx.listing().state_of(id)?;
    match state {
        TaskState::Queued | TaskState::Leased | TaskState::Retrying
            if cx.faults.injected().cancel_forgotten =>
        {
            return Ok(Outcome::Done);
        }
        TaskState::Queued | TaskState::Leased | TaskState::Retrying => {}
        TaskState::Cancelled => return Ok(Outcome::Done),
        TaskState::Completed | TaskState::DeadLetter => return Err(has_ended(id, state)),
    }

    journals.cancel_within(cx, id, 0, CancelKind::Plain);
    Ok(Outcome::Done)
}

pub(super) fn cancel_tasks(
    cx: &mut Ctx<'_>,
    journals: &mut Journals,
    selector: &TaskSelector,
    grace_ms: u64,
    kind: CancelKind,
) -> StepResult {
    check_timer("grace_ms", grace_ms)?;
    if let TaskSelector::Id(id) = selector {
        let state = cx.listing().state_of(*id)?;
        if state == TaskState::Cancelled {
            return Ok(Outcome::TasksChanged(TasksChanged::default()));
        }
        // The older commands keep the wording of `select`, which idempotency keys have stored.
        if state.is_final() && kind == CancelKind::Unlimited {
            return Err(has_ended(*id, state));
        }
    }

    let (tasks, next) = select(cx.listing(), selector, Terms::NONE, &CANCEL)?;
    tasks.iter().for_each(|id| journals.cancel_within(cx, *id, grace_ms, kind));
    Ok(Outcome::TasksChanged(TasksChanged { tasks, skipped: 0, next }))
}

fn check_retry(cx: &Ctx<'_>, journals: &Journals, task: &Task) -> Result<(), RequestError> {
    journals.check_retry(cx, task)?;
    turns::check_retry(cx, task)
}

pub(super) fn retry_tasks(
    cx: &mut Ctx<'_>,
    journals: &mut Journals,
    selector: &TaskSelector,
) -> StepResult {
    let page = select(cx.listing(), selector, Terms::NONE, &RETRY)?;
    let is_by_id = matches!(selector, TaskSelector::Id(_));
    retry_page(cx, journals, is_by_id, page).map(Outcome::TasksChanged)
}

pub(super) fn retry(cx: &mut Ctx<'_>, journals: &mut Journals, retry: Retry) -> StepResult {
    match retry {
        Retry::Task(id) => retry_tasks(cx, journals, &TaskSelector::Id(id)),
        Retry::From(id, entry) => retry_from(cx, journals, id, &entry),
        Retry::WithResult(id, step, result) => retry_with_result(cx, journals, id, &step, result),
        Retry::Listed { mut tasks, state, next } => {
            tasks.retain(|id| cx.listing().state_of(*id) == Ok(state));
            retry_page(cx, journals, false, (tasks, next)).map(Outcome::TasksChanged)
        }
    }
}

/// Selects one page of a retry. It ends before an archived task that has yet to be loaded.
pub(crate) fn select_retried(
    listing: Listing<'_>,
    selector: &TaskSelector,
) -> Result<Page, RequestError> {
    select(listing, selector, &Terms::of_selector(selector), &RETRY)
}

/// The archived task at which a retry cannot go on without its record.
pub(crate) fn first_unread_retry(listing: Listing<'_>, selector: &TaskSelector) -> Option<TaskId> {
    let (tasks, next) = select_retried(listing, selector).ok()?;
    let terms = Terms::of_selector(selector);
    let mut candidates = tasks.into_iter().chain(next);
    candidates.find(|id| listing.archive.is_unread(*id, &terms))
}

pub(super) fn retry_paused(
    cx: &mut Ctx<'_>,
    journals: &mut Journals,
    selector: &TaskSelector,
) -> StepResult {
    let (mut tasks, next) = select(cx.listing(), selector, Terms::NONE, &PAUSED)?;
    tasks.retain(|id| cx.task(*id).is_some_and(|task| task.is_paused()));

    // After an outage, nobody means to repeat a step that has had its effect.
    let paused = tasks.len();
    let is_by_id = matches!(selector, TaskSelector::Id(_));
    if !is_by_id {
        tasks.retain(|id| cx.task(*id).is_some_and(|task| !task.run().until_retry));
    }
    let held = paused - tasks.len();

    let mut changed = retry_page(cx, journals, is_by_id, (tasks, next))?;
    changed.skipped += held as u64;
    Ok(Outcome::TasksChanged(changed))
}

fn retry_page(
    cx: &mut Ctx<'_>,
    journals: &mut Journals,
    is_by_id: bool,
    (mut tasks, mut next): Page,
) -> Result<TasksChanged, RequestError> {
    // A task can move to disk after the leader has looked for the records to send.
    if let Some(archived) = tasks.iter().position(|id| cx.archive.contains(*id)) {
        if is_by_id {
            return Err(retry_of_archived());
        }
        next = Some(tasks[archived]);
        tasks.truncate(archived);
    }
    let tasks: Vec<_> = tasks.iter().filter_map(|id| cx.task(*id).cloned()).collect();

    let mut changed = TasksChanged { next, ..TasksChanged::default() };
    for task in tasks {
        if let Err(error) = check_retry(cx, journals, &task).and(journals.check_no_doubt(&task)) {
            if is_by_id {
                return Err(error);
            }
            changed.skipped += 1;
            continue;
        }
        if task.finished().is_some()
            && let Err(full) = cx.tasks().check_retry_capacity(journals.open_bytes())
        {
            if changed.tasks.is_empty() {
                return Err(full);
            }
            changed.next = Some(task.id);
            break;
        }

        changed.tasks.push(task.id);
        journals.requeue(cx, Task::clone(&task));
    }
    Ok(changed)
}

pub(super) fn retry_from(
    cx: &mut Ctx<'_>,
    journals: &mut Journals,
    id: TaskId,
    entry: &str,
) -> StepResult {
    let (task, changed) = select_rewound(cx, journals, id)?;

    journals.rewind_and_restart(cx, &task, entry)?;
    journals.requeue(cx, task);
    Ok(Outcome::TasksChanged(changed))
}

fn retry_with_result(
    cx: &mut Ctx<'_>,
    journals: &mut Journals,
    id: TaskId,
    step: &str,
    result: Bytes,
) -> StepResult {
    let (mut task, changed) = select_rewound(cx, journals, id)?;

    journals.supply_result(cx, &task, step, result)?;
    task.update_run(|run| {
        run.failing.take_if(|failing| failing.step == step);
    });
    journals.requeue(cx, task);
    Ok(Outcome::TasksChanged(changed))
}

/// Checks a retry from a step. Returns the task, and the retry's answer.
fn select_rewound(
    cx: &Ctx<'_>,
    journals: &Journals,
    id: TaskId,
) -> Result<(Task, TasksChanged), RequestError> {
    let (tasks, next) = select(cx.listing(), &TaskSelector::Id(id), Terms::NONE, &RETRY)?;
    let task = cx.task(id).ok_or_else(retry_of_archived)?;
    check_retry(cx, journals, task)?;
    if task.finished().is_some() {
        cx.tasks().check_retry_capacity(journals.open_bytes())?;
    }

    Ok((Task::clone(task), TasksChanged { tasks, skipped: 0, next }))
}

/// Selects one page of a removal.
pub(crate) fn select_removed(
    listing: Listing<'_>,
    selector: &TaskSelector,
) -> Result<Page, RequestError> {
    select_finished(listing, selector, &Terms::of_selector(selector))
}

/// Like [`select_removed`], without the archived tasks that `terms` exclude.
pub(crate) fn select_finished(
    listing: Listing<'_>,
    selector: &TaskSelector,
    terms: &Terms,
) -> Result<Page, RequestError> {
    select(listing, selector, terms, &REMOVE)
}

/// Like [`select_finished`], but a filter without a state selects unfinished tasks too.
pub(crate) fn select_with_unfinished(
    listing: Listing<'_>,
    selector: &TaskSelector,
    terms: &Terms,
) -> Result<Page, RequestError> {
    select(listing, selector, terms, &Accepted { default: &TaskState::ALL, ..REMOVE })
}

/// Checks that removing these tasks leaves no child behind. The proposer has read their trees, but
/// a task may have been retried since.
pub(super) fn check_subtrees(
    listing: Listing<'_>,
    journals: &Journals,
    tasks: &[TaskId],
) -> Result<(), RequestError> {
    let listed = BTreeSet::from_iter(tasks);
    for &id in tasks {
        let is_unfinished = listing.state_of(id).is_ok_and(|state| !state.is_final());
        let mut children = journals.stored_children(id, listing.archive);
        if is_unfinished || children.any(|child| !listed.contains(&child)) {
            return Err(RequestError::Conflict(format!(
                "task {id} was retried while its tree was being removed; repeat the removal"
            )));
        }
    }
    Ok(())
}

/// Selects one page. It ends before an archived task whose record the command or the filter needs.
/// A task of a lost pack stays in the page, for the reader to take out.
fn select(
    listing: Listing<'_>,
    selector: &TaskSelector,
    terms: &Terms,
    accepted: &Accepted,
) -> Result<Page, RequestError> {
    let Accepted { states, default, rule, needs_record } = *accepted;
    let (namespace, state, queue, from, labels, capabilities) = match selector {
        TaskSelector::Matching { namespace, state, queue, from, labels, capabilities } => {
            (namespace, state, queue, from, labels, capabilities)
        }
        TaskSelector::Id(id) => {
            let state = listing.state_of(*id)?;
            if !states.contains(&state) {
                return Err(RequestError::Conflict(format!("task {id} is {state}: {rule}")));
            }
            return Ok((vec![*id], None));
        }
    };
    if let Some(state) = state.filter(|state| !states.contains(state)) {
        return Err(RequestError::Invalid(format!("the filter selects {state} tasks: {rule}")));
    }

    let Listing { tasks, archive } = listing;
    let states = if state.is_some() { state.as_slice() } else { default };
    let after = from.and_then(|from| from.0.checked_sub(1)).map(TaskId);
    let of = |&state: &TaskState| {
        listing.ids(namespace, move |it| it == state, terms, after).take(PAGE_MAX + 1)
    };
    let mut ids: Vec<_> = states.iter().flat_map(of).collect();
    ids.sort_unstable();

    let reads_spec = !labels.is_empty() || !capabilities.is_empty();
    let unread =
        ids.iter().position(|id| (reads_spec || needs_record) && archive.is_unread(*id, terms));
    let end = unread.unwrap_or(PAGE_MAX).min(PAGE_MAX);
    let next = ids.get(end).copied().or_else(|| tasks.start_of_next_shard());

    let has_labels = |spec: &TaskSpec| labels.iter().all(|label| label.matches(spec));
    let is_in_queue = |name: &str| queue.as_ref().is_none_or(|queue| queue == name);
    ids.truncate(end);
    ids.retain(|id| match tasks.get(*id) {
        Some(task) => {
            is_in_queue(&task.spec.queue)
                && (labels.is_empty() || has_labels(&task.spec.expand()))
                && capabilities.iter().all(|name| task.spec.capabilities.contains(name))
        }
        None if archive.excludes(*id, terms) => false,
        None => archive.pack_of(*id).and_then(|it| it.queue_of(*id)).is_some_and(is_in_queue),
    });
    Ok((ids, next))
}
