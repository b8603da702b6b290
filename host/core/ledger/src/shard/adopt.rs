//! Adoption: copies agent incarnations and policy epochs from the system state machine into a
//! shard. After an adoption entry, nothing is assigned under an older epoch.

use quorate_types::{AgentId, EventKind, Incarnation, Index, PolicyEpoch, TaskId, Token};

use super::{AdoptedAgent, AdoptedPolicy, Shard};
use crate::command::{AdoptedStatus, AgentAdoption, PolicyAdoption, SLOT_BALANCER};
use crate::entry::ApplyAt;
use crate::limits::{GENERATION_GAP, clip};
use crate::outcome::{Events, Outcome};
use crate::set_hash::RecordHash;

impl Shard {
    /// The agent's incarnation that may hold leases in this shard.
    pub(crate) fn assignable(&self, agent: AgentId) -> Option<Incarnation> {
        self.agents.get(&agent).filter(|adopted| adopted.live).map(|adopted| adopted.incarnation)
    }

    pub(crate) fn given(&self, agent: AgentId) -> u64 {
        self.agents.get(&agent).map_or(0, |adopted| adopted.given)
    }

    pub(super) fn count_grant(&mut self, agent: AgentId) {
        if let Some(adopted) = self.agents.get(&agent).copied() {
            self.store_agent(AdoptedAgent { given: adopted.given + 1, ..adopted });
        }
    }

    /// The adopted epoch of a slot, or 0 before the first adoption.
    pub(crate) fn adopted_epoch(&self, slot: &str) -> PolicyEpoch {
        self.policies.get(slot).map_or(PolicyEpoch(0), |adopted| adopted.epoch)
    }

    /// Returns whether `epoch` is the adopted balancer epoch, the only one that may assign tasks.
    pub(crate) fn assigns_under(&self, epoch: PolicyEpoch) -> bool {
        epoch == self.adopted_epoch(SLOT_BALANCER) || self.faults.injected().epoch_ignored
    }

    /// The index at which `epoch` was adopted, if it is the current one.
    pub(crate) fn adopted_index(&self, slot: &str, epoch: PolicyEpoch) -> Option<Index> {
        let adopted = self.policies.get(slot)?;
        (adopted.epoch == epoch).then_some(adopted.index)
    }

    pub(super) fn adopt_agents(
        &mut self,
        at: ApplyAt,
        from: Index,
        adoptions: Vec<AgentAdoption>,
        events: &mut Events,
    ) -> Outcome {
        let (mut requeued, mut dead) = (0, 0);
        if from < self.counters.adopted_from {
            return Outcome::Requeued { requeued, dead };
        }
        self.counters.adopted_from = from;
        for adoption in adoptions {
            if self.is_stale(&adoption) {
                continue;
            }
            self.record(&adoption);
            let reason = clip(adoption.reason);
            for (id, token) in self.fenced_leases(adoption.agent) {
                match self.lose(at, id, token, &reason, events) {
                    Some(true) => requeued += 1,
                    Some(false) => dead += 1,
                    None => unreachable!("the indexed lease of {id} is missing"),
                }
            }
        }
        Outcome::Requeued { requeued, dead }
    }

    /// Returns whether the shard has already moved past this adoption, which can be a duplicate or
    /// come from a deposed leader. A retired incarnation never becomes live again.
    fn is_stale(&self, adoption: &AgentAdoption) -> bool {
        self.agents.get(&adoption.agent).is_some_and(|recorded| {
            recorded.incarnation > adoption.incarnation
                || recorded.incarnation == adoption.incarnation
                    && !recorded.live
                    && adoption.status == AdoptedStatus::Live
        })
    }

    fn record(&mut self, adoption: &AgentAdoption) {
        let (agent, incarnation) = (adoption.agent, adoption.incarnation);
        let given = self.given(agent);
        match adoption.status {
            AdoptedStatus::Live => {
                self.store_agent(AdoptedAgent { agent, incarnation, live: true, given })
            }
            AdoptedStatus::Retired => {
                self.store_agent(AdoptedAgent { agent, incarnation, live: false, given });
            }
            AdoptedStatus::Evicted => {
                if let Some(before) = self.agents.remove(&agent) {
                    self.sum.remove(RecordHash::of("adopted-agent", &before));
                }
            }
        }
    }

    /// The agent's leases that do not belong to its live incarnation.
    fn fenced_leases(&self, agent: AgentId) -> Vec<(TaskId, Token)> {
        let covered = self.assignable(agent);
        let held = self.indexes.leases.get(&agent).into_iter().flatten();
        let leases = held.filter_map(|id| self.task(*id)?.lease().map(|lease| (*id, lease)));
        let fenced = leases.filter(|(_id, lease)| covered != Some(lease.incarnation));
        fenced.map(|(id, lease)| (id, lease.token)).collect()
    }

    pub(crate) fn held_leases(&self) -> Vec<(TaskId, Token)> {
        let held = self.indexes.leases.values().flatten();
        held.filter_map(|id| Some((*id, self.task(*id)?.lease()?.token))).collect()
    }

    /// Retires every adopted agent and advances its incarnation, for a generation reset.
    pub(crate) fn retire_recorded(&mut self) {
        for adopted in self.agents.clone().values() {
            let incarnation = Incarnation(adopted.incarnation.0 + GENERATION_GAP);
            self.store_agent(AdoptedAgent { incarnation, live: false, ..*adopted });
        }
    }

    pub(super) fn adopt_policy(
        &mut self,
        at: ApplyAt,
        PolicyAdoption { slot, epoch, name }: PolicyAdoption,
        events: &mut Events,
    ) -> Outcome {
        if epoch > self.adopted_epoch(&slot) {
            self.store_policy(AdoptedPolicy { slot: slot.clone(), epoch, index: at.index });
            let step = "adopted".to_owned();
            events.push(EventKind::Policy { slot, name, epoch, step, group: self.group });
        }
        Outcome::Done
    }

    pub(super) fn evict_epoch_count(&mut self) {
        let oldest = self.decided.get_min().map(|(epoch, _decided)| *epoch);
        if let Some(before) = oldest.and_then(|epoch| self.decided.remove(&epoch)) {
            self.sum.remove(RecordHash::of("decided", &before));
        }
    }
}
