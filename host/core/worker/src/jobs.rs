//! The table of a worker's jobs. It admits deliveries, and polls the jobs that can go on.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use quorate_types::deadlines::Deadlines;
use quorate_types::http::Registered;
use quorate_types::passthrough::RequestHead;
use quorate_types::session::SessionId;
use quorate_types::view::LeaseGrant;
use quorate_types::worker::{self, EXCHANGE_ITEMS_MAX, WorkerCall, WorkerCallId};
use quorate_types::{TaskId, Time, Token};

use crate::context::{Cx, Shared};
use crate::event::{JobId, Source};
use crate::job::{Call, Check, Job, Task, Work};

type LeaseKey = (TaskId, Token);

/// The latest leases whose jobs have ended in one way.
#[derive(Default)]
struct Recent {
    leases: BTreeSet<LeaseKey>,
    order: VecDeque<LeaseKey>,
}

impl Recent {
    /// Twice what one delivery can have.
    const MAX: usize = 2 * EXCHANGE_ITEMS_MAX;

    fn insert(&mut self, lease: LeaseKey) {
        if self.leases.insert(lease) {
            self.order.push_back(lease);
        }
        if self.order.len() > Self::MAX
            && let Some(oldest) = self.order.pop_front()
        {
            self.leases.remove(&oldest);
        }
    }

    fn contains(&self, lease: LeaseKey) -> bool {
        self.leases.contains(&lease)
    }
}

#[derive(Default)]
pub(crate) struct Jobs {
    table: BTreeMap<JobId, Job>,
    timers: Deadlines<JobId>,
    last_id: u64,
    /// The number of jobs that have not ended for the cluster.
    running: usize,
    leases: BTreeMap<LeaseKey, JobId>,
    /// Leases that the cluster has ended. A node that lags may deliver one again.
    ended: Recent,
    /// Leases that may still hold. They are kept apart, so that the many others cannot evict them.
    abandoned: Recent,
    /// The calls whose callers wait for a reply.
    calls: BTreeMap<WorkerCallId, JobId>,
    /// The latest turn of each session, until its function has stopped. Two turns of one session must
    /// not run here at once, and a cancelled one would go on until its next renewal.
    turns: BTreeMap<SessionId, (Token, JobId)>,
    /// The jobs with a step that a cancel would abort.
    interruptible: BTreeMap<JobId, TaskId>,
}

impl Jobs {
    pub(crate) fn is_empty(&self) -> bool {
        self.table.is_empty()
    }

    pub(crate) fn len(&self) -> usize {
        self.table.len()
    }

    pub(crate) const fn running(&self) -> usize {
        self.running
    }

    pub(crate) fn running_names(&self) -> impl Iterator<Item = String> {
        self.table.values().filter(|job| job.work.is_some()).map(Job::name)
    }

    pub(crate) fn tokens(&self) -> impl Iterator<Item = Token> {
        self.leases.keys().map(|(_task, token)| *token)
    }

    pub(crate) fn awaited_calls(&self) -> impl Iterator<Item = WorkerCallId> {
        self.calls.keys().copied()
    }

    pub(crate) fn ids(&self) -> impl Iterator<Item = JobId> {
        self.table.keys().copied()
    }

    pub(crate) fn get(&self, id: JobId) -> Option<&Job> {
        self.table.get(&id)
    }

    pub(crate) fn get_mut(&mut self, id: JobId) -> Option<&mut Job> {
        self.table.get_mut(&id)
    }

    fn task_mut(&mut self, id: JobId) -> Option<&mut Task> {
        if let Some(Work::Task(task)) = &mut self.table.get_mut(&id)?.work {
            Some(task)
        } else {
            None
        }
    }

    pub(crate) fn has_waiting_result(&self) -> bool {
        self.table
            .values()
            .any(|job| matches!(&job.work, Some(Work::Task(task)) if task.run.has_waiting_result()))
    }

    pub(crate) fn has_interruptible(&self) -> bool {
        !self.interruptible.is_empty()
    }

    pub(crate) fn interruptible_tasks(&self) -> Vec<TaskId> {
        self.interruptible.values().copied().collect()
    }

    pub(crate) fn on_cancelling(&mut self, shared: &mut Shared, tasks: &[TaskId]) {
        let tasks = BTreeSet::from_iter(tasks);
        let cancelled = self.interruptible.iter().filter(|(_id, task)| tasks.contains(task));

        for id in cancelled.map(|(id, _task)| *id).collect::<Vec<_>>() {
            self.task_mut(id).into_iter().for_each(|task| task.run.on_cancelling());
            shared.dirty.insert(id);
        }
    }

    pub(crate) fn accept(
        &mut self,
        now: Time,
        shared: &mut Shared,
        agent: Registered,
        work: worker::Work,
    ) {
        let is_own = |grant: &LeaseGrant| {
            grant.lease.agent == agent.id && grant.lease.incarnation == agent.incarnation
        };
        let leases: Vec<_> = work.leases.into_iter().filter(is_own).collect();
        if shared.functions.takes_tasks() && !leases.is_empty() {
            self.renew_if_full(now, shared);
            for grant in leases {
                let lease = (grant.lease.task, grant.lease.token);
                if !self.leases.contains_key(&lease) && !self.ended.contains(lease) {
                    self.add_task(now, shared, grant);
                }
            }
        }

        let mut heads = BTreeMap::from_iter(work.heads);
        for call in work.calls {
            let head = heads.remove(&call.id);
            if !self.calls.contains_key(&call.id) {
                self.add_call(now, shared, call, head);
            }
        }

        for call in work.cancelled {
            if let Some(id) = self.calls.get(&call).copied() {
                self.end(now, shared, id, true);
            }
        }
    }

    /// The node has seen a slot become free, so one of the running leases has ended.
    fn renew_if_full(&mut self, now: Time, shared: &mut Shared) {
        if !shared.task_slots.is_full() {
            return;
        }
        for id in self.leases.values().copied().collect::<Vec<_>>() {
            self.task_mut(id).into_iter().for_each(|task| task.renew_now(now));
            shared.dirty.insert(id);
        }
    }

    pub(crate) fn add_task(&mut self, now: Time, shared: &mut Shared, grant: LeaseGrant) -> JobId {
        let lease = (grant.lease.task, grant.lease.token);
        let id = JobId(self.last_id + 1);
        let behind = SessionId::of(&grant.spec)
            .and_then(|session| self.claim(now, shared, session, lease.1, id));
        let task = Task::new(now, &shared.functions, grant, self.abandoned.contains(lease));
        let source = Source::Task(Arc::clone(&task.grant));

        self.leases.insert(lease, id);
        shared.requests.expect_commit(now);
        self.add(shared, Job::new(now, Work::Task(Box::new(task)), source, behind))
    }

    /// Cancels the session's earlier turn, whose lease the new one proves to have ended. Returns that
    /// turn, unless its function has stopped.
    fn claim(
        &mut self,
        now: Time,
        shared: &mut Shared,
        session: SessionId,
        token: Token,
        id: JobId,
    ) -> Option<JobId> {
        // A node that lags may deliver an ended lease, which must not cancel the current one.
        if self.turns.get(&session).is_some_and(|(other, _job)| *other > token) {
            return None;
        }

        let (_token, earlier) = self.turns.insert(session, (token, id))?;
        self.end(now, shared, earlier, true);
        self.table.contains_key(&earlier).then_some(earlier)
    }

    pub(crate) fn add_call(
        &mut self,
        now: Time,
        shared: &mut Shared,
        call: WorkerCall,
        head: Option<RequestHead>,
    ) -> JobId {
        if call.reply {
            self.calls.insert(call.id, JobId(self.last_id + 1));
        }

        let call = Call::new(now, call, head.is_some());
        let source = Source::Call(Arc::clone(&call.call), head.map(Box::new));
        self.add(shared, Job::new(now, Work::Call(Box::new(call)), source, None))
    }

    pub(crate) fn add_check(&mut self, now: Time, shared: &mut Shared, check: Check) -> JobId {
        let source = Source::Task(Arc::clone(&check.grant));
        self.add(shared, Job::new(now, Work::Check(Box::new(check)), source, None))
    }

    fn add(&mut self, shared: &mut Shared, job: Job) -> JobId {
        self.last_id += 1;
        self.running += 1;
        let id = JobId(self.last_id);

        self.table.insert(id, job);
        shared.dirty.insert(id);
        id
    }

    pub(crate) fn poll_timeout(&self) -> Option<Time> {
        self.timers.earliest()
    }

    pub(crate) fn on_timeout(&mut self, now: Time, shared: &mut Shared) {
        while let Some(id) = self.timers.pop_expired(now) {
            shared.dirty.insert(id);
        }
    }

    /// With `takes_refills`, the result of a task may ask for the next one.
    pub(crate) fn poll(&mut self, now: Time, shared: &mut Shared, id: JobId, takes_refills: bool) {
        let Some(job) = self.table.get_mut(&id) else { return };
        if let Some(Work::Task(task)) = &mut job.work {
            // With many free slots, the standing credits already let the leader send the next task.
            task.refills =
                takes_refills && 2 * self.leases.len() > shared.task_slots.count() as usize;
        }

        let mut cx = Cx::new(now, id, shared);
        let ended = job.poll(&mut cx);
        let wake_at = cx.wake_at;

        match &job.work {
            Some(Work::Task(task)) if task.run.is_interruptible() => {
                if self.interruptible.insert(id, task.grant.lease.task).is_none() {
                    shared.dirty.insert(JobId::NONE);
                }
            }
            Some(_) | None => drop(self.interruptible.remove(&id)),
        }
        self.settle(now, shared, id, ended, wake_at);
    }

    /// Ends a job for the cluster. With `is_final`, a lease that is delivered again is ignored.
    pub(crate) fn end(&mut self, now: Time, shared: &mut Shared, id: JobId, is_final: bool) {
        let Some(job) = self.table.get_mut(&id).filter(|job| job.work.is_some()) else { return };

        let mut cx = Cx::new(now, id, shared);
        job.end(&mut cx);
        let wake_at = cx.wake_at;
        shared.dirty.insert(id);
        self.settle(now, shared, id, Some(is_final), wake_at);
    }

    pub(crate) fn end_all(&mut self, cx: &mut Cx<'_>) {
        for id in self.ids().collect::<Vec<_>>() {
            self.end(cx.now, cx.shared, id, false);
        }
    }

    /// Updates the indexes after a job has changed. `ended` is set if its work has just ended.
    fn settle(
        &mut self,
        now: Time,
        shared: &mut Shared,
        id: JobId,
        ended: Option<bool>,
        wake_at: Option<Time>,
    ) {
        let Some(job) = self.table.get(&id) else { return };

        if let Some(is_final) = ended {
            self.running -= 1;
            self.interruptible.remove(&id);
            match job.source() {
                Source::Task(grant) => {
                    let lease = (grant.lease.task, grant.lease.token);
                    self.leases.remove(&lease);
                    let recent = if is_final { &mut self.ended } else { &mut self.abandoned };
                    recent.insert(lease);
                }
                Source::Call(call, _head) => drop(self.calls.remove(&call.id)),
            }
        }

        match wake_at {
            _ if job.is_over() => self.remove(now, shared, id),
            Some(at) if self.timers.get(id) != Some(at) => self.timers.set(id, at),
            Some(_unchanged) => {}
            None => self.timers.cancel(id),
        }
    }

    fn remove(&mut self, now: Time, shared: &mut Shared, id: JobId) {
        self.timers.cancel(id);
        let Some(job) = self.table.remove(&id) else { return };
        let Source::Task(grant) = job.source() else { return };
        let Some(session) = SessionId::of(&grant.spec) else { return };
        let Some((_token, latest)) = self.turns.get(&session).copied() else { return };

        if latest == id {
            self.turns.remove(&session);
        } else if let Some(next) =
            self.table.get_mut(&latest).filter(|next| next.behind() == Some(id))
        {
            next.on_earlier_turn_stopped(now);
            shared.dirty.insert(latest);
        }
    }
}
