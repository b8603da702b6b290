//! Checks that a shard adopts each policy once, and that no later assignment uses an older epoch.

use std::collections::BTreeMap;

use quorate_types::{EventKind, GroupId, Index, PolicyEpoch, TaskState};

use crate::invariant::{Invariant, Verdict};

#[derive(Default)]
pub(crate) struct Policies {
    adopted: BTreeMap<GroupId, PolicyEpoch>,
}

impl Policies {
    /// Checks one event. Called once per event, in each group's log order.
    pub(crate) fn observe(&mut self, group: GroupId, index: Index, event: &EventKind) -> Verdict {
        let adopted = self.adopted.entry(group).or_default();
        match event {
            EventKind::Policy { epoch, step, .. } if step == "adopted" => {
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
        epoch: PolicyEpoch,
        mut shards: impl Iterator<Item = GroupId>,
    ) -> Verdict {
        let adopted = |group| self.adopted.get(&group).copied().unwrap_or_default();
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
        let verdict = checker.applied(PolicyEpoch(2), [G].into_iter());
        assert_violates(verdict, Invariant::ReadYourWrites);
        assert_eq!(checker.observe(G, Index(2), &adopted(2)), Ok(()));
        assert_eq!(checker.applied(PolicyEpoch(2), [G].into_iter()), Ok(()));
        let both = [G, GroupId(1)].into_iter();
        assert_violates(checker.applied(PolicyEpoch(2), both), Invariant::ReadYourWrites);
        let verdict = checker.observe(GroupId(1), Index(2), &leased(0));
        assert_eq!(verdict, Ok(()), "groups are independent");
        assert_eq!(checker.observe(G, Index(3), &leased(2)), Ok(()));
        assert_violates(checker.observe(G, Index(4), &leased(1)), Invariant::PolicyEpoch);
        assert_violates(checker.observe(G, Index(5), &adopted(2)), Invariant::PolicyEpoch);
    }
}
