//! The system state machine: nodes, agents, members, slots, plugins and the feature level.
//!
//! A node start, an agent registration and a policy activation each start a new epoch that fences
//! the earlier ones. Tasks are affected only once their shard adopts the new epoch.

mod council;
pub(crate) mod members;
pub(crate) mod plugin_registry;
mod registration;
pub(crate) mod rollout;

use std::sync::Arc;

use bytes::Bytes;
use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};

use quorate_types::rollout::Plan;
use quorate_types::{
    AgentId, AgentSpec, Digest, EventKind, GroupId, Incarnation, Index, NodeId, PolicyEpoch,
    Refusal, Time,
};

use self::members::Roster;
use self::plugin_registry::{Item, Place, audited};
use self::rollout::Course;
use crate::command::{Activate, AuditNote, Offer, SystemCommand};
use crate::entry::Moment;
use crate::feature_level::{
    FEATURE_LEVEL_CAPABILITIES, FEATURE_LEVEL_COUNCIL, FEATURE_LEVEL_FIRST, FEATURE_LEVEL_LIBRARY,
};
use crate::limits::{Bounds, check_policy, slots_max};
use crate::outcome::{CommandResult, Outcome};
use crate::set_hash::{Mark, SetHash, canonical};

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

    fn activate(
        &mut self,
        at: Moment,
        activate: Activate,
        events: &mut Vec<EventKind>,
    ) -> CommandResult {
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

    fn raise(&mut self, level: u32) -> CommandResult {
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
