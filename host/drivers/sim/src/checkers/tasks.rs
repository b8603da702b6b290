//! Checks task conservation: an acknowledged task is in exactly one state, ends once, completes
//! only under its lease's token, and has the result that matches its input.
//!
//! The checker follows task events in its own model of the state machine. An acknowledgement
//! follows the apply, so whatever a node acknowledges must already be in the model.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_types::session::LABEL_SESSION;
use quorate_types::view::TaskView;
use quorate_types::{EventKind, Index, NodeId, Payload, TaskId, TaskState, Token};

use super::program::Program;
use super::sessions::script::Script;
use super::workflows::SUSPENDED;
use crate::invariant::{Invariant, Verdict};
use crate::stats::Stats;

/// The capability of deployed replicas. The results of their tasks come from [`result_under`].
pub(crate) const DEPLOYED: &str = "deployed";

/// The reasons for which a paused run, or one in a backoff, is queued before its time.
pub(super) const ENDS_OF_DELAY: [&str; 3] =
    ["it is being cancelled", "a worker of another version is up", "its session got a message"];
const OPERATORS_RETRY: &str = "retried by its owner";

/// A result that tells which lease's work made it.
pub(crate) fn result_under(token: Token) -> Payload {
    Payload::Inline(token.to_string().into())
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct TaskEntry {
    state: TaskState,
    /// The token of the newest lease, or 0 before the first.
    token: Token,
}

#[derive(Default)]
pub(crate) struct Tasks {
    entries: BTreeMap<TaskId, TaskEntry>,
    /// The newest token of each shard, by the shard number in its task ids.
    newest: BTreeMap<u16, Token>,
    acknowledged: BTreeMap<String, TaskId>,
    expected: BTreeMap<TaskId, Payload>,
    /// The attempts that ended with neither a result nor a deferral, so may count as failures.
    unsuccessful: BTreeMap<TaskId, u32>,
    /// Unfinished tasks that should finish promptly, with the time of their acknowledgement.
    awaited: BTreeMap<TaskId, Duration>,
    /// The nodes whose hosted agent failed a task and forbade a retry.
    given_up: BTreeSet<(TaskId, NodeId)>,
}

const fn is_valid_transition(from: TaskState, to: TaskState) -> bool {
    use TaskState::{Cancelled, Completed, DeadLetter, Leased, Queued, Retrying};
    match (from, to) {
        (Queued | Retrying, Leased | DeadLetter | Cancelled)
        | (Leased, Queued | Retrying | Completed | DeadLetter | Cancelled) => true,
        (Queued | Retrying, Queued | Retrying | Completed)
        | (Leased, Leased)
        | (
            Completed | DeadLetter | Cancelled,
            Queued | Leased | Retrying | Completed | DeadLetter | Cancelled,
        ) => false,
    }
}

impl Tasks {
    /// Checks one event. Called once per event, in log order.
    pub(crate) fn observe(&mut self, at: Index, event: &EventKind, stats: &mut Stats) -> Verdict {
        let EventKind::Task { task, state, token, reason, labels, .. } = event else {
            return Ok(());
        };
        let (task, state) = (*task, *state);
        let Some(before) = self.entries.get(&task).copied() else {
            self.entries.insert(task, TaskEntry { state, token: Token(0) });
            return match state {
                TaskState::Queued => Ok(()),
                TaskState::Leased
                | TaskState::Retrying
                | TaskState::Completed
                | TaskState::DeadLetter
                | TaskState::Cancelled => Invariant::Conservation
                    .violated(format!("{task} first appears at {at} as {state}")),
            };
        };
        // A suspended task is queued, and so is one that has woken. `workflows` tells them apart.
        // The same holds for a turn that comes to the front of its line.
        let may_wake = Program::of(labels).is_some() || labels.contains_key(LABEL_SESSION);
        if [before.state, state] == [TaskState::Queued; 2] && may_wake {
            return Ok(());
        }
        // Scripts also wait in lines, and operators retry them. `sessions` checks when they may run.
        let is_idle = !matches!(before.state, TaskState::Leased | TaskState::Completed);
        let ends_delay = before.state == TaskState::Retrying
            && reason.as_deref().is_some_and(|reason| ENDS_OF_DELAY.contains(&reason));
        // A retry queues a workflow twice: before and after the retries of its children.
        let is_retried = matches!(before.state, TaskState::Retrying | TaskState::Queued)
            && reason.as_deref() == Some(OPERATORS_RETRY);
        if state == TaskState::Queued
            && (ends_delay || is_retried || is_idle && Script::of(labels).is_some())
        {
            self.entries.insert(task, TaskEntry { state, ..before });
            return Ok(());
        }
        if !is_valid_transition(before.state, state) {
            let was = before.state;
            return Invariant::Conservation
                .violated(format!("{task} went from {was} to {state} at {at}"));
        }
        let named = token.unwrap_or_default();
        if state == TaskState::Leased {
            let newest = self.newest.entry(task.shard()).or_default();
            if named <= *newest {
                return Invariant::Fencing.violated(format!(
                    "{task} is leased at {at} under {named}, after token {newest}"
                ));
            }
            *newest = named;
        } else if before.state == TaskState::Leased && named != before.token {
            let held = before.token;
            let message =
                format!("{task} is {state} at {at} by token {named}; it was leased as {held}");
            return Invariant::Fencing.violated(message);
        }
        let is_deferred = reason.as_ref().is_some_and(|reason| reason.starts_with("deferred"));
        if before.state == TaskState::Leased && state != TaskState::Completed && !is_deferred {
            *self.unsuccessful.entry(task).or_default() += 1;
        }
        if state.is_final() {
            self.awaited.remove(&task);
        }
        match state {
            TaskState::Completed => stats.completed += 1,
            TaskState::DeadLetter => stats.dead_letters += 1,
            TaskState::Queued if reason.as_deref() == Some(SUSPENDED) => {}
            TaskState::Queued | TaskState::Retrying => stats.requeued += 1,
            TaskState::Leased | TaskState::Cancelled => {}
        }
        let token = if state == TaskState::Leased { named } else { before.token };
        self.entries.insert(task, TaskEntry { state, token });
        Ok(())
    }

    /// Checks that an idempotency key always maps to one task, and records the expected result.
    pub(crate) fn acknowledged(&mut self, key: &str, task: TaskId, result: Payload) -> Verdict {
        let first = *self.acknowledged.entry(key.to_owned()).or_insert(task);
        if first != task {
            return Invariant::Idempotency
                .violated(format!("key {key} maps to {first} and {task}"));
        }
        self.expected.insert(task, result);
        if self.entries.contains_key(&task) {
            return Ok(());
        }
        Invariant::ReadYourWrites.violated(format!("{task} was acknowledged but is not in the log"))
    }

    pub(crate) fn awaits(&mut self, task: TaskId, now: Duration) {
        if self.state(task).is_none_or(|state| !state.is_final()) {
            self.awaited.entry(task).or_insert(now);
        }
    }

    /// A task that was awaited at `since` and is still unfinished.
    pub(crate) fn stalled(&self, since: Duration) -> Option<(TaskId, Option<TaskState>)> {
        let stalled = self.awaited.iter().find(|(_, at)| **at <= since);
        stalled.map(|(task, _)| (*task, self.state(*task)))
    }

    /// Checks a node's reply that `token` completed the task.
    pub(crate) fn completed(&self, task: TaskId, token: Token) -> Verdict {
        match self.entries.get(&task) {
            Some(TaskEntry { state: TaskState::Completed, token: by }) if *by == token => Ok(()),
            Some(TaskEntry { state, token: by }) => Invariant::Fencing.violated(format!(
                "{task} was reported completed by token {token}, but is {state} by token {by}"
            )),
            None => Invariant::Conservation
                .violated(format!("{task} completed but was never submitted")),
        }
    }

    /// Checks a node's reply that the task is cancelled.
    pub(crate) fn cancelled(&self, task: TaskId) -> Verdict {
        match self.entries.get(&task).map(|entry| entry.state) {
            Some(TaskState::Cancelled) => Ok(()),
            other => Invariant::ReadYourWrites
                .violated(format!("{task} was acknowledged as cancelled but is {other:?}")),
        }
    }

    /// Checks a linearizable read that started when the task was in state `since`.
    pub(crate) fn read(&self, task: TaskId, since: Option<TaskState>, got: TaskState) -> Verdict {
        let stale = since.is_some_and(|since| since.is_final() && since != got);
        if stale || !self.entries.contains_key(&task) {
            let message = format!("stale read: {task} was {since:?} but was read as {got}");
            return Invariant::ReadYourWrites.violated(message);
        }
        Ok(())
    }

    pub(crate) fn state(&self, task: TaskId) -> Option<TaskState> {
        self.entries.get(&task).map(|entry| entry.state)
    }

    /// The token of the task's current lease.
    pub(crate) fn lease(&self, task: TaskId) -> Option<Token> {
        let entry = self.entries.get(&task)?;
        (entry.state == TaskState::Leased).then_some(entry.token)
    }

    /// Whether the task was leased again after this lease.
    pub(crate) fn is_superseded(&self, task: TaskId, token: Token) -> bool {
        self.entries.get(&task).is_some_and(|entry| entry.token > token)
    }

    pub(crate) fn is_settled(&self) -> bool {
        let is_final = |task: &TaskId| self.state(*task).is_some_and(TaskState::is_final);
        self.acknowledged.values().all(is_final)
    }

    /// Records that a node's hosted agent failed the task and forbade a retry.
    pub(crate) fn gave_up(&mut self, task: TaskId, node: NodeId) {
        self.given_up.insert((task, node));
    }

    /// Whether a task that compares results needs one more node than the cluster has left.
    fn lacks_node(&self, task: &TaskView, servers: &[NodeId]) -> bool {
        let has_answered = |node: &NodeId| {
            self.given_up.contains(&(task.id, *node))
                || task.found.iter().any(|found| found.witness.node == *node)
        };
        // With 2N+1 answers, the task must have ended.
        (1..=2 * usize::from(task.spec.liars_max)).contains(&servers.len())
            && servers.iter().all(has_answered)
    }

    /// The final check of every task in a node's state. `counted` is that node's total of tasks,
    /// and `servers` are those that the cluster has not lost.
    pub(crate) fn end(
        &self,
        find: impl Fn(TaskId) -> Option<TaskView>,
        counted: u64,
        servers: &[NodeId],
    ) -> Verdict {
        let distinct: BTreeSet<TaskId> = self.acknowledged.values().copied().collect();
        for id in &distinct {
            let Some(task) = find(*id) else {
                return Invariant::Conservation.violated(format!("acknowledged task {id} is lost"));
            };
            if !task.state.is_final() && !self.lacks_node(&task, servers) {
                let message = format!("acknowledged task {id} is still {}", task.state);
                return Invariant::Liveness.violated(message);
            }
            if self.state(*id) != Some(task.state) {
                let message = format!("{id} is {}, which contradicts its events", task.state);
                return Invariant::Conservation.violated(message);
            }
            // With result attestation, each node has its own attempt limit.
            if task.spec.liars_max == 0 && task.failures > task.spec.retry.attempts_max {
                let message = format!("{id} failed {} times", task.failures);
                return Invariant::Conservation.violated(message);
            }
            let unsuccessful = self.unsuccessful.get(id).copied().unwrap_or(0);
            if task.spec.liars_max == 0 && task.failures > unsuccessful {
                let message = format!(
                    "{id} counts {} failures, but {unsuccessful} attempts failed or were lost",
                    task.failures
                );
                return Invariant::Conservation.violated(message);
            }
            if task.state != TaskState::Completed {
                continue;
            }
            if task.spec.capabilities == [DEPLOYED] {
                let token = self.entries[id].token;
                if task.result != Some(result_under(token)) {
                    let message = format!("{id} completed under {token} with {:?}", task.result);
                    return Invariant::Fencing.violated(message);
                }
            } else if task.result.as_ref() != self.expected.get(id) {
                let message = format!("{id} has the result of another input");
                return Invariant::Conservation.violated(message);
            }
        }
        let known = u64::try_from(self.entries.len()).unwrap_or(u64::MAX);
        if counted != known {
            let message = format!("the state counts {counted} tasks, but the log has {known}");
            return Invariant::Conservation.violated(message);
        }
        Ok(())
    }
}

#[cfg(test)]
#[path = "tasks/tests.rs"]
mod tests;
