//! Gives finishing tasks priority over accepting them, at the leader of their shard.
//!
//! A slot gets its next task only after a result and an assignment have been committed. Submissions
//! share those entries, so a flood of them slows down every slot. The leader sees all assignments,
//! whichever node hosts the agents or receives their reports, and lets submissions into the log
//! according to the assignments of tasks that have been waiting:
//!
//! | Those assignments | Submissions |
//! |---|---|
//! | None, because no task waits or no agent can take one | Enter at once |
//! | Slots spend little time waiting for them, because the agents are slow | Enter up to [`WINDOW`] |
//! | Slots spend much time waiting for them | Enter slightly faster than tasks are assigned |
//!
//! The leader only delays a submission. It cannot refuse one, since the forwarding node may have sent
//! an earlier copy that was committed. The delay fills the API's gates, which refuse the surplus.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_types::deadlines::Deadlines;
use quorate_types::time::micros;
use quorate_types::{GroupId, Time};

use super::Requests;
use crate::context::Ctx;
use crate::message::{PendingId, PlacementLoad};

/// The submitted tasks in one shard's log from which further ones wait. They fill a few entries.
const WINDOW: usize = 512;
/// The tasks that may be submitted ahead of the pace.
const CREDIT_MAX: i64 = 2_048;
/// The least credit for one entry of assignments. So few tasks add little to the cost of a commit.
const CREDIT_PER_BATCH: usize = 16;
/// A submission waits for half of its time, and for at most this long.
const WAIT_MAX: Duration = Duration::from_secs(5);
/// The interval at which the pace is checked while submissions wait and nothing else happens.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);
/// The time constant of the moving averages.
const AVERAGING: Duration = Duration::from_millis(400);
/// One slot in the fixed-point averages.
const SLOT: u64 = 1 << 20;

/// The speed at which the shards that this node leads may accept tasks. They share its CPU.
#[derive(Debug)]
struct Pace {
    latest: PlacementLoad,
    observed_at: Time,
    /// The averages over time of the same fields of [`PlacementLoad`].
    assigning: u64,
    leased: u64,
    /// The tasks that may still enter while submissions are paced. A large batch leaves a debt.
    credit: i64,
}

impl Default for Pace {
    fn default() -> Self {
        let (latest, observed_at) = Default::default();
        Self { latest, observed_at, assigning: 0, leased: 0, credit: CREDIT_MAX }
    }
}

impl Pace {
    fn observe(&mut self, now: Time, load: PlacementLoad) {
        let (whole, passed) =
            (micros(AVERAGING), micros(now.since(self.observed_at).min(AVERAGING)));
        let blend = |mean: u64, slots: usize| {
            let slots = u64::try_from(slots).unwrap_or(u64::MAX).saturating_mul(SLOT);
            (mean * (whole - passed)).saturating_add(slots.saturating_mul(passed)) / whole
        };
        self.assigning = blend(self.assigning, self.latest.assigning);
        self.leased = blend(self.leased, self.latest.leased);
        (self.latest, self.observed_at) = (load, now);
        // An eighth more than was assigned keeps the agents supplied.
        let earned = (load.assigned + load.assigned / 8).max(load.batches * CREDIT_PER_BATCH);
        self.credit = self.credit.saturating_add(signed(earned)).min(CREDIT_MAX);
    }

    const fn has_backlog(&self) -> bool {
        self.assigning >= SLOT / 16
    }

    /// Whether the cluster limits the rate at which tasks finish, rather than the agents. Either the
    /// slots wait for assignments for a fifth of their time, or so many wait that finishing tasks is
    /// a good part of the log's work.
    const fn is_limiting(&self) -> bool {
        let slots = self.assigning + self.leased;
        self.has_backlog()
            && (self.assigning >= slots / 5
                || self.assigning >= 16 * SLOT && self.assigning >= slots / 64)
    }

    const fn admits(&self, queue: &Queue) -> bool {
        !self.has_backlog() || queue.admitted < WINDOW && (self.credit > 0 || !self.is_limiting())
    }

    fn charge(&mut self, tasks: usize) {
        if self.is_limiting() {
            self.credit = self.credit.saturating_sub(signed(tasks)).max(-CREDIT_MAX);
        }
    }
}

fn signed(count: usize) -> i64 {
    i64::try_from(count).unwrap_or(i64::MAX)
}

#[derive(Debug, Default)]
struct Queue {
    /// Ids ascend, so the oldest submission is first.
    waiting: BTreeSet<PendingId>,
    /// The tasks of the submissions that have entered and are not answered yet.
    admitted: usize,
}

/// The submissions that this node executes as a leader. The table of pending requests bounds them.
#[derive(Debug, Default)]
pub(super) struct Intake {
    /// The shard and the number of tasks of each submission.
    table: BTreeMap<PendingId, (GroupId, usize)>,
    queues: BTreeMap<GroupId, Queue>,
    /// The time at which each waiting submission enters whatever the pace.
    overdue: Deadlines<PendingId>,
    pace: Pace,
}

impl Intake {
    pub(super) fn poll_timeout(&self) -> Option<Time> {
        self.overdue.earliest().map(|at| at.min(self.pace.observed_at + CHECK_INTERVAL))
    }

    /// Returns whether a submission may be proposed now. If not, it is dispatched again later.
    pub(super) fn enter(
        &mut self,
        now: Time,
        (id, deadline): (PendingId, Time),
        group: GroupId,
        tasks: usize,
    ) -> bool {
        let queue = self.queues.entry(group).or_default();
        if self.table.insert(id, (group, tasks)).is_some() {
            return !queue.waiting.contains(&id);
        }
        let may_enter = queue.waiting.is_empty() && self.pace.admits(queue);
        if may_enter {
            self.admit(id);
        } else {
            queue.waiting.insert(id);
            self.overdue.set(id, now + WAIT_MAX.min(deadline.since(now) / 2));
        }
        may_enter
    }

    /// Forgets a request that has ended.
    pub(super) fn remove(&mut self, id: PendingId) {
        let Some((group, tasks)) = self.table.remove(&id) else { return };
        let queue = self.queues.entry(group).or_default();
        if queue.waiting.remove(&id) {
            self.overdue.cancel(id);
        } else {
            queue.admitted -= tasks;
        }
    }

    fn admit(&mut self, id: PendingId) {
        let Some(&(group, tasks)) = self.table.get(&id) else { return };
        let queue = self.queues.entry(group).or_default();
        queue.waiting.remove(&id);
        queue.admitted += tasks;
        self.overdue.cancel(id);
        self.pace.charge(tasks);
    }

    /// The oldest submission that need not wait any longer.
    fn next(&mut self, cx: &Ctx<'_>) -> Option<PendingId> {
        let open = self.queues.iter().filter_map(|(group, queue)| {
            let first = *queue.waiting.first()?;
            (self.pace.admits(queue) || !cx.state.leads(*group)).then_some(first)
        });
        open.min().or_else(|| self.overdue.pop_expired(cx.now.mono))
    }
}

impl Requests {
    /// Lets waiting submissions into the log, behind the assignments of this step.
    pub(crate) fn admit_submissions(&mut self, cx: &mut Ctx<'_>, load: PlacementLoad) {
        self.intake.pace.observe(cx.now.mono, load);
        while let Some(id) = self.task_keys.next_reserved() {
            self.dispatch(cx, id);
        }
        while let Some(id) = self.intake.next(cx) {
            self.intake.admit(id);
            self.dispatch(cx, id);
        }
        // An arbiter on this node confirms its leadership before it reserves their keys.
        self.request_read_indexes(cx);
    }
}
