//! The system state machine: nodes, agents, members, slots, plugins and the feature level.
//!
//! A node start, an agent registration and a policy activation each start a new epoch that fences
//! the earlier ones. Tasks are affected only once their shard adopts the new epoch.

mod access;
pub(crate) mod agent_index;
mod audit;
mod council;
pub(crate) mod deployments;
mod joining;
mod liveness;
pub(crate) mod members;
mod plugin_registry;
mod registration;
pub(crate) mod rollout;
mod rotation;
pub(crate) mod secrets;
pub(crate) mod standby;
mod swarms;
pub(crate) mod tables;

use std::sync::Arc;

use bytes::Bytes;
use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};

use quorate_types::agent::AgentOptions;
use quorate_types::feature_level::{
    FEATURE_LEVEL_CAPABILITIES, FEATURE_LEVEL_COUNCIL, FEATURE_LEVEL_FIRST, FEATURE_LEVEL_REGISTRY,
};
use quorate_types::recovery::Loss;
use quorate_types::rollout::Plan;
use quorate_types::{
    AgentId, AgentSpec, Digest, EventKind, Faults, GroupId, Incarnation, Index, NodeId,
    PolicyEpoch, RequestError, Time,
};

use self::agent_index::AgentIndex;
use self::members::MemberList;
use self::rollout::SlotHistory;
use self::standby::Role;
use self::tables::Tables;
use crate::clock::ApplyAt;
use crate::command::{Activate, AuditNote, Offer, SystemCommand};
use crate::limits::{Limits, check_policy, slots_max};
use crate::outcome::{Events, Outcome, StepResult};
use crate::set_hash::{Canonical, HashWriter, RecordHash, SetHash, canonical};

/// A registered node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Node {
    /// The node's id.
    pub id: NodeId,
    /// The node's incarnation, from 1.
    pub incarnation: Incarnation,
    /// The node's name in the config file.
    pub name: String,
    /// The node's API address, if it is advertised.
    pub api: Option<String>,
    /// The random id that the node chose at startup.
    pub boot: u64,
    /// The reason that this incarnation ended, if it has.
    pub down: Option<String>,
}

/// The end of an agent's incarnation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Retired {
    /// The ledger time of retirement.
    pub at: Time,
    /// The reason for retirement.
    pub reason: String,
}

/// A registered agent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Agent {
    /// The agent's id.
    pub id: AgentId,
    /// The agent's incarnation, from 1.
    pub incarnation: Incarnation,
    /// The specification from the registration.
    pub spec: AgentSpec,
    /// Set once this incarnation has ended.
    pub retired: Option<Retired>,
    /// The time at which the agent was last seen, while it is marked as down.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub down: Option<Time>,
    /// The role that the agent shares with its standbys or its primary.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub role: Option<Role>,
    /// The name of a hosted agent's plugin.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub plugin: Option<String>,
    /// The cause that ended the latest incarnation that has ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended: Option<Loss>,
    /// The optional parts of the registration.
    #[serde(default, skip_serializing_if = "AgentOptions::is_default")]
    pub options: AgentOptions,
}

canonical!(AgentOptions { calls, queues, deployment, swarms });

impl Canonical for Agent {
    fn write(&self, out: &mut HashWriter) {
        let Self { id, incarnation, spec, retired, down, role, plugin, ended, options } = self;
        (*id, *incarnation).write(out);
        spec.write(out);
        retired.write(out);
        // These fields are absent below feature level 11, and then add nothing to the digest.
        if down.is_some() || role.is_some() || plugin.is_some() || ended.is_some() {
            (*down, *ended).write(out);
            role.write(out);
            plugin.write(out);
        }
        // The same holds for the options below feature level 13.
        if !options.is_default() {
            "options".write(out);
            options.write(out);
        }
    }
}

/// A policy version in a slot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Policy {
    /// The slot.
    pub slot: String,
    /// The policy's name.
    pub name: String,
    /// The digest of the component's blob.
    pub digest: Digest,
    /// The WIT world that the component targets.
    pub world: String,
    /// The configuration passed to the policy.
    pub config: Bytes,
    /// The version's epoch, from 1. Epoch 0 is the native default, before any activation.
    pub epoch: PolicyEpoch,
    /// The log index that activated the version.
    pub index: Index,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct SystemCounters {
    pub(crate) feature_level: u32,
    /// The last agent id allocated. Ids start at 1.
    pub(crate) agents: u64,
    /// The cluster's shard count, or 0 until the first node registers.
    pub(crate) shards: u16,
}

canonical!(Node { id, incarnation, name, api, boot, down });
canonical!(Retired { at, reason });
canonical!(Policy { slot, name, digest, world, config, epoch, index });
canonical!(SystemCounters { feature_level, agents, shards });

#[derive(Clone, Debug, Default)]
pub(crate) struct System {
    pub(crate) counters: SystemCounters,
    pub(crate) nodes: OrdMap<NodeId, Arc<Node>>,
    pub(crate) agents: OrdMap<AgentId, Arc<Agent>>,
    pub(crate) policies: OrdMap<String, Arc<Policy>>,
    /// Only for slots that were offered a version, which requires feature level 3.
    pub(crate) rollouts: OrdMap<String, Arc<SlotHistory>>,
    pub(crate) tables: Arc<Tables>,
    pub(crate) member_list: Arc<MemberList>,
    /// Derived: agents by namespace and name.
    pub(crate) names: OrdMap<Arc<(String, String)>, AgentId>,
    /// Derived: the agents that are not retired, by their properties.
    pub(crate) index: AgentIndex,
    /// Derived: the primaries that a promotion has fenced.
    pub(crate) fenced: OrdSet<AgentId>,
    /// Derived: the agents that were promoted, by the index of their latest promotion.
    pub(crate) promoted: OrdSet<(Index, AgentId)>,
    /// Derived: the roles that may need a promotion, because they changed since they were checked.
    unchecked_roles: OrdSet<(String, String)>,
    pub(crate) swarms: swarms::SwarmIndex,
    /// Derived: the retired agents, longest retired first.
    retired: OrdSet<(Time, AgentId)>,
    /// Derived: the agents that are down but not retired, longest silent first.
    down: OrdSet<(Time, AgentId)>,
    /// Derived: the agents of each role, by namespace and role name.
    pub(crate) roles: OrdMap<(String, String), OrdSet<AgentId>>,
    pub(crate) sum: SetHash,
    limits: Limits,
    faults: Faults,
}

impl System {
    pub(crate) fn new(faults: &Faults, limits: Limits) -> Self {
        let counters = SystemCounters { feature_level: FEATURE_LEVEL_FIRST, agents: 0, shards: 0 };
        Self { counters, limits, faults: faults.clone(), ..Self::default() }
    }

    /// Applies a command, and audits it if it succeeded or was denied.
    pub(crate) fn apply(
        &mut self,
        at: ApplyAt,
        command: SystemCommand,
        events: &mut Events,
    ) -> Outcome {
        // From the council's level on, only a proposer bypassing rollouts uses `ActivatePolicy`.
        let is_direct = matches!(command, SystemCommand::ActivatePolicy(_));
        let audit_from = if is_direct { FEATURE_LEVEL_COUNCIL } else { FEATURE_LEVEL_REGISTRY };
        let entry = audit::audit_note(self, &command);
        let review = self.review_swarms(Some(&command));
        let result = match command {
            SystemCommand::NodeUp(up) => self.node_up(at, up, events),
            SystemCommand::NodeDown(down) => self.node_down(at, down, events),
            SystemCommand::RegisterAgent(spec) => self.register(spec.into(), events),
            SystemCommand::Register(registration) => self.register(registration, events),
            SystemCommand::SetLiveness(changes) => Ok(self.set_liveness(at, &changes)),
            SystemCommand::MoveAgents(moves) => Ok(self.move_agents(&moves, events)),
            SystemCommand::Swarm(change) => self.change_swarm(at, change),
            SystemCommand::RemoveAgents { absent_ms } => {
                Ok(self.remove_agents(at, absent_ms, events))
            }
            SystemCommand::Promote(promote, reason) => {
                self.promote_standby(at, promote, reason, events)
            }
            SystemCommand::RetireAgent(retire) => self.retire_agent(at, retire, events),
            SystemCommand::ActivatePolicy(activate) => self.activate(at, activate, events),
            SystemCommand::RaiseFeatureLevel(level) => self.raise(level),
            SystemCommand::SeedMembers(members) => self.seed_members(members),
            SystemCommand::AdmitMember(member) => self.admit_member(member),
            SystemCommand::RemoveMember(id) => self.remove_member(at, id, events),
            SystemCommand::ReserveVoters(reservation) => self.reserve_voters(reservation),
            SystemCommand::OfferPolicy(offer) => self.offer(at, offer, events),
            SystemCommand::AdvancePolicy(advance) => self.advance(at, advance, events),
            SystemCommand::RevertPolicy(revert) => self.revert(at, revert, events),
            SystemCommand::ChangeRegistry(change) => self.change_registry(at, change, events),
            SystemCommand::Cluster(command) => self.change_cluster(at, command, events),
            SystemCommand::Deployment(command) => self.change_deployments(at, command, events),
            SystemCommand::SetSecret(id, value) => self.set_secret(at, id, value),
            SystemCommand::RemoveSecret(id) => self.remove_secret(&id),
            SystemCommand::RotateSecret(step) => self.rotate_secret(at.civil, step),
            SystemCommand::ReencryptSecrets(values) => Ok(self.reencrypt_secrets(values)),
            SystemCommand::Audit(note) => {
                self.audit(at, note);
                Ok(Outcome::Done)
            }
            SystemCommand::SetCapabilities(change) => self.set_capabilities(change, events),
        };
        if result.is_ok() {
            self.replace_absent_primaries(at, events);
        }
        self.settle_swarms(at, &review);
        // Use the level after the command, as the first releases with an audit log did.
        let entry = entry.filter(|_note| self.counters.feature_level >= audit_from);
        match (&result, entry) {
            (Ok(_outcome), Some(note)) => self.audit(at, note),
            (Err(RequestError::Denied(reason)), Some(note)) => {
                self.audit(at, AuditNote { denied: Some(reason.clone()), ..note });
            }
            (Err(_), _) | (_, None) => {}
        }
        result.unwrap_or_else(Outcome::Rejected)
    }

    fn activate(&mut self, at: ApplyAt, activate: Activate, events: &mut Events) -> StepResult {
        if self.rollouts.contains_key(&activate.slot) {
            let plan = Plan { soak_ms: 0, ..Plan::default() };
            return self.offer(at, Offer { activate, plan, origin: None }, events);
        }
        let policy = self.next_version(at, activate)?;
        if let Some(same) = self.already_active(&policy) {
            return Ok(same);
        }
        let (slot, name, epoch) = (policy.slot.clone(), policy.name.clone(), policy.epoch);
        let step = "activated".to_owned();
        events.push(EventKind::Policy { slot, name, epoch, step, group: GroupId::SYSTEM });
        let outcome = Outcome::Activated(policy.epoch, at.index);
        self.store_policy(policy);
        Ok(outcome)
    }

    /// Validates a policy and gives it the slot's next epoch.
    pub(crate) fn next_version(
        &self,
        at: ApplyAt,
        activate: Activate,
    ) -> Result<Policy, RequestError> {
        check_policy(&activate.slot, &activate.name, &activate.world, &activate.config)?;
        let limit = slots_max(self.counters.feature_level);
        if !self.policies.contains_key(&activate.slot) && self.policies.len() >= limit {
            return Err(RequestError::Invalid(format!("all {limit} policy slots are in use")));
        }
        let epoch = PolicyEpoch(self.last_epoch(&activate.slot).0 + 1);
        let Activate { slot, name, digest, world, config } = activate;
        let policy = Policy { slot, name, digest, world, config, epoch, index: at.index };
        self.check_pinned(&policy)?;
        Ok(policy)
    }

    /// Returns the original outcome if the same policy is already active.
    pub(crate) fn already_active(&self, policy: &Policy) -> Option<Outcome> {
        let current = self.policies.get(&policy.slot)?;
        let same =
            **current == Policy { epoch: current.epoch, index: current.index, ..policy.clone() };
        same.then_some(Outcome::Activated(current.epoch, current.index))
    }

    fn raise(&mut self, level: u32) -> StepResult {
        let current = self.counters.feature_level;
        if level < current {
            return Err(RequestError::Conflict(format!(
                "the feature level is {current} and is never lowered"
            )));
        }
        self.counters.feature_level = level;
        Ok(Outcome::Done)
    }
}

fn name_of(agent: &Agent) -> (String, String) {
    (agent.spec.namespace.clone(), agent.spec.name.clone())
}

/// Writers that keep the records, their digest and their indexes consistent.
impl System {
    pub(crate) fn store_node(&mut self, node: Node) {
        self.sum.add(RecordHash::of("node", &node));
        if let Some(before) = self.nodes.insert(node.id, Arc::new(node)) {
            self.sum.remove(RecordHash::of("node", &*before));
        }
    }

    pub(crate) fn store_agent(&mut self, agent: Agent) {
        self.sum.add(RecordHash::of("agent", &agent));
        let agent = Arc::new(agent);
        let before = self.agents.insert(agent.id, Arc::clone(&agent));
        self.index.update(agent.id, before.as_deref(), Some(&agent));
        if let Some(before) = before {
            self.sum.remove(RecordHash::of("agent", &*before));
            self.unindex(&before);
        } else {
            self.names.insert(Arc::new(name_of(&agent)), agent.id);
        }
        self.retired.extend(agent.retired.as_ref().map(|retired| (retired.at, agent.id)));
        self.fenced.extend(agent.is_fenced().then_some(agent.id));
        self.promoted.extend(agent.promotion().map(|promoted| (promoted.index, agent.id)));
        self.swarms.insert(&agent);
        if let (Some(seen), None) = (agent.down, &agent.retired) {
            self.down.insert((seen, agent.id));
        }
        if let Some(role) = agent.role_key() {
            self.unchecked_roles.insert(role.clone());
            self.roles.entry(role).or_default().insert(agent.id);
        }
    }

    fn remove_agent(&mut self, id: AgentId) -> Option<Arc<Agent>> {
        let agent = self.agents.remove(&id)?;
        self.sum.remove(RecordHash::of("agent", &*agent));
        self.index.update(id, Some(&agent), None);
        self.unindex(&agent);
        self.names.remove(&name_of(&agent));
        Some(agent)
    }

    fn unindex(&mut self, agent: &Agent) {
        self.swarms.remove(agent);
        if let Some(retired) = &agent.retired {
            self.retired.remove(&(retired.at, agent.id));
            self.fenced.remove(&agent.id);
        }
        if let Some(promoted) = agent.promotion() {
            self.promoted.remove(&(promoted.index, agent.id));
        }
        if let Some(seen) = agent.down {
            self.down.remove(&(seen, agent.id));
        }
        if let Some(role) = agent.role_key()
            && let Some(members) = self.roles.get_mut(&role)
        {
            members.remove(&agent.id);
            if members.is_empty() {
                self.roles.remove(&role);
            }
            self.unchecked_roles.insert(role);
        }
    }

    pub(crate) fn store_policy(&mut self, policy: Policy) {
        self.sum.add(RecordHash::of("policy", &policy));
        if let Some(before) = self.policies.insert(policy.slot.clone(), Arc::new(policy)) {
            self.sum.remove(RecordHash::of("policy", &*before));
        }
    }

    pub(crate) fn store_history(&mut self, mut history: SlotHistory) {
        history.trim(self.counters.feature_level >= FEATURE_LEVEL_CAPABILITIES);
        self.sum.add(RecordHash::of("course", &history));
        if let Some(before) = self.rollouts.insert(history.slot.clone(), Arc::new(history)) {
            self.sum.remove(RecordHash::of("course", &*before));
        }
    }

    pub(crate) fn tables_mut(&mut self) -> &mut Tables {
        Arc::make_mut(&mut self.tables)
    }

    pub(crate) fn sum(&self) -> SetHash {
        let mut sum = self.sum;
        sum.merge(self.tables.sum());
        sum.add(RecordHash::of("system", &self.counters));
        sum
    }

    pub(crate) fn recompute_sum(&self) -> SetHash {
        let mut sum = SetHash::default();
        sum.add(RecordHash::of("system", &self.counters));
        self.member_list.hashes().for_each(|hash| sum.add(hash));
        self.nodes.values().for_each(|node| sum.add(RecordHash::of("node", &**node)));
        self.agents.values().for_each(|agent| sum.add(RecordHash::of("agent", &**agent)));
        self.policies.values().for_each(|policy| sum.add(RecordHash::of("policy", &**policy)));
        self.rollouts.values().for_each(|history| sum.add(RecordHash::of("course", &**history)));
        self.tables.items().for_each(|item| sum.add(item.hash()));
        sum
    }
}
