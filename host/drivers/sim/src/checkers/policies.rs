//! Checks that a shard adopts each policy once, and that no later assignment uses an older epoch.

use std::collections::BTreeMap;

use quorate_ledger::SLOT_BALANCER;
use quorate_types::{EventKind, GroupId, Index, PolicyEpoch, TaskState};

use crate::invariant::{Invariant, Verdict};

#[derive(Default)]
pub(crate) struct Policies {
    /// The adopted epoch of each slot, by group.
    adopted: BTreeMap<GroupId, BTreeMap<String, PolicyEpoch>>,
}

impl Policies {
    fn epoch(&self, group: GroupId, slot: &str) -> PolicyEpoch {
        self.adopted.get(&group).and_then(|slots| slots.get(slot)).copied().unwrap_or_default()
    }

    /// Checks one event. Called once per event, in each group's log order.
    pub(crate) fn observe(&mut self, group: GroupId, index: Index, event: &EventKind) -> Verdict {
        let adopted = &self.epoch(group, SLOT_BALANCER);
        match event {
            EventKind::Policy { slot, epoch, step, .. } if step == "adopted" => {
                let adopted =
                    self.adopted.entry(group).or_default().entry(slot.clone()).or_default();
                if *epoch <= *adopted {
                    return Invariant::PolicyEpoch.violated(format!(
                        "group {group} adopted epoch {epoch} at {index}, after epoch {adopted}"
                    ));
                }
                *adopted = *epoch;
                Ok(())
            }
            EventKind::Task {
                task, state: TaskState::Leased, policy_epoch: Some(epoch), ..
            } if epoch != adopted => Invariant::PolicyEpoch.violated(format!(
                "{task} was assigned at {index} under epoch {epoch}, but {adopted} is adopted"
            )),
            EventKind::Policy { .. }
            | EventKind::Task { .. }
            | EventKind::AgentUp { .. }
            | EventKind::AgentDown { .. } => Ok(()),
        }
    }

    /// Checks a node's reply that all `shards` have adopted `epoch`.
    pub(crate) fn applied(
        &self,
        slot: &str,
        epoch: PolicyEpoch,
        mut shards: impl Iterator<Item = GroupId>,
    ) -> Verdict {
        let adopted = |group| self.epoch(group, slot);
        match shards.find(|group| adopted(*group) < epoch) {
            None => Ok(()),
            Some(group) => Invariant::ReadYourWrites.violated(format!(
                "epoch {epoch} was acknowledged, but group {group} has adopted {}",
                adopted(group)
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_types::{AgentId, TaskId, Token};

    use super::*;
    use crate::invariant::assert_violates;

    const G: GroupId = GroupId::SYSTEM;

    fn adopted(epoch: u64) -> EventKind {
        EventKind::Policy {
            slot: "balancer".to_owned(),
            name: "round-robin".to_owned(),
            epoch: PolicyEpoch(epoch),
            step: "adopted".to_owned(),
            group: GroupId::SYSTEM,
        }
    }

    fn leased(epoch: u64) -> EventKind {
        EventKind::Task {
            task: TaskId(1),
            namespace: "default".to_owned(),
            state: TaskState::Leased,
            agent: Some(AgentId(1)),
            token: Some(Token(1)),
            attempt: 1,
            policy_epoch: Some(PolicyEpoch(epoch)),
            reason: None,
            result: None,
            labels: BTreeMap::new(),
        }
    }

    #[test]
    fn detects_assignment_under_old_epoch() {
        let mut checker = Policies::default();
        assert_eq!(checker.observe(G, Index(1), &leased(0)), Ok(()));
        let verdict = checker.applied(SLOT_BALANCER, PolicyEpoch(2), [G].into_iter());
        assert_violates(verdict, Invariant::ReadYourWrites);
        assert_eq!(checker.observe(G, Index(2), &adopted(2)), Ok(()));
        assert_eq!(checker.applied(SLOT_BALANCER, PolicyEpoch(2), [G].into_iter()), Ok(()));
        let both = [G, GroupId(1)].into_iter();
        assert_violates(
            checker.applied(SLOT_BALANCER, PolicyEpoch(2), both),
            Invariant::ReadYourWrites,
        );
        let verdict = checker.observe(GroupId(1), Index(2), &leased(0));
        assert_eq!(verdict, Ok(()), "groups are independent");
        assert_eq!(checker.observe(G, Index(3), &leased(2)), Ok(()));
        assert_violates(checker.observe(G, Index(4), &leased(1)), Invariant::PolicyEpoch);
        assert_violates(checker.observe(G, Index(5), &adopted(2)), Invariant::PolicyEpoch);
    }
}
