//! The signers of policy versions, and the withdrawal of a version whose signer has lost the
//! cluster's trust (feature level 28).
//!
//! A version that was stored at a lower level has no recorded signer, and may have an error mode
//! that nobody chose. The leader reads its component, and logs a [`Review`].

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_types::plugin::PluginOrigin;
use quorate_types::policy_slot::{OnError, PolicyKind};
use quorate_types::rollout::{Limits, RolloutEvent};
use quorate_types::{Digest, PolicyEpoch};

use super::{SlotHistory, Slots};
use crate::command::Review;
use crate::feature_level::FEATURE_LEVEL_SAFE_RUNS;
use crate::system::context::Ctx;
use crate::system::council::Council;
use crate::system::plugin_registry::Registry;
use crate::system::records::{Policy, Standing};

impl Standing {
    pub(super) fn of_new(slot: &str, origin: Option<&PluginOrigin>, level: u32) -> Self {
        if level < FEATURE_LEVEL_SAFE_RUNS || PolicyKind::of_slot(slot).is_none() {
            return Self::Unreviewed;
        }
        origin.map_or(Self::Unsigned, |origin| Self::Signed(origin.publisher))
    }
}

fn needs_review(policy: &Policy) -> bool {
    policy.standing == Standing::Unreviewed
        && policy.digest != Digest::default()
        && PolicyKind::of_slot(&policy.slot).is_some()
}

/// The reason to withdraw a version, which the slot's history stores.
fn distrust_reason(policy: &Policy, registry: &Registry) -> Option<String> {
    let Standing::Signed(publisher) = policy.standing else { return None };
    let is_trusted = registry.trusts(publisher);
    (!is_trusted).then(|| format!("it is signed by {publisher}, who is trusted no more"))
}

impl Slots {
    /// The active versions, those in a stage, and those that a rollback would restore.
    fn versions(&self) -> impl Iterator<Item = &Policy> {
        let others = self.rollouts.values().flat_map(|history| {
            let on_trial = history.rollout.iter().filter(|it| it.current_stage().is_some());
            on_trial.map(|rollout| &rollout.policy).chain(&history.before)
        });
        self.policies.values().map(Arc::as_ref).chain(others)
    }

    pub(crate) fn unreviewed(&self) -> impl Iterator<Item = &Policy> {
        self.versions().filter(|policy| needs_review(policy))
    }

    /// Whether an automatic rollback of the active version would restore one that fails closed.
    pub(crate) fn rollback_fails_closed(&self, slot: &str, council: &Council, level: u32) -> bool {
        let before = self.rollouts.get(slot).and_then(|history| history.before.as_ref());
        before.is_some_and(|it| it.fails_closed() && council.check_pinned(it, level).is_ok())
    }

    /// Records a version's signer, and makes a balancer that reads requests fail closed.
    pub(in crate::system) fn review(&mut self, cx: &Ctx<'_>, review: &Review) {
        let Review { slot, epoch, publisher, reads_request } = review;
        let is_balancer = PolicyKind::of_slot(slot) == Some(PolicyKind::Balancer);
        let is_subject = |policy: &Policy| policy.epoch == *epoch && needs_review(policy);
        let closes = |policy: &Policy| is_balancer && *reads_request && !policy.fails_closed();
        let migrate = |policy: &mut Policy| {
            policy.standing = publisher.map_or(Standing::Unsigned, Standing::Signed);
            if closes(policy) {
                policy.rules.on_error = OnError::Reject;
            }
        };

        if let Some(active) = self.policies.get(slot).filter(|policy| is_subject(policy)) {
            let mut active = Policy::clone(active);
            migrate(&mut active);
            self.store_policy(active);
        }

        let Some(history) = self.rollouts.get(slot) else { return };
        let mut history = SlotHistory::clone(history);
        if let Some(before) = history.before.as_mut().filter(|policy| is_subject(policy)) {
            migrate(before);
        }
        if let Some(rollout) = history.rollout.as_mut().filter(|it| is_subject(&it.policy)) {
            // The default trap limit belongs to the mode that the version loses.
            if closes(&rollout.policy) && rollout.plan.limits.traps == Limits::default().traps {
                rollout.plan.limits.traps = None;
            }
            migrate(&mut rollout.policy);
        }
        self.store_history(history, cx.level);
    }

    /// Withdraws every version whose recorded signer is not trusted.
    pub(in crate::system) fn withdraw_distrusted(
        &mut self,
        cx: &mut Ctx<'_>,
        registry: &Registry,
        council: &Council,
    ) {
        let reason_for = |policy: &Policy| distrust_reason(policy, registry);
        let distrusted = self.versions().filter(|policy| reason_for(policy).is_some());
        let slots: BTreeSet<String> = distrusted.map(|policy| policy.slot.clone()).collect();

        for slot in slots {
            let mut history = self.history_of(&slot);
            if history.before.as_ref().and_then(reason_for).is_some() {
                history.before = Some(Policy::native(&slot));
            }

            // A soaking version is also the active one, whose withdrawal is recorded below.
            if let Some(reason) = history.rollout.as_ref().and_then(|it| reason_for(&it.policy))
                && let Some(rollout) = history.rollout.take()
                && rollout.current_stage().is_some()
            {
                let event = history.record(cx.at, RolloutEvent::Withdrawn, &rollout.policy, reason);
                cx.events.push(event);
            }

            if let Some(active) = self.policies.get(&slot).map(|policy| Policy::clone(policy))
                && let Some(reason) = reason_for(&active)
            {
                cx.events.push(history.record(cx.at, RolloutEvent::Withdrawn, &active, reason));
                if active.fails_closed() {
                    self.store_policy(Policy { standing: Standing::Withdrawn, ..active });
                } else {
                    self.replace_withdrawn(cx, &mut history, &active, council);
                }
            }
            self.store_history(history, cx.level);
        }
    }

    /// Activates the previous version if the council allows it, and otherwise the default.
    fn replace_withdrawn(
        &mut self,
        cx: &mut Ctx<'_>,
        history: &mut SlotHistory,
        withdrawn: &Policy,
        council: &Council,
    ) {
        // The replacement gets a later epoch than a canary has, and a slot's epoch never falls.
        if let Some(canary) = history.rollout.take() {
            let reason = format!("it was compared with `{}`", withdrawn.name);
            cx.events.push(history.record(cx.at, RolloutEvent::Withdrawn, &canary.policy, reason));
        }

        let before = history.before.take();
        let before = before.filter(|before| council.check_pinned(before, cx.level).is_ok());
        let before = before.unwrap_or_else(|| Policy::native(&history.slot));
        history.last_epoch = PolicyEpoch(history.last_epoch.0 + 1);
        let restored = Policy { epoch: history.last_epoch, index: cx.at.index, ..before };

        let note = format!("in the place of `{}`", withdrawn.name);
        cx.events.push(history.record(cx.at, RolloutEvent::Activated, &restored, note));
        self.store_policy(restored);
    }
}
