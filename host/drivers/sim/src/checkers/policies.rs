//! Checks that a shard adopts each policy once, and that each assignment uses the adopted epoch of
//! the most specific scope that covers its task.

use std::collections::BTreeMap;

use quorate_ledger::SLOT_BALANCER;
use quorate_types::policy_slot::is_scoped;
use quorate_types::{EventKind, GroupId, Index, PolicyEpoch, TaskId, TaskState};

use crate::invariant::{Invariant, Verdict};

#[derive(Default)]
pub(crate) struct Policies {
    /// The adopted epoch of each slot, by group.
    adopted: BTreeMap<GroupId, BTreeMap<String, PolicyEpoch>>,
    /// The epoch at which each scoped slot was last dropped, by group.
    dropped: BTreeMap<(GroupId, String), PolicyEpoch>,
}

impl Policies {
    fn epoch(&self, group: GroupId, slot: &str) -> PolicyEpoch {
        self.adopted.get(&group).and_then(|slots| slots.get(slot)).copied().unwrap_or_default()
    }

    /// The newest epoch that a slot has had, even if the slot is gone.
    fn newest_epoch(&self, group: GroupId, slot: &str) -> PolicyEpoch {
        let dropped =
            is_scoped(slot).then(|| self.dropped.get(&(group, slot.to_owned()))).flatten();
        self.epoch(group, slot).max(dropped.copied().unwrap_or_default())
    }

    /// The epoch of the balancer that must place a task.
    fn epoch_for(&self, group: GroupId, namespace: &str, capability: &str) -> PolicyEpoch {
        let slots = [
            format!("{SLOT_BALANCER}/namespace={namespace}/capability={capability}"),
            format!("{SLOT_BALANCER}/capability={capability}"),
            format!("{SLOT_BALANCER}/namespace={namespace}"),
        ];
        let scoped = slots.iter().find_map(|slot| self.adopted.get(&group)?.get(slot));
        scoped.copied().unwrap_or_else(|| self.epoch(group, SLOT_BALANCER))
    }

    /// Checks one event. Called once per event, in each group's log order. `capability_of` returns
    /// `None` for a task that has already been removed.
    pub(crate) fn observe(
        &mut self,
        (group, index): (GroupId, Index),
        event: &EventKind,
        capability_of: impl FnOnce(TaskId) -> Option<String>,
    ) -> Verdict {
        match event {
            EventKind::Policy { slot, epoch, step, .. } if step == "adopted" => {
                let newest = self.newest_epoch(group, slot);
                if *epoch <= newest {
                    return Invariant::PolicyEpoch.violated(format!(
                        "group {group} adopted epoch {epoch} at {index}, after epoch {newest}"
                    ));
                }
                self.adopted.entry(group).or_default().insert(slot.clone(), *epoch);
                Ok(())
            }
            EventKind::Policy { slot, epoch, step, .. } if step == "dropped" => {
                self.adopted.entry(group).or_default().remove(slot);
                self.dropped.insert((group, slot.clone()), *epoch);
                Ok(())
            }
            EventKind::Task {
                task,
                namespace,
                state: TaskState::Leased,
                policy_epoch: Some(epoch),
                ..
            } => {
                let mut slots = self.adopted.get(&group).into_iter().flat_map(BTreeMap::keys);
                let adopted = if slots.any(|slot| is_scoped(slot)) {
                    let Some(capability) = capability_of(*task) else { return Ok(()) };
                    self.epoch_for(group, namespace, &capability)
                } else {
                    self.epoch(group, SLOT_BALANCER)
                };
                if *epoch == adopted {
                    return Ok(());
                }
                Invariant::PolicyEpoch.violated(format!(
                    "{task} was assigned at {index} under epoch {epoch}, but {adopted} is adopted"
                ))
            }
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
        let adopted = |group| self.newest_epoch(group, slot);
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
    use quorate_types::{AgentId, Token};

    use super::*;
    use crate::invariant::assert_violates;

    const G: GroupId = GroupId::SYSTEM;

    #[expect(clippy::unnecessary_wraps, reason = "the checker takes this signature")]
    fn echo(_task: TaskId) -> Option<String> {
        Some("echo".to_owned())
    }

    fn adopted(epoch: u64) -> EventKind {
        changed(SLOT_BALANCER, "adopted", epoch)
    }

    fn changed(slot: &str, step: &str, epoch: u64) -> EventKind {
        EventKind::Policy {
            slot: slot.to_owned(),
            name: "round-robin".to_owned(),
            epoch: PolicyEpoch(epoch),
            step: step.to_owned(),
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
        assert_eq!(checker.observe((G, Index(1)), &leased(0), echo), Ok(()));
        let verdict = checker.applied(SLOT_BALANCER, PolicyEpoch(2), [G].into_iter());
        assert_violates(verdict, Invariant::ReadYourWrites);
        assert_eq!(checker.observe((G, Index(2)), &adopted(2), echo), Ok(()));
        assert_eq!(checker.applied(SLOT_BALANCER, PolicyEpoch(2), [G].into_iter()), Ok(()));
        let both = [G, GroupId(1)].into_iter();
        assert_violates(
            checker.applied(SLOT_BALANCER, PolicyEpoch(2), both),
            Invariant::ReadYourWrites,
        );
        let verdict = checker.observe((GroupId(1), Index(2)), &leased(0), echo);
        assert_eq!(verdict, Ok(()), "groups are independent");
        assert_eq!(checker.observe((G, Index(3)), &leased(2), echo), Ok(()));
        assert_violates(checker.observe((G, Index(4)), &leased(1), echo), Invariant::PolicyEpoch);
        assert_violates(checker.observe((G, Index(5)), &adopted(2), echo), Invariant::PolicyEpoch);
    }

    #[test]
    fn detects_assignment_by_another_scope() {
        let mut checker = Policies::default();
        let mut observe = |event: EventKind| checker.observe((G, Index(1)), &event, echo);
        let slots = ["", "/capability=echo", "/namespace=default", "/capability=other"];
        for (epoch, scope) in (1..).zip(slots) {
            assert_eq!(observe(changed(&format!("balancer{scope}"), "adopted", epoch)), Ok(()));
        }
        assert_eq!(observe(leased(2)), Ok(()));
        for other in [1, 3, 4] {
            assert_violates(observe(leased(other)), Invariant::PolicyEpoch);
        }

        assert_eq!(observe(changed("balancer/capability=echo", "dropped", 2)), Ok(()));
        assert_eq!(observe(leased(3)), Ok(()));
        let revived = observe(changed("balancer/capability=echo", "adopted", 2));
        assert_violates(revived, Invariant::PolicyEpoch);
    }
}
