//! Leased tasks in the hands of hosted agents: by number, by lease, and by when
//! time moves each of them on.

use std::collections::BTreeMap;

use quorate_types::clocks::Clocks;
use quorate_types::word::Progress;
use quorate_types::{Request, TaskId, Time, Token};

use crate::io::{WorkFault, WorkId};

/// A lease, as its holder names it.
pub(crate) type LeaseKey = (TaskId, Token);

/// One task.
#[derive(Debug)]
pub(crate) struct TaskWork {
    /// Which hosted agent has it, by its place in the configuration.
    pub(crate) agent: usize,
    pub(crate) lease: LeaseKey,
    /// When the agent was given it.
    pub(crate) given: Time,
    /// When it must have ended; nobody knows before it has begun.
    pub(crate) ends: Option<Time>,
    pub(crate) stage: Stage,
    /// How far it is, as its agent last said.
    progress: Option<Progress>,
}

/// What time does to a task.
#[derive(Clone, Debug)]
pub(crate) enum Stage {
    /// It waits for its turn or runs: its run timeout ends it.
    InHand,
    /// Its agent could not do it then, and why: it is handed in again.
    Paused(WorkFault),
    /// Its end is on its way to the log, and is sent again.
    Ended(Request),
}

/// All of them.
#[derive(Debug, Default)]
pub(crate) struct Works {
    table: BTreeMap<WorkId, TaskWork>,
    by_lease: BTreeMap<LeaseKey, WorkId>,
    /// When time moves each of them on, as its stage says.
    due: Clocks<WorkId>,
}

impl Works {
    /// An agent is given a task.
    pub(crate) fn give(&mut self, work: WorkId, agent: usize, lease: LeaseKey, given: Time) {
        self.by_lease.insert(lease, work);
        let (ends, stage, progress) = (None, Stage::InHand, None);
        self.table.insert(work, TaskWork { agent, lease, given, ends, stage, progress });
    }

    /// Its agent has begun, and must end by then. False if it had begun before.
    pub(crate) fn begun(&mut self, work: WorkId, ends: Time) -> bool {
        let Some(running) = self.table.get_mut(&work).filter(|one| one.ends.is_none()) else {
            return false;
        };
        running.ends = Some(ends);
        self.due.set(work, ends);
        true
    }

    /// Its agent cannot do it now: it is looked at again then, or when it must have ended.
    pub(crate) fn pause(&mut self, work: WorkId, why: WorkFault, until: Time) {
        if let Some(running) = self.table.get_mut(&work) {
            running.stage = Stage::Paused(why);
            self.due.set(work, running.ends.map_or(until, |ends| ends.min(until)));
        }
    }

    /// It is handed in again.
    pub(crate) fn resume(&mut self, work: WorkId) {
        if let Some(running) = self.table.get_mut(&work) {
            running.stage = Stage::InHand;
            if let Some(ends) = running.ends {
                self.due.set(work, ends);
            }
        }
    }

    /// It is over, one way or another.
    pub(crate) fn remove(&mut self, work: WorkId) -> Option<TaskWork> {
        self.due.stop(work);
        let gone = self.table.remove(&work)?;
        self.by_lease.remove(&gone.lease);
        Some(gone)
    }

    pub(crate) fn get(&self, work: WorkId) -> Option<&TaskWork> {
        self.table.get(&work)
    }

    pub(crate) fn of_lease(&self, lease: LeaseKey) -> Option<WorkId> {
        self.by_lease.get(&lease).copied()
    }

    pub(crate) fn leases(&self) -> impl Iterator<Item = (LeaseKey, WorkId)> {
        self.by_lease.iter().map(|(lease, work)| (*lease, *work))
    }

    /// Those that have begun.
    pub(crate) fn begun_leases(&self) -> impl Iterator<Item = LeaseKey> {
        self.table.values().filter(|one| one.ends.is_some()).map(|one| one.lease)
    }

    pub(crate) fn set_progress(&mut self, work: WorkId, progress: Progress) {
        if let Some(running) = self.table.get_mut(&work) {
            running.progress = Some(progress);
        }
    }

    /// How far a task is.
    pub(crate) fn progress(&self, task: TaskId) -> Option<Progress> {
        let of_task = (task, Token(0))..=(task, Token(u64::MAX));
        let (_lease, work) = self.by_lease.range(of_task).next_back()?;
        self.table.get(work)?.progress.clone()
    }

    /// The work itself is done; its end still has to be recorded.
    pub(crate) fn set_ended(&mut self, work: WorkId, end: Request) {
        self.set_end(work, end);
        self.due.stop(work);
    }

    /// It ended so, and is recorded when it is due.
    pub(crate) fn set_end(&mut self, work: WorkId, end: Request) {
        if let Some(running) = self.table.get_mut(&work) {
            running.stage = Stage::Ended(end);
        }
    }

    /// When time moves it on.
    pub(crate) fn set_due(&mut self, work: WorkId, due: Time) {
        if self.table.contains_key(&work) {
            self.due.set(work, due);
        }
    }

    pub(crate) fn next_due(&self) -> Option<Time> {
        self.due.first()
    }

    /// One that is due, which it is not any more.
    pub(crate) fn take_due(&mut self, now: Time) -> Option<WorkId> {
        self.due.take(now)
    }
}
