//! An operator's retry, cancellation and removal of tasks, by id or by filter. A filter is applied in
//! pages, one entry each, so that it does not hold up other entries.

use quorate_types::recovery::{TaskSelector, TasksChanged};
use quorate_types::{RequestError, TaskId, TaskSpec, TaskState};

use super::Shard;
use super::task::{Phase, Task};
use crate::clock::ApplyAt;
use crate::limits::check_timer;
use crate::outcome::{Events, Outcome, StepResult};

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
}

const FINISHED: &[TaskState] = &[TaskState::Completed, TaskState::DeadLetter, TaskState::Cancelled];
const REMOVE: Accepted = Accepted {
    states: FINISHED,
    default: FINISHED,
    rule: "only a finished task can be removed; cancel it first",
};
const RETRY: Accepted = Accepted {
    states: &[TaskState::DeadLetter, TaskState::Cancelled, TaskState::Retrying],
    default: &[TaskState::DeadLetter],
    rule: "only a dead-letter, cancelled or retrying task can be retried",
};
const UNFINISHED: &[TaskState] = &[TaskState::Queued, TaskState::Leased, TaskState::Retrying];
const CANCEL: Accepted = Accepted {
    states: UNFINISHED,
    default: UNFINISHED,
    rule: "only an unfinished task can be cancelled",
};

impl Shard {
    pub(super) fn cancel_tasks(
        &mut self,
        at: ApplyAt,
        selector: &TaskSelector,
        grace_ms: u64,
        events: &mut Events,
    ) -> StepResult {
        check_timer("grace_ms", grace_ms)?;
        if let TaskSelector::Id(id) = selector
            && self.state_of(*id)? == TaskState::Cancelled
        {
            return Ok(Outcome::TasksChanged(TasksChanged::default()));
        }
        let (tasks, next) = self.select(selector, &CANCEL)?;
        tasks.iter().for_each(|id| self.cancel_within(at, *id, grace_ms, events));
        Ok(Outcome::TasksChanged(TasksChanged { tasks, skipped: 0, next }))
    }

    pub(super) fn retry_tasks(
        &mut self,
        at: ApplyAt,
        selector: &TaskSelector,
        events: &mut Events,
    ) -> StepResult {
        let (tasks, next) = self.select(selector, &RETRY)?;
        let tasks: Vec<_> = tasks.iter().filter_map(|id| self.task(*id).cloned()).collect();
        let mut changed = TasksChanged { next, ..TasksChanged::default() };
        for task in tasks {
            if let Err(error) = self.check_retry(at, &task) {
                if matches!(selector, TaskSelector::Id(_)) {
                    return Err(error);
                }
                changed.skipped += 1;
                continue;
            }
            if task.finished().is_some()
                && let Err(full) = self.check_capacity()
            {
                if changed.tasks.is_empty() {
                    return Err(full);
                }
                changed.next = Some(task.id);
                break;
            }
            changed.tasks.push(task.id);
            self.requeue(at, Task::clone(&task), events);
        }
        Ok(Outcome::TasksChanged(changed))
    }

    pub(super) fn check_retry(&self, at: ApplyAt, task: &Task) -> Result<(), RequestError> {
        let id = task.id;
        let parent = self.workflows.parent(id).filter(|parent| !parent.detached);
        let is_completed = |parent: &TaskId| {
            self.task(*parent)
                .map_or_else(|| self.archive.contains(*parent), |it| it.result().is_some())
        };
        let reason = if task.spec.deadline().is_some_and(|deadline| deadline <= at.civil) {
            format!("the deadline of task {id} has passed; submit it again with a later one")
        } else if task.finished().is_some() && self.has_compensated(id) {
            // Its handler would trust the recorded steps, although they have been undone.
            format!("task {id} has compensated for its steps after a cancel; submit it again")
        } else if let Some(parent) = parent.map(|parent| parent.task).filter(is_completed) {
            format!("task {id} belongs to task {parent}, which has completed without it")
        } else {
            return Ok(());
        };
        Err(RequestError::Conflict(reason))
    }

    /// Queues a task with all its attempts. Its history stays, and so does a suspicion.
    pub(super) fn requeue(&mut self, at: ApplyAt, mut task: Task, events: &mut Events) {
        let stage = if self.start_retry(task.id) { Phase::Suspended } else { Phase::Queued };
        let progress = task.progress_mut();
        (progress.stage, progress.error) = (stage, None);
        (progress.failures, progress.lost) = (0, 0);
        progress.attestations.clear();
        progress.blobs.clear();
        progress.node_failures.clear();
        let recovery = task.recovery_mut();
        (recovery.losses, recovery.retried) = (0, Some(at.now));
        task.exclude_nodes();
        events.push(task.event(None, Some("retried by its owner".to_owned())));
        self.replace(task);
    }

    pub(super) fn remove_tasks(
        &mut self,
        at: ApplyAt,
        selector: &TaskSelector,
        events: &mut Events,
    ) -> StepResult {
        let (tasks, next) = self.select_removed(selector)?;
        Ok(self.remove_listed(at, tasks, None, next, events))
    }

    pub(crate) fn select_removed(&self, selector: &TaskSelector) -> Result<Page, RequestError> {
        self.select(selector, &REMOVE)
    }

    /// Removes those of the tasks that are finished, and in `state` if one is given.
    pub(super) fn remove_listed(
        &mut self,
        at: ApplyAt,
        mut tasks: Vec<TaskId>,
        state: Option<TaskState>,
        next: Option<TaskId>,
        events: &mut Events,
    ) -> Outcome {
        let is_accepted = |now: TaskState| now.is_final() && state.is_none_or(|it| it == now);
        tasks.retain(|id| self.state_of(*id).is_ok_and(is_accepted));
        self.remove_archived(&tasks);
        tasks.iter().for_each(|id| _ = self.discard(at, *id, events));
        Outcome::TasksChanged(TasksChanged { tasks, skipped: 0, next })
    }

    fn state_of(&self, id: TaskId) -> Result<TaskState, RequestError> {
        if self.archive.contains(id) {
            Ok(TaskState::Completed)
        } else {
            Ok(self.find(id)?.state())
        }
    }

    /// Selects one page. It ends before an archived task whose labels or capabilities would decide.
    /// A task of a lost pack stays in the page, for the reader to take out.
    fn select(&self, selector: &TaskSelector, accepted: &Accepted) -> Result<Page, RequestError> {
        let Accepted { states, default, rule } = *accepted;
        let (namespace, state, queue, from, labels, capabilities) = match selector {
            TaskSelector::Matching { namespace, state, queue, from, labels, capabilities } => {
                (namespace, state, queue, from, labels, capabilities)
            }
            TaskSelector::Id(id) => {
                let state = self.state_of(*id)?;
                if !states.contains(&state) {
                    return Err(RequestError::Conflict(format!("task {id} is {state}: {rule}")));
                }
                return Ok((vec![*id], None));
            }
        };
        if let Some(state) = state.filter(|state| !states.contains(state)) {
            return Err(RequestError::Invalid(format!("the filter selects {state} tasks: {rule}")));
        }
        let states = if state.is_some() { state.as_slice() } else { default };
        let after = from.and_then(|from| from.0.checked_sub(1)).map(TaskId);
        let of = |state: &TaskState| self.ids(namespace, Some(*state), after).take(PAGE_MAX + 1);
        let mut ids: Vec<_> = states.iter().flat_map(of).collect();
        ids.sort_unstable();
        let reads_spec = !labels.is_empty() || !capabilities.is_empty();
        let is_unread = |id: TaskId| self.archive.contains(id) && !self.archive.is_lost(id);
        let unread = ids.iter().position(|id| reads_spec && is_unread(*id));
        let end = unread.unwrap_or(PAGE_MAX).min(PAGE_MAX);
        let next =
            ids.get(end).copied().or_else(|| self.next_shard.map(|shard| TaskId::new(shard, 0)));
        let has_labels = |spec: &TaskSpec| labels.iter().all(|label| label.matches(spec));
        let is_in_queue = |name: &str| queue.as_ref().is_none_or(|queue| queue == name);
        ids.truncate(end);
        ids.retain(|id| match self.task(*id) {
            Some(task) => {
                is_in_queue(&task.spec.queue)
                    && (labels.is_empty() || has_labels(&task.spec.expand()))
                    && capabilities.iter().all(|name| task.spec.capabilities.contains(name))
            }
            None => {
                self.archive.pack_of(*id).and_then(|it| it.queue_of(*id)).is_some_and(is_in_queue)
            }
        });
        Ok((ids, next))
    }
}
