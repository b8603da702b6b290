//! The slots whose policies serve only a namespace or a capability (feature level 26).

use std::sync::Arc;

use quorate_types::policy_slot::{
    NAMESPACE_SCOPES_MAX, PolicyKind, PolicySlotName, SCOPES_MAX, is_scoped,
};
use quorate_types::rollout::RolloutEvent;
use quorate_types::{Digest, EventKind, GroupId, PolicyEpoch, RequestError};

use super::{SlotHistory, Slots, history_hash, policy_hash};
use crate::feature_level::FEATURE_LEVEL_SAFE_RUNS;
use crate::outcome::{Outcome, StepResult};
use crate::system::context::Ctx;
use crate::system::council::Council;
use crate::system::records::{Policy, Standing};

impl Slots {
    /// The scoped slots of one kind. Each has a history from its first version until its removal.
    pub(crate) fn scoped_histories(&self, kind: PolicyKind) -> impl Iterator<Item = &SlotHistory> {
        // `0` is the character after the slash.
        let names = format!("{}/", kind.name())..format!("{}0", kind.name());
        self.rollouts.range(names).map(|(_slot, history)| &**history)
    }

    /// The active policies of scoped slots, without those that stand for an inherited one.
    pub(crate) fn scoped_policies(&self) -> impl Iterator<Item = &Policy> {
        let policies = self.policies.values().map(Arc::as_ref);
        policies.filter(|policy| is_scoped(&policy.slot) && policy.digest != Digest::default())
    }

    /// Checks that a new scoped slot stays within the limits.
    pub(super) fn check_scope_count(&self, slot: &str) -> Result<(), RequestError> {
        if !is_scoped(slot) || self.rollouts.contains_key(slot) {
            return Ok(());
        }

        let namespace_of = |slot| PolicySlotName::parse(slot).and_then(|it| it.scope.namespace);
        let all = PolicyKind::ALL.into_iter().flat_map(|kind| self.scoped_histories(kind));
        let namespaces: Vec<_> = all.map(|history| namespace_of(&history.slot)).collect();
        let own = namespace_of(slot);
        let alike = namespaces.iter().filter(|other| own.is_some() && **other == own).count();
        let limit = if namespaces.len() >= SCOPES_MAX {
            format!("a cluster has at most {SCOPES_MAX}")
        } else if alike >= NAMESPACE_SCOPES_MAX {
            format!("a namespace has at most {NAMESPACE_SCOPES_MAX}")
        } else {
            return Ok(());
        };
        Err(RequestError::Invalid(format!(
            "{limit} scoped policies; remove one with: quorate policy rm"
        )))
    }

    /// Removes a scoped slot. Removing it again has no effect.
    pub(in crate::system) fn remove(&mut self, cx: &mut Ctx<'_>, slot: &str) -> StepResult {
        let Some(kind) = PolicyKind::of_slot(slot).filter(|_kind| is_scoped(slot)) else {
            let reason = format!("slot `{slot}` has no scope, so it cannot be removed");
            return Err(RequestError::Invalid(reason));
        };
        if !self.rollouts.contains_key(slot) {
            return Ok(Outcome::Done);
        }

        // The cluster's slot takes over the highest epoch, which must never be used again.
        let cluster = self.history_of(kind.name());
        self.store_history(cluster, cx.level);

        if let Some(history) = self.rollouts.remove(slot) {
            self.sum.remove(history_hash(&history));
        }
        let policy = self.policies.remove(slot);
        if let Some(policy) = &policy {
            self.sum.remove(policy_hash(policy));
        }

        let Policy { slot, name, epoch, .. } =
            policy.map_or_else(|| Policy::native(slot), Arc::unwrap_or_clone);
        let step = "removed".to_owned();
        cx.events.push(EventKind::Policy { slot, name, epoch, step, group: GroupId::SYSTEM });
        Ok(Outcome::Done)
    }

    /// Returns the work of each scope whose policy the council excludes to the enclosing scope. The
    /// work of a policy that fails closed fails instead.
    pub(super) fn revert_disallowed_scopes(&mut self, cx: &mut Ctx<'_>, council: &Council) {
        let is_disallowed = |policy: &&Policy| {
            !policy.is_withdrawn() && council.check_pinned(policy, cx.level).is_err()
        };
        let disallowed: Vec<Policy> =
            self.scoped_policies().filter(is_disallowed).cloned().collect();

        for policy in disallowed {
            let mut history = self.history_of(&policy.slot);
            let reason = "the council has decided otherwise".to_owned();
            cx.events.push(history.record(cx.at, RolloutEvent::Withdrawn, &policy, reason));
            history.rollout = None;
            history.before = None;

            if policy.fails_closed() && cx.level >= FEATURE_LEVEL_SAFE_RUNS {
                self.store_policy(Policy { standing: Standing::Withdrawn, ..policy });
            } else {
                history.last_epoch = PolicyEpoch(history.last_epoch.0 + 1);
                let native = Policy::native(&policy.slot);
                self.store_policy(Policy {
                    epoch: history.last_epoch,
                    index: cx.at.index,
                    ..native
                });
            }
            self.store_history(history, cx.level);
        }
    }
}
