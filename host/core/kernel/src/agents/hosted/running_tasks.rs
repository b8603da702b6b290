//! The table of tasks that hosted agents hold, indexed by work id, by lease and by next timeout.

use std::collections::BTreeMap;

use quorate_types::deadlines::Deadlines;
use quorate_types::progress::Progress;
use quorate_types::session::Effects;
use quorate_types::{Request, TaskId, Time, Token};

use crate::agents::LeaseKey;
use crate::frame::Abort;
use crate::io::{WorkFailure, WorkId};

#[derive(Debug)]
pub(super) struct RunningTask {
    /// The agent's index in the configuration.
    pub(super) agent: usize,
    pub(super) lease: LeaseKey,
    pub(super) received_at: Time,
    /// The end of the run timeout; `None` until the agent starts the task.
    pub(super) deadline: Option<Time>,
    pub(super) phase: Phase,
    /// Set if the attempt crashed or timed out.
    pub(super) abort: Option<Abort>,
    progress: Option<Progress>,
    effects: Option<Box<Effects>>,
}

#[derive(Clone, Debug)]
#[expect(clippy::large_enum_variant, reason = "every task reaches the large one")]
pub(super) enum Phase {
    /// Queued or running at the agent. The timer is the run timeout.
    Active,
    /// Deferred by the agent with this error. The timer redelivers the task.
    Paused(WorkFailure),
    /// Finished. The timer resends this request, which records the result.
    Finished(Request),
}

#[derive(Debug, Default)]
pub(super) struct RunningTasks {
    table: BTreeMap<WorkId, RunningTask>,
    by_lease: BTreeMap<LeaseKey, WorkId>,
    due: Deadlines<WorkId>,
}

impl RunningTasks {
    pub(super) fn insert(&mut self, work: WorkId, agent: usize, lease: LeaseKey, now: Time) {
        self.by_lease.insert(lease, work);
        let task = RunningTask {
            agent,
            lease,
            received_at: now,
            deadline: None,
            phase: Phase::Active,
            abort: None,
            progress: None,
            effects: None,
        };
        self.table.insert(work, task);
    }

    /// Starts the run timeout. Returns false if it is already running.
    pub(super) fn start(&mut self, work: WorkId, deadline: Time) -> bool {
        let Some(task) = self.table.get_mut(&work).filter(|task| task.deadline.is_none()) else {
            return false;
        };
        task.deadline = Some(deadline);
        self.due.set(work, deadline);
        true
    }

    /// Moves the end of the run timeout, if the agent is running the task.
    pub(super) fn extend(&mut self, work: WorkId, deadline: Time) {
        let is_running = |task: &&mut RunningTask| {
            task.deadline.is_some() && matches!(task.phase, Phase::Active)
        };
        if let Some(task) = self.table.get_mut(&work).filter(is_running) {
            task.deadline = Some(deadline);
            self.due.set(work, deadline);
        }
    }

    /// Pauses a task until `until` or its deadline, whichever comes first.
    pub(super) fn pause(&mut self, work: WorkId, fault: WorkFailure, until: Time) {
        if let Some(task) = self.table.get_mut(&work) {
            task.phase = Phase::Paused(fault);
            self.due.set(work, task.deadline.map_or(until, |deadline| deadline.min(until)));
        }
    }

    pub(super) fn resume(&mut self, work: WorkId) {
        if let Some(task) = self.table.get_mut(&work) {
            task.phase = Phase::Active;
            if let Some(deadline) = task.deadline {
                self.due.set(work, deadline);
            }
        }
    }

    /// Stores the request that records a task's result, and when to send it, if not right away.
    pub(super) fn finish(&mut self, work: WorkId, request: Request, send_at: Option<Time>) {
        if let Some(task) = self.table.get_mut(&work) {
            task.phase = Phase::Finished(request);
            match send_at {
                Some(at) => self.due.set(work, at),
                None => self.due.cancel(work),
            }
        }
    }

    pub(super) fn remove(&mut self, work: WorkId) -> Option<RunningTask> {
        self.due.cancel(work);
        let task = self.table.remove(&work)?;
        self.by_lease.remove(&task.lease);
        Some(task)
    }

    pub(super) fn get(&self, work: WorkId) -> Option<&RunningTask> {
        self.table.get(&work)
    }

    pub(super) fn of_lease(&self, lease: LeaseKey) -> Option<WorkId> {
        self.by_lease.get(&lease).copied()
    }

    pub(super) fn leases(&self) -> impl Iterator<Item = (LeaseKey, WorkId)> {
        self.by_lease.iter().map(|(lease, work)| (*lease, *work))
    }

    pub(super) fn started(&self) -> impl Iterator<Item = LeaseKey> {
        self.table.values().filter(|task| task.deadline.is_some()).map(|task| task.lease)
    }

    pub(super) fn set_abort(&mut self, work: WorkId, abort: Option<Abort>) {
        if let Some(task) = self.table.get_mut(&work) {
            task.abort = abort;
        }
    }

    pub(super) fn set_effects(&mut self, work: WorkId, effects: Box<Effects>) {
        if let Some(task) = self.table.get_mut(&work) {
            task.effects = Some(effects);
        }
    }

    pub(super) fn take_effects(&mut self, work: WorkId) -> Option<Box<Effects>> {
        self.table.get_mut(&work)?.effects.take()
    }

    pub(super) fn set_progress(&mut self, work: WorkId, progress: Progress) {
        if let Some(task) = self.table.get_mut(&work) {
            task.progress = Some(progress);
        }
    }

    /// The progress of a task's latest attempt on this node.
    pub(super) fn progress(&self, task: TaskId) -> Option<Progress> {
        let attempts = (task, Token(0))..=(task, Token(u64::MAX));
        let (_lease, work) = self.by_lease.range(attempts).next_back()?;
        self.table.get(work)?.progress.clone()
    }

    pub(super) fn next_due(&self) -> Option<Time> {
        self.due.earliest()
    }

    pub(super) fn take_due(&mut self, now: Time) -> Option<WorkId> {
        self.due.pop_expired(now)
    }
}
