//! The shard state machine: tasks, from submission until they are purged.
//!
//! A task is in one phase at a time. Each transition is a method in this folder, called from one
//! arm of [`Shard::apply`]. Every transition goes through [`Shard::store`], which keeps the record,
//! the digest and the indexes consistent.
//!
//! Leases are fenced. Each lease gets a new, larger token, and a command with any other token is
//! rejected. An assignment must carry the agent incarnation and balancer epoch that this shard has
//! adopted. An older epoch means a stale decision. A newer one would precede the adoption entry,
//! which readers of the log rely on as the boundary between epochs.

mod adopt;
pub(crate) mod archive;
mod attestation;
mod deferral;
pub(crate) mod expiry;
pub(crate) mod fairness;
mod finish;
mod identities;
mod index;
mod lease;
mod listing;
mod predicted;
pub(crate) mod queues;
pub(crate) mod recovery;
pub(crate) mod schedules;
pub(crate) mod select;
mod set_clock;
mod shares;
pub(crate) mod spec;
pub(crate) mod stored;
mod submit;
pub(crate) mod task;
mod task_set;
pub(crate) mod workflows;

use std::sync::Arc;

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use quorate_types::attestation::AttemptFailure;
use quorate_types::doctor::Evictions;
use quorate_types::{
    AgentId, Faults, GroupId, Incarnation, Index, PolicyEpoch, RequestError, TaskId, Time, Token,
};

use self::archive::Archive;
use self::expiry::Eviction;
use self::fairness::{KeyIndex, QuotaTable};
use self::index::TaskIndex;
use self::schedules::Schedules;
use self::spec::SpecCache;
use self::submit::GraphKeys;
use self::task::Task;
use self::workflows::WorkflowTable;
use crate::clock::ApplyAt;
use crate::clock::CivilClock;
use crate::command::{AdoptedStatus, ShardCommand};
use crate::kv::Kv;
use crate::limits::{Limits, TaskLimits};
use crate::outcome::{Events, Outcome};
use crate::set_hash::{Canonical, HashWriter, RecordHash, SetHash, canonical};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct AdoptedAgent {
    pub(crate) agent: AgentId,
    pub(crate) incarnation: Incarnation,
    /// Whether the incarnation may hold leases.
    pub(crate) live: bool,
    /// Leases that this shard has granted to the agent, over all its incarnations.
    pub(crate) given: u64,
    /// Whether the incarnation is not live yet, rather than no longer.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) standby: bool,
}

impl AdoptedAgent {
    pub(crate) const fn status(&self) -> AdoptedStatus {
        match (self.live, self.standby) {
            (true, _) => AdoptedStatus::Live,
            (false, true) => AdoptedStatus::Standby,
            (false, false) => AdoptedStatus::Retired,
        }
    }
}

impl Canonical for AdoptedAgent {
    fn write(&self, out: &mut HashWriter) {
        let Self { agent, incarnation, live, given, standby } = *self;
        (agent, incarnation).write(out);
        (live, given).write(out);
        // Other agents add nothing, so the digest matches that of older feature levels.
        if standby {
            standby.write(out);
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct AdoptedPolicy {
    pub(crate) slot: String,
    pub(crate) epoch: PolicyEpoch,
    pub(crate) index: Index,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct EpochCount {
    pub(crate) epoch: PolicyEpoch,
    pub(crate) count: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ShardCounters {
    /// The next task sequence number.
    pub(crate) tasks: u64,
    /// The last fencing token granted, or 0 before the first.
    pub(crate) token: Token,
    pub(crate) completions: u64,
    /// The system group's index at which agents were last adopted.
    pub(crate) adopted_from: Index,
    /// Absent below feature level 16.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) limits: Option<TaskLimits>,
    /// Absent until the first eviction at feature level 22. Its time is a ledger time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) evictions: Option<Evictions>,
}

impl Canonical for ShardCounters {
    fn write(&self, out: &mut HashWriter) {
        let Self { tasks, token, completions, adopted_from, limits, ref evictions } = *self;
        (tasks, token).write(out);
        (completions, adopted_from).write(out);
        // Absent limits add nothing, so the digest matches that of older feature levels.
        if let Some(limits) = limits {
            limits.write(out);
        }
        if let Some(evictions) = evictions {
            evictions.write(out);
        }
    }
}

canonical!(AdoptedPolicy { slot, epoch, index });
canonical!(EpochCount { epoch, count });
canonical!(Evictions { tasks, last, namespace, from_archive });

#[derive(Clone, Debug)]
pub(crate) struct Shard {
    pub(crate) group: GroupId,
    /// The shard number in this shard's task ids.
    pub(crate) number: u16,
    /// The number of the following shard, where a filter over all tasks continues.
    pub(crate) next_shard: Option<u16>,
    pub(crate) counters: ShardCounters,
    pub(crate) tasks: OrdMap<TaskId, Arc<Task>>,
    pub(crate) specs: SpecCache,
    pub(crate) agents: OrdMap<AgentId, AdoptedAgent>,
    pub(crate) policies: OrdMap<String, AdoptedPolicy>,
    pub(crate) decided: OrdMap<PolicyEpoch, EpochCount>,
    pub(crate) kv: Kv,
    pub(crate) schedules: Schedules,
    pub(crate) workflows: WorkflowTable,
    pub(crate) quotas: QuotaTable,
    pub(crate) archive: Archive,
    /// The whole group's clock. It is here because the order of the indexes depends on it.
    pub(crate) clock: CivilClock,
    /// Derived from `tasks`, except for the list of paused queues.
    pub(crate) indexes: TaskIndex,
    /// Derived from `tasks` and `quotas`.
    pub(crate) keys: KeyIndex,
    /// Derived from all records.
    sum: SetHash,
    limits: Limits,
    faults: Faults,
}

impl Shard {
    pub(crate) fn new(group: GroupId, faults: &Faults, limits: Limits) -> Self {
        let number = u16::try_from(group.0).unwrap_or(u16::MAX);
        Self {
            group,
            number,
            next_shard: None,
            counters: ShardCounters::default(),
            tasks: OrdMap::new(),
            specs: SpecCache::default(),
            agents: OrdMap::new(),
            policies: OrdMap::new(),
            decided: OrdMap::new(),
            kv: Kv::of(number, faults),
            schedules: Schedules::default(),
            workflows: WorkflowTable::default(),
            quotas: QuotaTable::default(),
            archive: Archive::default(),
            keys: KeyIndex::default(),
            clock: CivilClock::default(),
            indexes: TaskIndex::default(),
            sum: SetHash::default(),
            limits,
            faults: faults.clone(),
        }
    }

    pub(crate) fn advance(&mut self, now: Time) {
        self.indexes.advance(now);
        self.keys.advance(&self.quotas, now);
    }

    pub(crate) fn apply(
        &mut self,
        at: ApplyAt,
        command: ShardCommand,
        events: &mut Events,
    ) -> Outcome {
        let first_event = events.len();
        let step = match command {
            ShardCommand::Submit(submissions) => Ok(self.submit(at, submissions, events)),
            ShardCommand::SubmitBatches(batches) => {
                Ok(self.submit_batches(at, batches, GraphKeys::Shared, events))
            }
            ShardCommand::SubmitTasks(batches) => {
                Ok(self.submit_batches(at, batches, GraphKeys::Exclusive, events))
            }
            ShardCommand::Assign(assignments) => Ok(self.assign(at, assignments, events)),
            ShardCommand::AssignIf(predicted, assignments) => {
                self.assign_if(at, (predicted, assignments), events)
            }
            ShardCommand::Complete { task, token, result } => {
                self.complete(at, task, token, result, events)
            }
            ShardCommand::Attest { task, token, found, signature } => {
                self.attest(at, task, token, (found, signature), events)
            }
            ShardCommand::Fail { task, token, error, retry } => {
                self.fail(at, task, (token, AttemptFailure { error, retry }), None, events)
            }
            ShardCommand::FailPlanned { task, token, error, retry, plan } => {
                self.fail(at, task, (token, AttemptFailure { error, retry }), Some(plan), events)
            }
            ShardCommand::Defer(deferral) => self.defer(at, deferral, events),
            ShardCommand::Lose(attempts) => Ok(self.lose_attempts(at, attempts, events)),
            ShardCommand::RetryTasks(selector) => self.retry_tasks(at, &selector, events),
            ShardCommand::RemoveTasks(selector) => self.remove_tasks(at, &selector, events),
            ShardCommand::CancelTasks(selector, grace_ms) => {
                self.cancel_tasks(at, &selector, grace_ms, events)
            }
            ShardCommand::WriteJournal(write) => self.write_journal(at, write, events),
            ShardCommand::Signal(signal) => self.signal(at, signal, events),
            ShardCommand::SubmitGraph(tasks) => self.submit_graph(at, tasks, events),
            ShardCommand::AgentKv { agent, incarnation, request } => {
                self.check_primary(agent, incarnation).map(|()| self.kv.apply(at, vec![request]))
            }
            ShardCommand::Expire { leases, reason } => Ok(self.expire(at, leases, reason, events)),
            ShardCommand::Finish { namespace, attempts } => {
                Ok(self.finish_attempts(at, namespace.as_deref(), attempts, events))
            }
            ShardCommand::Cancel(task) => self.cancel(at, task, events),
            ShardCommand::AdoptAgents { from, agents } => {
                Ok(self.adopt_agents(at, from, agents, events))
            }
            ShardCommand::AdoptPolicy(adoption) => Ok(self.adopt_policy(at, adoption, events)),
            ShardCommand::PauseQueue(queue, paused) => self.pause_queue(queue, paused),
            ShardCommand::ChangeQuota(change, shards) => self.change_quota(at, *change, shards),
            ShardCommand::Schedule(command) => self.change_schedules(at, command, events),
            ShardCommand::SetLimits(limits) => {
                self.counters.limits = Some(limits);
                Ok(Outcome::Done)
            }
            ShardCommand::Sweep => Ok(self.sweep(at, Eviction::Earliest, events)),
            ShardCommand::SweepByNamespace => Ok(self.sweep(at, Eviction::FromLargest, events)),
            ShardCommand::Archive(pack, tasks) => Ok(self.archive_tasks(at, pack, tasks, events)),
            ShardCommand::TrimArchive(tasks_max) => Ok(self.trim_archive(at, tasks_max)),
            ShardCommand::RemoveListed { tasks, state, next } => {
                Ok(self.remove_listed(at, tasks, state, next, events))
            }
            ShardCommand::Kv(requests) => Ok(self.kv.apply(at, requests)),
            ShardCommand::KvExpire(leases) => Ok(self.kv.expire(at, &leases)),
            ShardCommand::RecordBlobs(blobs) => {
                for blob in blobs {
                    self.kv.blob_refs.record(blob);
                }
                Ok(Outcome::Done)
            }
        };
        self.follow_up(at, events, first_event);
        step.unwrap_or_else(Outcome::Rejected)
    }

    pub(crate) fn task(&self, id: TaskId) -> Option<&Arc<Task>> {
        self.tasks.get(&id)
    }

    pub(crate) fn allocated(&self, id: TaskId) -> bool {
        id.shard() == self.number && id.sequence() < self.counters.tasks
    }

    pub(crate) fn task_limits(&self) -> TaskLimits {
        let Limits { open_max, open_bytes_max, .. } = self.limits;
        self.counters.limits.unwrap_or(TaskLimits { open_max, open_bytes_max })
    }

    fn open_count(&self) -> u64 {
        u64::try_from(self.tasks.len() - self.indexes.expires.len()).unwrap_or(u64::MAX)
    }

    fn find(&self, id: TaskId) -> Result<Arc<Task>, RequestError> {
        self.task(id).cloned().ok_or_else(|| {
            if self.archive.contains(id) {
                return archive::refusal_of_archived(id);
            }
            let note = if self.allocated(id) { " (finished and purged)" } else { "" };
            RequestError::NotFound(format!("task {id}{note}"))
        })
    }

    fn store(&mut self, mut task: Task) {
        self.sum.add(task.seal());
        let after = Arc::new(task);
        let before = self.tasks.insert(after.id, Arc::clone(&after));
        if let Some(before) = &before {
            if !self.faults.injected().digest_stale {
                self.sum.remove(before.stored_hash());
            }
            self.indexes.update(before, &after);
        } else {
            self.indexes.insert(&after);
        }
        self.update_keys([before.as_deref(), Some(&after)]);
    }

    fn update_keys(&mut self, records: [Option<&Task>; 2]) {
        let now = self.indexes.now;
        self.keys.update(records, &self.quotas, (now, self.indexes.offset));
        let is_served = |task: &&Task| task.lease().is_some() && task.spec.fairness_key().is_none();
        if let Some(task) = records.into_iter().flatten().find(is_served)
            && let Some(tasks) = self.indexes.by_state.get_mut(task.spec.namespace.as_str())
        {
            tasks.unkeyed_served.0 = self.keys.tick(now);
        }
    }

    /// Stores a task after a change that is not a regular transition, and indexes it from scratch.
    fn replace(&mut self, task: Task) {
        self.purge(task.id);
        self.store(task);
    }

    pub(crate) fn purge(&mut self, id: TaskId) {
        if let Some(task) = self.tasks.remove(&id) {
            self.sum.remove(task.stored_hash());
            self.indexes.remove(&task);
            self.update_keys([Some(&task), None]);
        }
    }

    pub(crate) fn store_agent(&mut self, adopted: AdoptedAgent) {
        self.sum.add(RecordHash::of("adopted-agent", &adopted));
        if let Some(before) = self.agents.insert(adopted.agent, adopted) {
            self.sum.remove(RecordHash::of("adopted-agent", &before));
        }
    }

    pub(crate) fn store_policy(&mut self, adopted: AdoptedPolicy) {
        self.sum.add(RecordHash::of("adopted-policy", &adopted));
        if let Some(before) = self.policies.insert(adopted.slot.clone(), adopted) {
            self.sum.remove(RecordHash::of("adopted-policy", &before));
        }
    }

    pub(crate) fn store_epoch_count(&mut self, decided: EpochCount) {
        self.sum.add(RecordHash::of("decided", &decided));
        if let Some(before) = self.decided.insert(decided.epoch, decided) {
            self.sum.remove(RecordHash::of("decided", &before));
        }
    }

    pub(crate) fn sum(&self) -> SetHash {
        let mut sum = self.sum;
        sum.add(RecordHash::of("shard", &self.counters));
        sum.merge(self.kv.sum());
        sum.merge(self.workflows.sum());
        sum.merge(self.quotas.sum());
        sum.merge(self.archive.sum());
        sum
    }

    pub(crate) fn recompute_sum(&self) -> SetHash {
        let mut sum = SetHash::default();
        sum.add(RecordHash::of("shard", &self.counters));
        sum.merge(self.kv.recompute_sum());
        sum.merge(self.workflows.recompute_sum());
        sum.merge(self.quotas.recompute_sum());
        sum.merge(self.archive.recompute_sum());
        self.tasks.values().for_each(|task| sum.add(task.hash()));
        self.agents.values().for_each(|adopted| sum.add(RecordHash::of("adopted-agent", adopted)));
        self.policies
            .values()
            .for_each(|adopted| sum.add(RecordHash::of("adopted-policy", adopted)));
        self.decided.values().for_each(|decided| sum.add(RecordHash::of("decided", decided)));
        self.indexes.by_queue.paused.iter().for_each(|queue| sum.add(queues::paused_hash(queue)));
        self.schedules.records.values().for_each(|record| sum.add(record.hash()));
        sum
    }

    /// Restores a task. Returns false if its id is already present.
    pub(crate) fn restore_task(&mut self, task: Task) -> bool {
        if self.tasks.contains_key(&task.id) {
            return false;
        }
        self.store(task);
        if self.faults.injected().keys_not_restored {
            self.indexes.identities.clear_keys();
        }
        true
    }
}
