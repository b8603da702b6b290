//! Adoption: copies agent incarnations and policy epochs from the system state machine into a
//! shard. After an adoption entry, nothing is assigned under an older epoch.

use std::cmp::Ordering;

use quorate_types::{
    AgentId, EventKind, Incarnation, Index, PolicyEpoch, RequestError, TaskId, Token,
};

use super::{AdoptedAgent, AdoptedPolicy, Shard};
use crate::clock::ApplyAt;
use crate::command::{AdoptedStatus, AgentAdoption, LostAttempt, PolicyAdoption, SLOT_BALANCER};
use crate::limits::{GENERATION_GAP, clip};
use crate::outcome::{Events, Outcome};
use crate::set_hash::RecordHash;

/// An adoption follows its change in the system group within about one commit.
const ADOPTION_RETRY_MS: u64 = 20;

impl AgentAdoption {
    /// The loss of a lease that this adoption fences, if the adoption states a cause.
    pub(crate) fn lost_attempt(&self, task: TaskId, token: Token) -> Option<LostAttempt> {
        let (loss, reason) = (self.loss?, self.reason.clone());
        Some(LostAttempt {
            task,
            token,
            loss,
            reason,
            shared: false,
            spares_suspect: false,
            plan: None,
        })
    }
}

impl Shard {
    /// The agent's incarnation that may hold leases in this shard.
    pub(crate) fn assignable(&self, agent: AgentId) -> Option<Incarnation> {
        self.agents.get(&agent).filter(|adopted| adopted.live).map(|adopted| adopted.incarnation)
    }

    pub(crate) fn given(&self, agent: AgentId) -> u64 {
        self.agents.get(&agent).map_or(0, |adopted| adopted.given)
    }

    pub(super) fn count_grants(&mut self, agent: AgentId, leases: u64) {
        if let Some(adopted) = self.agents.get(&agent).copied() {
            self.store_agent(AdoptedAgent { given: adopted.given + leases, ..adopted });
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
            let reason = clip(adoption.reason.clone());
            for (id, token) in self.fenced_leases(&adoption) {
                let lost = match adoption.lost_attempt(id, token) {
                    Some(attempt) => self.lose_attempt(at, attempt, events),
                    None => self.lose(at, id, token, &reason, events),
                };
                match lost {
                    Some(true) => requeued += 1,
                    Some(false) => dead += 1,
                    None => unreachable!("the indexed lease of {id} is missing"),
                }
            }
        }
        Outcome::Requeued { requeued, dead }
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

    fn record(&mut self, adoption: &AgentAdoption) {
        let AgentAdoption { agent, incarnation, status, .. } = *adoption;
        if status != AdoptedStatus::Evicted {
            let (live, standby) = (status == AdoptedStatus::Live, status == AdoptedStatus::Standby);
            let given = self.given(agent);
            self.store_agent(AdoptedAgent { agent, incarnation, live, given, standby });
        } else if let Some(before) = self.agents.remove(&agent) {
            self.sum.remove(RecordHash::of("adopted-agent", &before));
        }
    }

    /// The agent's leases that do not belong to the incarnation that the adoption makes live.
    pub(crate) fn fenced_leases(&self, adoption: &AgentAdoption) -> Vec<(TaskId, Token)> {
        let covered = (adoption.status == AdoptedStatus::Live).then_some(adoption.incarnation);
        let held = self.indexes.leases.get(&adoption.agent).into_iter().flatten();
        let leases = held.filter_map(|id| self.task(*id)?.lease().map(|lease| (*id, lease)));
        let fenced = leases.filter(|(_id, lease)| covered != Some(lease.incarnation));
        fenced.map(|(id, lease)| (id, lease.token)).collect()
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

    pub(crate) fn held_leases(&self) -> Vec<(TaskId, Token)> {
        let held = self.indexes.leases.values().flatten();
        held.filter_map(|id| Some((*id, self.task(*id)?.lease()?.token))).collect()
    }

    /// Retires every adopted agent and advances its incarnation, for a generation reset.
    pub(crate) fn retire_recorded(&mut self) {
        for adopted in self.agents.clone().values() {
            let incarnation = Incarnation(adopted.incarnation.0 + GENERATION_GAP);
            self.store_agent(AdoptedAgent { incarnation, live: false, standby: false, ..*adopted });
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
