//! The fencing tokens of a shard, and the leases that each agent holds.
//!
//! Each lease gets a new, larger token, and a command with any other token is rejected. The lease
//! itself is in the task's record.

use imbl::{OrdMap, OrdSet};

use quorate_types::{AgentId, Faults, RequestError, TaskId, Token};

use super::task::{Phase, Task, TaskLease};
use super::tasks::Tasks;
use super::transition::Transition;
use crate::command::{AdoptedStatus, AgentAdoption};
use crate::limits::GENERATION_GAP;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Leases {
    /// The last fencing token granted, or 0 before the first.
    newest: Token,
    /// Derived from the tasks, like `suspects`.
    by_agent: OrdMap<AgentId, OrdSet<TaskId>>,
    /// The leases of suspected tasks.
    suspects: OrdSet<(AgentId, TaskId)>,
}

/// Reads.
impl Leases {
    pub(super) const fn newest_token(&self) -> Token {
        self.newest
    }

    /// The leased tasks of each agent that has any.
    pub(crate) const fn by_agent(&self) -> &OrdMap<AgentId, OrdSet<TaskId>> {
        &self.by_agent
    }

    pub(crate) fn held_by(&self, agent: AgentId) -> impl Iterator<Item = TaskId> {
        self.by_agent.get(&agent).into_iter().flatten().copied()
    }

    /// The first suspected task that an agent holds.
    pub(crate) fn suspect_on(&self, agent: AgentId) -> Option<TaskId> {
        let (holder, task) = self.suspects.get_next(&(agent, TaskId(0)))?;
        (*holder == agent).then_some(*task)
    }

    /// Every lease, with its token.
    pub(super) fn all(&self, tasks: &Tasks) -> Vec<(TaskId, Token)> {
        let held = self.by_agent.values().flatten();
        held.filter_map(|id| Some((*id, tasks.get(*id)?.lease()?.token))).collect()
    }

    /// The agent's leases that do not belong to the incarnation that the adoption makes live.
    pub(crate) fn fenced_by(
        &self,
        adoption: &AgentAdoption,
        tasks: &Tasks,
    ) -> Vec<(TaskId, Token)> {
        let covered = (adoption.status == AdoptedStatus::Live).then_some(adoption.incarnation);
        let held = self.held_by(adoption.agent);
        let leases = held.filter_map(|id| tasks.get(id)?.lease().map(|lease| (id, lease)));
        let fenced = leases.filter(|(_id, lease)| covered != Some(lease.incarnation));
        fenced.map(|(id, lease)| (id, lease.token)).collect()
    }

    /// Returns the task's lease if `token` matches, or an error that explains the mismatch.
    pub(super) fn check_token<'a>(
        &self,
        task: &'a Task,
        token: Token,
        faults: &Faults,
    ) -> Result<&'a TaskLease, RequestError> {
        let now = match &task.progress().stage {
            Phase::Leased(lease) if lease.token == token || faults.injected().fence_ignored => {
                return Ok(lease);
            }
            Phase::Leased(lease) => format!("the task is leased under token {}", lease.token),
            Phase::Completed { token, .. } => format!("the task was completed under token {token}"),
            Phase::Queued
            | Phase::Suspended
            | Phase::Paused { .. }
            | Phase::Retrying { .. }
            | Phase::DeadLetter { .. }
            | Phase::Cancelled { .. } => {
                format!("its lease has ended and the task is {}", task.state())
            }
        };

        if token > self.newest {
            return Err(RequestError::Conflict(format!("token {token} was never issued; {now}")));
        }
        Err(RequestError::Conflict(format!("token {token} is stale for task {}: {now}", task.id)))
    }
}

/// Changes.
impl Leases {
    pub(super) fn issue_token(&mut self, faults: &Faults) -> Token {
        let step = u64::from(!faults.injected().token_reused || self.newest == Token(0));
        self.newest = Token(self.newest.0 + step);
        self.newest
    }

    pub(super) fn on_transition(&mut self, transition: &Transition<'_>) {
        if let Some(task) = transition.after
            && let Some(lease) = task.lease()
        {
            self.by_agent.entry(lease.agent).or_default().insert(task.id);
            if task.recovery().suspected {
                self.suspects.insert((lease.agent, task.id));
            }
        }

        if let Some(task) = transition.before
            && let Some(lease) = task.lease()
        {
            self.remove(lease.agent, task);
        }
    }

    fn remove(&mut self, holder: AgentId, task: &Task) {
        if task.recovery().suspected {
            self.suspects.remove(&(holder, task.id));
        }

        let emptied = self.by_agent.get_mut(&holder).is_some_and(|held| {
            held.remove(&task.id);
            held.is_empty()
        });
        if emptied {
            self.by_agent.remove(&holder);
        }
    }

    /// Skips the tokens that an earlier generation may have issued.
    pub(super) const fn reset_generation(&mut self) {
        self.newest = Token(self.newest.0 + GENERATION_GAP);
    }

    pub(super) const fn restore_token(&mut self, newest: Token) {
        self.newest = newest;
    }
}
