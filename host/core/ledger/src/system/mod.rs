//! The system state machine: nodes, agents, members, slots, plugins and the feature level.
//!
//! A node start, an agent registration and a policy activation each start a new epoch that fences
//! the earlier ones. Tasks are affected only once their shard adopts the new epoch.

use std::sync::Arc;

use bytes::Bytes;
use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};

use quorate_types::rollout::Plan;
use quorate_types::{
    AgentId, AgentSpec, Digest, EventKind, GroupId, Incarnation, Index, NodeId, PolicyEpoch,
    Refusal, Time,
};

use crate::bounds::{
    BUSY_RETRY_MS, Bounds, FEATURE_LEVEL_CAPABILITIES, FEATURE_LEVEL_COUNCIL, FEATURE_LEVEL_FIRST,
    FEATURE_LEVEL_LIBRARY, check_agent, check_policy, clip, slots_max,
};
use crate::command::{
    Activate, AuditNote, NodeDown, NodeUp, Offer, RetireAgent, SetCapabilities, SystemCommand,
};
use crate::library::{Item, Place, audited};
use crate::outcome::Outcome;
use crate::rollout::Course;
use crate::roster::Roster;
use crate::set_hash::{Mark, SetHash, canonical};
use crate::shard::Moment;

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
pub(crate) struct Counters {
    pub(crate) feature_level: u32,
    /// The last agent id allocated. Ids start at 1.
    pub(crate) agents: u64,
    /// The cluster's shard count, or 0 until the first node registers.
    pub(crate) shards: u16,
}

canonical!(Node { id, incarnation, name, api, boot, down });
canonical!(Retired { at, reason });
canonical!(Agent { id, incarnation, spec, retired });
canonical!(Policy { slot, name, digest, world, config, epoch, index });
canonical!(Counters { feature_level, agents, shards });

#[derive(Clone, Debug, Default)]
pub(crate) struct System {
    pub(crate) counters: Counters,
    pub(crate) nodes: OrdMap<NodeId, Arc<Node>>,
    pub(crate) agents: OrdMap<AgentId, Arc<Agent>>,
    pub(crate) policies: OrdMap<String, Arc<Policy>>,
    /// Only for slots that were offered a version, which requires feature level 3.
    pub(crate) courses: OrdMap<String, Arc<Course>>,
    /// Empty below feature level 4.
    pub(crate) library: OrdMap<Place, Arc<Item>>,
    pub(crate) roster: Arc<Roster>,
    /// Derived: agents by namespace and name.
    pub(crate) names: OrdMap<Arc<(String, String)>, AgentId>,
    /// Derived: the live agents.
    pub(crate) live: OrdSet<AgentId>,
    /// Derived: the retired agents, longest retired first.
    retired: OrdSet<(Time, AgentId)>,
    pub(crate) sum: SetHash,
    bounds: Bounds,
}

pub(crate) type Step = Result<Outcome, Refusal>;

impl System {
    pub(crate) fn new(bounds: Bounds) -> Self {
        let counters = Counters { feature_level: FEATURE_LEVEL_FIRST, agents: 0, shards: 0 };
        Self { counters, bounds, ..Self::default() }
    }

    /// Applies a command, and audits it if it succeeded or was denied.
    pub(crate) fn apply(
        &mut self,
        at: Moment,
        command: SystemCommand,
        events: &mut Vec<EventKind>,
    ) -> Outcome {
        // From the council's level on, only a proposer that bypasses rollouts uses
        // `ActivatePolicy`.
        let is_late = matches!(command, SystemCommand::ActivatePolicy(_));
        let noted_from = if is_late { FEATURE_LEVEL_COUNCIL } else { FEATURE_LEVEL_LIBRARY };
        let noted = audited(&command);
        let step = match command {
            SystemCommand::NodeUp(up) => self.node_up(at, up, events),
            SystemCommand::NodeDown(down) => self.node_down(at, down, events),
            SystemCommand::RegisterAgent(spec) => self.register(spec, events),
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
            SystemCommand::ChangeLibrary(change) => self.change_library(at, change, events),
            SystemCommand::Note(note) => self.note(at, note),
            SystemCommand::SetCapabilities(change) => self.set_capabilities(change, events),
        };
        // Use the level after the command, as the first releases with an audit log did.
        let noted = noted.filter(|_note| self.counters.feature_level >= noted_from);
        let step = match (step, noted) {
            (Ok(outcome), Some(note)) => self.note(at, note).map(|_noted| outcome),
            (Err(Refusal::Denied(why)), Some(note)) => {
                let note = AuditNote { denied: Some(why.clone()), ..note };
                self.note(at, note).and(Err(Refusal::Denied(why)))
            }
            (step, _) => step,
        };
        step.unwrap_or_else(Outcome::Refused)
    }

    fn node_up(&mut self, at: Moment, up: NodeUp, events: &mut Vec<EventKind>) -> Step {
        self.expect_member(up.node)?;
        let settled = self.counters.shards;
        if settled != 0 && settled != up.shards {
            return Err(Refusal::Conflict(format!(
                "the cluster's shard count is fixed at {settled}, but node {} is configured with \
                 {}; set `shards = {settled}` under [cluster] in its config file",
                up.node, up.shards
            )));
        }
        self.counters.shards = up.shards;
        let before = self.nodes.get(&up.node).cloned();
        if let Some(node) = before.iter().find(|node| node.down.is_none() && node.boot == up.boot) {
            return Ok(Outcome::NodeUp(node.incarnation));
        }
        let incarnation = Incarnation(before.map_or(0, |node| node.incarnation.0) + 1);
        let NodeUp { node: id, name, api, shards: _, boot } = up;
        self.store_node(Node { id, incarnation, name, api, boot, down: None });
        self.retire_agents_of(at, id, "its node started again", events);
        Ok(Outcome::NodeUp(incarnation))
    }

    fn node_down(&mut self, at: Moment, down: NodeDown, events: &mut Vec<EventKind>) -> Step {
        let NodeDown { node: id, incarnation, reason } = down;
        let node = self.nodes.get(&id).ok_or_else(|| Refusal::NotFound(format!("node {id}")))?;
        if node.incarnation != incarnation {
            return Err(Refusal::Conflict(format!(
                "node {id} is at incarnation {}, not {incarnation}",
                node.incarnation
            )));
        }
        if node.down.is_none() {
            let reason = clip(reason);
            self.store_node(Node { down: Some(reason.clone()), ..Node::clone(node) });
            self.retire_agents_of(at, id, &format!("its node is down: {reason}"), events);
        }
        Ok(Outcome::Done)
    }

    pub(crate) fn retire_agents_of(
        &mut self,
        at: Moment,
        node: NodeId,
        why: &str,
        events: &mut Vec<EventKind>,
    ) {
        let agents = self.live.iter().filter_map(|id| self.agents.get(id));
        let hosted: Vec<_> = agents.filter(|agent| agent.spec.node == node).cloned().collect();
        for agent in hosted {
            self.retire(at, &agent, why.to_owned(), events);
        }
    }

    fn retire(&mut self, at: Moment, agent: &Agent, reason: String, events: &mut Vec<EventKind>) {
        let retired = Some(Retired { at: at.now, reason: reason.clone() });
        self.store_agent(Agent { retired, ..agent.clone() });
        events.push(EventKind::AgentDown {
            agent: agent.id,
            incarnation: agent.incarnation,
            reason,
        });
    }

    fn register(&mut self, spec: AgentSpec, events: &mut Vec<EventKind>) -> Step {
        check_agent(&spec)?;
        self.check_life(&spec)?;
        let name = (spec.namespace.clone(), spec.name.clone());
        let before = self.names.get(&name).and_then(|id| self.agents.get(id)).cloned();
        let (id, incarnation) = if let Some(before) = before {
            if before.retired.is_none() {
                let reason = "it registered again".to_owned();
                events.push(EventKind::AgentDown {
                    agent: before.id,
                    incarnation: before.incarnation,
                    reason,
                });
            }
            (before.id, Incarnation(before.incarnation.0 + 1))
        } else {
            self.make_room()?;
            self.counters.agents += 1;
            (AgentId(self.counters.agents), Incarnation(1))
        };
        events.push(EventKind::AgentUp {
            agent: id,
            incarnation,
            node: spec.node,
            name: spec.name.clone(),
        });
        self.store_agent(Agent { id, incarnation, spec, retired: None });
        Ok(Outcome::Registered(id, incarnation))
    }

    /// Checks that the agent's node is up, in the incarnation that the specification names.
    fn check_life(&self, spec: &AgentSpec) -> Result<(), Refusal> {
        let id = spec.node;
        let node = self.nodes.get(&id).ok_or_else(|| Refusal::NotFound(format!("node {id}")))?;
        if node.incarnation != spec.node_incarnation {
            return Err(Refusal::Conflict(format!(
                "node {id} is at incarnation {}, not {}",
                node.incarnation, spec.node_incarnation
            )));
        }
        match &node.down {
            Some(reason) => Err(Refusal::Conflict(format!(
                "node {id} was declared down in incarnation {}: {reason}; it must register again",
                node.incarnation
            ))),
            None => Ok(()),
        }
    }

    /// Evicts the longest-retired agent if the table is full.
    fn make_room(&mut self) -> Result<(), Refusal> {
        if self.agents.len() < self.bounds.agents_max {
            return Ok(());
        }
        let Some((_at, oldest)) = self.retired.get_min().copied() else {
            return Err(Refusal::Busy {
                what: "the agent registry".to_owned(),
                retry_after_ms: BUSY_RETRY_MS,
            });
        };
        if let Some(agent) = self.agents.remove(&oldest) {
            self.sum.remove(Mark::of("agent", &*agent));
            self.unplace(&agent);
            self.names.remove(&name_of(&agent));
        }
        Ok(())
    }

    fn retire_agent(
        &mut self,
        at: Moment,
        retire: RetireAgent,
        events: &mut Vec<EventKind>,
    ) -> Step {
        let RetireAgent { agent: id, incarnation, reason } = retire;
        let agent = self.agents.get(&id).cloned();
        let agent = agent.ok_or_else(|| Refusal::NotFound(format!("agent {id}")))?;
        if agent.incarnation != incarnation {
            return Err(Refusal::Conflict(format!(
                "agent {id} is at incarnation {}, not {incarnation}",
                agent.incarnation
            )));
        }
        if agent.retired.is_none() {
            self.retire(at, &agent, clip(reason), events);
        }
        Ok(Outcome::Done)
    }

    fn set_capabilities(&mut self, change: SetCapabilities, events: &mut Vec<EventKind>) -> Step {
        let SetCapabilities { agent: id, incarnation, capabilities } = change;
        let agent = self.agents.get(&id).ok_or_else(|| Refusal::NotFound(format!("agent {id}")))?;
        if agent.incarnation != incarnation || agent.retired.is_some() {
            return Err(Refusal::Conflict(format!(
                "incarnation {incarnation} of agent {id} has ended; register it again"
            )));
        }
        let spec = AgentSpec { capabilities, ..agent.spec.clone() };
        check_agent(&spec)?;
        let (node, name) = (spec.node, spec.name.clone());
        let agent = Agent { spec, ..Agent::clone(agent) };
        self.store_agent(agent);
        events.push(EventKind::AgentUp { agent: id, incarnation, node, name });
        Ok(Outcome::Done)
    }

    fn activate(&mut self, at: Moment, activate: Activate, events: &mut Vec<EventKind>) -> Step {
        if self.courses.contains_key(&activate.slot) {
            let plan = Plan { soak_ms: 0, ..Plan::default() };
            return self.offer(at, Offer { activate, plan, origin: None }, events);
        }
        let policy = self.next_version(at, activate)?;
        if let Some(same) = self.in_slot(&policy) {
            return Ok(same);
        }
        events.push(EventKind::Policy {
            slot: policy.slot.clone(),
            name: policy.name.clone(),
            epoch: policy.epoch,
            step: "activated".to_owned(),
            group: GroupId::SYSTEM,
        });
        let outcome = Outcome::Activated(policy.epoch, at.index);
        self.store_policy(policy);
        Ok(outcome)
    }

    /// Validates a policy and gives it the slot's next epoch.
    pub(crate) fn next_version(&self, at: Moment, activate: Activate) -> Result<Policy, Refusal> {
        check_policy(&activate)?;
        let most = slots_max(self.counters.feature_level);
        if !self.policies.contains_key(&activate.slot) && self.policies.len() >= most {
            return Err(Refusal::Invalid(format!("all {most} policy slots are in use")));
        }
        let epoch = PolicyEpoch(self.epoch_given(&activate.slot).0 + 1);
        let Activate { slot, name, digest, world, config } = activate;
        let policy = Policy { slot, name, digest, world, config, epoch, index: at.index };
        self.check_mandate(&policy)?;
        Ok(policy)
    }

    /// Returns the original outcome if the same policy is already active.
    pub(crate) fn in_slot(&self, policy: &Policy) -> Option<Outcome> {
        let now = self.policies.get(&policy.slot)?;
        let same = **now == Policy { epoch: now.epoch, index: now.index, ..policy.clone() };
        same.then_some(Outcome::Activated(now.epoch, now.index))
    }

    fn raise(&mut self, level: u32) -> Step {
        let now = self.counters.feature_level;
        if level < now {
            return Err(Refusal::Conflict(format!(
                "the feature level is {now} and is never lowered"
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
        self.sum.add(Mark::of("node", &node));
        if let Some(before) = self.nodes.insert(node.id, Arc::new(node)) {
            self.sum.remove(Mark::of("node", &*before));
        }
    }

    pub(crate) fn store_agent(&mut self, agent: Agent) {
        self.sum.add(Mark::of("agent", &agent));
        let agent = Arc::new(agent);
        if let Some(before) = self.agents.insert(agent.id, Arc::clone(&agent)) {
            self.sum.remove(Mark::of("agent", &*before));
            self.unplace(&before);
        } else {
            self.names.insert(Arc::new(name_of(&agent)), agent.id);
        }
        match &agent.retired {
            Some(retired) => self.retired.insert((retired.at, agent.id)).is_some(),
            None => self.live.insert(agent.id).is_some(),
        };
    }

    fn unplace(&mut self, agent: &Agent) {
        match &agent.retired {
            Some(retired) => self.retired.remove(&(retired.at, agent.id)).is_some(),
            None => self.live.remove(&agent.id).is_some(),
        };
    }

    pub(crate) fn store_policy(&mut self, policy: Policy) {
        self.sum.add(Mark::of("policy", &policy));
        if let Some(before) = self.policies.insert(policy.slot.clone(), Arc::new(policy)) {
            self.sum.remove(Mark::of("policy", &*before));
        }
    }

    pub(crate) fn store_course(&mut self, mut course: Course) {
        course.trim(self.counters.feature_level >= FEATURE_LEVEL_CAPABILITIES);
        self.sum.add(Mark::of("course", &course));
        if let Some(before) = self.courses.insert(course.slot.clone(), Arc::new(course)) {
            self.sum.remove(Mark::of("course", &*before));
        }
    }

    pub(crate) fn store_item(&mut self, item: Item) {
        self.sum.add(Mark::of("library", &item));
        if let Some(before) = self.library.insert(item.place(), Arc::new(item)) {
            self.sum.remove(Mark::of("library", &*before));
        }
    }

    pub(crate) fn forget_item(&mut self, place: &Place) -> Option<Arc<Item>> {
        let item = self.library.remove(place)?;
        self.sum.remove(Mark::of("library", &*item));
        Some(item)
    }

    pub(crate) fn restore_counters(&mut self, counters: Counters) {
        self.counters = counters;
    }

    /// The set hash of this state machine.
    pub(crate) fn sum(&self) -> SetHash {
        let mut sum = self.sum;
        sum.add(Mark::of("system", &self.counters));
        sum
    }

    /// Computes the set hash from scratch.
    pub(crate) fn recompute_sum(&self) -> SetHash {
        let mut sum = SetHash::default();
        sum.add(Mark::of("system", &self.counters));
        self.roster.marks().for_each(|mark| sum.add(mark));
        self.nodes.values().for_each(|node| sum.add(Mark::of("node", &**node)));
        self.agents.values().for_each(|agent| sum.add(Mark::of("agent", &**agent)));
        self.policies.values().for_each(|policy| sum.add(Mark::of("policy", &**policy)));
        self.courses.values().for_each(|course| sum.add(Mark::of("course", &**course)));
        self.library.values().for_each(|item| sum.add(Mark::of("library", &**item)));
        sum
    }
}
