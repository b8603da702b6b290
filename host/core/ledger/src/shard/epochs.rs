//! The agent incarnations and policy epochs that a shard has adopted from the system state machine.
//!
//! An assignment must carry the adopted incarnation and balancer epoch. An older epoch means a stale
//! decision. A newer one would precede the adoption entry, which readers of the log rely on as the
//! boundary between epochs.

use std::cmp::Ordering;

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use quorate_types::policy_slot::{PolicyKind, PolicyScope, PolicySlotName, is_scoped};
use quorate_types::{
    AgentId, EventKind, Faults, GroupId, Incarnation, Index, PolicyEpoch, RequestError,
    Requirements,
};

use crate::command::{AdoptedStatus, AgentAdoption, PolicyAdoption, SLOT_BALANCER};
use crate::limits::{EPOCHS_MAX, GENERATION_GAP};
use crate::set_hash::{Canonical, HashWriter, RecordHash, SetHash, canonical};

/// An adoption follows its change in the system group within about one commit.
const ADOPTION_RETRY_MS: u64 = 20;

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

canonical!(AdoptedPolicy { slot, epoch, index });
canonical!(EpochCount { epoch, count });

fn agent_hash(adopted: &AdoptedAgent) -> RecordHash {
    RecordHash::of("adopted-agent", adopted)
}

fn policy_hash(adopted: &AdoptedPolicy) -> RecordHash {
    RecordHash::of("adopted-policy", adopted)
}

fn count_hash(decided: &EpochCount) -> RecordHash {
    RecordHash::of("decided", decided)
}

/// The scope of a scoped balancer's slot.
fn balancer_scope(slot: &str) -> Option<PolicyScope> {
    let parsed = PolicySlotName::parse(slot).filter(|_parsed| is_scoped(slot))?;
    (parsed.kind == PolicyKind::Balancer).then_some(parsed.scope)
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Epochs {
    /// The system group's index at which agents were last adopted.
    adopted_from: Index,
    agents: OrdMap<AgentId, AdoptedAgent>,
    policies: OrdMap<String, AdoptedPolicy>,
    /// The scoped balancers among `policies`, by precedence.
    scopes: OrdMap<PolicyScope, PolicyEpoch>,
    /// The number of assignments under each recent epoch of the balancer.
    decided: OrdMap<PolicyEpoch, EpochCount>,
    sum: SetHash,
}

/// Reads.
impl Epochs {
    pub(crate) const fn adopted_from(&self) -> Index {
        self.adopted_from
    }

    pub(crate) const fn agents(&self) -> &OrdMap<AgentId, AdoptedAgent> {
        &self.agents
    }

    pub(crate) const fn policies(&self) -> &OrdMap<String, AdoptedPolicy> {
        &self.policies
    }

    pub(crate) const fn decided(&self) -> &OrdMap<PolicyEpoch, EpochCount> {
        &self.decided
    }

    /// The agent's incarnation that may hold leases in this shard.
    pub(crate) fn assignable(&self, agent: AgentId) -> Option<Incarnation> {
        self.agents.get(&agent).filter(|adopted| adopted.live).map(|adopted| adopted.incarnation)
    }

    pub(crate) fn given(&self, agent: AgentId) -> u64 {
        self.agents.get(&agent).map_or(0, |adopted| adopted.given)
    }

    /// The adopted epoch of a slot, or 0 before the first adoption.
    pub(crate) fn adopted_epoch(&self, slot: &str) -> PolicyEpoch {
        self.policies.get(slot).map_or(PolicyEpoch(0), |adopted| adopted.epoch)
    }

    /// Returns whether `epoch` is the adopted epoch of the cluster's balancer.
    pub(crate) fn assigns_under(&self, epoch: PolicyEpoch, faults: &Faults) -> bool {
        epoch == self.adopted_epoch(SLOT_BALANCER) || faults.injected().epoch_ignored
    }

    /// The adopted epoch of the balancer that serves this work.
    pub(crate) fn epoch_for(&self, wanted: &Requirements) -> PolicyEpoch {
        let scoped = self.scopes.iter().find(|(scope, _epoch)| scope.covers(wanted));
        scoped.map_or_else(|| self.adopted_epoch(SLOT_BALANCER), |(_scope, epoch)| *epoch)
    }

    /// The scoped balancers with their epochs, by precedence.
    pub(crate) fn scopes(&self) -> impl Iterator<Item = (&PolicyScope, PolicyEpoch)> {
        self.scopes.iter().map(|(scope, epoch)| (scope, *epoch))
    }

    /// The scoped slots of both kinds with their epochs, by name.
    pub(crate) fn scoped_epochs(&self) -> impl Iterator<Item = (&String, PolicyEpoch)> {
        let scoped = self.policies.values().filter(|adopted| is_scoped(&adopted.slot));
        scoped.map(|adopted| (&adopted.slot, adopted.epoch))
    }

    /// The index at which `epoch` was adopted, if it is the current one.
    pub(crate) fn adopted_index(&self, slot: &str, epoch: PolicyEpoch) -> Option<Index> {
        let adopted = self.policies.get(slot)?;
        (adopted.epoch == epoch).then_some(adopted.index)
    }

    /// Returns whether the shard has already moved past this adoption, which can be a duplicate or
    /// come from a deposed leader. An incarnation only moves from standby to live to retired.
    pub(crate) fn is_stale(&self, adoption: &AgentAdoption) -> bool {
        let rank = |status| match status {
            AdoptedStatus::Standby => 0,
            AdoptedStatus::Live => 1,
            AdoptedStatus::Retired | AdoptedStatus::Evicted => 2,
        };
        self.agents.get(&adoption.agent).is_some_and(|recorded| {
            (recorded.incarnation, rank(recorded.status()))
                > (adoption.incarnation, rank(adoption.status))
        })
    }

    /// Checks that an incarnation may write its role's keys. Leases and writes change hands in the
    /// same adoption entry.
    pub(super) fn check_primary(
        &self,
        agent: AgentId,
        incarnation: Incarnation,
    ) -> Result<(), RequestError> {
        match self
            .agents
            .get(&agent)
            .map(|known| (known.incarnation.cmp(&incarnation), known.status()))
        {
            Some((Ordering::Equal, AdoptedStatus::Live)) => Ok(()),
            None | Some((Ordering::Less, _) | (Ordering::Equal, AdoptedStatus::Standby)) => {
                let what = format!(
                    "the shard has not adopted agent {agent} as a primary yet, so its write queue"
                );
                Err(RequestError::Busy { what, retry_after_ms: ADOPTION_RETRY_MS })
            }
            Some(_) => Err(RequestError::Conflict(format!(
                "incarnation {incarnation} of agent {agent} is fenced and may no longer write its keys"
            ))),
        }
    }

    pub(super) const fn sum(&self) -> SetHash {
        self.sum
    }

    pub(super) fn recompute_sum(&self) -> SetHash {
        let agents = self.agents.values().map(agent_hash);
        let policies = self.policies.values().map(policy_hash);
        agents.chain(policies).chain(self.decided.values().map(count_hash)).collect()
    }
}

/// Changes.
impl Epochs {
    /// Records the system group's index at which agents were read. Returns false for an older read.
    pub(super) fn advance_to(&mut self, from: Index) -> bool {
        if from < self.adopted_from {
            return false;
        }
        self.adopted_from = from;
        true
    }

    /// Records an agent's incarnation. Returns false if the adoption is stale.
    pub(super) fn adopt_agent(&mut self, adoption: &AgentAdoption) -> bool {
        if self.is_stale(adoption) {
            return false;
        }

        let AgentAdoption { agent, incarnation, status, .. } = *adoption;
        if status != AdoptedStatus::Evicted {
            self.store_agent(AdoptedAgent {
                agent,
                incarnation,
                live: status == AdoptedStatus::Live,
                given: self.given(agent),
                standby: status == AdoptedStatus::Standby,
            });
        } else if let Some(before) = self.agents.remove(&agent) {
            self.sum.remove(agent_hash(&before));
        }
        true
    }

    /// Records a slot's epoch. Returns the event, unless the adoption is stale.
    pub(super) fn adopt_policy(
        &mut self,
        index: Index,
        group: GroupId,
        adoption: PolicyAdoption,
    ) -> Option<EventKind> {
        let PolicyAdoption { slot, epoch, name } = adoption;
        if epoch <= self.adopted_epoch(&slot) {
            return None;
        }

        self.store_policy(AdoptedPolicy { slot: slot.clone(), epoch, index });
        Some(EventKind::Policy { slot, name, epoch, step: "adopted".to_owned(), group })
    }

    /// Replaces the epochs of all scoped slots, unless `from` is older than the last adoption.
    pub(super) fn adopt_scopes(
        &mut self,
        index: Index,
        group: GroupId,
        from: Index,
        slots: Vec<PolicyAdoption>,
    ) -> Vec<EventKind> {
        if !self.advance_to(from) {
            return Vec::new();
        }

        let has_ended = |slot: &String| slots.iter().all(|adoption| adoption.slot != *slot);
        let ended = self.scoped_epochs().filter(|(slot, _epoch)| has_ended(slot));
        let ended: Vec<_> = ended.map(|(slot, epoch)| (slot.clone(), epoch)).collect();
        let mut events = Vec::new();
        for (slot, epoch) in ended {
            if let Some(before) = self.policies.remove(&slot) {
                self.sum.remove(policy_hash(&before));
            }
            if let Some(scope) = balancer_scope(&slot) {
                self.scopes.remove(&scope);
            }
            let step = "dropped".to_owned();
            events.push(EventKind::Policy { slot, name: String::new(), epoch, step, group });
        }

        let adopted = slots.into_iter().filter_map(|one| self.adopt_policy(index, group, one));
        events.extend(adopted);
        events
    }

    pub(super) fn count_grants(&mut self, agent: AgentId, leases: u64) {
        if let Some(adopted) = self.agents.get(&agent).copied() {
            self.store_agent(AdoptedAgent { given: adopted.given + leases, ..adopted });
        }
    }

    pub(super) fn count_decisions(&mut self, epoch: PolicyEpoch, leases: u64) {
        let count = self.decided.get(&epoch).map_or(0, |decided| decided.count);
        self.store_count(EpochCount { epoch, count: count + leases });

        if self.decided.len() > EPOCHS_MAX
            && let Some(&(oldest, before)) = self.decided.get_min()
        {
            self.decided.remove(&oldest);
            self.sum.remove(count_hash(&before));
        }
    }

    /// Retires every adopted agent and advances its incarnation.
    pub(super) fn reset_generation(&mut self) {
        for adopted in self.agents.clone().values() {
            let incarnation = Incarnation(adopted.incarnation.0 + GENERATION_GAP);
            self.store_agent(AdoptedAgent { incarnation, live: false, standby: false, ..*adopted });
        }
    }

    pub(super) const fn restore_adopted_from(&mut self, from: Index) {
        self.adopted_from = from;
    }

    pub(super) fn store_agent(&mut self, adopted: AdoptedAgent) {
        self.sum.add(agent_hash(&adopted));
        if let Some(before) = self.agents.insert(adopted.agent, adopted) {
            self.sum.remove(agent_hash(&before));
        }
    }

    pub(super) fn store_policy(&mut self, adopted: AdoptedPolicy) {
        if let Some(scope) = balancer_scope(&adopted.slot) {
            self.scopes.insert(scope, adopted.epoch);
        }
        self.sum.add(policy_hash(&adopted));
        if let Some(before) = self.policies.insert(adopted.slot.clone(), adopted) {
            self.sum.remove(policy_hash(&before));
        }
    }

    pub(super) fn store_count(&mut self, decided: EpochCount) {
        self.sum.add(count_hash(&decided));
        if let Some(before) = self.decided.insert(decided.epoch, decided) {
            self.sum.remove(count_hash(&before));
        }
    }
}
