//! Read-only queries on one group's ledger, for the leader, lease keepalives and the API.

mod agents;
mod archive;
mod blobs;
mod cluster;
mod compaction;
mod deployments;
mod disk_space;
mod events;
mod kv;
mod links;
mod live_events;
mod loaded_events;
mod placement;
mod referrers;
mod routing;
pub(crate) mod runs;
mod secrets;
mod served;
mod session_packs;
mod session_state;
mod sessions;
mod swarms;
mod timing;
mod work;
mod workflows;

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_types::attestation::{AttemptResult, Attestation};
use quorate_types::plugin::{AuditEntry, PluginRegistry, Trust};
use quorate_types::policy_slot::PolicyKind;
use quorate_types::view::{LeaseGrant, LeaseView, TaskView};
use quorate_types::{
    AgentId, Incarnation, NodeId, PolicyEpoch, TaskId, TaskState, Time, Timeouts, Token, TraceId,
};

pub use self::events::EventPage;
pub use self::live_events::LiveEvents;
pub use self::loaded_events::{EventPart, LoadedEvents};
pub use self::placement::PlacementInputs;
pub use self::routing::TaskRouting;
pub use self::session_packs::pack_mentions;
pub use self::timing::AttemptTiming;
pub use self::work::{AttemptInfo, Backlog, ReadyTask};
use crate::ledger::Ledger;
use crate::limits::TaskLimits;
use crate::system::members::MemberList;
use crate::system::records::{Agent, Node, Policy};
use crate::system::slots::SlotHistory;

/// Tasks.
impl Ledger {
    /// Returns true if both states share one agent table. Equal tables may still give false.
    pub fn has_agents_of(&self, other: &Self) -> bool {
        self.system.agents().records().ptr_eq(other.system.agents().records())
    }

    /// Returns true if both states share their active policies and all of their small tables, which
    /// include the plugin registry and the tokens.
    pub fn has_plugins_of(&self, other: &Self) -> bool {
        self.system.slots().policies().ptr_eq(other.system.slots().policies())
            && self.system.tables().is_same(other.system.tables())
    }

    /// The limits on this shard's unfinished tasks.
    pub fn task_limits(&self) -> TaskLimits {
        self.shard.tasks().limits()
    }

    /// Looks up a task that is in memory.
    pub fn task(&self, id: TaskId) -> Option<TaskView> {
        self.shard.task(id).map(|task| task.view(self.shard.clock()))
    }

    /// The namespace of a task, if it is unfinished.
    pub fn namespace_of_unfinished(&self, id: TaskId) -> Option<&str> {
        let task = self.shard.task(id).filter(|task| !task.state().is_final())?;
        Some(&task.spec.namespace)
    }

    /// A task's timeouts.
    pub fn timeouts(&self, id: TaskId) -> Option<&Timeouts> {
        self.shard.task(id).map(|task| &task.spec.timeouts)
    }

    /// The trace of the request that submitted a task.
    pub fn trace_of(&self, id: TaskId) -> Option<TraceId> {
        self.shard.task(id).map(|task| task.spec.trace)
    }

    /// Returns whether the task once existed and has been purged.
    pub fn was_purged(&self, id: TaskId) -> bool {
        self.shard.tasks().allocated(id) && !self.shard.listing().is_stored(id)
    }

    /// Counts a namespace's tasks by state, omitting states with no tasks.
    pub fn counts(&self, namespace: &str) -> BTreeMap<TaskState, u64> {
        let mut counts = BTreeMap::new();
        for (state, tasks) in self
            .shard
            .listing()
            .task_sets(namespace, |_state| true)
            .filter(|(_, it)| !it.is_empty())
        {
            *counts.entry(state).or_default() += tasks.len();
        }
        counts
    }

    /// The namespaces that have tasks.
    pub fn namespaces(&self) -> impl Iterator<Item = &str> {
        let in_memory = self.shard.tasks().by_namespace();
        let archived = self.shard.archive().namespaces();
        in_memory.keys().map(Arc::as_ref).chain(archived.filter(|it| !in_memory.contains_key(*it)))
    }
}

/// Leases.
impl Ledger {
    /// A task's lease.
    pub fn lease(&self, task: TaskId) -> Option<LeaseView> {
        self.shard.task(task)?.lease_view()
    }

    /// A task's lease together with its specification.
    pub fn grant(&self, task: TaskId) -> Option<LeaseGrant> {
        let task = self.shard.task(task)?;
        let lease = task.lease_view()?;
        Some(LeaseGrant {
            lease,
            spec: task.spec.expand(),
            state: self.small_state(task.id),
            journal: None,
        })
    }

    /// The unsigned attestation for an attempt's result. `None` if results are not compared.
    pub fn attestation(
        &self,
        task: TaskId,
        token: Token,
        found: &AttemptResult,
    ) -> Option<Attestation> {
        let task = self.shard.task(task)?;
        task.attestation(task.lease().filter(|lease| lease.token == token)?, found)
    }

    /// The token of the lease that produced the task's latest attestation.
    pub fn last_attested_token(&self, task: TaskId) -> Option<Token> {
        self.shard.task(task)?.progress().attestations.last().map(|signed| signed.token)
    }

    /// Returns whether the worker deferred the attempt under this lease.
    pub fn was_deferred(&self, task: TaskId, token: Token) -> bool {
        self.shard.task(task).is_some_and(|task| task.was_deferred(token))
    }

    /// Returns whether the task needs matching results from several nodes.
    pub fn is_compared(&self, task: TaskId) -> bool {
        self.shard.task(task).is_some_and(|task| task.spec.liars_max > 0)
    }

    /// All task leases, ordered by agent.
    pub fn leases(&self) -> impl Iterator<Item = LeaseView> {
        self.shard.leases().by_agent().values().flatten().filter_map(|id| self.lease(*id))
    }

    /// One agent's leases.
    pub fn leases_of(&self, agent: AgentId) -> impl Iterator<Item = LeaseView> {
        self.shard.leases().held_by(agent).filter_map(|id| self.lease(id))
    }

    /// The number of leases that an agent holds.
    pub fn leases_count(&self, agent: AgentId) -> usize {
        self.shard.leases().by_agent().get(&agent).map_or(0, imbl::OrdSet::len)
    }

    /// The live, adopted incarnation that assignments to the agent must carry, if any.
    pub fn assignable(&self, agent: AgentId) -> Option<Incarnation> {
        self.shard.epochs().assignable(agent)
    }
}

/// Nodes, agents and slots.
impl Ledger {
    /// The agents that are not retired, ordered by id. Some may be down or standbys. A cluster may
    /// have tens of thousands, so frequent callers use [`Self::find_agents`] or an agent feed.
    pub fn agents(&self) -> impl Iterator<Item = &Agent> {
        self.find_agents(&[])
    }

    /// Looks up a live or retired agent.
    pub fn agent(&self, id: AgentId) -> Option<&Agent> {
        self.system.agents().get(id).map(Arc::as_ref)
    }

    /// Looks up an agent by name.
    pub fn agent_named(&self, namespace: &str, name: &str) -> Option<&Agent> {
        self.system.agents().named(namespace, name).map(Arc::as_ref)
    }

    /// The time since which the longest-absent agent has been down or retired.
    pub fn oldest_absence(&self) -> Option<Time> {
        self.system.agents().oldest_absence().map(|(since, _agent)| since)
    }

    /// Returns whether the agent is a primary with a standby that is up.
    pub fn has_standby(&self, agent: AgentId) -> bool {
        let drains = &self.system.tables().drains;
        self.agent(agent).is_some_and(|agent| {
            !agent.is_standby() && self.system.agents().successor(agent, drains).is_some()
        })
    }

    /// The registered nodes, up or down, ordered by id.
    pub fn nodes(&self) -> impl Iterator<Item = &Node> {
        self.system.nodes().records().values().map(Arc::as_ref)
    }

    /// Looks up a registered node.
    pub fn node(&self, id: NodeId) -> Option<&Node> {
        self.system.nodes().get(id)
    }

    /// The member list. Pointer equality implies that the list is unchanged.
    pub const fn member_list(&self) -> &Arc<MemberList> {
        self.system.member_list()
    }

    /// The active policy of a slot.
    pub fn policy(&self, slot: &str) -> Option<&Policy> {
        self.system.slots().policies().get(slot).map(Arc::as_ref)
    }

    /// A slot's rollout history. `None` if no version was ever offered to the slot.
    pub fn slot_history(&self, slot: &str) -> Option<&SlotHistory> {
        self.system.slots().rollouts().get(slot).map(Arc::as_ref)
    }

    /// The policy versions that were stored below feature level 28, and have had no review.
    pub fn unreviewed_policies(&self) -> impl Iterator<Item = &Policy> {
        self.system.slots().unreviewed()
    }

    /// Whether an automatic rollback of the active version would restore one that fails closed.
    pub fn rollback_fails_closed(&self, slot: &str) -> bool {
        let council = &self.system.tables().council;
        self.system.slots().rollback_fails_closed(slot, council, self.feature_level())
    }

    /// The epoch that the shard has adopted for a slot, which assignments must carry.
    pub fn adopted_epoch(&self, slot: &str) -> PolicyEpoch {
        self.shard.epochs().adopted_epoch(slot)
    }

    /// Returns whether the shard accepts assignments under this balancer epoch.
    pub fn assigns_under(&self, epoch: PolicyEpoch) -> bool {
        self.shard.epochs().assigns_under(epoch, self.shard.faults())
    }

    /// The number of assignments made under each recent epoch of any balancer.
    pub fn decisions(&self, slot: &str) -> BTreeMap<PolicyEpoch, u64> {
        let is_balancer = PolicyKind::of_slot(slot) == Some(PolicyKind::Balancer);
        let counted = is_balancer.then(|| self.shard.epochs().decided().values());
        let counted = counted.into_iter().flatten();
        counted.map(|decided| (decided.epoch, decided.count)).collect()
    }
}

/// The plugin registry and the audit log.
impl Ledger {
    /// The trusted publishers and newest versions, against which nodes verify plugins.
    pub fn trust(&self) -> Trust {
        self.system.tables().registry.trust(self.system.slots().in_canary())
    }

    /// The trusted publishers, the stored releases and the council that the cluster follows.
    pub fn plugin_registry(&self) -> PluginRegistry {
        let releases = self.system.tables().registry.releases().cloned().collect();
        let council = self.system.tables().council.followed();
        PluginRegistry { publishers: self.trust().publishers, releases, council }
    }

    /// Returns the latest audit entries, newest first.
    pub fn audit(&self, most: usize) -> Vec<AuditEntry> {
        self.system.tables().audit.latest(most)
    }
}
