//! The records of a shard's tasks, and the indexes by identity, state and time. Every index key is
//! a function of the task's record, so a restored ledger rebuilds the same indexes.

mod identities;
mod labels;
mod runs;

use std::sync::Arc;

use imbl::{OrdMap, OrdSet};

use quorate_types::doctor::Evictions;
use quorate_types::{Faults, RequestError, TaskId, TaskSpec, TaskState, Time};

use self::identities::Identities;
use self::labels::Labels;
use self::runs::Runs;
use super::hint::Hint;
use super::shares::{Shares, is_small_user, limit_for_small_users};
use super::task::Task;
use super::task_set::TaskSet;
use super::transition::Transition;
use crate::command::SubmitNonce;
use crate::limits::{BUSY_RETRY_MS, GENERATION_GAP, Limits, TaskLimits};
use crate::maps::slot;
use crate::set_hash::SetHash;
use crate::stores::{Store, Usage};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct TasksByState {
    sets: [TaskSet; TaskState::ALL.len()],
    /// The time at which a task without a fairness key last got or gave up a slot.
    unkeyed_served: Hint<Time>,
}

impl TasksByState {
    pub(crate) const fn unkeyed_served(&self) -> Time {
        self.unkeyed_served.0
    }

    pub(crate) fn of(&self, state: TaskState) -> &TaskSet {
        let [queued, leased, retrying, completed, dead, cancelled] = &self.sets;
        match state {
            TaskState::Queued => queued,
            TaskState::Leased => leased,
            TaskState::Retrying => retrying,
            TaskState::Completed => completed,
            TaskState::DeadLetter => dead,
            TaskState::Cancelled => cancelled,
        }
    }

    fn unfinished(&self) -> u64 {
        let states = TaskState::ALL.into_iter().filter(|state| !state.is_final());
        states.map(|state| self.of(state).len()).sum()
    }

    fn of_mut(&mut self, state: TaskState) -> &mut TaskSet {
        let [queued, leased, retrying, completed, dead, cancelled] = &mut self.sets;
        match state {
            TaskState::Queued => queued,
            TaskState::Leased => leased,
            TaskState::Retrying => retrying,
            TaskState::Completed => completed,
            TaskState::DeadLetter => dead,
            TaskState::Cancelled => cancelled,
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct TaskIndex {
    identities: Identities,
    labels: Labels,
    by_state: OrdMap<Arc<str>, TasksByState>,
    runs: Runs,
    /// Tasks with a deadline or a queue timeout, by the time that it passes.
    due: OrdSet<(Time, TaskId)>,
    /// Finished tasks, by the end of their retention, and weighed by their inline content.
    expires: Shares,
    /// Finished tasks that do not expire, by the time of their end, and weighed by their memory.
    kept: Shares,
    /// The dead letters without a retention that are not kept yet.
    to_keep: TaskSet,
    open_bytes: u64,
    /// The memory of the tasks that could be archived.
    completed_bytes: u64,
}

impl TaskIndex {
    fn on_transition(&mut self, transition: &Transition<'_>) {
        let Transition { before, after, offset, .. } = *transition;
        if let Some(task) = transition.added() {
            self.identities.insert(task);
            self.labels.insert(task);
        } else if let Some(task) = transition.purged() {
            self.identities.remove(task);
            self.labels.remove(task);
        }

        let due = |task: &Task| Some((task.due(offset)?, task.id));
        let old_due = before.and_then(due);
        let new_due = after.and_then(due);
        if old_due != new_due {
            self.due.extend(new_due);
            old_due.iter().for_each(|key| _ = self.due.remove(key));
        }

        if let Some(task) = after {
            self.count_content(task, true);
            self.runs.insert(task);
            slot(&mut self.by_state, &task.spec.namespace).of_mut(task.state()).insert((), task.id);
        }
        if let Some(task) = before {
            self.count_content(task, false);
            self.runs.remove(task);
            self.remove_from_state(task);
        }
    }

    fn remove_from_state(&mut self, task: &Task) {
        let emptied = self.by_state.get_mut(task.spec.namespace.as_str()).is_some_and(|by_state| {
            by_state.of_mut(task.state()).remove((), task.id);
            TaskState::ALL.into_iter().all(|state| by_state.of(state).is_empty())
        });
        if emptied {
            self.by_state.remove(task.spec.namespace.as_str());
        }
    }

    fn count_content(&mut self, task: &Task, present: bool) {
        let memory = task.archivable_bytes().unwrap_or(0);
        self.completed_bytes =
            if present { self.completed_bytes + memory } else { self.completed_bytes - memory };

        let namespace = &task.spec.namespace;
        let bytes = task.inline_bytes();
        match (task.expires(), task.finished()) {
            (Some(at), _) => self.expires.count(namespace, Some((at, task.id)), bytes, present),
            (None, Some(at)) => {
                self.kept.count(namespace, Some((at, task.id)), task.memory(), present);
            }
            (None, None) if present => self.open_bytes += bytes,
            (None, None) => self.open_bytes = self.open_bytes.saturating_sub(bytes),
        }

        if task.is_lasting_dead_letter() && !task.is_kept() {
            if present {
                self.to_keep.insert((), task.id)
            } else {
                self.to_keep.remove((), task.id)
            }
        }
    }
}

/// The replicated counters of a shard's tasks.
#[derive(Clone, Debug, Default)]
pub(super) struct TaskCounters {
    /// The next task sequence number.
    pub(super) submitted: u64,
    pub(super) completions: u64,
    pub(super) limits: Option<TaskLimits>,
    pub(super) evictions: Option<Arc<Evictions>>,
    pub(super) keeps_dead_letters: bool,
}

#[derive(Clone, Debug)]
pub(crate) struct Tasks {
    /// The shard number in this shard's task ids.
    shard: u16,
    /// The number of the following shard, where a filter over all tasks continues.
    next_shard: Option<u16>,
    records: OrdMap<TaskId, Arc<Task>>,
    counters: TaskCounters,
    /// Derived from `records`, like `sum`.
    index: TaskIndex,
    sum: SetHash,
    limits: Limits,
}

/// Reads.
impl Tasks {
    pub(super) fn new(shard: u16, limits: Limits) -> Self {
        Self {
            shard,
            next_shard: None,
            records: OrdMap::new(),
            counters: TaskCounters::default(),
            index: TaskIndex::default(),
            sum: SetHash::default(),
            limits,
        }
    }

    pub(crate) const fn records(&self) -> &OrdMap<TaskId, Arc<Task>> {
        &self.records
    }

    pub(crate) fn get(&self, id: TaskId) -> Option<&Arc<Task>> {
        self.records.get(&id)
    }

    pub(crate) fn unfinished(&self, id: TaskId) -> Option<&Arc<Task>> {
        self.get(id).filter(|task| task.finished().is_none())
    }

    /// The task that has the idempotency key of `spec`.
    pub(super) fn by_key(&self, spec: &TaskSpec) -> Option<TaskId> {
        self.with_key(&spec.namespace, spec.idempotency_key.as_deref()?)
    }

    pub(super) fn with_key(&self, namespace: &str, key: &str) -> Option<TaskId> {
        self.index.identities.by_key(namespace, key)
    }

    pub(crate) fn by_nonce(&self, nonce: SubmitNonce) -> Option<TaskId> {
        self.index.identities.by_nonce(nonce)
    }

    pub(super) const fn labels(&self) -> &Labels {
        &self.index.labels
    }

    /// The tasks of each namespace that has any.
    pub(crate) const fn by_namespace(&self) -> &OrdMap<Arc<str>, TasksByState> {
        &self.index.by_state
    }

    /// Finished tasks, by the end of their retention, and weighed by their inline content.
    pub(crate) const fn finished(&self) -> &Shares {
        &self.index.expires
    }

    /// Finished tasks that do not expire, by the time of their end, and weighed by their memory.
    pub(crate) const fn kept(&self) -> &Shares {
        &self.index.kept
    }

    /// Whether the shard has applied `KeepDeadLetters`.
    pub(crate) const fn keeps_dead_letters(&self) -> bool {
        self.counters.keeps_dead_letters
    }

    /// A dead letter that has yet to be marked as kept.
    pub(super) fn next_to_keep(&self) -> Option<TaskId> {
        let first = self.index.to_keep.iter().next().map(|((), id)| id);
        first.filter(|_id| self.keeps_dead_letters())
    }

    pub(crate) const fn runs(&self) -> &Runs {
        &self.index.runs
    }

    /// The memory of the tasks that could be archived.
    pub(super) const fn completed_bytes(&self) -> u64 {
        self.index.completed_bytes
    }

    pub(super) const fn shard(&self) -> u16 {
        self.shard
    }

    pub(crate) fn next_id(&self) -> TaskId {
        TaskId::new(self.shard, self.counters.submitted)
    }

    /// The lowest id of the following shard, if there is one.
    pub(super) fn start_of_next_shard(&self) -> Option<TaskId> {
        self.next_shard.map(|shard| TaskId::new(shard, 0))
    }

    pub(crate) fn allocated(&self, id: TaskId) -> bool {
        id.shard() == self.shard && id.sequence() < self.counters.submitted
    }

    pub(super) const fn counters(&self) -> &TaskCounters {
        &self.counters
    }

    /// The tasks that limits have removed early, with the ledger time of the latest eviction.
    pub(crate) fn evictions(&self) -> Option<&Evictions> {
        self.counters.evictions.as_deref()
    }

    /// A task whose deadline or queue timeout has passed.
    pub(super) fn overdue(&self, now: Time) -> Option<TaskId> {
        self.index.due.get_min().filter(|(due, _id)| *due <= now).map(|(_due, id)| *id)
    }

    /// A finished task whose retention has ended.
    pub(super) fn expired(&self, now: Time) -> Option<TaskId> {
        self.index.expires.first().filter(|(expires, _id)| *expires <= now).map(|(_at, id)| id)
    }

    /// The earliest time at which a task is overdue or expired.
    pub(super) fn next_due(&self) -> Option<Time> {
        let due = self.index.due.get_min().map(|(due, _id)| *due);
        let expires = self.index.expires.first().map(|(expires, _id)| expires);
        due.into_iter().chain(expires).min()
    }

    pub(super) const fn sum(&self) -> SetHash {
        self.sum
    }

    pub(super) fn recompute_sum(&self) -> SetHash {
        self.records.values().map(|task| task.hash()).collect()
    }

    #[cfg(test)]
    pub(crate) fn assert_same_index(&self, other: &Self) {
        assert_eq!(self.index, other.index);
    }
}

/// Capacity. The `journal_bytes` of unfinished tasks count like their inline content.
impl Tasks {
    pub(crate) fn limits(&self) -> TaskLimits {
        let Limits { open_max, open_bytes_max, .. } = self.limits;
        self.counters.limits.unwrap_or(TaskLimits { open_max, open_bytes_max })
    }

    /// The limits that do not come from the log.
    pub(super) const fn fixed_limits(&self) -> Limits {
        self.limits
    }

    pub(crate) fn usage(&self, journal_bytes: u64) -> [Usage; 2] {
        let TaskLimits { open_max, open_bytes_max } = self.limits();
        [
            Store::OpenTasks.usage(self.open_count(), open_max),
            Store::OpenTaskBytes.usage(self.index.open_bytes + journal_bytes, open_bytes_max),
        ]
    }

    pub(crate) fn check_capacity(&self, journal_bytes: u64) -> Result<(), RequestError> {
        self.check_within(self.limits(), 1, journal_bytes)
    }

    /// Checks the capacity for a new submission. The largest namespaces are refused first.
    pub(super) fn check_submission(
        &self,
        namespace: &str,
        journal_bytes: u64,
    ) -> Result<(), RequestError> {
        let Err(full) = self.check_capacity(journal_bytes) else { return Ok(()) };

        let own = self.index.by_state.get(namespace).map_or(0, TasksByState::unfinished);
        let is_small = is_small_user(own, self.open_count(), self.index.by_state.len());
        if !(is_small && self.keeps_dead_letters()) {
            return Err(full);
        }
        self.check_within(self.limits().map(limit_for_small_users), 1, journal_bytes)
    }

    /// Checks the capacity for the retry of a finished task that is in memory.
    pub(super) fn check_retry_capacity(&self, journal_bytes: u64) -> Result<(), RequestError> {
        if self.keeps_dead_letters() { Ok(()) } else { self.check_capacity(journal_bytes) }
    }

    /// Checks the capacity for a page of dead letters from disk, all of which might not fit in memory.
    /// A configured limit below the default does not hold them back.
    pub(super) fn check_return_capacity(&self, journal_bytes: u64) -> Result<(), RequestError> {
        let default = TaskLimits::DEFAULT.map(|limit| 2 * limit);
        self.check_workflow_capacity(1, journal_bytes)
            .or_else(|_full| self.check_within(default, 1, journal_bytes))
    }

    /// Checks the capacity for children or a signal. Running workflows get twice the limits, because a
    /// shard that is full of parents empties only if their children are admitted.
    pub(crate) fn check_workflow_capacity(
        &self,
        children: u64,
        journal_bytes: u64,
    ) -> Result<(), RequestError> {
        let limits = self.limits().map(|limit| limit.saturating_mul(2));
        // A write is atomic, so all its children are admitted if one is.
        self.check_within(limits, children, journal_bytes)
    }

    fn check_within(
        &self,
        limits: TaskLimits,
        new_tasks: u64,
        journal_bytes: u64,
    ) -> Result<(), RequestError> {
        let full = |what: &str| RequestError::Busy {
            what: what.to_owned(),
            retry_after_ms: BUSY_RETRY_MS,
        };
        if new_tasks > 0 && self.open_count() >= limits.open_max {
            return Err(full("the queue"));
        }
        if self.index.open_bytes + journal_bytes >= limits.open_bytes_max {
            return Err(full("the queue's inline content"));
        }
        Ok(())
    }

    /// The tasks that wait for their next attempt, up to `limit` in each namespace.
    pub(crate) fn retrying(&self, limit: usize) -> impl Iterator<Item = TaskId> {
        let each = self.index.by_state.values().map(|tasks| tasks.of(TaskState::Retrying));
        each.flat_map(move |tasks| tasks.iter().take(limit)).map(|((), id)| id)
    }

    fn open_count(&self) -> u64 {
        let finished = self.index.expires.len() + self.index.kept.len();
        u64::try_from(self.records.len() - finished).unwrap_or(u64::MAX)
    }
}

/// Changes. Records change only through the task store, which tells the other parts.
impl Tasks {
    /// Stores a record, and returns the one that it replaces together with the new one.
    pub(super) fn insert(
        &mut self,
        mut task: Task,
        faults: &Faults,
    ) -> (Option<Arc<Task>>, Arc<Task>) {
        self.sum.add(task.seal());
        let after = Arc::new(task);
        let before = self.records.insert(after.id, Arc::clone(&after));

        if let Some(before) = &before {
            assert!(
                before.state() != after.state(),
                "{} was stored without a state change",
                after.id
            );
            if !faults.injected().digest_stale {
                self.sum.remove(before.stored_hash());
            }
        }
        (before, after)
    }

    pub(super) fn remove(&mut self, id: TaskId) -> Option<Arc<Task>> {
        let task = self.records.remove(&id)?;
        self.sum.remove(task.stored_hash());
        Some(task)
    }

    pub(super) fn on_transition(&mut self, transition: &Transition<'_>) {
        self.index.on_transition(transition);
    }

    /// Notes that a task without a fairness key got or gave up a slot, if its namespace has tasks.
    pub(super) fn note_unkeyed_served(&mut self, namespace: &str, time: impl FnOnce() -> Time) {
        if let Some(tasks) = self.index.by_state.get_mut(namespace) {
            tasks.unkeyed_served.0 = time();
        }
    }

    /// Uses up [`Self::next_id`].
    pub(super) const fn count_submission(&mut self) {
        self.counters.submitted += 1;
    }

    /// Returns the number of completions so far, including this one.
    pub(super) const fn count_completion(&mut self) -> u64 {
        self.counters.completions += 1;
        self.counters.completions
    }

    pub(super) fn count_evictions(&mut self, latest: Evictions) {
        let tasks = self.evictions().map_or(0, |earlier| earlier.tasks) + latest.tasks;
        self.counters.evictions = Some(Arc::new(Evictions { tasks, ..latest }));
    }

    pub(super) const fn keep_dead_letters(&mut self) {
        self.counters.keeps_dead_letters = true;
    }

    pub(super) const fn set_limits(&mut self, limits: TaskLimits) {
        self.counters.limits = Some(limits);
    }

    pub(super) const fn set_next_shard(&mut self, next_shard: Option<u16>) {
        self.next_shard = next_shard;
    }

    /// Skips the ids that an earlier generation may have used.
    pub(super) const fn reset_generation(&mut self) {
        self.counters.submitted += GENERATION_GAP;
    }

    pub(super) fn restore_counters(&mut self, counters: TaskCounters) {
        self.counters = counters;
    }

    /// Injected bug: drops the index of idempotency keys.
    pub(super) fn clear_keys(&mut self) {
        self.index.identities.clear_keys();
    }
}
