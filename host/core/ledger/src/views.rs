//! One node's view of all groups, for queries that span groups. Each group is at its own index, so
//! one group's record of another can lag slightly.

mod agents;
mod archive;
mod attachments;
mod blob_access;
mod cold;
mod explain;
mod kept_versions;
mod queues;
mod quotas;
mod search;
mod setup;
mod stores;
mod stuck;
mod transcripts;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_types::attestation::{AttemptResult, Attestation};
use quorate_types::kv::{KvRead, KvReadResult};
use quorate_types::policy_slot::PolicyKind;
use quorate_types::rollout::RolloutView;
use quorate_types::view::{LeaseGrant, LeaseView, PolicyView, TaskView};
use quorate_types::{
    AgentId, Digest, Faults, GroupId, NodeId, PolicyEpoch, RequestError, Requirements, ShardLayout,
    TaskId, TaskState, Time, Timeouts, Token, TraceId,
};

pub use self::archive::{ArchiveRead, TaskRead, WantedPack};
pub use self::attachments::AttachmentIndex;
pub use self::cold::{ColdRead, SessionRead};
pub use self::stores::StoreGauge;
use crate::command::SLOT_BALANCER;
use crate::kv;
use crate::ledger::Ledger;
use crate::system::agents::Tag;
use crate::system::members::MemberList;
use crate::system::records::{Agent, Node, Policy};
use crate::system::slots::Rollout;

/// The latest applied ledger of each group. A clone costs a few reference counts.
#[derive(Clone, Debug)]
pub struct Views {
    layout: ShardLayout,
    /// Indexed by group id.
    groups: Vec<Arc<Ledger>>,
}

impl Views {
    /// Creates empty views.
    pub fn new(layout: ShardLayout) -> Self {
        Self::with_faults(layout, &Faults::none())
    }

    /// Creates empty views with injected bugs.
    pub fn with_faults(layout: ShardLayout, faults: &Faults) -> Self {
        let empty = |group| Arc::new(Ledger::for_group(layout, group, faults));
        Self { layout, groups: layout.groups().map(empty).collect() }
    }

    /// The cluster's sharding.
    pub const fn layout(&self) -> ShardLayout {
        self.layout
    }

    /// Replaces a group's ledger. Ignores a group that the cluster does not have.
    pub fn set(&mut self, group: GroupId, view: Arc<Ledger>) {
        let at = usize::try_from(group.0).unwrap_or(usize::MAX);
        if let Some(slot) = self.groups.get_mut(at) {
            *slot = view;
        }
    }

    /// A group's ledger, if the cluster has the group.
    pub fn group(&self, group: GroupId) -> Option<&Arc<Ledger>> {
        self.groups.get(usize::try_from(group.0).ok()?)
    }

    /// The ledger of the system group.
    pub fn system(&self) -> &Arc<Ledger> {
        &self.groups[0]
    }

    /// The ledgers of the shard groups, ordered by id.
    pub fn shards(&self) -> impl Iterator<Item = &Arc<Ledger>> {
        self.layout.shards().filter_map(|group| self.group(group))
    }

    /// The ledger of the shard that a task id names.
    pub fn shard_of(&self, task: TaskId) -> Option<&Arc<Ledger>> {
        self.group(self.layout.group_of_task(task)?)
    }
}

/// Tasks and leases.
impl Views {
    /// Looks up a task that is in memory.
    pub fn task(&self, id: TaskId) -> Option<TaskView> {
        self.shard_of(id)?.task(id)
    }

    /// A task's timeouts.
    pub fn timeouts(&self, id: TaskId) -> Option<&Timeouts> {
        self.shard_of(id)?.timeouts(id)
    }

    /// The trace of the request that submitted a task.
    pub fn trace_of(&self, id: TaskId) -> Option<TraceId> {
        self.shard_of(id)?.trace_of(id)
    }

    /// Returns whether the task once existed and has been purged.
    pub fn was_purged(&self, id: TaskId) -> bool {
        self.shard_of(id).is_some_and(|shard| shard.was_purged(id))
    }

    /// Counts a namespace's tasks by state, omitting states with no tasks.
    pub fn counts(&self, namespace: &str) -> BTreeMap<TaskState, u64> {
        let mut counts = BTreeMap::new();
        for (state, count) in self.shards().flat_map(|shard| shard.counts(namespace)) {
            *counts.entry(state).or_insert(0) += count;
        }
        counts
    }

    /// Returns whether any record refers to the blob.
    pub fn refers_to(&self, blob: &Digest) -> bool {
        self.groups.iter().any(|group| group.refers_to(blob))
    }

    /// Returns whether a record refers to the digest, and it is known to be a blob.
    pub fn needs_blob(&self, blob: &Digest) -> bool {
        self.groups.iter().any(|group| group.needs_blob(blob))
    }

    /// The ledgers of all groups, ordered by id.
    pub fn ledgers(&self) -> impl Iterator<Item = &Arc<Ledger>> {
        self.groups.iter()
    }

    /// A task's lease.
    pub fn lease(&self, task: TaskId) -> Option<LeaseView> {
        self.shard_of(task)?.lease(task)
    }

    /// A task's lease together with its specification.
    pub fn grant(&self, task: TaskId) -> Option<LeaseGrant> {
        self.shard_of(task)?.grant(task)
    }

    /// The unsigned attestation for an attempt's result. `None` if results are not compared.
    pub fn attestation(
        &self,
        task: TaskId,
        token: Token,
        found: &AttemptResult,
    ) -> Option<Attestation> {
        self.shard_of(task)?.attestation(task, token, found)
    }

    /// Returns whether the task needs matching results from several nodes.
    pub fn is_compared(&self, task: TaskId) -> bool {
        self.shard_of(task).is_some_and(|shard| shard.is_compared(task))
    }

    /// The token of the lease that produced the task's latest attestation.
    pub fn last_attested_token(&self, task: TaskId) -> Option<Token> {
        self.shard_of(task)?.last_attested_token(task)
    }

    /// Returns whether the worker deferred the attempt under this lease.
    pub fn was_deferred(&self, task: TaskId, token: Token) -> bool {
        self.shard_of(task).is_some_and(|shard| shard.was_deferred(task, token))
    }

    /// One agent's leases.
    pub fn leases_of(&self, agent: AgentId) -> impl Iterator<Item = LeaseView> {
        self.shards().flat_map(move |shard| shard.leases_of(agent))
    }

    /// The number of leases that an agent holds.
    pub fn leases_count(&self, agent: AgentId) -> usize {
        self.shards().map(|shard| shard.leases_count(agent)).sum()
    }

    /// The task that has this agent to itself, and the time for which it still does. `now` gives the
    /// time of a shard. An agent that holds several tasks isolates none.
    pub fn isolated_on(
        &self,
        agent: AgentId,
        now: impl Fn(&Ledger) -> Time,
    ) -> Option<(TaskId, Duration)> {
        let isolated = self.shards().find_map(|shard| {
            let (task, until) = shard.isolated_on(agent)?;
            Some((task, until.since(now(shard))))
        });
        isolated.filter(|(_task, left)| !left.is_zero() && self.leases_count(agent) == 1)
    }

    /// The number of leases ever granted to an agent.
    pub fn leases_granted(&self, agent: AgentId) -> u64 {
        self.shards().map(|shard| shard.shard.epochs().given(agent)).sum()
    }
}

/// Keys, leases and locks.
impl Views {
    /// Reads from the applied state of each group involved, and merges the results.
    ///
    /// # Errors
    /// The same as [`Ledger::kv_read`].
    pub fn kv_read(&self, read: &KvRead) -> Result<KvReadResult, RequestError> {
        let groups = read.groups(self.layout);
        let mut found = groups.iter().filter_map(|group| self.group(*group));
        let first = found.next().unwrap_or_else(|| self.system()).kv_read(read)?;
        found.try_fold(first, |all, ledger| Ok(kv::merge_reads(read, all, ledger.kv_read(read)?)))
    }
}

/// Nodes, agents and slots.
impl Views {
    /// The agents that are not retired, ordered by id. Some may be down or standbys.
    pub fn agents(&self) -> impl Iterator<Item = &Agent> {
        self.system().agents()
    }

    /// Looks up a live or retired agent.
    pub fn agent(&self, id: AgentId) -> Option<&Agent> {
        self.system().agent(id)
    }

    /// The active agents that meet the requirements.
    pub fn agents_for(&self, wanted: &Requirements) -> impl Iterator<Item = &Agent> {
        self.system().agents_for(wanted)
    }

    /// The agents that are not retired and have all `tags`, ordered by id.
    pub fn find_agents(&self, tags: &[Tag<'_>]) -> impl Iterator<Item = &Agent> + use<'_> {
        self.system().find_agents(tags)
    }

    /// The registered nodes, up or down, ordered by id.
    pub fn nodes(&self) -> impl Iterator<Item = &Node> {
        self.system().nodes()
    }

    /// The member list.
    pub fn member_list(&self) -> &Arc<MemberList> {
        self.system().member_list()
    }

    /// Looks up a registered node.
    pub fn node(&self, id: NodeId) -> Option<&Node> {
        self.system().node(id)
    }

    /// The active policy of a slot.
    pub fn policy(&self, slot: &str) -> Option<&Policy> {
        self.system().policy(slot)
    }

    /// The lowest epoch that any shard has adopted for a slot.
    pub fn adopted_epoch(&self, slot: &str) -> PolicyEpoch {
        self.shards().map(|shard| shard.adopted_epoch(slot)).min().unwrap_or_default()
    }

    /// The API's view of every slot, with `nodes` left empty.
    pub fn policies(&self) -> Vec<PolicyView> {
        let system = &self.system().system;
        let new = system
            .slots()
            .rollouts()
            .keys()
            .filter(|slot| !system.slots().policies().contains_key(*slot));
        let new = new.map(|slot| Arc::new(Policy::native(slot)));
        let slots = system.slots().policies().values().cloned().chain(new).map(|policy| {
            let adopted = self.shards().filter_map(|shard| {
                let index = shard.shard.epochs().adopted_index(&policy.slot, policy.epoch)?;
                Some((shard.group(), index))
            });
            let history = system.slots().rollouts().get(&policy.slot);
            PolicyView {
                slot: policy.slot.clone(),
                name: policy.name.clone(),
                digest: policy.digest,
                epoch: policy.epoch,
                index: policy.index,
                adopted: adopted.collect(),
                nodes: BTreeMap::new(),
                decisions: self.decisions(&policy.slot),
                rollout: history
                    .and_then(|history| history.rollout.as_ref())
                    .map(|rollout| rollout_view(self.system(), rollout)),
                history: history.map(|history| history.steps.clone()).unwrap_or_default(),
            }
        });
        slots.collect()
    }

    fn decisions(&self, slot: &str) -> BTreeMap<PolicyEpoch, u64> {
        let mut decisions = BTreeMap::new();
        for (epoch, count) in self.shards().flat_map(|shard| shard.decisions(slot)) {
            *decisions.entry(epoch).or_insert(0) += count;
        }

        // The shards count the assignments of all scopes together.
        let scoped = self.system().system.slots().scoped_histories(PolicyKind::Balancer);
        let owners: BTreeMap<PolicyEpoch, &str> = scoped
            .flat_map(|history| history.steps.iter().map(|step| (step.epoch, &*history.slot)))
            .collect();
        decisions
            .retain(|epoch, _count| owners.get(epoch).copied().unwrap_or(SLOT_BALANCER) == slot);
        decisions
    }
}

fn rollout_view(system: &Ledger, rollout: &Rollout) -> RolloutView {
    let Rollout { policy, plan, stage, since, origin: _ } = rollout;
    let (name, digest, epoch) = (policy.name.clone(), policy.digest, policy.epoch);
    let since = system.display_time(*since);
    RolloutView { name, digest, epoch, plan: plan.clone(), stage: *stage, since }
}
