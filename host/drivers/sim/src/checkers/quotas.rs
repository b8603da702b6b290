//! Checks quotas and fairness from the events of tasks, each of which carries its [`Class`] in a
//! label. Nothing here reads the ledger's own counts.

use std::collections::{BTreeMap, BTreeSet};

use quorate_ledger::Ledger;
use quorate_types::{EventKind, GroupId, TaskId, TaskSpec, TaskState, Time};

use crate::invariant::{Invariant, Verdict};
use crate::stats::Stats;

/// The limit on the running tasks of [`Class::Narrow`].
pub(crate) const RUNNING_MAX: u64 = 2;
/// The starts per second, and at once, of [`Class::Paced`] and [`Class::User`].
pub(crate) const RATE: u64 = 4;
pub(crate) const BURST: u64 = 2;
/// The slots of all workers.
pub(crate) const SLOTS: u32 = 12;
/// The leases that [`Class::Bulk`] may get while [`Class::Lone`] waits without any. A few rounds of
/// assignments may have been chosen before its tasks arrived, or have lost theirs to a fenced worker.
const OVERTAKES_MAX: u32 = 3 * SLOTS;
const LABEL: &str = "class";

/// The tasks that one rule covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Class {
    /// A queue with a limit on its running tasks.
    Narrow,
    /// A queue with a rate.
    Paced,
    /// A key with a rate.
    User,
    /// An ordered key.
    Account,
    /// A key with a large backlog.
    Bulk,
    /// A key with a small one.
    Lone,
}

impl Class {
    pub(crate) const ALL: [Self; 6] =
        [Self::Narrow, Self::Paced, Self::User, Self::Account, Self::Bulk, Self::Lone];

    const fn name(self) -> &'static str {
        match self {
            Self::Narrow => "narrow",
            Self::Paced => "paced",
            Self::User => "user/1",
            Self::Account => "account/1",
            Self::Bulk => "bulk",
            Self::Lone => "lone",
        }
    }

    /// Puts a task into this class.
    pub(crate) fn mark(self, mut spec: TaskSpec) -> TaskSpec {
        spec.labels.insert(LABEL.to_owned(), self.name().to_owned());
        match self {
            Self::Narrow | Self::Paced => TaskSpec { queue: self.name().to_owned(), ..spec },
            Self::User | Self::Account | Self::Bulk | Self::Lone => {
                spec.with_fairness_key(self.name())
            }
        }
    }
}

/// One class in one shard.
#[derive(Default)]
struct Tasks {
    unfinished: BTreeSet<TaskId>,
    queued: BTreeSet<TaskId>,
    running: BTreeSet<TaskId>,
    /// The ledger times of all leases.
    starts: Vec<Time>,
}

#[derive(Default)]
pub(crate) struct Quotas {
    shards: u64,
    classes: BTreeMap<(GroupId, Class), Tasks>,
    overtakes: u32,
}

impl Quotas {
    /// Starts to check, once all shards have the quotas.
    pub(crate) fn expect(&mut self, shards: u16) {
        self.shards = shards.into();
    }

    pub(crate) fn unfinished(&self, class: Class) -> usize {
        let parts = self.classes.iter().filter(|((_group, of), _tasks)| *of == class);
        parts.map(|(_part, tasks)| tasks.unfinished.len()).sum()
    }

    /// Checks one event of the group whose state, at that entry or a later one, is `view`.
    pub(crate) fn observe(
        &mut self,
        event: &EventKind,
        view: &Ledger,
        stats: &mut Stats,
    ) -> Verdict {
        let EventKind::Task { task, state, token, labels, .. } = event else { return Ok(()) };
        let is_named = |class: &Class| labels.get(LABEL).is_some_and(|name| name == class.name());
        let Some(class) = Class::ALL.into_iter().find(is_named) else { return Ok(()) };
        let tasks = self.classes.entry((view.group(), class)).or_default();
        for (set, is_member) in [
            (&mut tasks.unfinished, !state.is_final()),
            (&mut tasks.queued, *state == TaskState::Queued),
            (&mut tasks.running, *state == TaskState::Leased),
        ] {
            _ = if is_member { set.insert(*task) } else { set.remove(task) };
        }
        if *state != TaskState::Leased {
            return Ok(());
        }
        stats.quota_leases += 1;
        tasks
            .starts
            .extend(token.and_then(|token| view.attempt_timing(*task, token)).map(|it| it.leased));
        self.check_lease(view.group(), class, *task)
    }

    fn check_lease(&mut self, group: GroupId, class: Class, task: TaskId) -> Verdict {
        let tasks = &self.classes[&(group, class)];
        let (running, first) = (tasks.running.len() as u64, tasks.unfinished.first());
        let excess = match class {
            Class::Narrow => (running > RUNNING_MAX.div_ceil(self.shards))
                .then(|| format!("{running} tasks run")),
            Class::Paced => rate_excess(&tasks.starts, self.shards),
            Class::User => rate_excess(&tasks.starts, 1),
            Class::Account => (running > 1 || first != Some(&task))
                .then(|| format!("{running} tasks run, and {first:?} is the first")),
            Class::Bulk | Class::Lone => return self.check_turn(group, task),
        };
        let Some(excess) = excess else { return Ok(()) };
        Invariant::Quota.violated(format!("{task} of `{}` was leased, but {excess}", class.name()))
    }

    /// The leaders of several shards go by their views of each other, which a partition makes stale.
    fn check_turn(&mut self, group: GroupId, task: TaskId) -> Verdict {
        let lone = self.classes.get(&(group, Class::Lone)).filter(|_lone| self.shards == 1);
        let is_passed = lone.is_some_and(|lone| lone.running.is_empty() && !lone.queued.is_empty());
        self.overtakes = if is_passed { self.overtakes + 1 } else { 0 };
        if self.overtakes <= OVERTAKES_MAX {
            return Ok(());
        }
        let count = self.overtakes;
        Invariant::Fairness.violated(format!("{task} is lease {count} past a key that has no slot"))
    }
}

/// Checks every window that ends with the latest start against one shard's part of the rate.
fn rate_excess(starts: &[Time], shards: u64) -> Option<String> {
    let (last, burst) = (*starts.last()?, BURST.div_ceil(shards));
    (1..).zip(starts.iter().rev()).find_map(|(count, first): (u64, _)| {
        let allowed = burst + (last.0 - first.0) * RATE / (1_000_000 * shards);
        (count > allowed).then(|| format!("{count} tasks started within {:?}", last.since(*first)))
    })
}
