//! The shard state machine: tasks, from submission until they are purged.
//!
//! A task is in one stage at a time. Each transition is a method in this folder, called from one
//! arm of [`Shard::apply`]. Every transition goes through [`Shard::store`], which keeps the record,
//! the digest and the indexes consistent.
//!
//! Leases are fenced. Each lease gets a new, larger token, and a command with any other token is
//! rejected. An assignment must carry the agent incarnation and balancer epoch that this shard has
//! adopted. An older epoch means a stale decision. A newer one would precede the adoption entry,
//! which readers of the log rely on as the boundary between epochs.

mod adopt;
mod attestation;
mod expiry;
mod index;
mod lease;
mod submit;
pub(crate) mod task;

use std::sync::Arc;

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use quorate_types::{
    AgentId, EventKind, Faults, GroupId, Incarnation, Index, PolicyEpoch, Refusal, TaskId, Time,
    Token,
};

use self::task::Task;
use crate::command::ShardCommand;
use crate::entry::Moment;
use crate::kv::Kv;
use crate::limits::Bounds;
use crate::outcome::{CommandResult, Outcome};
use crate::set_hash::{Mark, SetHash, canonical};

pub(crate) use index::Places;

/// An agent's latest incarnation, as adopted by the shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Adopted {
    pub(crate) agent: AgentId,
    pub(crate) incarnation: Incarnation,
    /// Whether the incarnation may hold leases.
    pub(crate) live: bool,
    /// Leases that this shard has granted to the agent, over all its incarnations.
    pub(crate) given: u64,
}

/// A slot's latest epoch, as adopted by the shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct AdoptedPolicy {
    pub(crate) slot: String,
    pub(crate) epoch: PolicyEpoch,
    /// The index of the adoption entry.
    pub(crate) index: Index,
}

/// The number of assignments made under one balancer epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Decided {
    pub(crate) epoch: PolicyEpoch,
    pub(crate) count: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Counters {
    /// The next task sequence number.
    pub(crate) tasks: u64,
    /// The last fencing token granted, or 0 before the first.
    pub(crate) token: Token,
    pub(crate) completions: u64,
    /// The system group's index at which agents were last adopted.
    pub(crate) adopted_from: Index,
}

canonical!(Adopted { agent, incarnation, live, given });
canonical!(AdoptedPolicy { slot, epoch, index });
canonical!(Decided { epoch, count });
canonical!(Counters { tasks, token, completions, adopted_from });

/// A task's record with its cached hash.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Kept {
    pub(crate) task: Arc<Task>,
    mark: Mark,
}

#[derive(Clone, Debug)]
pub(crate) struct Shard {
    pub(crate) group: GroupId,
    /// The shard number in this shard's task ids.
    pub(crate) number: u16,
    pub(crate) counters: Counters,
    pub(crate) tasks: OrdMap<TaskId, Kept>,
    pub(crate) agents: OrdMap<AgentId, Adopted>,
    pub(crate) policies: OrdMap<String, AdoptedPolicy>,
    pub(crate) decided: OrdMap<PolicyEpoch, Decided>,
    pub(crate) kv: Kv,
    /// Derived from `tasks`.
    pub(crate) places: Places,
    /// Derived from all records.
    sum: SetHash,
    bounds: Bounds,
    faults: Faults,
}

impl Shard {
    pub(crate) fn new(group: GroupId, faults: &Faults, bounds: Bounds) -> Self {
        let number = u16::try_from(group.0).unwrap_or(u16::MAX);
        Self {
            group,
            number,
            counters: Counters::default(),
            tasks: OrdMap::new(),
            agents: OrdMap::new(),
            policies: OrdMap::new(),
            decided: OrdMap::new(),
            kv: Kv::of(number, faults),
            places: Places::default(),
            sum: SetHash::default(),
            bounds,
            faults: faults.clone(),
        }
    }

    /// Advances the indexes to ledger time `now`.
    pub(crate) fn follow(&mut self, now: Time) {
        let tasks = &self.tasks;
        self.places.follow(now, |id| tasks.get(&id).map(|kept| Arc::clone(&kept.task)));
    }

    pub(crate) fn apply(
        &mut self,
        at: Moment,
        command: ShardCommand,
        events: &mut Vec<EventKind>,
    ) -> Outcome {
        let step = match command {
            ShardCommand::Submit(submissions) => Ok(self.submit(at, submissions, events)),
            ShardCommand::Assign(assignments) => Ok(self.assign(at, assignments, events)),
            ShardCommand::Complete { task, token, result } => {
                self.complete(at, task, token, result, events)
            }
            ShardCommand::Vouch { task, token, found, signature } => {
                self.vouch(at, task, token, (found, signature), events)
            }
            ShardCommand::Fail { task, token, error, retry } => {
                self.fail(at, task, token, error, retry, events)
            }
            ShardCommand::Expire { leases, reason } => Ok(self.expire(at, leases, reason, events)),
            ShardCommand::Cancel(task) => self.cancel(at, task, events),
            ShardCommand::AdoptAgents { from, agents } => {
                Ok(self.adopt_agents(at, from, agents, events))
            }
            ShardCommand::AdoptPolicy(adoption) => Ok(self.adopt_policy(at, adoption, events)),
            ShardCommand::Sweep => Ok(self.sweep(at, events)),
            ShardCommand::Kv(requests) => Ok(self.kv.apply(at, requests)),
            ShardCommand::KvExpire(leases) => Ok(self.kv.expire(at, &leases)),
        };
        step.unwrap_or_else(Outcome::Refused)
    }

    pub(crate) fn task(&self, id: TaskId) -> Option<&Arc<Task>> {
        self.tasks.get(&id).map(|kept| &kept.task)
    }

    /// Returns whether this shard has allocated the id.
    pub(crate) fn numbered(&self, id: TaskId) -> bool {
        id.shard() == self.number && id.sequence() < self.counters.tasks
    }

    /// Returns whether the finished tasks exceed their count or size limit.
    pub(crate) fn is_crowded(&self) -> bool {
        self.places.expires.len() > self.bounds.finished_max
            || self.places.finished_bytes > self.bounds.finished_bytes_max
    }

    fn open_count(&self) -> usize {
        self.tasks.len() - self.places.expires.len()
    }

    fn find(&self, id: TaskId) -> Result<Arc<Task>, Refusal> {
        self.task(id).cloned().ok_or_else(|| {
            let kept = if self.numbered(id) { " (finished and purged)" } else { "" };
            Refusal::NotFound(format!("task {id}{kept}"))
        })
    }

    /// Inserts or replaces a task.
    fn store(&mut self, task: Task) {
        let kept = Kept { mark: task.mark(), task: Arc::new(task) };
        self.sum.add(kept.mark);
        let (id, after) = (kept.task.id, Arc::clone(&kept.task));
        if let Some(before) = self.tasks.insert(id, kept) {
            if !self.faults.digest_stale {
                self.sum.remove(before.mark);
            }
            self.places.relocate(&before.task, &after);
        } else {
            self.places.enter(&after);
        }
    }

    fn forget(&mut self, id: TaskId) {
        if let Some(kept) = self.tasks.remove(&id) {
            self.sum.remove(kept.mark);
            self.places.leave(&kept.task);
        }
    }

    pub(crate) fn store_agent(&mut self, adopted: Adopted) {
        self.sum.add(Mark::of("adopted-agent", &adopted));
        if let Some(before) = self.agents.insert(adopted.agent, adopted) {
            self.sum.remove(Mark::of("adopted-agent", &before));
        }
    }

    pub(crate) fn store_policy(&mut self, adopted: AdoptedPolicy) {
        self.sum.add(Mark::of("adopted-policy", &adopted));
        if let Some(before) = self.policies.insert(adopted.slot.clone(), adopted) {
            self.sum.remove(Mark::of("adopted-policy", &before));
        }
    }

    pub(crate) fn store_decided(&mut self, decided: Decided) {
        self.sum.add(Mark::of("decided", &decided));
        if let Some(before) = self.decided.insert(decided.epoch, decided) {
            self.sum.remove(Mark::of("decided", &before));
        }
    }

    /// The set hash of this state machine.
    pub(crate) fn sum(&self) -> SetHash {
        let mut sum = self.sum;
        sum.add(Mark::of("shard", &self.counters));
        sum.join(self.kv.sum());
        sum
    }

    /// Computes the set hash from scratch.
    pub(crate) fn recompute_sum(&self) -> SetHash {
        let mut sum = SetHash::default();
        sum.add(Mark::of("shard", &self.counters));
        sum.join(self.kv.recompute_sum());
        self.tasks.values().for_each(|kept| sum.add(kept.task.mark()));
        self.agents.values().for_each(|adopted| sum.add(Mark::of("adopted-agent", adopted)));
        self.policies.values().for_each(|adopted| sum.add(Mark::of("adopted-policy", adopted)));
        self.decided.values().for_each(|decided| sum.add(Mark::of("decided", decided)));
        sum
    }

    /// Restores a task. Returns false if its id is already present.
    pub(crate) fn restore_task(&mut self, mut task: Task) -> bool {
        if self.tasks.contains_key(&task.id) {
            return false;
        }
        task.wanted = self.places.shared(task.wants());
        task.body = submit::body_digest(&task.spec);
        self.store(task);
        if self.faults.keys_not_restored {
            self.places.forget_keys();
        }
        true
    }
}
